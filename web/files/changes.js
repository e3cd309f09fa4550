// Deletes and moves files and folders. A move copies each file and then deletes it, so an interrupted move loses nothing.

import { ask, read, Refused } from '../api.js';
import { escaped } from '../format.js';
import { files as texts, general } from '../texts.js';
import { pagesOf } from './lists.js';

/** The versions of a blob. Throws if this node has other bytes for it than the page shows. */
export async function unchanged(blob) {
  // A HEAD request would not do, because its response has no body that could say why a key was refused.
  const found = await read(`/blobs/${blob.id}/versions`);
  const [current] = found.versions;
  if (current.etag !== blob.etag) throw new Refused(current.deleted ? 410 : 412, { detail: general.changed });
  return found;
}

/** Deletes a blob, unless it has changed. A precondition needs a majority, so it is sent only if the write needs one anyway. */
export async function erase(blob) {
  const { versions: [{ etag }] } = await unchanged(blob);
  return ask(`/blobs/${blob.id}?undo`, { method: 'DELETE', headers: blob.isStrong ? { 'if-match': etag } : {} });
}

/** The object with that key; undefined if there is none. */
export async function objectAt(bucket, key) {
  const { value: { objects: [first] } } = await pagesOf(bucket, { prefix: key, limit: 1 }).next();
  return first?.key === key ? first : undefined;
}

/** The header that keeps a write from replacing a file. An eventual bucket must stay writable without a majority. */
export const unlessExisting = (bucket) => (bucket.consistency === 'eventual' ? {} : { 'if-none-match': '*' });

/** The header that gives a new object the ACL in an answer of `unchanged`. */
export const sameAccess = ({ acl }) => (acl ? { 'x-amz-gossip-acl': acl } : {});

/** The key for a path that the user has typed. A browser would resolve `.` and `..` before it sends the request. */
export function keyOf(path) {
  const parts = path.trim().split('/').filter(Boolean);
  if (parts.length === 0 || parts.some((part) => part === '.' || part === '..')) throw new Error(texts.badName);
  return parts.join('/');
}

/** Calls `action` for a file, or for each file in a folder and its subfolders. */
async function forEachFile(entry, action) {
  if (!entry.isFolder) return action(entry);
  for await (const { objects } of pagesOf(entry.bucket, { prefix: entry.key })) {
    for (const object of objects) await action({ ...object, isStrong: entry.isStrong });
  }
}

/** Deletes a file or a folder. `progress` is called with the response for each file. */
export const remove = (entry, progress) => forEachFile(entry, (file) => erase(file).then(progress));

/** Gives a file or a folder another key in its bucket. It replaces nothing, and each file keeps its own ACL. */
export async function move(entry, key, progress) {
  if (key === entry.key) return;
  if (entry.isFolder && key.startsWith(entry.key)) throw new Error(texts.intoItself);
  const { value: { bucket } } = await pagesOf(entry.bucket, { prefix: entry.key, limit: 1 }).next();
  await forEachFile(entry, async (file) => {
    const target = key + file.key.slice(entry.key.length);
    const [found, other] = await Promise.all([unchanged(file), objectAt(bucket.name, target)]);
    // A copy has only the winner, and the deletion would end the other versions.
    if (found.versions.length > 1) throw new Error(texts.inConflict(file.key));
    const mergesFolders = target.endsWith('/') && other && file.size === 0;
    if (other && !mergesFolders) throw new Error(texts.taken(target));
    const headers = { 'x-amz-copy-source': `/${bucket.name}/${escaped(file.key)}`, ...sameAccess(found), ...unlessExisting(bucket) };
    if (!mergesFolders) await s3(`/${bucket.name}/${escaped(target)}`, { method: 'PUT', headers });
    await erase(file);
    progress();
  });
}

/** Sends an S3 request, and resolves to the text of the response. A slow operation reports its error after the status 200. */
export async function s3(path, options) {
  const text = await (await ask(path, options)).text();
  if (text.includes('<Error>')) throw Refused.of(500, text);
  return text;
}
