// The policies and the roles, below the keys.

import { ask, read, sendJson } from '../api.js';
import { confirmed, h, keepFocus, labelled, show } from '../dom.js';
import { tame } from '../format.js';
import { asked, failed, notice, problem } from '../notices.js';
import { files, general } from '../texts.js';
import { keys, policies as texts } from './texts.js';

const EXAMPLE = { Version: '2012-10-17', Statement: [{ Effect: 'Allow', Action: ['s3:GetObject'], Resource: ['arn:aws:s3:::BUCKET/*'] }] };

/** The headings and the cards of the policies and the roles. */
export function policiesCards() {
  const [policyCard, roleCard] = ['policies', 'roles'].map((id) => h('section', { id, className: 'card', tabIndex: -1 }, general.loading));
  const button = (className, text, name, onclick) => h('button', { type: 'button', className: `${className} small`, 'aria-label': `${text} ${name}`, onclick }, text);

  function remover(section, name, warning) {
    return button('danger', texts.remove, name, async () => {
      if (await confirmed(texts.removeTitle(name), warning, texts.remove, general.cancel)) ask(`/-/${section}/${encodeURIComponent(name)}`, { method: 'DELETE' }).then(load, failed);
    });
  }

  const policyRow = ([name, text]) => [name, [], [button('quiet', texts.edit, name, () => edit(name, text, load)), ' ', remover('policies', name, texts.removePolicy)]];
  function roleRow([name, { provider, claims, may = [], policies = [] }]) {
    const cells = [provider, Object.entries(claims).map((pair) => pair.join('=')).join(' '), [...may, ...policies.map((each) => `policy:${each}`)].join(' ')];
    return [name, cells, remover('roles', name, texts.removeRole)];
  }

  function load() {
    read('/-/identities').then(({ policies = {}, roles = {} }) => {
      keepFocus(policyCard, () => show(policyCard, table([], Object.entries(policies).map(policyRow)) || notice(texts.none)));
      keepFocus(roleCard, () => show(roleCard, table([texts.provider, texts.claims, keys.rights], Object.entries(roles).map(roleRow)) || notice(texts.noRoles)));
    }, (error) => { for (const card of [policyCard, roleCard]) show(card, problem(error, load)); });
  }

  load();
  const create = h('button', { type: 'button', className: 'quiet', onclick: () => edit('', JSON.stringify(EXAMPLE, null, 2), load) }, texts.create);
  return [h('div', { className: 'title' }, h('h2', null, texts.title), create), policyCard, h('div', { className: 'title' }, h('h2', null, texts.roles)), roleCard];
}

/** A table whose rows each have a name, a text for each of `heads`, and buttons. Without rows, there is none. */
function table(heads, rows) {
  const row = ([name, cells, buttons]) => h('tr', { 'data-id': name }, h('th', { scope: 'row', className: 'strong' }, name),
    cells.map((text, at) => h('td', { 'data-label': heads[at] }, h('code', null, tame(text)))), h('td', { className: 'act' }, buttons));
  return rows.length && h('table', { className: 'stacked' },
    h('thead', null, h('tr', null, [files.name, ...heads].map((text) => h('th', { scope: 'col' }, text)), h('td'))), h('tbody', null, rows.map(row)));
}

/** Asks for the text of a policy. A new one, which has no name yet, replaces no other. */
function edit(existing, text, done) {
  const name = h('input', { required: true, maxLength: 64, autocapitalize: 'none', value: existing });
  const editor = h('textarea', { className: 'code', required: true, rows: 16, value: text });
  editor.spellcheck = false;
  const fields = [!existing && labelled(files.name, name), labelled(texts.document, editor)];
  asked(existing || texts.create, fields, texts.save, async () => {
    if (existing && (await read('/-/identities')).policies?.[existing] !== text) {
      done();
      throw new Error(texts.changed);
    }
    await sendJson('PUT', `/-/policies/${encodeURIComponent(name.value.trim())}`, { document: editor.value, keep: !existing });
    done();
  });
}
