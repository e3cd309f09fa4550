// The DNS view: the domains that the nodes serve, their delegation, and the nodes to which visitors are sent.

import { note, records } from '../access/records.js';
import { ask, read } from '../api.js';
import { action, confirmed, copyButton, h, keepFocus, show, withCode } from '../dom.js';
import { tame } from '../format.js';
import { inTurn } from '../live.js';
import { failed, notice, problem } from '../notices.js';
import { may } from '../rights.js';
import { general } from '../texts.js';
import { card, checkedCard, enter, sentence } from './frame.js';
import { dns as texts } from './texts.js';
import { addDomain, domainPath, editDomain } from './zone.js';

/** The `left_out` of a node that an operator has taken out of the answers. */
const WITHHELD = 'It is withheld.';

export function dnsView(place) {
  if (!enter(place, 'dns', texts.lead, 'read')) return () => {};
  const body = h('div', { tabIndex: -1 }, general.loading);
  const load = inTurn(async () => {
    try {
      const { domains, nodes } = await read('/-/dns');
      const cards = Object.entries(domains).map(([name, domain]) => domainCard(name, domain, load));
      const lacksServer = cards.length > 0 && !nodes.some((node) => node.name_server);
      keepFocus(body, () => show(body,
        cards.length ? [cards, checkedCard(texts.delegation, checkDelegation)] : card(null, notice(texts.none, texts.noneHint)),
        card(texts.nodes, lacksServer && h('p', { className: 'warning' }, texts.noServer),
          records(may('admin') ? [...texts.heads, ''] : texts.heads, nodes.map((node) => nodeRow(node, load))))));
    } catch (error) { show(body, problem(error, load)); }
  });
  place.append(may('admin') ? h('p', null, action(texts.add, () => addDomain(load), '')) : h('p', { className: 'soft' }, texts.readOnly), body);
  load();
  return () => {};
}

/** A button whose label for screen readers also names what it acts on. */
const actionOn = (name, text, onclick, kind = 'quiet') => action(text, () => onclick().catch(failed), `${kind} small`, texts.of(text, name));

/** Lines of a zone file. They may scroll, so the keyboard must reach them. */
const zoneLines = (lines) => h('pre', { className: 'grow', tabIndex: 0 }, lines.map(tame).join('\n'));

function domainCard(name, { name_servers: servers, records: fixed = [], networks = {} }, reload) {
  async function remove() {
    if (!await confirmed(texts.removeTitle(name), texts.removeText, texts.remove, general.cancel)) return;
    await ask(domainPath(name), { method: 'DELETE' });
    reload();
  }
  const fact = (term, value) => h('div', null, h('dt', null, term), h('dd', null, value));
  const ranges = Object.entries(networks).map(([range, zones]) => h('div', null, h('code', null, range), `: ${tame(zones.join(', '))}`));
  return h('section', { className: 'card', 'data-id': name },
    h('div', { className: 'title' }, h('h2', null, name), may('admin') && h('div', { className: 'row' },
      actionOn(name, texts.edit, () => editDomain(name, reload)), actionOn(name, texts.remove, remove, 'danger'))),
    h('dl', { className: 'facts' }, fact(texts.servers, servers.join(', ')), ranges.length > 0 && fact(texts.networks, ranges),
      fact(texts.records, fixed.length ? zoneLines(fixed) : texts.noRecords)));
}

async function checkDelegation() {
  const { problems } = await read('/-/dns/delegation');
  if (problems.length === 0) return h('p', { className: 'calm strong' }, texts.delegated);
  return problems.map(({ detail, remedy, records: needed }) => h('div', { className: 'warning' },
    h('p', { className: 'strong' }, withCode(tame(detail))), h('p', null, withCode(sentence(remedy))),
    needed.length > 0 && h('div', { className: 'row' }, zoneLines(needed), copyButton(needed.join('\n'), general.copy, 'quiet small'))));
}

function nodeRow({ id, name, zone, addresses, name_server: isServer, left_out: leftOut }, reload) {
  const isWithheld = leftOut === WITHHELD;
  const toggle = () => ask(`/-/dns/withheld/${id}`, { method: isWithheld ? 'DELETE' : 'PUT' }).then(reload);
  const cell = (column, ...content) => h('td', { 'data-label': texts.heads[column] }, ...content);
  return h('tr', { 'data-id': id },
    h('th', { scope: 'row' }, h('span', { className: 'name' }, tame(name)), zone && note(texts.zone(zone))),
    cell(1, addresses.join(', ')), cell(2, isServer ? texts.yes : texts.no),
    cell(3, h('span', { className: leftOut ? 'warn strong' : 'calm strong' }, leftOut ? texts.no : texts.yes), leftOut && note(leftOut)),
    may('admin') && h('td', { className: 'act' }, actionOn(tame(name), isWithheld ? texts.putBack : texts.withhold, toggle)));
}
