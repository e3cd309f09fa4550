// Makes the thumbnail that goes with the upload of a picture. A node never decodes pictures itself (proposal 0051).

import { isPicture } from '../format.js';

/** The headers that carry a thumbnail in base64, and the most characters in each. */
const HEADERS = ['', '-2', '-3'].map((end) => `x-amz-meta-gossip-cdn-thumbnail${end}`);
const MAX_HEADER = 7600;
/** The largest picture that is decoded, in bytes. */
const MAX_PICTURE = 64 << 20;
/** The sides in pixels and the qualities that are tried in turn. */
const ATTEMPTS = [[400, 0.65], [400, 0.4], [360, 0.3], [280, 0.3], [140, 0.3]];

/** The headers with a square thumbnail of a file; none if the browser cannot show the file. */
export async function thumbnailHeaders(file) {
  if (!isPicture(file.name) || file.size > MAX_PICTURE) return {};
  const picture = await createImageBitmap(file).catch(() => null);
  if (!picture) return {};
  const crop = Math.min(picture.width, picture.height);
  try {
    for (const [side, quality] of ATTEMPTS) {
      const canvas = Object.assign(document.createElement('canvas'), { width: side, height: side });
      const context = Object.assign(canvas.getContext('2d', { willReadFrequently: true }), { imageSmoothingQuality: 'medium', fillStyle: '#fff' });
      context.fillRect(0, 0, side, side);
      context.drawImage(picture, (picture.width - crop) / 2, (picture.height - crop) / 2, crop, crop, 0, 0, side, side);
      // A browser that cannot encode WebP returns a PNG instead.
      const webp = canvas.toDataURL('image/webp', quality);
      const [, base64] = (webp.startsWith('data:image/webp') ? webp : canvas.toDataURL('image/jpeg', quality)).split(',');
      const parts = HEADERS.map((name, at) => [name, base64.slice(at * MAX_HEADER, (at + 1) * MAX_HEADER)]);
      if (base64.length <= HEADERS.length * MAX_HEADER) return Object.fromEntries(parts.filter(([, part]) => part));
    }
    return {};
  } finally { picture.close(); }
}
