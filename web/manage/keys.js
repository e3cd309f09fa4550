// The keys view: lists, issues and revokes access keys.

import { ask, isLocked, read, sendJson } from '../api.js';
import { commands, confirmed, h, informed, keepFocus, labelled, options, show } from '../dom.js';
import { keyOf } from '../files/changes.js';
import { date, tame } from '../format.js';
import { asked, failed, notice, problem } from '../notices.js';
import { files, general, titles } from '../texts.js';
import { connectLines } from './connect.js';
import { policiesCards } from './policies.js';
import { keys as texts } from './texts.js';

export function keysView(place) {
  const body = h('section', { className: 'card', tabIndex: -1 }, isLocked ? general.loading : notice(texts.open, texts.openHint));
  const create = h('button', { type: 'button', onclick: () => newKey(load).catch(failed) }, texts.create);
  place.append(h('div', { className: 'title' }, h('h1', null, titles.keys), isLocked && create), h('p', { className: 'lead' }, texts.lead), body);

  function load() {
    read('/-/keys').then(({ keys }) => keepFocus(body, () => show(body, keys.length ? table(keys, revoke) : notice(texts.none))), (error) => show(body, problem(error, load)));
  }

  async function revoke(key) {
    if (await confirmed(texts.revokeTitle(tame(key.name || key.id)), texts.revokeText, texts.revoke, general.cancel)) ask(`/-/keys/${key.id}`, { method: 'DELETE' }).then(load, failed);
  }

  if (isLocked) { load(); place.append(...policiesCards()); }
  return () => {};
}

function table(keys, revoke) {
  const row = (key) => h('tr', { 'data-id': key.id },
    h('th', { scope: 'row' }, h('span', { className: 'strong' }, tame(key.name)), h('code', { className: 'soft' }, key.id)),
    h('td', { 'data-label': texts.rights }, h('code', null, tame(key.may.join(' ')))),
    h('td', { 'data-label': texts.expires }, key.state === 'valid' ? (key.until ? date(key.until) : texts.never) : h('span', { className: 'dead' }, texts.states[key.state])),
    h('td', { className: 'act' }, h('button', { type: 'button', className: 'danger small', 'aria-label': `${texts.revoke} ${tame(key.name || key.id)}`, onclick: () => revoke(key) }, texts.revoke)));
  return h('table', { className: 'stacked' },
    h('thead', null, h('tr', null, [files.name, texts.rights, texts.expires].map((text) => h('th', { scope: 'col' }, text)), h('td'))), h('tbody', null, keys.map(row)));
}

async function newKey(done) {
  const [{ buckets }, { policies = {} }] = await Promise.all([read('/-/buckets?limit=1000&stale'), read('/-/identities').catch(() => ({}))]);
  const name = h('input', { required: true, maxLength: 64 });
  // The first choice is one bucket, so that a key for everything is never made by accident.
  const bucket = h('select', null, options([...buckets.map((each) => [each.name, each.name]), ['', texts.everything]]));
  const folder = h('input', { autocapitalize: 'none' });
  const rights = h('select', null, options([...Object.entries(texts.presets), ...Object.keys(policies).map((each) => [`policy:${each}`, texts.policy(each)])]));
  const seconds = h('select', null, options(texts.periods));
  const limit = labelled(texts.folder, folder);
  const where = labelled(texts.bucket, bucket);
  // A policy names its own buckets.
  const showPlace = () => { where.hidden = rights.value.startsWith('policy:'); limit.hidden = where.hidden || !bucket.value; };
  for (const select of [bucket, rights]) select.addEventListener('change', showPlace);
  showPlace();
  const fields = [labelled(files.name, name), where, limit, labelled(texts.rights, rights), labelled(texts.expires, seconds)];
  asked(texts.create, fields, general.create, async () => {
    const place = where.hidden ? '' : bucket.value && bucket.value + (folder.value.trim() && `/${keyOf(folder.value)}/`);
    const key = await sendJson('POST', '/-/keys', { name: name.value.trim(), may: [rights.value + (place && `:${place}`)], seconds: Number(seconds.value) || undefined });
    done();
    return () => informed(texts.created(tame(key.name)), h('p', { className: 'warning' }, texts.once), commands([[texts.id, key.id], [texts.secret, key.secret]]), connectLines(place, key));
  });
}
