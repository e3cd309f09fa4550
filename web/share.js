// Creates shared links: signed URLs that work without a token. The UI also uses them for elements such as images, which
// cannot send a token.

import { audience, isGuarded, read } from './api.js';
import { code as picture } from './code.js';
import { copyButton, h, toast } from './dom.js';
import { called, date } from './format.js';
import { why } from './notices.js';
import { blobs, general, share as texts } from './texts.js';

const WEEK = 7 * 24 * 3600;
/** How long the page's own links open, in seconds: enough for a long film. */
const VISIT = 4 * 3600;

const share = (id, seconds) => read(`/shares?blob=${id}&seconds=${seconds}`, { method: 'POST' });
const idIn = (address) => new URL(address, location.href).pathname.match(/^\/blobs\/([^/]+)/)?.[1];
const failed = (error) => toast(general.failed(why(error)));

/** The address of a blob, `/blobs/ID` at any node, in a form that opens without a token. */
export async function opening(address) {
  if (!isGuarded(idIn(address))) return address;
  const { url } = await share(idIn(address), VISIT);
  return `${address}${address.includes('?') ? '&' : '?'}${url.split('?')[1]}`;
}

/** Signs a link to a private blob when somebody follows it. */
export function signLinks() {
  const follow = (event) => {
    const link = event.target.closest('a[href*="/blobs/"]');
    if (!link || !idIn(link.href) || !isGuarded(idIn(link.href)) || event.button > 1) return;
    event.preventDefault();
    const target = event.button === 1 || event.ctrlKey || event.metaKey ? '_blank' : link.target;
    opening(link.href).then((href) => Object.assign(link.cloneNode(), { href, target }).click(), failed);
  };
  if (audience) for (const kind of ['click', 'auxclick']) document.addEventListener(kind, follow);
}

/** A button that shares a blob for a week; null in an open network, where links do not end. */
export const shareButton = (blob) => (audience
  ? h('button', { type: 'button', className: 'quiet', onclick: () => share(blob.id, WEEK).then((shared) => offer(blob, shared), failed) }, texts.week)
  : null);

function offer(blob, shared) {
  const dialog = h('dialog', { className: 'shared', 'aria-labelledby': 'shared', onclose: () => dialog.remove() },
    h('h2', { id: 'shared' }, texts.title(called(blob))),
    h('p', null, texts.until(date(shared.until))),
    shared.private ? null : h('p', { className: 'warning' }, blob.bucket ? texts.notPrivateBucket : texts.notPrivate),
    h('code', { className: 'link', tabIndex: 0 }, shared.url),
    picture(blob, new URL(shared.url).search),
    h('div', { className: 'row end' }, h('button', { type: 'button', className: 'quiet', onclick: () => dialog.close() }, general.close), copyButton(shared.url, blobs.copyLink, '')));
  document.body.append(dialog);
  dialog.showModal();
}
