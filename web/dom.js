// Functions that build DOM elements. Strings are always inserted as text, never as HTML, which prevents cross-site
// scripting through file names.

import { ago, date } from './format.js';
import { general } from './texts.js';

const SVG = 'http://www.w3.org/2000/svg';

function fill(element, properties, children) {
  for (const [name, value] of Object.entries(properties ?? {})) {
    // Unlike the other properties, `spellcheck` is on by default.
    if (value === undefined || value === null || (value === false && name !== 'spellcheck')) continue;
    if (name.startsWith('on')) element.addEventListener(name.slice(2), value);
    else if (name in element && !(element instanceof SVGElement) && !name.includes('-') && name !== 'list') element[name] = value;
    else element.setAttribute(name, value === true ? '' : value);
  }
  element.append(...children.flat(2).filter((child) => child !== undefined && child !== null && child !== false));
  return element;
}

/**
 * An HTML element; properties that begin with "on" are listeners, children are elements or text.
 * @type {<Tag extends keyof HTMLElementTagNameMap>(tag: Tag, properties?: Record<string, any>, ...children: any[]) => HTMLElementTagNameMap[Tag]}
 */
export const h = (tag, properties, ...children) => fill(document.createElement(tag), properties, children);

/** The same in SVG. */
export const svg = (tag, properties, ...children) => fill(document.createElementNS(SVG, tag), properties, children);

/** Puts `children` in place of what is in `element`, unless it is the same text already. */
export function show(element, ...children) {
  if (children.length === 1 && typeof children[0] === 'string' && element.textContent === children[0]) return;
  element.replaceChildren(...children.flat(2).filter((child) => child !== undefined && child !== null && child !== false));
}

/** Makes `children` what is in `element`, in this order; what is there already is not taken out, and moved only if it has to. */
export function arrange(element, children) {
  const wanted = new Set(children);
  for (const child of [...element.childNodes]) if (!wanted.has(child)) child.remove();
  children.forEach((child, at) => { if (element.childNodes[at] !== child) element.insertBefore(child, element.childNodes[at] ?? null); });
}

const isShown = (element) => element.getClientRects().length > 0;

/**
 * Notes what has the focus in `place`, and returns a function that puts the focus back if it was lost. If that element is gone, the focus
 * goes to the one with the same name and `data-id`, or else to the nearest part of the page that is left.
 */
export function rememberFocus(place) {
  const around = [];
  for (let each = document.activeElement; place.contains(each); each = each.parentElement) around.push(each);
  const [held] = around;
  const id = held?.closest('[data-id]')?.getAttribute('data-id');
  const called = (element) => element.getAttribute('aria-label') ?? element.textContent;

  function successor(nearest) {
    const part = id ? [nearest, ...nearest.querySelectorAll('[data-id]')].find((each) => each.dataset.id === id) : nearest;
    const like = [...part?.querySelectorAll(held.localName) ?? []].find((each) => called(each) === called(held) && isShown(each));
    return like ?? part ?? nearest;
  }

  return () => {
    if (!held || (document.activeElement !== document.body && isShown(document.activeElement))) return;
    const nearest = around.find(isShown);
    if (!nearest) return;
    const target = nearest === held ? held : successor(nearest);
    // A row or a card accepts the focus only with this attribute.
    if (target.tabIndex < 0) target.setAttribute('tabindex', '-1');
    target.focus({ preventScroll: true });
  };
}

/** Calls `change`, which draws in `place`, and puts the focus back if that took it away. */
export function keepFocus(place, change) {
  const restoreFocus = rememberFocus(place);
  change();
  restoreFocus();
}

/** Says something to who listens to the page instead of seeing it, without moving the focus. */
export function announce(text) {
  const place = document.getElementById('said');
  if (place) place.textContent = text;
}

/** A message at the foot of the page that goes away by itself. Returns its element. */
export function toast(text, milliseconds = 8000) {
  const note = h('div', { className: 'toast' }, text);
  document.getElementById('toasts').append(note);
  setTimeout(() => note.remove(), milliseconds);
  return note;
}

/** Opens a modal dialog, which removes itself when it is closed. */
export function dialog(title, ...content) {
  // The browser returns the focus only if the button that opened the dialog is still there.
  const restoreFocus = rememberFocus(document.getElementById('page'));
  const element = h('dialog', { 'aria-label': title, onclose: () => { element.remove(); restoreFocus(); } }, h('h2', null, title), ...content);
  document.body.append(element);
  element.showModal();
  return element;
}

