// The bucket browser: lists the buckets or the contents of a folder, with thumbnails for images.

import { ask, isLocked, readOrStale } from './api.js';
import { confirmed, copyButton, h, keepFocus, show, toast } from './dom.js';
import { escaped, isOfKey, size, tame } from './format.js';
import { calmly, follow, inTurn } from './live.js';
import { when } from './members.js';
import { notice, problem, why } from './notices.js';
import { may, places } from './rights.js';
import { anchor, opening, shareButton } from './share.js';
import { blobs, buckets as texts, general, share } from './texts.js';
import { versionsOf } from './versions.js';

const PAGE = 60;
/** The largest picture that is shown, in bytes. The browser loads all of it and scales it down. */
const PICTURE = 16 << 20;

export function bucketsView(place) {
  const [, view, ...parts] = location.hash.split('/').map((part) => { try { return decodeURIComponent(part); } catch { return part; } });
  const [name, ...folders] = view === 'buckets' ? parts : [];
  const path = folders.join('/');
  const prefix = path.replace(/[^/]$/, '$&/');
  const body = h('div', null, h('p', { className: 'soft', role: 'status' }, general.loading));
  const more = h('button', { type: 'button', className: 'quiet', hidden: true, onclick: () => { wanted += 1; load(); } }, general.more);
  place.append(h('h1', { tabIndex: -1, className: 'trail' }, name ? trail(name, prefix) : texts.title), body, more);
  if (name && !may('read', name, prefix)) {
    const rows = entrances(name).filter((start) => start.startsWith(prefix)).map((start) => row(tame(start.slice(prefix.length)), folderLink(name, start)));
    show(body, h('section', { className: 'card' }, rows.length ? table(rows) : notice(texts.unreadable)));
    return () => {};
  }
  let wanted = 1;
  let drawn = null;
  const tiles = new Map();
  const versions = versionsOf(name, prefix);

  const load = inTurn(async () => {
    try {
      const pages = [];
      for (let after = ''; after !== null && pages.length < wanted; after = pages.at(-1).next) {
        pages.push(await readOrStale(`/-/buckets${name ? `/${encodeURIComponent(name)}` : ''}?${new URLSearchParams({ prefix, delimiter: '/', after, limit: PAGE })}`));
      }
      if (drawn === JSON.stringify(pages)) return;
      drawn = JSON.stringify(pages);
      const all = (field) => pages.flatMap((page) => page[field]);
      const parts = name ? [actions(pages[0].bucket, prefix, all('objects'), load), folder(pages[0].bucket, prefix, all('folders'), all('objects'), tiles)] : list(all('buckets'));
      const warning = pages.some((page) => page.stale) ? h('p', { className: 'warning', role: 'status' }, texts.stale) : null;
      keepFocus(body, () => show(body, warning, parts));
      more.hidden = pages.at(-1).next === null;
      if (name && pages[0].bucket.keep_versions !== 'off' && !versions.isConnected) more.after(versions);
    } catch (error) {
      drawn = null;
      show(body, problem(error, load));
    }
  });

  load();
  const soon = calmly(load, 1000);
  return places('read').length ? follow('/events', { record: ({ id }) => { if (isOfKey(id)) soon(); }, member: soon }, soon) : () => {};
}

/** The address of a folder in this page. */
export const folderLink = (bucket, prefix) => `#/buckets/${bucket}/${escaped(prefix)}`;

/** The prefixes of a bucket that the key may read, apart from a right on all buckets. */
const entrances = (bucket) => [...new Set(places('read').filter((place) => bucket && place.bucket === bucket).map((place) => place.prefix))].sort();

/** The address of the only prefix that the key may read; null if the key may read more or less than that. */
export function homeFolder() {
  const [only, other] = places('read');
  return only?.prefix && !other ? folderLink(only.bucket, only.prefix) : null;
}

function trail(bucket, prefix) {
  const names = [bucket, ...(prefix ? prefix.replace(/\/$/, '').split('/') : [])];
  const step = (name, at) => (at === names.length - 1 ? tame(name) : h('a', { href: folderLink(bucket, [...names.slice(1, at + 1), ''].join('/')) }, tame(name)));
  return [h('a', { href: '#/buckets' }, texts.title), ...names.flatMap((name, at) => [h('span', { className: 'soft' }, ' / '), step(name, at)])];
}

const pathOf = (bucket, key) => new URL(bucket.url).pathname + escaped(key);
const isPublic = (bucket, key) => bucket.public || bucket.public_prefixes.some((prefix) => key.startsWith(prefix));

