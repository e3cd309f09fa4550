// The icons of the console: outlines on a grid of 24 by 24. Each stands beside a text, so screen readers skip it.

import { svg } from './dom.js';
import { isPicture } from './format.js';

const CIRCLE = 'M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0';
const PATHS = {
  overview: 'M4 4v16h16M9 16v-4M14 16V7M19 16v-6',
  folder: 'M3 5h6l2 3h10v11H3z',
  file: 'M6 3h8l5 5v13H6zM14 3v5h5',
  picture: 'M3 5h18v14H3zM3 16l5-5 6 6 3-3 4 3M16 9h.1',
  bucket: 'M4 6a8 3 0 1 0 16 0a8 3 0 1 0-16 0l2 13q6 4 12 0l2-13',
  link: 'M9 7H7a5 5 0 0 0 0 10h2M15 7h2a5 5 0 0 1 0 10h-2M8 12h8',
  site: `${CIRCLE}h18M12 3q-8 9 0 18q8-9 0-18`,
  key: 'M10 12a4 4 0 1 0-8 0a4 4 0 1 0 8 0h12v4M17 12v3',
  network: 'M9 3h6v5H9zM2 16h6v5H2zM16 16h6v5h-6zM10 8l-5 8M14 8l5 8M8 19h8',
  warning: 'M12 3l10 17H2zM12 10v4M12 17h.1',
  upload: 'M12 16V4M7 9l5-5 5 5M4 20h16',
};

/** @param {keyof typeof PATHS} name */
export const icon = (name) => svg('svg', { class: 'icon', viewBox: '0 0 24 24', 'aria-hidden': 'true' }, svg('path', { d: PATHS[name] }));

/** The icon of a file or a folder in a list. */
export const iconOf = ({ isFolder, name }) => icon(isFolder ? 'folder' : isPicture(name) ? 'picture' : 'file');
