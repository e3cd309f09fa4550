// The fields of the forms for settings.
//
// A field is a function that gets a stored value and returns `{ element, value }`. `value()` gives the value as edited, or
// null for none, and throws if the input makes no sense.
//
// 1. A field that nobody has changed returns the stored value itself, however it has shown that.
// 2. A record keeps the parts for which it has no field, and a choice offers a stored value that it does not know.

import { action, h, labelled, options } from '../dom.js';
import { fields as texts } from './texts.js';

/** @typedef {(stored: any) => { element: any, value: () => any }} Field */

const UNITS = { b: 1, bytes: 1, kib: 2 ** 10, mib: 2 ** 20, gib: 2 ** 30, tib: 2 ** 40, pib: 2 ** 50, kb: 1e3, mb: 1e6, gb: 1e9, tb: 1e12, pb: 1e15 };

export const isSame = (one, other) => JSON.stringify(one ?? null) === JSON.stringify(other ?? null);

/** A field of one element. `format` turns a stored value into its text, and `parse` turns any text but the empty one back. */
const entry = (tag, label, properties, format, parse) => (stored) => {
  const input = h(tag, { autocapitalize: 'none', autocomplete: 'off', ...properties });
  input.spellcheck = false;
  input.value = stored === null || stored === undefined ? '' : format(stored);
  const shown = input.value;
  function value() {
    if (input.value === shown) return stored;
    return input.value.trim() === '' ? null : parse(input.value);
  }
  return { element: labelled(label, input), value };
};

export const text = (label, properties = {}) => entry('input', label, properties, String, String);

export const code = (label) => entry('textarea', label, { rows: 14, className: 'code' }, String, String);

export const number = (label, properties = {}) => entry('input', label, { type: 'number', min: '1', step: '1', ...properties }, String, Number);

/** A list of texts, one on each line. */
export const lines = (label, properties = {}) => entry('textarea', label, { rows: 2, ...properties },
  (list) => list.join('\n'), (typed) => typed.split('\n').map((line) => line.trim()).filter(Boolean));

/** A midnight in UTC, in milliseconds. */
export const day = (label) => entry('input', label, { type: 'date' }, (time) => new Date(time).toISOString().slice(0, 10), Date.parse);

/** A number of bytes in the largest unit that divides it, so that nothing is rounded. */
export function exactSize(count) {
  const unit = ['PiB', 'TiB', 'GiB', 'MiB', 'KiB', 'TB', 'GB', 'MB'].find((name) => count > 0 && count % UNITS[name.toLowerCase()] === 0);
  return unit ? `${count / UNITS[unit.toLowerCase()]} ${unit}` : `${count} bytes`;
}

export const bytes = (label, properties = {}) => entry('input', label, properties, exactSize, (typed) => {
  const [, amount, unit] = typed.trim().toLowerCase().match(/^(\d+(?:\.\d+)?) *([a-z]*)$/) ?? [];
  const count = Math.round(Number(amount) * UNITS[unit || 'b']);
  if (!Number.isSafeInteger(count)) throw new Error(texts.badSize(typed));
  return count;
});

const checkbox = (label, checked) => h('label', { className: 'check' }, h('input', { type: 'checkbox', checked }), label);

/** True, or else null. */
export const check = (label) => (stored) => {
  const element = checkbox(label, Boolean(stored));
  const input = element.querySelector('input');
  return { element, value: () => (input.checked === Boolean(stored) ? stored : input.checked || null) };
};

/** One of several values, from pairs of a value and a text. */
export const choice = (label, known) => (stored) => {
  const pairs = known.some(([value]) => isSame(value, stored)) ? known : [...known, [stored, stored ?? '']];
  const select = h('select', null, options(pairs.map(([, name], at) => [String(at), name])));
  select.selectedIndex = pairs.findIndex(([value]) => isSame(value, stored));
  return { element: labelled(label, select), value: () => pairs[select.selectedIndex][0] };
};

