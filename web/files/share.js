// Shared links: URLs that open a private file or folder without a key. Users send stored links to others. The page uses
// signed ones for images and downloads, which cannot send a header.
//
// A target is a file, `{id, url, public}`, or a folder, `{bucket, key, url, public}`. With `until`, its `url` is a shared link.

import { ask, read, sendJson } from '../api.js';
import { announce, closeButton, copyButton, dialog, h, labelled, options, show } from '../dom.js';
import { called, date } from '../format.js';
import { failed, why } from '../notices.js';
import { isPrivate, may } from '../rights.js';
import { files, share as texts } from '../texts.js';
import { fileLink, folderLink } from './addresses.js';

const WEEK = 7 * 24 * 3600;
/** For how long the page's own links are valid, in seconds. They are reused for half of that time, which leaves enough for a long video. */
const VISIT = 8 * 3600;

const placeOf = (target) => (target.id ? { blob: target.id } : { bucket: target.bucket, key: target.key });
const tokenIn = (url) => new URL(url).searchParams.get('share');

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
  const name = new URLSearchParams(placeOf(target)).toString();
  if (!(tokens.get(name)?.renew > Date.now())) {
    const token = read(`/-/shares?${name}&seconds=${VISIT}`, { method: 'POST' }).then(({ url }) => tokenIn(url));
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
    opening(target, properties.href).then((href) => h('a', { ...properties, href, target: frame }).click(), failed);
  };
  if (isPrivate(target)) for (const kind of ['click', 'auxclick']) link.addEventListener(kind, follow);
  return link;
}

/** A button that opens the Share dialog. `onRevoked` is called if the target's own shared link is revoked there. */
export const shareButton = (target, className, onRevoked) => h('button', { type: 'button', className, onclick: () => withAccess(target).then((known) => offer(known, onRevoked), failed) }, texts.share);

/** The list of a folder does not say whether an object has an ACL of its own. */
const withAccess = async (target) => (target.folder ? { ...target, public: (await read(`/blobs/${target.id}/versions`)).public } : target);

export const revoke = (url) => ask(`/-/shares/${encodeURIComponent(tokenIn(url))}`, { method: 'DELETE' }).then(() => announce(texts.revoked));

function offer(target, onRevoked) {
  const body = h('div', { className: 'fields' });
  const refusal = h('p', { className: 'warning', role: 'alert' });
  const refuse = (error) => { show(refusal, why(error)); body.append(refusal); };

  function showLink(url, text, ...buttons) {
    const copy = copyButton(url, files.copyLink, '');
    const isLocal = ['127.0.0.1', '[::1]', 'localhost'].includes(new URL(url).hostname);
    show(body, h('p', null, text), h('code', { className: 'link', tabIndex: 0 }, url), new URL(url).hash ? null : qrCode(target, url),
      isLocal && h('p', { className: 'soft small' }, texts.onlyHere), h('div', { className: 'row end' }, buttons, closeButton(), copy));
    copy.focus();
  }

  function showShared({ url, until }, request = {}) {
    const revoked = () => {
      show(body, h('p', null, texts.revoked), h('div', { className: 'row end' }, closeButton()));
      body.querySelector('button').focus();
      if (url === target.url) onRevoked?.();
    };
    const opens = target.id ? texts.fileUntil : request.read === false ? texts.uploadUntil : texts.folderUntil;
    const more = [request.read && request.quota && texts.mayAdd, request.password && texts.needsPassword, target.hasPublicFiles && texts.publicFiles];
    showLink(url, [opens(date(until)), ...more].filter(Boolean).join(' '),
      h('button', { type: 'button', className: 'danger', onclick: () => revoke(url).then(revoked, refuse) }, texts.revoke));
  }

  function showChoices() {
    const { fields, request } = linkForm(target);
    const who = h('select', { onchange: () => { fields.hidden = who.value === 'keys'; create.formNoValidate = fields.hidden; } }, options(Object.entries(texts.audiences)));
    const page = `${location.origin}/${target.id ? fileLink(target.id) : folderLink(target.bucket, target.key)}`;
    const create = h('button', null, texts.create);
    async function onsubmit(event) {
      event.preventDefault();
      if (fields.hidden) { showLink(page, texts.withKey); return; }
      const asked = request();
      create.disabled = true;
      await sendJson('POST', '/-/links', asked).then((link) => showShared(link, asked), refuse);
      create.disabled = false;
      // A button loses the focus while it is disabled.
      if (create.isConnected) create.focus();
    }
    show(body, h('form', { className: 'fields', onsubmit }, labelled(texts.who, who), fields, h('div', { className: 'row end' }, closeButton(), create)));
    who.focus();
  }

  dialog(texts.title(called(target)), body);
  if (target.until) showShared(target);
  else if (isPrivate(target)) showChoices();
  else showLink(target.url, texts.public);
}

/** The node draws the code. The request needs the link's token, because a picture cannot send a key. */
function qrCode(target, url) {
  const { pathname, search } = new URL(url);
  const src = target.id ? `/blobs/${target.id}/qr${search}` : `${pathname}${search ? `${search}&` : '?'}qr`;
  return h('img', { className: 'qr', src, alt: texts.qrOf(called(target)), width: 224, height: 224, onerror: (event) => event.target.remove() });
}

/** The fields of a new link, and a function that gives the request for it. */
function linkForm(target) {
  const period = Object.assign(h('select', null, options(texts.periods)), { value: String(WEEK) });
  const gibibytes = h('input', { type: 'number', min: 0.001, step: 'any', value: 10, required: true, disabled: true });
  const quota = Object.assign(labelled(texts.quota, gibibytes), { hidden: true });
  const rights = h('select', { name: 'rights', onchange: () => { quota.hidden = rights.value === 'read'; gibibytes.disabled = quota.hidden; } }, options(Object.entries(texts.presets)));
  const [password, name] = [h('input', { type: 'password', autocomplete: 'new-password' }), h('input', { maxLength: 64 })];
  const takesUploads = !target.id && !target.hasPublicFiles && may('create', target.bucket, target.key);
  return {
    fields: h('div', { className: 'fields' }, takesUploads && [labelled(texts.rights, rights), quota], labelled(texts.period, period), labelled(texts.password, password), labelled(texts.name, name)),
    request: () => ({
      ...placeOf(target), seconds: Number(period.value), name: name.value.trim(), password: password.value || undefined,
      read: rights.value !== 'upload', quota: quota.hidden ? undefined : Math.round(Number(gibibytes.value) * 2 ** 30),
    }),
  };
}
