// The upload queue, with progress bars and a card for each finished upload. Uploads continue when the user switches to
// another view.

import { hasKey, upload } from './api.js';
import { code as picture } from './code.js';
import { announce, copyButton, h, show, toast } from './dom.js';
import { called, date, size, tame } from './format.js';
import { why } from './notices.js';
import { isPrivate, may } from './rights.js';
import { openButtons, revokeButton, shareButton } from './share.js';
import { holders, spreadMeter } from './spread.js';
import { blobs as texts, general, share } from './texts.js';

/** Uploads at the same time: a browser opens six connections to a node, and the page needs some of them. */
const TOGETHER = 3;
/** Over how long the speed is measured, in milliseconds. */
const WINDOW = 4000;

const waiting = [];
const running = new Set();
const meters = new Set();
let done = () => {};

/** More results than this take a line each. */
const CARDS = 4;

const list = h('ul', { className: 'uploads' });
/** The links of what is done, the newest first. */
const links = () => [...list.querySelectorAll('.link')].map((link) => link.textContent);
const copyAll = copyButton(() => links().join('\n'), texts.copyAll, 'quiet small');
copyAll.hidden = true;
/** The section with all uploads of this page; hidden while there are none. */
export const section = h('section', { className: 'card', hidden: true }, h('div', { className: 'row between' }, h('h2', null, texts.uploads), copyAll), list);

/** What is in the list has changed. */
function arranged() {
  const done = links().length;
  section.hidden = list.childElementCount === 0;
  copyAll.hidden = done < 2;
  list.classList.toggle('many', done > CARDS);
}

/** Calls `listener` after each upload. */
export const onUploaded = (listener) => { done = listener; };

const isBusy = () => running.size + waiting.length > 0;

/** What became of the blobs of this page may have changed: asks who holds them. */
export function askAgain(id) {
  for (const meter of meters) if (meter.id === id) meter.ask();
}

/** Cancels all uploads and removes their results. */
export function forgetUploads() {
  waiting.length = 0;
  for (const each of running) each.cancel();
  for (const meter of meters) meter.stop();
  meters.clear();
  show(list);
  arranged();
}

/** Takes files to upload; one may take the place of the blob `old`. */
export function take(files, old) {
  for (const file of files) waiting.push(new Upload(file, old));
  arranged();
  next();
}

function next() {
  while (running.size < TOGETHER && waiting.length > 0) waiting.shift().start();
}

class Upload {
  constructor(file, old) {
    this.file = file;
    this.old = old;
    this.name = tame(old?.file_name || old?.key || file.name || 'file');
    this.bar = h('progress', { max: Math.max(1, file.size), value: 0, 'aria-label': texts.progress(this.name) });
    this.note = h('span', { className: 'soft note' }, texts.waiting);
    this.action = h('button', { type: 'button', className: 'quiet small', 'aria-label': texts.cancelOne(this.name) }, general.cancel);
    this.act = () => this.cancel();
    this.action.addEventListener('click', () => this.act());
    this.item = h('li', { className: 'upload' }, h('span', { className: 'name' }, this.name), this.action, this.bar, this.note);
    list.prepend(this.item);
  }

  start() {
    running.add(this);
    this.samples = [[performance.now(), 0]];
    this.bar.value = 0;
    this.item.classList.remove('bad');
    show(this.note, texts.starting(this.file.size));
    this.offer(general.cancel, texts.cancelOne(this.name), () => this.cancel());
    this.request = upload(this.file, (sent) => this.progress(sent), this.old);
    this.request.done.then((blob) => this.finish(blob), (error) => this.fail(error)).finally(() => { running.delete(this); next(); });
  }

  progress(sent) {
    const now = performance.now();
    this.samples.push([now, sent]);
    while (this.samples.length > 2 && now - this.samples[0][0] > WINDOW) this.samples.shift();
    const [then, before] = this.samples[0];
    const speed = (sent - before) / Math.max(0.05, (now - then) / 1000);
    this.bar.value = sent;
    show(this.note, sent >= this.file.size ? texts.finishing : texts.sending(sent, this.file.size, speed, speed > 0 ? (this.file.size - sent) / speed : 0));
  }

  offer(name, label, act) {
    show(this.action, name);
    this.action.setAttribute('aria-label', label);
    this.act = act;
  }

  cancel() {
    const place = waiting.indexOf(this);
    if (place >= 0) waiting.splice(place, 1);
    if (this.request) this.request.cancel();
    else this.fail(new DOMException('', 'AbortError'));
  }

