// The view of a folder in a bucket: its trail, its actions, and the file browser.

import { isLocked } from '../api.js';
import { h, keepFocus, menu, show } from '../dom.js';
import { escaped, tame } from '../format.js';
import { asked, failed, notice } from '../notices.js';
import { may } from '../rights.js';
import { buckets as texts, files, general, titles } from '../texts.js';
import { entrances, folderLink, isPublic, pathOf, trail, trashLink } from './addresses.js';
import { browser } from './browser.js';
import { connectButton, readers, settings } from './bucket.js';
import { keyOf, s3 } from './changes.js';
import { dropInto, picker } from './drop.js';
import { folderFiles } from './lists.js';
import { anchor, shareButton } from './share.js';
import { section as uploads } from './uploads.js';

export function folderView(place, name, ...folders) {
  const prefix = folders.join('/').replace(/[^/]$/, '$&/');
  const target = { bucket: { name }, prefix };
  const mayUpload = may('create', name, prefix);
  const upload = mayUpload ? h('span', { className: 'row' }, picker(files.upload, target)) : null;
  const [facts, others] = [h('p', { className: 'soft about' }), h('span', { className: 'row', 'data-id': '/' })];
  const stale = h('p', { className: 'warning', role: 'status', hidden: true }, texts.stale);
  const site = h('p', { className: 'warning', hidden: true }, texts.siteHint(name));
  const release = h('div');
  place.append(h('h1', { className: 'trail' }, trail(name, prefix, true)), facts, h('div', { className: 'row actions' }, upload, others), stale, site, release, uploads);
  const stopDrops = dropInto(mayUpload ? target : null);
  if (!may('read', name, prefix)) { place.append(readableFolders(name, prefix)); return stopDrops; }

  const versions = h('div');
  let drawn = null;
  // A new release changes the size of its bucket.
  let releaseBytes = null;
  const list = folderFiles(name, prefix, ({ bucket, objects, stale: isStale }) => {
    target.bucket = bucket;
    stale.hidden = !isStale;
    // Only `publish` keeps the files of a site and the list of its releases in step.
    if (bucket.site && site.hidden) { site.hidden = false; upload?.remove(); if (site.isConnected) stopDrops(); }
    if (bucket.site && !prefix && bucket.usage?.bytes !== releaseBytes) import('../manage/live-files.js').then((it) => it.showRelease(release, bucket.name), failed);
    releaseBytes = bucket.usage?.bytes;
    show(facts, readers(bucket, prefix), bucket.consistency === 'eventual' && h('span', { className: 'chip' }, texts.eventual),
      bucket.encryption && !bucket.site && h('span', { className: 'chip' }, texts.encrypted),
      bucket.usage && !prefix ? ` ${files.counted(bucket.usage.objects)} · ${texts.used(bucket.usage.bytes)}` : null);
    const hasIndex = objects.some((object) => object.key === `${prefix}index.html`);
    const state = JSON.stringify([{ ...bucket, usage: null }, hasIndex]);
    if (state !== drawn) keepFocus(others, () => show(others, actions(target, hasIndex, () => shown.reload())));
    drawn = state;
    if (bucket.keep_versions !== 'off' && facts.isConnected && !versions.isConnected) {
      place.append(versions);
      import('../manage/versions.js').then((it) => show(versions, it.versionsOf(name, prefix)), failed);
    }
  });
  const shown = browser(place, list, { empty: notice(texts.empty, mayUpload && texts.emptyHint) });
  return () => { shown.stop(); stopDrops(); };
}

/** The subfolders that a key may list, although it may not list this folder. */
function readableFolders(name, prefix) {
  const starts = entrances(name).filter((start) => start.startsWith(prefix));
  const row = (start) => h('tr', null, h('td', null, h('a', { href: folderLink(name, start) }, tame(start.slice(prefix.length)))));
  return h('section', { className: 'card' }, starts.length ? h('table', null, h('tbody', null, starts.map(row))) : notice(texts.unreadable));
}

/** On a phone, all actions but Share are in the menu. */
function actions(target, hasIndex, done) {
  const { bucket, prefix } = target;
  const [href, hasPublicFiles] = [pathOf(bucket, prefix), isPublic(bucket, prefix)];
  const listing = { bucket: bucket.name, key: prefix, url: bucket.url + escaped(prefix), hasPublicFiles, public: !isLocked || (hasPublicFiles && bucket.listable) };
  const page = { ...listing, public: listing.public || (hasPublicFiles && hasIndex) };
  const adding = !bucket.site && may('create', bucket.name, prefix)
    ? [picker(files.uploadFolder, target, true), h('button', { type: 'button', className: 'quiet', onclick: () => newFolder(bucket.name, prefix) }, files.newFolder)] : [];
  const isPhone = matchMedia('(max-width: 44rem)').matches;
  return [...isPhone ? [] : adding, shareButton(page, 'quiet'), menu(general.menu, isPhone ? adding : null,
    anchor(page, { href, target: '_blank', rel: 'noopener' }, files.open), anchor(listing, { href: `${href}?zip` }, texts.zip), connectButton(bucket.name),
    h('a', { className: 'button', href: `#/space/${bucket.name}/${escaped(prefix)}` }, texts.space), trashLink(`${bucket.name}/${prefix}`, titles.trash, 'button'),
    may('admin', bucket.name) ? settings(bucket, done) : null)];
}

/** As in other S3 clients, an empty object with the folder's name keeps an empty folder in existence. */
function newFolder(bucket, prefix) {
  const name = h('input', { required: true });
  asked(files.newFolder, [h('label', null, files.name, name)], general.create, async () => {
    const key = `${prefix}${keyOf(name.value)}/`;
    await s3(`/${bucket}/${escaped(key)}?x-id=PutObject`, { method: 'PUT' });
    location.hash = folderLink(bucket, key);
  });
}
