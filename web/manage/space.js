// The space view: adds up the files, the earlier versions and the unfinished uploads of each bucket or folder, like `du`.

import { read } from '../api.js';
import { h, keepFocus, show } from '../dom.js';
import { trail, trashLink } from '../files/addresses.js';
import { count, escaped, size, tame } from '../format.js';
import { icon } from '../icons.js';
import { calmly } from '../live.js';
import { notice, problem } from '../notices.js';
import { may } from '../rights.js';
import { files, titles } from '../texts.js';
import { space as texts } from './texts.js';

/** Only the largest entries get a row. The total includes all. */
const MAX_ROWS = 200;

const entryOf = (name, path) => ({ name, path, files: 0, current: 0, earlier: 0, unfinished: 0, counted: 0 });
const bytesOf = ({ current, earlier, unfinished }) => current + earlier + unfinished;

export function spaceView(place, bucket, ...folders) {
  const prefix = folders.join('/').replace(/[^/]$/, '$&/');
  const [body, status] = [h('div'), h('p', { className: 'soft', role: 'status' }, texts.counting)];
  const [entries, total, leaving] = [new Map(), entryOf(texts.total), new AbortController()];
  place.append(h('div', { className: 'title' }, h('h1', null, titles.space), bucket && h('a', { className: 'button', href: '#/space' }, texts.all)),
    h('p', { className: 'lead' }, bucket && [trail(bucket, prefix), h('br')], texts.lead), h('section', { className: 'card' }, body, status));
  const draw = () => keepFocus(body, () => show(body, entries.size ? table([...entries.values()], total, !bucket) : notice(texts.none)));
  const drawSoon = calmly(draw, 500);

  /** Adds bytes of a kind to an entry. One with a path leads to its own view. */
  function add(name, path, kind, bytes) {
    if (!entries.has(name)) entries.set(name, entryOf(name, path));
    for (const entry of [entries.get(name), total]) { entry[kind] += bytes; entry.files += Number(kind === 'current'); }
    drawSoon();
  }

  const counting = bucket ? countFolder(bucket, prefix, add, leaving.signal) : countAll(add, leaving.signal);
  counting.then((note) => { draw(); show(status, note); }, (error) => show(status, problem(error)));
  return () => leaving.abort();
}

/** The items of a list, from all its pages. */
async function* itemsOf(path, query, field, signal) {
  for (let cursor = {}; cursor;) {
    const page = await read(`${path}?${new URLSearchParams({ ...query, ...cursor, limit: 1000 })}`, { signal });
    yield* page[field];
    cursor = page.next && { after: page.next, ...page.next_version && { after_version: page.next_version } };
  }
}

async function countFolder(bucket, prefix, add, signal) {
  for await (const { id, key, latest, size: bytes } of itemsOf(`/-/versions/${encodeURIComponent(bucket)}`, { prefix }, 'versions', signal)) {
    const folder = key.slice(prefix.length).match(/^[^/]*\//)?.[0];
    if (id) add(folder ?? texts.direct, folder && `${bucket}/${prefix}${folder}`, latest ? 'current' : 'earlier', bytes);
  }
  return '';
}

/** Resolves to notes about the trash and the cache. */
async function countAll(add, signal) {
  for await (const { name, usage } of itemsOf('/-/buckets', {}, 'buckets', signal)) {
    if (!may('read', name)) continue;
    add(name, name, 'unfinished', usage?.unfinished_bytes ?? 0);
    add(name, name, 'counted', usage?.bytes ?? 0);
    await countFolder(name, '', (_name, _path, kind, bytes) => add(name, name, kind, bytes), signal);
  }
  if (!may('read')) return '';
  for await (const blob of itemsOf('/blobs', {}, 'blobs', signal)) add(files.loose, null, 'current', blob.size);
  const { cached_bytes: cached, trash_bytes: trash } = await read('/-/placement');
  return [trash > 0 && [texts.trash(trash), ' ', trashLink('', texts.toTrash), h('br')], cached > 0 && texts.cache(cached)];
}

/** Unfinished uploads and the size with metadata are known only for whole buckets. */
function table(entries, total, isOfBuckets) {
  const heads = texts.heads.slice(0, isOfBuckets ? 5 : 3);
  const row = (entry) => {
    const cells = [count(entry.files), size(entry.current), size(entry.earlier), size(entry.unfinished), entry.path ? size(entry.counted) : null];
    const name = entry.path ? [icon(isOfBuckets ? 'bucket' : 'folder'), h('a', { href: `#/space/${escaped(entry.path)}`, className: 'name' }, tame(entry.name))] : entry.name;
    return h('tr', { 'data-id': entry.name, className: entry === total && 'strong' },
      h('th', { scope: 'row' }, name, entry !== total && h('progress', { max: bytesOf(total) || 1, value: bytesOf(entry), 'aria-label': texts.share(entry.name) })),
      heads.map((head, at) => h('td', { className: 'number', 'data-label': head }, cells[at])));
  };
  return h('table', { className: 'stacked' },
    h('thead', null, h('tr', null, h('th', { scope: 'col' }, files.name), heads.map((head) => h('th', { scope: 'col', className: 'number' }, head)))),
    h('tbody', null, entries.sort((a, b) => bytesOf(b) - bytesOf(a)).slice(0, MAX_ROWS).map(row), row(total)));
}
