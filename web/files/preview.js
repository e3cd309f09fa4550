// Previews a blob without running any of its content. Text files, including HTML, are shown as plain text.

import { ask } from '../api.js';
import { h, show } from '../dom.js';
import { called } from '../format.js';
import { icon } from '../icons.js';
import { why } from '../notices.js';
import { anchor, opening } from './share.js';
import { file as texts, general } from '../texts.js';

/** How much of a text is shown, in bytes. */
export const TEXT = 64 << 10;

export const isText = (mediaType) => /^\s*(text\/|[^/]*\/(json|xml|javascript|toml|yaml|x-sh)\s*(;|$))/i.test(mediaType);

/**
 * What a version looks like, `{id, public, version, media_type, size, file_name}`; null if its type has no looks. One of many, `among`, loads pictures when
 * they come into sight and no sound or film before it is played: a browser has six connections to a node.
 */
export function preview(blob, among = false) {
  const source = `/blobs/${blob.id}?version=${encodeURIComponent(blob.version)}`;
  const [kind] = blob.media_type.split(';')[0].trim().toLowerCase().split('/');
  const preload = among ? 'none' : 'metadata';
  // Not every browser knows every picture, sound and film.
  const onerror = ({ target }) => target.replaceWith(noPreview(blob, source));
  const shown = (tag, properties) => {
    const target = h(tag, { ...properties, onerror });
    opening(blob, source).then((address) => { target.src = address; }, () => onerror({ target }));
    return target;
  };
  // Nothing runs in a picture, an SVG included.
  if (kind === 'image') return shown('img', { className: 'preview', loading: among ? 'lazy' : 'eager', alt: called(blob) });
  if (kind === 'audio') return shown('audio', { controls: true, preload });
  if (kind === 'video') return shown('video', { className: 'preview', controls: true, preload });
  if (isText(blob.media_type)) return text(source, blob.size);
  return null;
}

/** An icon and a download, in place of a file that the browser cannot show. */
export const noPreview = (blob, source) => h('div', { className: 'notice unshown' }, icon('file'), h('p', { className: 'soft' }, texts.noPreview),
  anchor(blob, { href: `${source}${source.includes('?') ? '&' : '?'}download`, download: '' }, texts.save));

function text(source, bytes) {
  const box = h('pre', { tabIndex: 0, 'aria-label': texts.preview }, general.loading);
  const range = bytes > TEXT ? { range: `bytes=0-${TEXT - 1}` } : {};
  ask(source, { headers: range }).then((answer) => answer.text()).then((read) => show(box, read), (error) => show(box, general.failed(why(error))));
  return h('div', null, box, bytes > TEXT ? h('p', { className: 'soft' }, texts.tooLong(TEXT)) : null);
}
