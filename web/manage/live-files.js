// The files of a site's live release, by the paths under which visitors get them. The bucket stores them by upload.

import { read } from '../api.js';
import { h, show } from '../dom.js';
import { size, tame } from '../format.js';
import { iconOf } from '../icons.js';
import { failed, notice, problem } from '../notices.js';
import { files } from '../texts.js';
import { fileLink, folderLink } from '../files/addresses.js';

/** The most files that are listed at once. The search covers all. */
const MAX_ROWS = 100;

const texts = {
  title: (number) => `Files of release ${number}, which is live`, search: 'Search the release', releases: 'Releases',
  more: (number) => `And ${files.counted(number)} more. Search to find one.`,
  stored: 'The folder -/ below stores the files of all releases and previews.',
};

/** Fills `place` with a card, unless nothing is published. */
export async function showRelease(place, site) {
  try {
    const { releases: [live] } = await read(`/-/buckets/${site}/-/head`);
    if (live) show(place, card(site, live, await read(`/-/buckets/${site}/-/files/${encodeURIComponent(live.upload)}.json`)));
  } catch (error) {
    if (![404, 410].includes(error.status)) show(place, problem(error, () => showRelease(place, site)));
  }
}

function card(site, release, index) {
  const body = h('div');
  const search = h('input', { type: 'search', 'aria-label': texts.search, placeholder: texts.search, oninput: draw });
  function draw() {
    const found = Object.entries(index.files).filter(([path]) => path.toLowerCase().includes(search.value.trim().toLowerCase()));
    const rows = found.slice(0, MAX_ROWS).map(([path, file]) => row(site, path, file));
    show(body, rows.length ? h('table', null, h('tbody', null, rows)) : notice(files.noMatch(search.value)),
      found.length > MAX_ROWS && h('p', { className: 'soft' }, texts.more(found.length - MAX_ROWS)));
  }
  draw();
  return h('section', { className: 'card fields', id: 'release' },
    h('div', { className: 'row between' }, h('h2', null, texts.title(release.number)), h('a', { href: `#/sites/${site}` }, texts.releases)),
    search, body, h('p', { className: 'soft small' }, texts.stored));
}

/** The index has no ids. So a link leads to the file's folder, and a click looks up the file itself. */
function row(site, path, file) {
  const key = `-/files/${file.upload}/${path}`;
  const href = folderLink(site, key.replace(/[^/]*$/, ''));
  function onclick(event) {
    event.preventDefault();
    read(`/-/buckets/${site}?${new URLSearchParams({ prefix: key, limit: '1' })}`)
      .then(({ objects: [found] }) => { location.hash = found?.key === key ? fileLink(found.id) : href; }, failed);
  }
  return h('tr', null, h('th', { scope: 'row' }, iconOf({ isFolder: false, name: path }), h('a', { href, className: 'name', onclick }, tame(path))),
    h('td', { className: 'number' }, size(file.size)));
}
