// The access view: who can reach what, by which grant, and who has made that grant.

import { announce, h, show } from '../dom.js';
import { tame } from '../format.js';
import { inTurn } from '../live.js';
import { notice, problem } from '../notices.js';
import { general } from '../texts.js';
import { creator, filter, heading, moment, readNames, records, search, searchForm } from './records.js';
import { filters, grants as texts } from './texts.js';

export function accessView(place, path = '', createdBy = '', since = '', files = '') {
  const body = h('section', { className: 'card' }, general.loading);
  const load = inTurn(async () => {
    try {
      const query = { path, created_by: createdBy, since, files: files && 'true' };
      const [{ grants }, names] = await Promise.all([search('/-/access', query), readNames()]);
      show(body, grants.length ? records(texts.heads, grants.map((grant) => row(grant, names))) : notice(texts.none, texts.noneHint));
      announce(texts.counted(grants.length));
    } catch (error) { show(body, problem(error, load)); }
  });

  const fields = [filter(filters.path, path), filter(texts.creator, createdBy, filters.keyHint), filter(filters.since, since, filters.sinceHint)];
  const withFiles = h('label', { className: 'check' }, h('input', { type: 'checkbox', value: 'files', checked: files !== '' }), texts.files);
  place.append(...heading('access', texts.lead), searchForm('access', load, fields, withFiles), body);
  load();
  return () => {};
}

function row(grant, names) {
  const [, kind, by, when] = texts.heads;
  const keyName = grant.kind === 'key' && names.get(grant.name);
  return h('tr', null,
    h('th', { scope: 'row' }, keyName ? h('span', { className: 'strong silent' }, tame(keyName)) : null, tame(grant.text)),
    h('td', { 'data-label': kind }, grant.kind.replaceAll('-', ' ')),
    h('td', { 'data-label': by }, creator(grant.created_by, names)),
    h('td', { 'data-label': when }, moment(grant.created)));
}
