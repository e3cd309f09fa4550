// The entry point of a shared folder's page. The page works without it, except for uploads.

import { completeTile } from './tiles.js';
import { addViewer } from './viewer.js';

const tiles = [...document.querySelectorAll('a')].filter((link) => link.closest('.gallery'));
tiles.forEach(completeTile);
addViewer(tiles);

const form = document.getElementById('add');
if (form) import('./uploads.js').then(({ showForm }) => showForm(form));
