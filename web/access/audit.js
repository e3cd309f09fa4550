// The audit view: who has changed settings, signed in and deleted files.

import { action, announce, h, keepFocus, show } from '../dom.js';
import { tame } from '../format.js';
import { icon } from '../icons.js';
import { inTurn } from '../live.js';
import { notice, problem } from '../notices.js';
import { general } from '../texts.js';
import { actor, addressOf, filter, heading, moment, note, readNames, records, search, searchForm } from './records.js';
import { audit as texts, filters } from './texts.js';

/** The entries shown at first, and added by each "Show more". */
const STEP = 200;

export function auditView(place, path = '', key = '', since = '') {
  const body = h('section', { className: 'card', tabIndex: -1 }, general.loading);
  let limit = STEP;
  const more = h('div', { className: 'row between' }, h('p', { className: 'soft' }, texts.hasMore), action(general.more, () => { limit += STEP; load(); }));
  const load = inTurn(async () => {
    try {
      const [trail, names] = await Promise.all([search('/-/audit', { path, key, since, limit }), readNames()]);
      const rows = trail.entries.reverse().map((entry) => (entry.action === 'gap' ? gapRow(entry) : row(entry, names)));
      keepFocus(body, () => show(body,
        trail.unreadable > 0 && h('p', { className: 'warning', role: 'alert' }, texts.unreadable(trail.unreadable)),
        rows.length ? records(texts.heads, rows) : notice(texts.none), trail.has_more && more));
      announce(texts.counted(rows.length));
    } catch (error) { show(body, problem(error, load)); }
  });

  const fields = [filter(filters.path, path), filter(texts.key, key, filters.keyHint), filter(filters.since, since, filters.sinceHint)];
  place.append(...heading('audit', texts.lead), searchForm('audit', load, fields), body);
  load();
  return () => {};
}

function row(entry, names) {
  const [, by, result] = texts.heads;
  const { object, detail, consequences = [] } = entry;
  // The path of a request may name the object already.
  const what = entry.action.endsWith(`/${object}`) ? entry.action : `${entry.action} ${object}`;
  return h('tr', null,
    h('th', { scope: 'row' }, h('span', { className: 'name' }, tame(what)), detail && note(detail), consequences.map(({ text }) => note(text))),
    h('td', { 'data-label': by }, actor(entry.actor, names, addressOf('audit', '', entry.actor)), entry.address && note(entry.address)),
    h('td', { 'data-label': result }, h('span', { className: entry.result === 'done' ? '' : 'dead strong' }, entry.result)),
    timeCell(entry));
}

const gapRow = (entry) => h('tr', { className: 'gap' },
  h('th', { scope: 'row', colSpan: 3 }, h('span', { className: 'strong silent' }, icon('warning'), texts.gap), tame(entry.detail)), timeCell(entry));

const timeCell = (entry) => h('td', { 'data-label': texts.heads[3] }, moment(entry.time), note(texts.at(entry.node)));
