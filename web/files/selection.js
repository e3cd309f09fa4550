// Selects several files and folders, and offers what can be done with them.

import { confirmed, copyButton, h, keepFocus, rememberFocus, show, toast } from '../dom.js';
import { asked, why } from '../notices.js';
import { isPrivate, may } from '../rights.js';
import { file as one, files as texts, general } from '../texts.js';
import { keyOf, move, remove } from './changes.js';
import { shareButton } from './share.js';
import { deletion } from './undo.js';

/** The statuses which say that somebody else has deleted a file. */
const GONE = [404, 410];

const folderOf = (entry) => entry.key.replace(/[^/]*\/?$/, '');
const suffixOf = (entry) => (entry.isFolder ? '/' : '');

/** `bar` offers the actions, `box` makes the checkbox of an entry, and `all` that of a list. They call `draw` and `reload` of the browser. */
export function selection(draw, reload) {
  const chosen = new Map();
  const said = h('span', { className: 'strong', role: 'status' });
  const bar = h('div', { className: 'row chosen', hidden: true });
  const nameOf = (entry) => entry.id ?? entry.key;
  const current = () => [...chosen.values()];

  function offer() {
    const entries = current();
    const mayAll = (right) => entries.every((entry) => !entry.isReadOnly && may(right, entry.bucket, entry.key));
    const mayMove = entries[0]?.bucket && mayAll('delete') && mayAll('create');
    const button = (text, onclick, className = 'quiet small') => h('button', { type: 'button', className, onclick }, text);
    bar.hidden = entries.length === 0;
    show(said, texts.chosen(entries.length));
    show(bar, said, entries.length === 1 && shareButton(entries[0], 'quiet small'),
      !entries.some(isPrivate) && copyButton(entries.map((entry) => entry.url).join('\n'), texts.copyLinks, 'quiet small'),
      mayMove ? [entries.length === 1 && button(texts.rename, () => rename(current()[0])), button(texts.move, () => moveAll(current()))] : null,
      mayAll('delete') && button(one.remove, () => removeAll(current()), 'danger small'),
      button(texts.selectNone, () => { chosen.clear(); keepFocus(bar.parentElement, offer); draw(); }));
  }

  /** Applies an action to each entry, until one fails or `signal` stops it. What is left stays selected. */
  async function apply(entries, action, signal) {
    let done = 0;
    const restoreFocus = rememberFocus(bar.parentElement);
    bar.inert = true;
    try {
      for (const entry of entries) {
        await action(entry, () => { show(said, texts.working(++done)); signal?.throwIfAborted(); });
        chosen.delete(nameOf(entry));
      }
    } finally { bar.inert = false; offer(); restoreFocus(); reload(); }
  }

  async function removeAll(entries) {
    const folders = entries.filter((entry) => entry.isFolder).length;
    if (!await confirmed(texts.removeAll(entries.length - folders, folders), folders ? `${texts.removeFolders} ${one.removeText}` : one.removeText, one.remove, general.cancel)) return;
    const unlessGone = (entry) => (error) => { if (entry.isFolder || !GONE.includes(error.status)) throw error; };
    const deleted = deletion();
    const removeOne = (entry, progress) => remove(entry, (response) => { deleted.add(entry, response); progress(); }).catch(unlessGone(entry));
    await apply(entries, removeOne).catch((error) => toast(general.failed(why(error))));
    deleted.tell();
  }

  function rename(entry) {
    const name = h('input', { required: true, value: entry.key.slice(folderOf(entry).length).replace(/\/$/, '') });
    asked(texts.renameTitle(entry.name), [h('label', null, texts.newName, name), h('p', { className: 'soft small' }, texts.linksStay)], texts.rename,
      (signal) => apply([entry], (each, progress) => move(each, folderOf(each) + keyOf(name.value) + suffixOf(each), progress), signal));
    name.select();
  }

  function moveAll(entries) {
    const folder = h('input', { value: folderOf(entries[0]) });
    const target = (entry) => (/^[\s/]*$/.test(folder.value) ? '' : `${keyOf(folder.value)}/`) + entry.key.slice(folderOf(entry).length);
    asked(texts.moveTitle(entries.length), [h('label', null, texts.moveTo(entries[0].bucket), folder), h('p', { className: 'soft small' }, texts.linksStay)], texts.move,
      (signal) => apply(current(), (entry, progress) => move(entry, target(entry), progress), signal));
  }

  const choose = (entry, isChosen) => (isChosen ? chosen.set(nameOf(entry), entry) : chosen.delete(nameOf(entry)));
  const checkbox = (label, checked, change) => h('input', { type: 'checkbox', checked, 'aria-label': label, onchange: ({ target }) => { change(target.checked); offer(); } });

  function box(entry) {
    if (chosen.has(nameOf(entry))) choose(entry, true);
    return checkbox(texts.select(entry.name), chosen.has(nameOf(entry)), (isChosen) => choose(entry, isChosen));
  }

  const all = (entries) => checkbox(texts.selectAll, entries.every((entry) => chosen.has(nameOf(entry))), (isChosen) => {
    for (const entry of entries) choose(entry, isChosen);
    draw();
  });

  return { bar, box, all };
}
