// Shows a blob's link as a QR code.

import { h } from './dom.js';
import { called } from './format.js';
import { blobs as texts } from './texts.js';

/** The QR code of a plain or shared link, with a hint if the link works only on this machine. A folder gets only the hint. */
export function code(target, link) {
  const { search, hostname } = new URL(link);
  return [
    target.id ? h('img', { className: 'qr', src: `/blobs/${target.id}/qr${search}`, alt: texts.qrOf(called(target)), width: 256, height: 256 }) : null,
    ['127.0.0.1', '[::1]', 'localhost'].includes(hostname) ? h('p', { className: 'soft small' }, texts.onlyHere) : null,
  ].filter(Boolean);
}
