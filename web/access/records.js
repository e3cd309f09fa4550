// The parts that the views of keys, grants and the audit trail share: their links, their search form and their tables.

import { read } from '../api.js';
import { h, labelled } from '../dom.js';
import { date, tame } from '../format.js';
import { titles } from '../texts.js';
import { filters as texts } from './texts.js';

/** The address of a view, with the values of its filters. */
export const addressOf = (view, ...values) => `#/${[view, ...values].map(encodeURIComponent).join('/')}`.replace(/\/+$/, '');

/** Links to the two other views, followed by `more`. */
export const related = (view, more) => h('div', { className: 'row' },
  ['keys', 'access', 'audit'].filter((other) => other !== view).map((other) => h('a', { className: 'button', href: addressOf(other) }, titles[other])), more);

export const heading = (view, lead) => [h('div', { className: 'title' }, h('h1', null, titles[view]), related(view)), h('p', { className: 'lead' }, lead)];

export function filter(text, value, placeholder) {
  const label = labelled(text, h('input', { value, placeholder, autocapitalize: 'none', autocomplete: 'off' }));
  label.className = 'grow';
  return label;
}

/** A form that puts the values of its fields into the address of `view`. If that is the present address, it calls `reload`. */
export function searchForm(view, reload, fields, below) {
  const valueOf = (field) => (field.type === 'checkbox' ? (field.checked ? field.value : '') : field.value.trim());
  function onsubmit(event) {
    event.preventDefault();
    const address = addressOf(view, ...[...event.target.querySelectorAll('input')].map(valueOf));
    if (address === location.hash) reload();
    else location.hash = address;
  }
  return h('form', { className: 'card', role: 'search', onsubmit },
    h('div', { className: 'row' }, fields, h('button', null, texts.search)), below && h('div', { className: 'row' }, below));
}

/** Reads `path` with those parameters that are not empty. */
export const search = (path, parameters) => read(`${path}?${new URLSearchParams(Object.entries(parameters).filter(([, value]) => value))}`);

/** The path of a key in the API. A chosen id may contain `?` or `#`. */
export const keyPath = (id) => `/-/keys/${encodeURIComponent(id)}`;

/** The names of `keys`, by their ids. */
export const namesOf = (keys) => new Map(keys.map(({ id, name }) => [id, name]));

/** Resolves to the names of the issued keys. They only make a table easier to read, so a failure leaves them out. */
export const readNames = () => read('/-/keys').then(({ keys }) => namesOf(keys), () => new Map());

/** A key or a person as a link to `href`. A key's name is free text, so its id is always shown too. */
export const actor = (id, names, href) => h('a', { href }, names.get(id) ? [tame(names.get(id)), ' ', h('code', null, id)] : tame(id));

/** Who has created something, as a link to all that they have created. */
export const creator = (id, names) => (id ? actor(id, names, addressOf('access', '', id)) : texts.unknown);

export const moment = (time) => (time ? h('time', { dateTime: time }, date(time)) : texts.unknown);

/** A second line in a cell. */
export const note = (text) => h('span', { className: 'soft small silent' }, tame(text));

/** A list for a dialog. It scrolls, so that the buttons stay in view. */
export const listed = (label, lines) => h('ul', { className: 'listed', tabIndex: 0, 'aria-label': label }, lines.map((line) => h('li', null, tame(line))));

/** A table. An empty text in `heads` is for a column of buttons. */
export const records = (heads, rows) => h('table', { className: 'stacked records' },
  h('thead', null, h('tr', null, heads.map((text) => (text ? h('th', { scope: 'col' }, text) : h('td'))))), h('tbody', null, rows));
