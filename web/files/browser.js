// The file browser: shows one of the lists of `lists.js` as a table or a grid, with a filter, an order and a selection.

import { h, keepFocus, options, show, when } from '../dom.js';
import { isPicture, size } from '../format.js';
import { iconOf } from '../icons.js';
import { calmly, follow, inTurn } from '../live.js';
import { notice, problem } from '../notices.js';
import { files as texts, general } from '../texts.js';
import { fileLink, folderLink } from './addresses.js';
import { selection } from './selection.js';
import { anchor, opening } from './share.js';
import { askAgain, onUploaded } from './uploads.js';

/** The entries shown at first, and added by each "Show more". */
const STEP = 50;

/** The ids of the files that were shown last, in their order. */
export let shownFiles = [];

/** Appends the browser to `place`, and returns its `reload` and `stop`. `link` stands beside the title. `empty` is shown if the list has no entries. */
export function browser(place, list, { title = null, link = null, empty }) {
  const body = h('div', null, h('div', { className: 'waiting', 'aria-hidden': 'true' }, [1, 2, 3].map(() => h('i'))));
  const below = h('div', { className: 'row below', role: 'status' });
  const more = h('button', { type: 'button', className: 'quiet', onclick: () => ask(count + STEP) }, general.more);
  const fresh = h('button', { type: 'button', className: 'quiet small', hidden: true, onclick: () => reload() }, texts.fresh);
  const search = h('input', { type: 'search', placeholder: list.hint, autocomplete: 'off', maxLength: 255, oninput: calmly(() => ask(STEP), 200) });
  const order = h('select', { onchange: () => ask(STEP) }, options(list.orders.map((name) => [name, texts.orders[name]])));
  const layout = h('select', { onchange: () => { isLayoutChosen = true; draw(); } }, options(Object.entries(texts.layouts)));
  const selected = selection(() => draw(), () => reload());
  const pictures = new Map();
  let [shown, count, isLayoutChosen, isOutdated, isAsked] = [{ entries: [], more: false, searched: 0 }, STEP, false, false, false];
  place.append(h('section', { className: 'card' }, h('div', { className: 'row between' }, h('h2', { className: title ? null : 'unseen' }, title ?? texts.contents), fresh, link),
    h('form', { className: 'row filter', role: 'search', onsubmit: (event) => event.preventDefault() },
      [[texts.search, search], [texts.sort, order], [texts.layout, layout]].map(([text, field]) => h('label', null, h('span', { className: 'unseen' }, text), field))),
    selected.bar, body, below));

  const load = inTurn(async () => {
    if (isOutdated) list.forget();
    [isOutdated, isAsked] = [false, false];
    let drawn = performance.now();
    const progress = (result) => {
      if (performance.now() - drawn > 400) { draw(result()); drawn = performance.now(); }
      return !isAsked && body.isConnected;
    };
    try {
      const result = await list.read({ text: search.value.trim(), order: order.value, count }, progress);
      if (JSON.stringify(result) !== JSON.stringify(shown) || !body.querySelector('[data-id]')) draw(result);
    } catch (error) { show(body, problem(error, reload)); show(below); }
  });

  function ask(wanted) { [count, isAsked] = [wanted, true]; load(); }

  function reload() { [isOutdated, fresh.hidden] = [true, true]; load(); }

  function draw(result = shown) {
    shown = result;
    const { entries, searched } = shown;
    const text = search.value.trim();
    if (body.isConnected) shownFiles = entries.filter((entry) => entry.id).map((entry) => entry.id);
    if (!isLayoutChosen && entries.length) {
      layout.value = entries.filter((entry) => entry.folder && isPicture(entry.name)).length * 2 > entries.length ? 'grid' : 'list';
      isLayoutChosen = true;
    }
    const content = entries.length === 0 ? (text ? notice(list.notFound(text)) : empty) : layout.value === 'grid' ? grid(entries, selected, pictures) : table(entries, selected);
    keepFocus(body, () => show(body, content));
    keepFocus(below, () => show(below, entries.length || searched ? h('span', { className: 'soft' }, texts.shown(entries.length, shown.more, searched)) : null, shown.more && entries.length >= count ? more : null));
  }

  // A short list follows what happens. In a long one the user is asked first, so that nothing moves under a finger.
  const soon = calmly(() => { if (count > STEP || list.isSlow()) fresh.hidden = false; else reload(); }, 500);
  const stop = follow('/-/events', { record: ({ id }) => { askAgain(id); if (list.has(id)) soon(); }, holder: ({ id }) => askAgain(id), member: soon }, soon);
  onUploaded(soon);
  load();
  return { reload, stop: () => { stop(); onUploaded(() => {}); } };
}

