// Shared links: signed URLs that open a private file or folder without a key. Users send them to others, and the page
// uses them for images and downloads, which cannot send a header.
//
// A target is a blob, `{id, public}`, or a folder, `{bucket, key, public}`.

import { ask, read } from './api.js';
import { code as picture } from './code.js';
import { announce, copyButton, h, show, toast } from './dom.js';
import { called, date } from './format.js';
import { why } from './notices.js';
import { isPrivate } from './rights.js';
import { blobs, general, share as texts } from './texts.js';

const WEEK = 7 * 24 * 3600;
/** For how long the page's own links are valid, in seconds. They are reused for half of that time, which leaves enough for a long video. */
const VISIT = 8 * 3600;

const queryOf = (target) => new URLSearchParams(target.id ? { blob: target.id } : { bucket: target.bucket, key: target.key }).toString();
const share = (target, seconds) => read(`/shares?${queryOf(target)}&seconds=${seconds}`, { method: 'POST' });
const tokenIn = (url) => new URL(url).searchParams.get('share');
const failed = (error) => toast(general.failed(why(error)));

/** The tokens of the page's own links, by target. */
const tokens = new Map();

/** Forgets the links that the previous key has created. */
export const forgetLinks = () => tokens.clear();

/**
 * Adds a token to a path of the target, if the target is private. The host in the node's answer is ignored: it may be the node's
 * public URL, from which this page may not load anything.
 */
export async function opening(target, path) {
  if (!isPrivate(target)) return path;
  const name = queryOf(target);
  if (!(tokens.get(name)?.renew > Date.now())) {
    const token = share(target, VISIT).then(({ url }) => tokenIn(url));
    token.catch(() => tokens.delete(name));
    tokens.set(name, { token, renew: Date.now() + (VISIT / 2) * 1000 });
  }
  return `${path}${path.includes('?') ? '&' : '?'}share=${await tokens.get(name).token}`;
}

/** A link to a path of the target. If the target is private, the link gets its token when somebody follows it. */
export function anchor(target, properties, text) {
  const link = h('a', { className: 'button', ...properties }, text);
  const follow = (event) => {
    if (event.button > 1) return;
    event.preventDefault();
    const frame = event.button === 1 || event.ctrlKey || event.metaKey ? '_blank' : link.target;
    opening(target, properties.href).then((href) => Object.assign(link.cloneNode(), { href, target: frame }).click(), failed);
  };
  if (isPrivate(target)) for (const kind of ['click', 'auxclick']) link.addEventListener(kind, follow);
  return link;
}

/** The buttons that open and download a blob. `query` is that of a shared link to use. */
export const openButtons = (blob, query = '') => [
  anchor(blob, { href: `/blobs/${blob.id}${query}`, target: '_blank', rel: 'noopener' }, blobs.open),
  anchor(blob, { href: `/blobs/${blob.id}${query ? `${query}&` : '?'}download`, download: '' }, blobs.download),
];

/** A button that shares the target for a week. `warning` is shown together with the link. */
export const shareButton = (target, warning) => h('button', {
  type: 'button', onclick: () => share(target, WEEK).then((shared) => offer(target, shared, warning), failed),
}, texts.share);

/** A button that revokes a shared link, and then calls `done`. */
export const revokeButton = (url, done) => h('button', {
  type: 'button',
  className: 'danger',
  onclick: () => ask(`/shares/${tokenIn(url)}`, { method: 'DELETE' }).then(() => { announce(texts.revoked); done(); }, failed),
}, texts.revoke);

function offer(target, shared, warning) {
  const close = h('button', { type: 'button', className: 'quiet', onclick: () => dialog.close() }, general.close);
  const revoked = () => { show(body, h('p', null, texts.revoked), h('div', { className: 'row end' }, close)); close.focus(); };
  const body = h('div', null,
    h('p', null, (target.id ? texts.fileUntil : texts.folderUntil)(date(shared.until))),
    warning ? h('p', { className: 'warning' }, warning) : null,
    h('code', { className: 'link', tabIndex: 0 }, shared.url),
    picture(target, shared.url),
    h('div', { className: 'row end' }, revokeButton(shared.url, revoked), close, copyButton(shared.url, blobs.copyLink, '')));
  const dialog = h('dialog', { className: 'shared', 'aria-labelledby': 'shared', onclose: () => dialog.remove() },
    h('h2', { id: 'shared' }, texts.title(called(target))), body);
  document.body.append(dialog);
  dialog.showModal();
}
