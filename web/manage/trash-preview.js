// Previews of the files in the trash. No link opens those, so the page fetches their bytes with its key and draws them itself.

import { ask } from '../api.js';
import { h, informed, show } from '../dom.js';
import { isText, TEXT } from '../files/preview.js';
import { iconOf } from '../icons.js';
import { why } from '../notices.js';
import { file as one, general } from '../texts.js';
import { trash as texts } from './texts.js';

/** The largest picture that a list loads in place of a missing thumbnail, in bytes. */
const MAX_IN_LIST = 256 << 10;
/** The largest picture that a preview loads, in bytes. */
const MAX_PICTURE = 32 << 20;
/** The width at which a thumbnail is drawn, in pixels. */
const THUMBNAIL_WIDTH = 128;

const contentOf = ({ path, id }, thumbnail = false) => ask(`/-/trash/content?${new URLSearchParams({ path, id, thumbnail: String(thumbnail) })}`);
const isPictureUpTo = (file, bytes) => file.complete && file.media_type.startsWith('image/') && file.size <= bytes;

/** Draws the picture in a response. Resolves to null if the browser cannot decode it. */
async function canvasOf(response, properties, options = {}) {
  const bitmap = await createImageBitmap(await response.blob(), options).catch(() => null);
  if (!bitmap) return null;
  const canvas = h('canvas', { ...properties, width: bitmap.width, height: bitmap.height });
  canvas.getContext('2d').drawImage(bitmap, 0, 0);
  bitmap.close();
  return canvas;
}

/** The icon of a file, which becomes a small picture if there is one. */
export function thumbnail(file) {
  const place = h('span', { className: 'miniature', 'aria-hidden': 'true' }, iconOf(file));
  if (file.thumbnail || isPictureUpTo(file, MAX_IN_LIST)) {
    contentOf(file, file.thumbnail).then((response) => canvasOf(response, null, { resizeWidth: THUMBNAIL_WIDTH }))
      .then((canvas) => canvas && show(place, canvas), () => { /* The icon stays. */ });
  }
  return place;
}

/** The beginning of a text. The trash serves no ranges, so the download is cancelled after that. */
async function beginningOf(file) {
  const reader = (await contentOf(file)).body.getReader();
  let bytes = new Blob();
  while (bytes.size < TEXT) {
    const { value, done } = await reader.read();
    if (done) break;
    bytes = new Blob([bytes, value]);
  }
  await reader.cancel();
  return bytes.slice(0, TEXT).text();
}

async function previewOf(file) {
  if (isPictureUpTo(file, MAX_PICTURE)) return canvasOf(await contentOf(file), { className: 'preview', role: 'img', 'aria-label': file.name });
  if (!isText(file.media_type)) return null;
  return [h('pre', { tabIndex: 0, 'aria-label': one.preview }, await beginningOf(file)), file.size > TEXT && h('p', { className: 'soft' }, one.tooLong(TEXT))];
}

/** Opens a dialog that shows a picture or a text. */
export function openPreview(file) {
  const place = h('div', null, general.loading);
  informed(file.name, place);
  previewOf(file).then((content) => show(place, content ?? texts.noPreview), (error) => show(place, general.failed(why(error))));
}