const linkOf = (entry) => (entry.isFolder ? folderLink(entry.bucket, entry.key) : fileLink(entry.id));

// An object's own ACL is not in the list, so its link always gets a token.
const download = (entry) => anchor(entry.folder ? { id: entry.id } : entry, { className: null, href: `/blobs/${entry.id}?download`, 'aria-label': `${texts.download} ${entry.name}`, download: '' }, texts.download);

function table(entries, selected) {
  const hasCopies = entries.some((entry) => entry.copies !== undefined);
  const row = (entry) => h('tr', { 'data-id': entry.id ?? entry.key },
    h('th', { scope: 'row' }, h('div', { className: 'entry' },
      selected.box(entry), iconOf(entry), h('a', { href: linkOf(entry), className: 'name' }, entry.name), entry.conflict ? h('span', { className: 'chip warn' }, texts.conflict) : null)),
    h('td', { className: 'number' }, entry.isFolder ? null : size(entry.size)),
    hasCopies ? h('td', { className: entry.copies === 0 ? 'number wide dead strong' : 'number wide' }, entry.copies?.toString()) : null,
    h('td', { className: 'number' }, entry.isFolder ? null : when(entry.created)),
    h('td', { className: 'act' }, entry.isFolder ? null : download(entry)));
  const head = (text, className = 'number') => h('th', { scope: 'col', className }, text);
  return h('table', { className: 'blobs' },
    h('thead', null, h('tr', { 'data-id': '/' }, head([selected.all(entries), texts.name], null), head(texts.size), hasCopies ? head(texts.copies) : null, head(texts.modified), h('td'))),
    h('tbody', null, entries.map(row)));
}

/** `pictures` keeps the thumbnails of the last drawing, so that the browser does not load them again. */
function grid(entries, selected, pictures) {
  const before = new Map(pictures);
  pictures.clear();
  const tile = (entry) => {
    const name = `${entry.id ?? entry.key} ${entry.created}`;
    pictures.set(name, before.get(name) ?? thumbnail(entry));
    return h('li', { 'data-id': entry.id ?? entry.key }, h('a', { href: linkOf(entry) }, pictures.get(name), entry.name), selected.box(entry),
      !entry.isFolder && h('span', { className: 'save' }, download(entry)));
  };
  return h('ul', { className: 'tiles' }, entries.map(tile));
}

function thumbnail(entry) {
  const blank = h('span', { className: 'blank', 'aria-hidden': 'true' }, iconOf(entry), !entry.isFolder && entry.name.match(/\.([^.]{1,5})$/)?.[1]);
  if (entry.isFolder || !isPicture(entry.name)) return blank;
  const picture = h('img', { alt: '', loading: 'lazy', decoding: 'async', onerror: () => picture.remove() });
  // One shared link serves all pictures of a folder. Other bytes get another address, or the browser would show the picture that it has.
  opening(entry.folder ?? entry, `${entry.path}?thumbnail&of=${encodeURIComponent(entry.etag)}`).then((address) => { picture.src = address; }, () => picture.remove());
  blank.append(picture);
  return blank;
}
