// Lists what a revoked key has made and what outlives it, and offers to revoke the keys among that.

import { ask, hasKey, read } from '../api.js';
import { confirmed, h, informed } from '../dom.js';
import { why } from '../notices.js';
import { addressOf, keyPath, listed, readNames, search } from './records.js';
import { remains as texts } from './texts.js';

const madeBy = async (id) => (await search('/-/access', { created_by: id })).grants;
const isKey = (grant) => grant.kind === 'key';

/** Shows what outlives the revoked key `id`, if anything does. Calls `done` after it has revoked further keys. */
export async function showRemains(id, name, done) {
  const title = texts.title(name);
  const review = h('p', null, h('a', { href: addressOf('access', '', id), onclick: ({ target }) => target.closest('dialog').close() }, texts.review));
  let grants;
  try {
    grants = await madeBy(id);
  } catch (error) {
    // Whoever has revoked their own key is signed out by now.
    if (hasKey()) informed(title, h('p', { className: 'warning' }, texts.unknown(why(error))), review);
    return;
  }

  while (grants.length > 0) {
    const names = await readNames();
    const line = (grant) => (isKey(grant) && names.get(grant.name) ? `${names.get(grant.name)}: ${grant.text}` : grant.text);
    const details = h('div', null, listed(title, grants.map(line)), review);
    const ids = grants.filter(isKey).map((grant) => grant.name);
    if (ids.length === 0) { informed(title, h('p', null, texts.lead), details); return; }
    if (!await confirmed(title, texts.lead, texts.revoke(ids.length), texts.keep, details)) return;
    await revokeAll(ids).finally(done);
    // These keys may have issued further ones while the question was open.
    grants = (await Promise.all(ids.map(madeBy))).flat().filter(isKey);
  }
}

/** Revokes keys. The current one comes last, because no request works after it. */
async function revokeAll(ids) {
  const own = (await read('/-/whoami')).id;
  for (const id of [...ids.filter((it) => it !== own), ...ids.filter((it) => it === own)]) await ask(keyPath(id), { method: 'DELETE' });
}
