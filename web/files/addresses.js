// Addresses of folders and files in this page, and the trail of links that leads to a folder.

import { h } from '../dom.js';
import { escaped, tame } from '../format.js';
import { covers, may, places } from '../rights.js';
import { files as texts } from '../texts.js';

export const folderLink = (bucket, prefix) => `#/buckets/${bucket}/${escaped(prefix)}`;

export const fileLink = (id) => `#/blob/${id}`;

/** The path of the files outside buckets in the trash. */
export const LOOSE = '-/blobs';

/** A link to the trash of a path, or of everything if that is empty. Returns false if the key may not use the trash. */
export const trashLink = (path, text, className = null) => may('admin') && h('a', { className, href: `#/trash/${escaped(path)}` }, text);

/** The path under which a node serves a key, whatever the name of its bucket is. */
export const pathOf = (bucket, key) => new URL(bucket.url).pathname + escaped(key);

export const isPublic = (bucket, key) => bucket.public || bucket.public_prefixes.some((prefix) => key.startsWith(prefix));

/** The prefixes of a bucket that the key may read, apart from a right on all buckets. */
export const entrances = (bucket) => [...new Set(places('read').filter((place) => covers(place, bucket)).map((place) => place.prefix))].sort();

/** The address of the only prefix that the key may read; null if the key may read more or less than that. */
export function homeFolder() {
  const [only, other] = places('read');
  return only?.prefix && !other && !only.bucket.endsWith('*') ? folderLink(only.bucket, only.prefix) : null;
}

/** Links to a folder and to those above it. If the folder is the one shown, its own name is not a link. */
export function trail(bucket, prefix, isShown) {
  const names = bucket ? [bucket, ...(prefix ? prefix.replace(/\/$/, '').split('/') : [])] : [];
  const step = (name, at) => (isShown && at === names.length - 1 ? tame(name) : h('a', { href: folderLink(bucket, [...names.slice(1, at + 1), ''].join('/')) }, tame(name)));
  return [h('a', { href: '#/files' }, texts.title), ...names.flatMap((name, at) => [h('span', { className: 'soft' }, ' / '), step(name, at)])];
}
