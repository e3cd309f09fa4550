// The trash of a folder, of the files outside buckets, or of everything: lists, restores and erases its files.

import { read } from '../api.js';
import { action, confirmed, h, keepFocus, options, show, toast, when } from '../dom.js';
import { LOOSE, trail } from '../files/addresses.js';
import { size, tame } from '../format.js';
import { inTurn } from '../live.js';
import { failed, notice, problem } from '../notices.js';
import { file as one, files, general, titles } from '../texts.js';
import { restore } from './restore.js';
import { trash as texts } from './texts.js';
import { openPreview, thumbnail } from './trash-preview.js';

/** The versions shown at first, and added by each "Show more". */
const STEP = 50;

/** The `path` of a view in the trash, its `name` in a sentence, and the links that lead `back` to its files. */
function scopeOf(parts) {
  const [bucket, ...folders] = parts;
  if (!bucket) return { path: '/', name: texts.everything, back: trail() };
  if (parts.join('/') === LOOSE) return { path: LOOSE, name: texts.loose, back: trail() };
  const prefix = folders.join('/').replace(/[^/]$/, '$&/');
  return { path: `${bucket}/${prefix}`, name: tame(`${bucket}/${prefix}`), back: trail(bucket, prefix) };
}

/** The name of a version, relative to the `path` of the view. */
function nameOf(file, path) {
  if (file.path.startsWith(LOOSE)) return tame(file.file_name || file.path.slice(LOOSE.length + 1));
  return tame((path !== '/' && file.path.slice(path.length)) || file.path);
}

/** Reads pages until they have `count` versions. A page may be empty although others follow. */
async function list(query, count) {
  const found = { versions: [], missing: new Set(), next: null };
  do {
    const page = await read(`/-/trash?${new URLSearchParams({ ...query, limit: STEP, ...found.next && { after: found.next } })}`);
    found.versions.push(...page.files.map((file) => ({ ...file, name: nameOf(file, query.path) })));
    for (const node of page.missing) found.missing.add(node);
    found.next = page.next;
  } while (found.next && found.versions.length < count);
  return found;
}

export function trashView(place, ...parts) {
  const { path, name, back } = scopeOf(parts);
  const body = h('section', { className: 'card' }, h('p', { className: 'soft' }, general.loading));
  const period = h('select', { 'aria-label': texts.removed, onchange: () => load() }, options(texts.periods));
  const restoreAllButton = action(texts.restoreAll, restoreAll);
  const emptyButton = action(texts.empty, () => empty().catch(failed), 'danger');
  const more = action(general.more, () => { count += STEP; load(); });
  const query = () => ({ path, ...period.value && { since: period.value } });
  let count = STEP;
  place.append(h('p', { className: 'back' }, back), h('h1', null, titles.trash), h('p', { className: 'lead' }, texts.lead(name)),
    h('div', { className: 'row actions' }, h('span', null, period), restoreAllButton, emptyButton), body);

  const load = inTurn(async () => {
    // Emptying knows no period, so it would erase more than the list shows.
    emptyButton.disabled = period.value !== '';
    try {
      const { versions, missing, next } = await list(query(), count);
      restoreAllButton.disabled = versions.length === 0;
      keepFocus(body, () => show(body, [...missing].map((node) => h('p', { className: 'warning' }, texts.missing(node))),
        versions.length ? table(versions, restoreOne) : notice(period.value ? texts.noneInPeriod : texts.none), next && more));
    } catch (error) { show(body, problem(error, load)); }
  });

  async function restoreOne(file) {
    if (file.replaced && !await confirmed(texts.replaceTitle(file.name), one.replaceText, one.replace, one.keep)) return;
    await restore([{ path: file.path, id: file.id, replace: file.replaced }], 1);
    load();
  }

  async function restoreAll() {
    if (!await confirmed(texts.restoreAllTitle(name), texts.restoreAllText(period.value), texts.restore, general.cancel)) return;
    await restore([query()]);
    load();
  }

  async function empty() {
    if (!await confirmed(texts.emptyTitle(name), texts.emptyText, texts.emptyYes, general.cancel)) return;
    const { missing } = await read(`/-/trash?${new URLSearchParams({ path })}`, { method: 'DELETE' });
    toast(texts.emptied(missing.length));
    load();
  }

  load();
  return () => {};
}

function table(versions, restoreOne) {
  const button = (text, file, onclick) => action(text, () => onclick(file), 'quiet small', `${text} ${file.name}`);
  const row = (file) => h('tr', { 'data-id': `${file.id}/${file.path}` },
    h('th', { scope: 'row' }, thumbnail(file), h('span', { className: 'name' }, file.name),
      file.replaced && h('span', { className: 'chip' }, texts.replaced), !file.complete && h('span', { className: 'chip warn' }, texts.incomplete)),
    h('td', { className: 'number', 'data-label': files.size }, size(file.size)),
    h('td', { className: 'number', 'data-label': texts.removed }, file.removed ? when(file.removed) : texts.unknown),
    h('td', { className: 'act' }, file.complete && [button(one.preview, file, openPreview), button(texts.restore, file, restoreOne)]));
  const heads = [files.size, texts.removed].map((text) => h('th', { scope: 'col', className: 'number' }, text));
  return h('table', { className: 'stacked' }, h('thead', null, h('tr', null, h('th', { scope: 'col' }, files.name), heads, h('td'))), h('tbody', null, versions.map(row)));
}
