// The viewer on the page of a folder: opens its pictures and videos one at a time, with arrows, keys and swipes.

import { h, show } from '../dom.js';
import { general } from '../texts.js';
import { viewer as texts } from './texts.js';

/** How far a finger must move sideways for a swipe, in pixels. */
const SWIPE = 50;

/** @type {HTMLAnchorElement[]} */
let links = [];
const title = h('h2', { id: 'viewed', 'aria-live': 'polite' });
const stage = h('div', { className: 'stage' });
const download = h('a', { className: 'button', download: '' }, texts.download);
const arrow = (className, label, step, sign) => h('button', { type: 'button', className, 'aria-label': label, onclick: () => view(at + step) }, sign);
const viewer = h('dialog', { className: 'viewer', 'aria-labelledby': 'viewed', onclose: closed },
  h('div', { className: 'bar' }, title, download, h('button', { type: 'button', className: 'quiet', autofocus: true, onclick: () => viewer.close() }, general.close)),
  stage, arrow('previous', texts.previous, -1, '‹'), arrow('next', texts.next, 1, '›'));
let at = 0;

function view(wanted) {
  at = (wanted + links.length) % links.length;
  const { href, textContent: name, classList } = links[at];
  const onerror = ({ target }) => target.replaceWith(h('div', { className: 'notice' }, h('p', null, texts.cannotShow), h('a', { className: 'button primary', href: download.href, download: '' }, texts.save)));
  show(title, name, h('small', null, texts.position(at + 1, links.length)));
  show(stage, classList.contains('video') ? h('video', { src: href, controls: true, playsInline: true, onerror }) : h('img', { src: href, alt: name, onerror }));
  download.href = `${href}${href.includes('?') ? '&' : '?'}download`;
  if (viewer.open) return;
  viewer.showModal();
  // The viewer has an entry in the history, so that "back" returns to the grid instead of leaving the folder.
  if (!history.state?.isViewing) history.pushState({ isViewing: true }, '');
}

function closed() {
  show(stage);
  links[at].focus();
  if (history.state?.isViewing) history.back();
}

addEventListener('popstate', () => { if (!history.state?.isViewing) viewer.close(); });

/** Makes these tiles open in the viewer. */
export function addViewer(tiles) {
  links = tiles;
  links.forEach((link, place) => link.addEventListener('click', (event) => { if (!event.ctrlKey && !event.metaKey) { event.preventDefault(); view(place); } }));
  document.body.append(viewer);
}

viewer.addEventListener('keydown', ({ key, target }) => {
  const step = { ArrowLeft: -1, ArrowRight: 1 }[key];
  if (step && !(target instanceof HTMLVideoElement)) view(at + step);
});

let touched = null;
stage.addEventListener('touchstart', ({ touches }) => { touched = touches.length === 1 && visualViewport.scale === 1 ? touches[0] : null; }, { passive: true });
stage.addEventListener('touchend', ({ changedTouches: [end] }) => {
  const [across, down] = touched ? [end.clientX - touched.clientX, end.clientY - touched.clientY] : [0, 0];
  if (Math.abs(across) > Math.max(SWIPE, Math.abs(down))) view(at - Math.sign(across));
});
