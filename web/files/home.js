// The top of the files: the buckets, and the files outside buckets.

import { ask, credentials, isLocked, readOrStale } from '../api.js';
import { h, keepFocus, show } from '../dom.js';
import { isOfKey, size, tame } from '../format.js';
import { icon } from '../icons.js';
import { calmly, follow, inTurn } from '../live.js';
import { asked, notice, problem } from '../notices.js';
import { may, places } from '../rights.js';
import { buckets as texts, files, general, titles } from '../texts.js';
import { entrances, folderLink, LOOSE, trashLink } from './addresses.js';
import { browser } from './browser.js';
import { readers } from './bucket.js';
import { dropInto, picker } from './drop.js';
import { looseFiles } from './lists.js';
import { section as uploads } from './uploads.js';

const PAGE = 50;

export function homeView(place) {
  const create = h('button', { type: 'button', className: !isLocked && 'quiet', onclick: newBucket }, texts.create);
  const upload = may('create') ? picker(files.upload, {}) : null;
  place.append(h('div', { className: 'title' }, h('h1', null, files.title), h('div', { className: 'row' }, upload, may('create') ? create : null)), uploads);
  const stops = [bucketList(place), dropInto(may('create') ? {} : null)];
  const empty = notice(files.none, may('create') && [files.noneHint, ' ', h('code', null, `curl ${credentials}-T FILE ${location.origin}/`)]);
  if (may('read')) stops.push(browser(place, looseFiles(), { title: files.loose, link: trashLink(LOOSE, files.looseTrash), empty }).stop);
  return () => stops.forEach((stop) => stop());
}

function bucketList(place) {
  const body = h('div', null, h('p', { className: 'soft' }, general.loading));
  const more = h('button', { type: 'button', className: 'quiet', onclick: () => { wanted += 1; load(); } }, general.more);
  let wanted = 1;
  // That view counts only whole buckets, and would look empty to a key for a folder.
  const seesSpace = may('read') || places('read').some(({ prefix }) => !prefix);
  place.append(h('section', { className: 'card' }, h('div', { className: 'row between' }, h('h2', null, texts.title),
    h('span', { className: 'row aside' }, seesSpace && h('a', { href: '#/space' }, texts.space), trashLink('', titles.trash))), body));
  const load = inTurn(async () => {
    try {
      const pages = [];
      for (let after = ''; after !== null && pages.length < wanted; after = pages.at(-1).next) {
        pages.push(await readOrStale(`/-/buckets?${new URLSearchParams({ after, limit: String(PAGE) })}`));
      }
      const buckets = pages.flatMap((page) => page.buckets);
      const none = h('p', { className: 'soft' }, may('read') || may('create') ? texts.none : texts.noneOfKey);
      keepFocus(body, () => show(body, pages.some((page) => page.stale) && h('p', { className: 'warning' }, texts.stale),
        buckets.length ? [table(buckets), h('p', { className: 'soft small' }, texts.sizeHint)] : none, pages.at(-1).next !== null && more));
    } catch (error) { show(body, problem(error, load)); }
  });
  load();
  const soon = calmly(load, 1000);
  return places('read').length ? follow('/-/events', { record: ({ id }) => { if (isOfKey(id)) soon(); }, member: soon }, soon) : () => {};
}

function table(buckets) {
  const start = (name) => (!may('read', name) && entrances(name).length === 1 ? entrances(name)[0] : '');
  const row = (bucket) => h('tr', { 'data-id': bucket.name },
    h('th', { scope: 'row' }, icon('bucket'), h('a', { href: folderLink(bucket.name, start(bucket.name)), className: 'name' }, bucket.name),
      bucket.site_names.map((name) => h('span', { className: 'chip' }, tame(name)))),
    h('td', { className: 'number' }, bucket.usage && files.counted(bucket.usage.objects)),
    h('td', { className: 'number' }, bucket.usage && size(bucket.usage.bytes)),
    h('td', { className: 'act' }, readers(bucket)));
  const heads = [texts.contents, texts.withMetadata, texts.readers].map((text) => h('th', { scope: 'col', className: 'number' }, text));
  return h('table', { className: 'buckets' }, h('thead', null, h('tr', null, h('th', { scope: 'col' }, files.name), heads)), h('tbody', null, buckets.map(row)));
}

function newBucket() {
  const name = h('input', { required: true, minLength: 3, maxLength: 63, autocapitalize: 'none' });
  asked(texts.create, [h('label', null, files.name, name), h('p', { className: 'soft small' }, texts.nameRule)], general.create, async () => {
    const bucket = await (await ask(`/-/buckets/${encodeURIComponent(name.value.trim())}`, { method: 'PUT' })).json();
    location.hash = folderLink(bucket.name, '');
  });
}
