// The upload queue, with its progress and its results. Uploads continue when the user switches to another view.

import { action, announce, copyButton, h, keepFocus, show } from '../dom.js';
import { called, date, size, tame } from '../format.js';
import { why } from '../notices.js';
import { isPrivate, may } from '../rights.js';
import { files, general, share, uploads as texts } from '../texts.js';
import { fileLink } from './addresses.js';
import { progressBar } from './progress.js';
import { shareButton } from './share.js';
import { holders, spreadMeter } from './spread.js';
import { Transfer } from './transfer.js';

/** Uploads at the same time: a browser opens six connections to a node, and the page needs some of them. */
const TOGETHER = 3;
/** More results than this take a line each. */
const CARDS = 4;

const waiting = [];
const running = new Set();
const stopped = new Set();
const meters = new Set();
let finished = 0;
/** The bytes that have ended since the queue was last empty, and those that wait. */
let [endedBytes, waitingBytes] = [0, 0];
let done = () => {};

const button = (text, onclick, label) => action(text, () => keepFocus(section.parentElement, onclick), 'quiet small', label);
const list = h('ul', { className: 'uploads' });
const links = () => [...list.querySelectorAll('.link')].map((link) => link.textContent);
const summary = h('span', { className: 'soft summary' });
const copyAll = copyButton(() => links().join('\n'), texts.copyAll, 'quiet small');
const cancelAll = button(texts.cancelAll, () => { [waiting.length, waitingBytes] = [0, 0]; for (const each of running) each.cancel(); });
const replaceAll = button(texts.replaceAll, () => { for (const each of [...stopped]) if (each.mayReplace) each.again(); });
const close = button(general.close, () => forgetUploads());
const total = progressBar(texts.total);
const overall = h('div', { className: 'total' }, total.bar, total.note);
/** The section with all uploads of this page; hidden while there are none. */
export const section = h('section', { className: 'card', hidden: true },
  h('div', { className: 'row between' }, h('h2', null, texts.title), h('span', { className: 'row below' }, summary, copyAll, replaceAll, cancelAll, close)), overall, list);

/** Starts what may start, and updates the section. */
function advance() {
  while (running.size < TOGETHER && waiting.length > 0) waiting.shift().start();
  const left = running.size + waiting.length;
  section.hidden = finished + list.childElementCount === 0;
  show(summary, texts.summary(finished, left, stopped.size));
  [copyAll.hidden, cancelAll.hidden, close.hidden] = [links().length < 2, left < 2, left > 0];
  replaceAll.hidden = [...stopped].filter((each) => each.mayReplace).length < 2;
  list.classList.toggle('many', links().length > CARDS);
  if (left === 0) endedBytes = 0;
  overall.hidden = left + Number(endedBytes > 0) < 2;
  showTotal();
}

function showTotal() {
  const sum = (bytesOf) => [...running].reduce((bytes, each) => bytes + bytesOf(each), endedBytes);
  total.update(sum((each) => each.sent), sum((each) => each.file.size) + waitingBytes);
}

addEventListener('beforeunload', (event) => { if (running.size > 0) event.preventDefault(); });

/** Calls `listener` after each upload. */
export const onUploaded = (listener) => { done = listener; };

/** Asks again who holds a blob that was uploaded here. */
export function askAgain(id) {
  for (const meter of meters) if (meter.id === id) meter.ask();
}

/** Cancels all uploads and removes their results. */
export function forgetUploads() {
  [waiting.length, waitingBytes, finished] = [0, 0, 0];
  for (const each of [...running, ...stopped]) { each.cancel(); each.dismiss(); }
  for (const meter of meters) meter.stop();
  meters.clear();
  show(list);
  advance();
}

/** Uploads `{file, path}`s to a target of a `Transfer`. */
export function take(found, to) {
  for (const { file, path } of found) new Upload(file, path, to).enqueue();
  advance();
}

class Upload {
  constructor(file, path, to) {
    this.file = file;
    this.path = path;
    this.to = to;
    this.name = tame(to.old?.file_name || to.old?.key || path || 'file');
    this.item = h('li');
    this.transfer = new Transfer(file, path, to, (sent) => this.progress(sent));
  }

  enqueue() {
    waiting.push(this);
    waitingBytes += this.file.size;
  }

