// The form with which the holder of an upload link adds files. They are sent one after the other.

import { sendBody, Unreachable } from '../api.js';
import { action, h, show } from '../dom.js';
import { progressBar } from '../files/progress.js';
import { thumbnailHeaders } from '../files/thumbnail.js';
import { tame } from '../format.js';
import { icon } from '../icons.js';
import { why } from '../notices.js';
import { general, uploads } from '../texts.js';
import { adding as texts } from './texts.js';

/** How often a file is sent while the node is busy or away. */
const ATTEMPTS = 4;

/** The first of these is being sent. */
const queue = [];
const total = progressBar(uploads.total);
const overall = h('div', { className: 'total', hidden: true }, total.bar, total.note);
const summary = h('span', { className: 'soft summary', role: 'status' }, history.state?.summary ?? texts.hint);
const failures = h('ul', { className: 'uploads' });
let [finished, endedBytes] = [0, 0];

export function showForm(place) {
  const input = h('input', { type: 'file', multiple: true, id: 'files', className: 'unseen', onchange: () => { take([...input.files]); input.value = ''; } });
  show(place, h('div', { className: 'row below' }, input, h('label', { className: 'button primary', htmlFor: input.id }, icon('upload'), texts.add), summary), overall, failures);
  addEventListener('dragover', (event) => event.preventDefault());
  // A picture that is dragged within the page also arrives as a file.
  addEventListener('dragstart', (event) => event.preventDefault());
  addEventListener('drop', (event) => { event.preventDefault(); take([...event.dataTransfer.files]); });
  addEventListener('beforeunload', (event) => { if (queue.length > 0) event.preventDefault(); });
}

function take(files) {
  const isIdle = queue.length === 0;
  queue.push(...files);
  if (isIdle && queue.length > 0) sendAll();
}

async function sendAll() {
  for (endedBytes = 0; queue.length > 0; endedBytes += queue.shift().size) {
    report();
    await send(queue[0]).then(() => { finished += 1; }, (error) => fail(queue[0], error));
  }
  report();
  // The node draws the list, so the page is loaded again, unless somebody is looking at a picture or at an error.
  if (document.querySelector('.title') && !document.querySelector('dialog[open]') && failures.childElementCount === 0) {
    history.replaceState({ summary: summary.textContent }, '');
    location.reload();
  }
}

function report() {
  overall.hidden = queue.length === 0;
  show(summary, uploads.summary(finished, queue.length, failures.childElementCount));
}

/** The secret by which the node keeps the files of this visit together. */
const visit = crypto.getRandomValues(new Uint32Array(4)).join('-').padEnd(16, '0');

async function send(file) {
  const path = `./${encodeURIComponent(file.name)}?share=${new URLSearchParams(location.search).get('share')}`;
  const headers = { ...await thumbnailHeaders(file), 'Upload-Visit': visit };
  const request = { method: 'PUT', headers, body: file.slice(), signal: new AbortController().signal };
  const progress = (sent) => total.update(endedBytes + sent, queue.reduce((bytes, each) => bytes + each.size, endedBytes));
  for (let attempt = 1; ; attempt += 1) {
    try { return await sendBody(path, request, progress); } catch (error) {
      if (attempt === ATTEMPTS || !(error instanceof Unreachable || [502, 503].includes(error.status))) throw error;
      await new Promise((resolve) => { setTimeout(resolve, 1000 * attempt); });
    }
  }
}

function fail(file, error) {
  const again = action(general.retry, () => { item.remove(); take([file]); }, 'quiet small');
  const item = h('li', { className: 'upload bad' }, h('span', { className: 'name' }, tame(file.name)), again, h('span', { className: 'note' }, uploads.failed(why(error))));
  failures.append(item);
}
