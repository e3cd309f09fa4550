// Completes the tiles that have no thumbnail. A video shows its first frame. Any other file shows its name and its type,
// because a grid of originals would cost megabytes for each tile.

import { h } from '../dom.js';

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
  tile.dataset.type = tile.textContent.split('.').at(-1).toUpperCase();
  function onError() {
    picture.remove();
    if (tile.classList.contains('video')) nearby.observe(tile);
  }
  picture.addEventListener('error', onError);
  if (picture.complete && picture.currentSrc && picture.naturalWidth === 0) onError();
}