/** A button that closes its dialog. */
export const closeButton = (text = general.close) => h('button', { type: 'button', className: 'quiet', onclick: ({ target }) => target.closest('dialog').close() }, text);

/** A dialog that only tells something. */
export const informed = (title, ...content) => dialog(title, ...content, h('div', { className: 'row end' }, closeButton()));

/** Asks before something that may do harm. Resolves to whether it may be done. */
export const confirmed = (title, text, yes, no, details) => new Promise((resolve) => {
  const buttons = [h('button', { value: 'no', className: 'quiet', autofocus: true }, no), h('button', { value: 'yes', className: 'danger' }, yes)];
  const question = dialog(title, h('p', null, text), details, h('form', { method: 'dialog', className: 'row end' }, buttons));
  question.addEventListener('close', () => resolve(question.returnValue === 'yes'));
});

/** A button that opens a list of further actions. */
export const menu = (title, ...items) => h('details', { className: 'menu' }, h('summary', { className: 'button' }, title), h('div', null, ...items));

addEventListener('click', ({ target }) => {
  for (const open of document.querySelectorAll('.menu[open]')) if (target !== open.firstChild) open.removeAttribute('open');
});
// An item is hidden once it was chosen, so the menu's button takes the focus before the item can open a dialog.
addEventListener('click', ({ target }) => {
  if (target instanceof Element) target.closest('.menu > div')?.parentElement.querySelector('summary').focus();
}, true);
addEventListener('focusin', () => document.querySelector('.menu[open]:not(:focus-within)')?.removeAttribute('open'));
addEventListener('keydown', ({ key }) => {
  const open = document.querySelector('.menu[open]');
  if (open && key === 'Escape') { open.removeAttribute('open'); open.querySelector('summary').focus(); }
});

/** The options of a `select`, from pairs of a value and a text. */
export const options = (pairs) => pairs.map(([value, text]) => h('option', { value }, text));

/** Shows what is between backticks as code. */
export const withCode = (text) => text.split('`').map((part, at) => (at % 2 ? h('code', null, part) : part));

/** A field with its label. */
export const labelled = (text, field) => h('label', null, text, field);

/** A button that submits no form. */
export const action = (text, onclick, className = 'quiet', label = null) => h('button', { type: 'button', className, 'aria-label': label, onclick }, text);

/** Lines to copy, from pairs of a label and a line. */
export const commands = (lines) => h('ul', { className: 'commands' }, lines.filter(Boolean).map(([what, line]) => h('li', null,
  h('span', { className: 'soft what' }, what), h('code', { tabIndex: 0 }, line), copyButton(line, general.copy, 'quiet small'))));

/** Figures in a row. */
export const figures = (entries) => h('dl', { className: 'figures' },
  entries.map(([name, value, note]) => h('div', null, h('dt', null, name), h('dd', null, value, note ? h('small', null, ` ${note}`) : null))));

/** When something was, as people say it, with the exact time to be had. */
export const when = (time) => h('time', { dateTime: time, title: date(time), className: 'ago' }, ago(time));

// What was just now is a while ago later.
setInterval(() => { for (const time of document.querySelectorAll('time.ago')) show(time, ago(time.getAttribute('datetime'))); }, 20000);

/** A button that copies a text, or what a function gives then, and says so. */
export function copyButton(text, name, className) {
  const button = h('button', { type: 'button', className }, name);
  button.addEventListener('click', async () => {
    try {
      await copy(typeof text === 'function' ? text() : text);
      show(button, general.copied);
      announce(general.copied);
    } catch {
      toast(general.copyFailed);
    }
    setTimeout(() => show(button, name), 2000);
  });
  return button;
}

// Browsers keep the clipboard from pages that came over plain HTTP from another machine; the selection is older and works there.
async function copy(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  const field = h('textarea', { value: text, readOnly: true, className: 'unseen', 'aria-hidden': 'true' });
  // Nothing outside an open dialog can be selected.
  (document.querySelector('dialog[open]:last-of-type') ?? document.body).append(field);
  field.select();
  const copied = document.execCommand('copy');
  field.remove();
  if (!copied) throw new Error('not copied');
}