/** A list of several texts, from pairs of such a text and its label. */
export const several = (legend, known) => (stored) => {
  const pairs = [...known, ...stored.filter((each) => !known.some(([value]) => value === each)).map((each) => [each, each])];
  const boxes = pairs.map(([value, label]) => checkbox(label, stored.includes(value)));
  function value() {
    const ticked = pairs.filter((_, at) => boxes[at].querySelector('input').checked).map(([each]) => each);
    return [...stored.filter((each) => ticked.includes(each)), ...ticked.filter((each) => !stored.includes(each))];
  }
  return { element: h('fieldset', { className: 'several' }, h('legend', null, legend), boxes), value };
};

/**
 * An object, with a field for some of its parts. A part that is emptied is left out.
 * @type {(fields: Record<string, Field>) => Field}
 */
export const record = (fields) => (stored) => {
  const parts = Object.entries(fields).map(([name, field]) => ({ name, ...field(stored?.[name]) }));
  function value() {
    let result = stored;
    for (const part of parts) {
      const edited = part.value();
      if (isSame(edited, stored?.[part.name])) continue;
      result = { ...result, [part.name]: edited };
      if (edited === null) delete result[part.name];
    }
    return result;
  }
  return { element: parts.map((part) => part.element), value };
};

/**
 * Edits a value in another shape. `join` gets the edited shape and the stored value.
 * @type {(field: Field, split: (stored: any) => any, join: (edited: any, stored: any) => any) => Field}
 */
export const reshaped = (field, split, join) => (stored) => {
  const shape = split(stored);
  const inner = field(shape);
  function value() {
    const edited = inner.value();
    return isSame(edited, shape) ? stored : join(edited, stored);
  }
  return { element: inner.element, value };
};

/** A list whose items can be added and removed. `noun` is what one is called, and a new one starts as `blank`. */
export const list = (noun, field, blank) => (stored) => {
  const items = new Set();
  const body = h('div', { className: 'fields' });
  let added = 0;

  function add(value) {
    added += 1;
    const [item, name] = [field(value), `${noun} ${added}`];
    const remove = action(texts.remove, () => { items.delete(item); box.remove(); more.focus(); }, 'danger small', `${texts.remove} ${name}`);
    const box = h('fieldset', { className: 'item' }, h('legend', null, name), [item.element].flat(Infinity), h('div', { className: 'row end' }, remove));
    items.add(item);
    more.before(box);
    return box;
  }

  const more = action(texts.add(noun), () => /** @type {HTMLElement} */ (add(blank).querySelector('input, select, textarea')).focus());
  body.append(more);
  for (const value of stored ?? []) add(value);
  return { element: body, value: () => (items.size ? [...items].map((item) => item.value()) : null) };
};

/** Tags, as a list of pairs of a key and a value. */
export const tagPairs = list(texts.tag,
  reshaped(record({ key: text(texts.key, { required: true }), value: text(texts.value) }), ([key, value]) => ({ key, value }), ({ key = '', value = '' }) => [key, value]), ['', '']);

/** Puts a field that few people need behind a summary. It starts open if `isUsed` holds for the stored value. */
export const folded = (summary, field, isUsed) => (stored) => {
  const inner = field(stored);
  const element = h('details', { open: isUsed(stored) }, h('summary', null, summary), h('div', { className: 'fields' }, [inner.element].flat(Infinity)));
  // The browser cannot point at a wrong field that is hidden, and would refuse to save without a word.
  element.addEventListener('invalid', () => { element.open = true; }, true);
  return { element, value: inner.value };
};

/** Several fields that each edit other parts of one object. */
export const together = (...fields) => (stored) => {
  const parts = fields.map((field) => field(stored));
  function value() {
    const result = { ...stored };
    for (const edited of parts.map((part) => part.value())) {
      for (const name of Object.keys({ ...stored, ...edited })) if (!isSame(edited[name], stored[name])) result[name] = edited[name];
    }
    return result;
  }
  return { element: parts.map((part) => part.element), value };
};