  fail(error) {
    this.request = null;
    const cancelled = error.name === 'AbortError';
    const text = cancelled ? texts.cancelled : texts.failed(why(error));
    show(this.note, text);
    announce(`${this.name}: ${text}`);
    this.item.classList.toggle('bad', !cancelled);
    this.offer(general.retry, texts.retryOne(this.name), () => { waiting.push(this); show(this.note, texts.waiting); next(); });
    if (!this.dismiss) {
      this.dismiss = h('button', { type: 'button', className: 'quiet small', 'aria-label': texts.dismissOne(this.name), onclick: () => remove(this.item) }, texts.dismiss);
      this.action.after(this.dismiss);
    }
  }

  finish(blob) {
    announce(texts.done(this.name));
    this.item.replaceWith(resultCard(blob.bucket ? { ...blob, public: this.old.public } : blob));
    arranged();
    done(blob);
  }
}

function remove(item) {
  item.remove();
  arranged();
}

/** What was uploaded, and what can be done with it: the link first. */
function resultCard(blob) {
  const name = called(blob);
  const meter = may('read') ? spreadMeter() : null;
  const entry = meter && { id: blob.id, ...holders(blob.id, meter.heard) };
  if (entry) meters.add(entry);
  const item = h('li', { className: 'result' });
  const mayRead = may('read', blob.bucket, blob.key);
  const details = mayRead ? h('a', { className: 'button', href: `#/blob/${blob.id}` }, texts.details) : null;
  const dismiss = h('button', { type: 'button', className: 'quiet bare', 'aria-label': texts.dismissOne(name), onclick: () => { entry?.stop(); meters.delete(entry); remove(item); } }, texts.dismiss);
  const head = (note) => h('div', { className: 'head' },
    h('span', { className: 'tick', 'aria-hidden': 'true' }, '✓'),
    h('span', { className: 'name' }, name), h('span', { className: 'soft' }, size(blob.size)), meter?.element, note ? h('span', { className: 'soft small' }, note) : null);
  const withoutLink = (note) => show(item, head(note), h('div', { className: 'row' }, mayRead ? [shareButton(blob), ...openButtons(blob)] : null, details, dismiss));
  // The node returns a shared link for a private blob, but not for a private object in a bucket.
  if (isPrivate(blob) && !blob.until) { withoutLink(); return item; }
  const [qr, code] = qrToggle(blob);
  const revoke = blob.until ? revokeButton(blob.url, () => { withoutLink(share.revoked); arranged(); dismiss.focus(); }) : null;
  show(item, head(blob.until && share.expires(date(blob.until))), h('code', { className: 'link', tabIndex: 0 }, blob.url),
    h('div', { className: 'row' }, copyButton(blob.url, texts.copyLink, ''), qr, openButtons({ id: blob.id, public: true }, new URL(blob.url).search), details, revoke, dismiss),
    code);
  return item;
}

/** A button that shows and hides the QR code of a blob's link, and the place of that code. */
function qrToggle(blob) {
  const code = h('div', { className: 'qr', hidden: true });
  const button = h('button', { type: 'button', className: 'quiet', 'aria-expanded': 'false' }, texts.qr);
  button.addEventListener('click', () => {
    if (!code.firstChild) code.append(...picture(blob, blob.url));
    code.hidden = !code.hidden;
    button.setAttribute('aria-expanded', String(!code.hidden));
  });
  return [button, code];
}

/** Takes what is dropped anywhere on the page, and pasted files. `arrived` is called first, to show where they are. */
export function receive(arrived) {
  const cover = h('div', { className: 'cover', hidden: true }, h('p', null, texts.release));
  document.body.append(cover);
  const hasFiles = (event) => [...(event.dataTransfer?.types ?? [])].includes('Files');
  const accept = (files) => {
    if (may('create')) { arrived(); take(files); } else if (hasKey()) toast(texts.mayNotUpload);
  };
  let depth = 0;
  addEventListener('dragenter', (event) => { if (hasFiles(event) && may('create')) { depth += 1; cover.hidden = false; } });
  addEventListener('dragleave', (event) => { if (hasFiles(event) && depth > 0) { depth -= 1; cover.hidden = depth > 0 ? false : true; } });
  addEventListener('dragover', (event) => { if (hasFiles(event)) { event.preventDefault(); event.dataTransfer.dropEffect = 'copy'; } });
  addEventListener('drop', (event) => {
    depth = 0;
    cover.hidden = true;
    if (!hasFiles(event)) return;
    event.preventDefault();
    const items = [...event.dataTransfer.items].filter((item) => item.kind === 'file');
    const isFolder = (item) => item.webkitGetAsEntry?.()?.isDirectory;
    if (items.some(isFolder)) toast(texts.folder);
    const files = items.filter((item) => !isFolder(item)).map((item) => item.getAsFile()).filter(Boolean);
    if (files.length) accept(files);
  });
  addEventListener('paste', (event) => {
    const files = [...(event.clipboardData?.files ?? [])];
    if (files.length === 0) return;
    event.preventDefault();
    accept(files);
  });
  addEventListener('beforeunload', (event) => { if (isBusy()) event.preventDefault(); });
}