/** Says who may read a folder. */
function readers(bucket, prefix = '') {
  const access = isPublic(bucket, prefix) ? texts.public : bucket.public_prefixes.some((each) => each.startsWith(prefix)) ? texts.partly : null;
  if (!access) return h('span', { className: 'chip' }, isLocked ? texts.private : texts.open);
  return h('span', { className: 'chip good' }, isLocked ? (bucket.listable ? texts.listable : texts.unlistable)(access) : access);
}

function list(buckets) {
  const start = (name) => (!may('read', name) && entrances(name).length === 1 ? entrances(name)[0] : '');
  const rows = buckets.map((bucket) => row(bucket.name, folderLink(bucket.name, start(bucket.name)), readers(bucket), when(bucket.created)));
  const none = may('read') || may('create') ? notice(texts.none, may('create') && texts.command('BUCKET'), true) : notice(texts.noneOfKey);
  return [h('p', { className: 'lead' }, texts.lead), h('section', { className: 'card' }, rows.length ? table(rows, texts.readers, texts.made) : none)];
}

const actions = (bucket, prefix, objects, done) => h('div', { className: 'row actions', 'data-id': '/' },
  links(bucket, prefix, objects), may('admin', bucket.name) ? settings(bucket, done) : null, readers(bucket, prefix),
  bucket.consistency === 'eventual' ? h('span', { className: 'chip' }, texts.eventual) : null);

/** The buttons that pass a folder on, open it and download it. Its plain link is offered only if that opens without a key. */
function links(bucket, prefix, objects) {
  const [href, hasPublicFiles] = [pathOf(bucket, prefix), isPublic(bucket, prefix)];
  const listing = { bucket: bucket.name, key: prefix, public: !isLocked || (hasPublicFiles && bucket.listable) };
  const page = { ...listing, public: listing.public || (hasPublicFiles && objects.some((object) => object.key === `${prefix}index.html`)) };
  return [
    page.public ? copyButton(bucket.url + escaped(prefix), blobs.copyLink, '') : null,
    listing.public ? null : shareButton(listing, hasPublicFiles && share.publicFiles),
    anchor(page, { href, target: '_blank', rel: 'noopener' }, blobs.open), anchor(listing, { href: `${href}?zip` }, texts.zip),
  ];
}

/** The buttons that make a bucket public or private, and listable or not. They ask before they reveal more. */
function settings(bucket, done) {
  const button = (text, query, ...question) => h('button', { type: 'button', className: 'quiet', onclick: async () => {
    if (question.length && !await confirmed(...question, general.cancel)) return;
    ask(`/-/buckets/${bucket.name}?${query}`, { method: 'PATCH' }).then(done, (error) => toast(general.failed(why(error))));
  } }, text);
  const access = bucket.public ? button(texts.hide, 'public=false')
    : button(texts.publish, 'public=true', texts.publishTitle(bucket.name), bucket.listable ? texts.listText : texts.publishText, texts.publishYes);
  const listing = bucket.listable ? button(texts.unlist, 'listable=false')
    : button(texts.list, 'listable=true', texts.listTitle(bucket.name), texts.listText, texts.listYes);
  return [access, isLocked && (bucket.public || bucket.public_prefixes.length > 0) ? listing : null];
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
  for (const object of objects.filter(isPicture)) tiles.set(object.id + object.blake3, before.get(object.id + object.blake3) ?? tile(bucket, prefix, object, called(object.key)));
  return h('section', { className: 'card' }, rows.length ? table(rows, blobs.bytes, blobs.when) : null,
    tiles.size ? h('ul', { className: 'tiles' }, [...tiles.values()]) : null,
    rows.length + tiles.size ? null : notice(texts.empty, may('create', bucket.name, prefix) && texts.command(`${bucket.name}/${tame(prefix)}`), true));
}

function tile(bucket, prefix, object, name) {
  const picture = h('img', { alt: '', loading: 'lazy', decoding: 'async' });
  // Other bytes get another address, or the browser would show the picture that it has.
  const source = `${pathOf(bucket, object.key)}?of=${object.blake3}`;
  // One shared link serves all pictures of a folder.
  const target = { bucket: bucket.name, key: prefix };
  opening({ ...target, public: isPublic(bucket, object.key) }, source).then((address) => { picture.src = address; }, () => picture.remove());
  return h('li', { 'data-id': name }, h('a', { href: `#/blob/${object.id}` }, picture, name), h('span', { className: 'soft' }, size(object.size)));
}

const row = (name, href, ...facts) => h('tr', { 'data-id': name },
  h('th', { scope: 'row' }, h('a', { href, className: 'name' }, name)), facts.map((fact) => h('td', { className: 'number' }, fact)));

const table = (rows, ...heads) => h('table', { className: 'blobs keys' },
  h('thead', null, h('tr', null, h('th', { scope: 'col' }, blobs.name), heads.map((head) => h('th', { scope: 'col', className: 'number' }, head)))), h('tbody', null, rows));
