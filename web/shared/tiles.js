// Completes the tiles that have no thumbnail. A video shows its first frame. Any other file shows an icon, its name and
// a download, because a grid of originals would cost megabytes for each tile.

import { h } from '../dom.js';
import { icon } from '../icons.js';
import { viewer as texts } from './texts.js';

/** A browser allows only so many players, so a tile has one only while it is near the screen. */
const nearby = new IntersectionObserver((changes) => {
  for (const { target, isIntersecting } of changes) {
    const old = target.querySelector('video');
    old?.removeAttribute('src');
    old?.load();
    old?.remove();
    if (isIntersecting) target.append(h('video', { src: `${target.getAttribute('href')}#t=0.1`, preload: 'metadata', muted: true, playsInline: true, inert: true }));
  }
}, { rootMargin: '200px' });

/** @param {HTMLAnchorElement} tile */
export function completeTile(tile) {
  const picture = tile.querySelector('img');
  function onError() {
    if (!picture.isConnected) return;
    picture.remove();
    tile.prepend(icon(tile.classList.contains('video') ? 'file' : 'picture'));
    const href = `${tile.href}${tile.search ? '&' : '?'}download`;
    tile.after(h('a', { className: 'save', href, download: '', 'aria-label': `${texts.download} ${tile.textContent}` }, texts.download));
    if (tile.classList.contains('video')) nearby.observe(tile);
  }
  picture.addEventListener('error', onError);
  if (picture.complete && picture.currentSrc && picture.naturalWidth === 0) onError();
}
