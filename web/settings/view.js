// The settings of a bucket: a card for each group of them, and the form that edits it.
//
// 1. A form shows its own warnings while it is filled in. The node then lists what the change exposes, deletes and ends,
//    and makes it only after a confirmation.
// 2. A form sends the values with which it was opened, and the node refuses the change if they are out of date.

import { ask, read } from '../api.js';
import { action, h, keepFocus, show, toast } from '../dom.js';
import { trail } from '../files/addresses.js';
import { readers } from '../files/bucket.js';
import { tame } from '../format.js';
import { asked, failed, problem, why } from '../notices.js';
import { general, titles } from '../texts.js';
import { accessForms } from './access.js';
import { isSame } from './fields.js';
import { ruleForms } from './rules.js';
import { storageForms } from './storage.js';
import { view as texts } from './texts.js';

/**
 * `names` are the settings that a form edits. Its functions get an object with their values, and the state of `stateOf`.
 * @typedef {object} Form
 * @property {string} title
 * @property {string} lead
 * @property {string[]} names
 * @property {(values: any, state: any) => any[]} summary The present values, in lines. A line that is not a text is left out.
 * @property {(values: any, state: any) => import('./fields.js').Field} field
 * @property {(before: any, after: any, state: any) => any[]} [warnings] The consequences that the node does not list.
 */

/** @type {[string, Form[]][]} */
const GROUPS = [[texts.access, accessForms], [texts.storage, storageForms], [texts.rules, ruleForms]];
/** The most lines in the summary of a card. */
const MAX_LINES = 6;

const pathOf = (name) => `/-/settings/${encodeURIComponent(name)}`;
const textsIn = (lines) => lines.filter((line) => line && typeof line === 'string').map(tame);

/** The answer of the node about the settings, with the `bucket` as lists describe it, and the names of the `webhooks`. */
async function stateOf(name) {
  // The admin of one bucket may not list the webhooks, and types a name instead.
  const webhooks = read('/-/webhooks').then((answer) => answer.webhooks.map((each) => each.name), () => []);
  const [state, { bucket }] = await Promise.all([read(pathOf(name)), read(`/-/buckets/${encodeURIComponent(name)}?limit=1`)]);
  return { ...state, bucket, webhooks: await webhooks };
}

export function settingsView(place, name = '') {
  const body = h('div', { className: 'settings', tabIndex: -1 }, general.loading);
  place.append(h('p', { className: 'back' }, trail(name, '')), h('h1', null, `${titles.settings} ${texts.of(tame(name))}`), body);

  function draw(state) {
    const { bucket } = state;
    const site = (bucket.site || bucket.site_names.length > 0) && h('a', { href: `#/sites/${bucket.name}` }, texts.site);
    const groups = GROUPS.map(([title, forms]) => [h('h2', null, title), h('div', { className: 'columns' }, forms.map((form) => card(form, state, load)))]);
    keepFocus(body, () => show(body, h('p', { className: 'about' }, readers(bucket), ' ', site), groups));
  }

  function load() { stateOf(name).then(draw, (error) => show(body, problem(error, load))); }

  load();
  return () => {};
}

/** @param {Form} form */
function card(form, state, done) {
  const lines = textsIn(form.summary(state.settings, state));
  const open = () => stateOf(state.bucket.name).then((fresh) => edit(form, fresh, done), failed);
  return h('section', { className: 'card', 'data-id': form.title, 'data-settings': form.names.join(' ') },
    h('div', { className: 'row between' }, h('h3', null, form.title), action(texts.edit, open, 'quiet small', `${texts.edit} ${form.title}`)),
    lines.slice(0, MAX_LINES).map((line) => h('p', null, line)), lines.length > MAX_LINES && h('p', { className: 'soft' }, texts.more(lines.length - MAX_LINES)));
}

/** @param {Form} form */
function edit(form, state, done) {
  const before = Object.fromEntries(form.names.map((name) => [name, state.settings[name]]));
  const field = form.field(before, state)(before);
  const warnings = h('div', { role: 'status' });

  function warn() {
    let lines = [];
    try { lines = textsIn(form.warnings?.(before, field.value(), state) ?? []); } catch { /* Saving reports input that makes no sense. */ }
    if (warnings.textContent !== lines.join('')) show(warnings, lines.map((line) => h('p', { className: 'warning' }, line)));
  }

  async function save() {
    const after = field.value();
    if (form.names.every((name) => isSame(before[name], after[name]))) return () => { toast(texts.unchanged); done(); };
    const body = JSON.stringify(Object.fromEntries(form.names.map((name) => [name, { from: before[name], to: after[name] ?? null }])));
    try {
      const answer = await ask(pathOf(state.bucket.name), { method: 'PATCH', headers: { 'content-type': 'application/json', confirm: 'ask' }, body });
      return () => { if (!answer.headers.has('consequence')) toast(texts.saved); done(); };
    } catch (error) {
      done();
      throw new Error(error.kind?.endsWith(':settings-changed') ? texts.changed : why(error));
    }
  }

  const fields = h('div', { className: 'fields setting', oninput: warn, onchange: warn }, [field.element].flat(Infinity));
  asked(form.title, [h('p', { className: 'soft' }, form.lead), fields, warnings], texts.save, save);
}