  start() {
    running.add(this);
    waitingBytes -= this.file.size;
    this.control = new AbortController();
    this.meter = progressBar(texts.progress(this.name));
    this.note = this.meter.note;
    this.progress(0);
    if (!list.contains(this.item)) list.prepend(this.item);
    this.draw('upload', button(general.cancel, () => this.cancel(), texts.cancelOne(this.name)), this.meter.bar);
    const ended = () => { running.delete(this); endedBytes += this.sent; advance(); };
    this.transfer.run(this.control.signal).then((blob) => this.finish(blob), (error) => this.fail(error)).finally(ended);
  }

  draw(className, ...parts) {
    this.item.className = className;
    show(this.item, h('span', { className: 'name' }, this.name), ...parts, this.note);
  }

  progress(sent) {
    if (sent === null) { show(this.note, texts.paused); return; }
    this.sent = sent;
    this.meter.update(sent, this.file.size);
    showTotal();
  }

  cancel() { this.control.abort(); }

  fail(error) {
    const isCancelled = error.name === 'AbortError';
    if (isCancelled) this.transfer.abandon();
    if (!list.contains(this.item)) return;
    stopped.add(this);
    this.exists = Boolean(this.to.bucket) && error.status === 412;
    this.mayReplace = this.exists && may('put', this.to.bucket.name, this.to.prefix + this.path);
    show(this.note, isCancelled ? texts.cancelled : this.exists ? texts.exists : texts.failed(why(error)));
    announce(`${this.name}: ${this.note.textContent}`);
    const again = this.exists ? texts.replace : general.retry;
    this.draw(isCancelled ? 'upload' : 'upload bad', this.exists && button(texts.keepBoth, () => this.keepBoth(), `${texts.keepBoth}: ${this.name}`),
      (this.mayReplace || !this.exists) && button(again, () => this.again(), `${again}: ${this.name}`),
      button(texts.dismiss, () => { this.dismiss(); advance(); }, texts.dismissOne(this.name)));
  }

  again() {
    // The parts so far belong to an upload without the ACL of the file that is now replaced.
    if (this.exists) { this.transfer.abandon(); this.transfer.replaces = true; }
    stopped.delete(this);
    show(this.note, texts.waiting);
    this.draw('upload');
    this.enqueue();
    advance();
  }

  /** Uploads the file under the next name: `a.jpg` becomes `a (2).jpg`, and that `a (3).jpg`. */
  keepBoth() {
    const [, stem, number = '1', extension = ''] = this.path.match(/^(.*?[^/])(?: \((\d+)\))?(\.[^./]+)?$/s);
    this.dismiss();
    take([{ file: this.file, path: `${stem} (${Number(number) + 1})${extension}` }], this.to);
  }

  dismiss() {
    this.transfer.abandon();
    stopped.delete(this);
    this.item.remove();
  }

  /** A file in a bucket appears in its folder. Any other gets a card with its link. */
  finish(blob) {
    finished += 1;
    announce(texts.done(this.name));
    if (this.to.bucket || this.to.old?.bucket) this.item.remove();
    else this.item.replaceWith(resultCard(blob));
    done();
  }
}

/** What was uploaded, and its link. The node returns a shared link for a private blob. */
function resultCard(blob) {
  const meter = may('read') ? spreadMeter() : null;
  if (meter) meters.add({ id: blob.id, ...holders(blob.id, meter.heard) });
  const link = h('a', { className: 'link', href: blob.url, target: '_blank', rel: 'noreferrer' }, blob.url);
  const copy = copyButton(blob.url, files.copyLink, '');
  const expiry = h('span', { className: 'soft small' }, blob.until && share.expires(date(blob.until)));
  const revoked = () => { link.remove(); copy.remove(); show(expiry, share.revoked); blob.until = undefined; };
  const hasLink = !isPrivate(blob) || blob.until;
  return h('li', { className: 'result' },
    h('div', { className: 'head' }, h('span', { className: 'tick', 'aria-hidden': 'true' }, '✓'),
      h('span', { className: 'name' }, called(blob)), h('span', { className: 'soft' }, size(blob.size)), meter?.element, expiry),
    hasLink ? link : null,
    h('div', { className: 'row' }, hasLink ? copy : null, shareButton(blob, 'quiet', revoked), may('read') ? h('a', { className: 'button', href: fileLink(blob.id) }, files.details) : null));
}
