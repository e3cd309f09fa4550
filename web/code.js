// Shows a blob's link as a QR code.

import { isGuarded } from './api.js';
import { h } from './dom.js';
import { called } from './format.js';
import { blobs as texts, share } from './texts.js';

/** The picture; with a hint if its link leads nowhere from another machine. `query` is that of a shared link. */
export const code = (blob, query = '') => (isGuarded(blob.id) && !query ? [h('p', { className: 'soft small' }, share.noCode)] : [
  h('img', { className: 'qr', src: `/blobs/${blob.id}/qr${query}`, alt: texts.qrOf(called(blob)), width: 256, height: 256 }),
  ['127.0.0.1', '[::1]', 'localhost'].includes(new URL(blob.url).hostname) ? h('p', { className: 'soft small' }, texts.onlyHere) : null,
].filter(Boolean));
