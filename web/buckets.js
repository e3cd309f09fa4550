// The bucket browser: lists the buckets or the contents of a folder, with thumbnails for images.

import { ask, read } from './api.js';
import { confirmed, copyButton, h, keepFocus, show, toast } from './dom.js';
import { escaped, isOfKey, size, tame } from './format.js';
import { calmly, follow, inTurn } from './live.js';
import { when } from './members.js';
import { notice, problem, why } from './notices.js';
import { opening } from './share.js';
import { blobs, buckets as texts, general } from './texts.js';

const PAGE = 60;
/** The largest picture that is shown, in bytes. The browser loads all of it and scales it down. */
const PICTURE = 16 << 20;

export function bucketsView(place) {
  const [name, ...folders] = location.hash.split('/').slice(2).map((part) => { try { return decodeURIComponent(part); } catch { return part; } });
  const prefix = folders.join('/').replace(/[^/]$/, '$&/');
  const body = h('div', null, h('p', { className: 'soft', role: 'status' }, general.loading));
  const more = h('button', { type: 'button', className: 'quiet', hidden: true, onclick: () => { wanted += 1; load(); } }, general.more);
  place.append(h('h1', { tabIndex: -1, className: 'trail' }, name ? trail(name, prefix) : texts.title), body, more);
  let wanted = 1;
  let drawn = null;
  const tiles = new Map();

  const load = inTurn(async () => {
    try {
      const pages = [];
      for (let after = ''; after !== null && pages.length < wanted; after = pages.at(-1).next) {
        pages.push(await read(`/-/buckets${name ? `/${encodeURIComponent(name)}` : ''}?${new URLSearchParams({ prefix, delimiter: '/', after, limit: PAGE })}`));
      }
      if (drawn === JSON.stringify(pages)) return;
      drawn = JSON.stringify(pages);
      const all = (field) => pages.flatMap((page) => page[field]);
      const parts = name ? [await actions(pages[0].bucket, prefix, load), folder(pages[0].bucket, prefix, all('folders'), all('objects'), tiles)] : list(all('buckets'));
      keepFocus(body, () => show(body, parts));
      more.hidden = pages.at(-1).next === null;
    } catch (error) {
      drawn = null;
      show(body, problem(error, load));
    }
  });

  load();
  const soon = calmly(load, 1000);
  return follow('/events', { record: ({ id }) => { if (isOfKey(id)) soon(); } }, soon);
}

/** The address of a folder in this page. */
export const folderLink = (bucket, prefix) => `#/buckets/${bucket}/${escaped(prefix)}`;

function trail(bucket, prefix) {
  const names = [bucket, ...prefix.split('/').slice(0, -1)];
  const step = (name, at) => (at === names.length - 1 ? tame(name) : h('a', { href: folderLink(bucket, [...names.slice(1, at + 1), ''].join('/')) }, tame(name)));
  return [h('a', { href: '#/buckets' }, texts.title), ...names.flatMap((name, at) => [h('span', { className: 'soft' }, ' / '), step(name, at)])];
}

const readers = (bucket) => h('span', { className: bucket.public ? 'chip good' : 'chip' }, bucket.public ? texts.public : texts[bucket.needs_token ? 'private' : 'open']);

function list(buckets) {
  const rows = buckets.map((bucket) => row(bucket.name, folderLink(bucket.name, ''), readers(bucket), when(bucket.created)));
  return [h('p', { className: 'lead' }, texts.lead),
    h('section', { className: 'card' }, rows.length ? table(rows, texts.readers, texts.made) : notice(texts.none, texts.command('BUCKET'), true))];
}

async function actions(bucket, prefix, done) {
  const path = new URL(bucket.url).pathname + escaped(prefix);
  // A link cannot carry the token, but a browser on the node's machine may need none.
  const opens = !bucket.needs_token || await fetch(path, { method: 'HEAD' }).then((answer) => answer.ok, () => false);
  const change = async () => {
    if (!bucket.public && !await confirmed(texts.publishTitle(bucket.name), texts.publishText, texts.publishYes, general.cancel)) return;
    ask(`/-/buckets/${bucket.name}?public=${!bucket.public}`, { method: 'PATCH' }).then(done, (error) => toast(general.failed(why(error))));
  };
  return h('div', { className: 'row actions', 'data-id': '/' }, copyButton(bucket.url + escaped(prefix), blobs.copyLink, ''),
    opens ? [h('a', { className: 'button', href: path, target: '_blank', rel: 'noopener' }, blobs.open), h('a', { className: 'button', href: `${path}?zip` }, texts.zip)] : null,
    h('button', { type: 'button', className: 'quiet', onclick: change }, bucket.public ? texts.hide : texts.publish), readers(bucket));
}

/** `tiles` keeps the pictures of the last drawing, so that the browser does not load them again. */
function folder(bucket, prefix, folders, objects, tiles) {
  const called = (key) => tame(key.slice(prefix.length));
  const isPicture = (object) => /\.(avif|bmp|gif|jpe?g|png|svg|webp)$/i.test(object.key) && object.size <= PICTURE;
  const rows = [
    ...folders.map((key) => row(called(key), folderLink(bucket.name, key), texts.folder, '')),
    ...objects.filter((object) => object.key !== prefix && !isPicture(object)).map((object) => row(called(object.key), `#/blob/${object.id}`, size(object.size), when(object.created))),
  ];
  const before = new Map(tiles);
  tiles.clear();
  for (const object of objects.filter(isPicture)) tiles.set(object.id + object.blake3, before.get(object.id + object.blake3) ?? tile(bucket, object, called(object.key)));
  return h('section', { className: 'card' }, rows.length ? table(rows, blobs.bytes, blobs.when) : null,
    tiles.size ? h('ul', { className: 'tiles' }, [...tiles.values()]) : null,
    rows.length + tiles.size ? null : notice(texts.empty, texts.command(`${bucket.name}/${tame(prefix)}`), true));
}

function tile(bucket, object, name) {
  const picture = h('img', { alt: '', loading: 'lazy', decoding: 'async' });
  // Other bytes get another address, or the browser would show the picture that it has.
  const source = `/blobs/${object.id}?of=${object.blake3}`;
  Promise.resolve(bucket.needs_token ? opening(source) : source).then((address) => { picture.src = address; }, () => picture.remove());
  return h('li', { 'data-id': name }, h('a', { href: `#/blob/${object.id}` }, picture, name), h('span', { className: 'soft' }, size(object.size)));
}

const row = (name, href, ...facts) => h('tr', { 'data-id': name },
  h('th', { scope: 'row' }, h('a', { href, className: 'name' }, name)), facts.map((fact) => h('td', { className: 'number' }, fact)));

const table = (rows, ...heads) => h('table', { className: 'blobs keys' },
  h('thead', null, h('tr', null, h('th', { scope: 'col' }, blobs.name), heads.map((head) => h('th', { scope: 'col', className: 'number' }, head)))), h('tbody', null, rows));
