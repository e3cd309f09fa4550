// Lists the files that lack copies.

import { read } from '../api.js';
import { h, show } from '../dom.js';
import { fileLink } from '../files/addresses.js';
import { called, size } from '../format.js';
import { notice, problem } from '../notices.js';
import { files, general, risk as texts } from '../texts.js';

/** The most files that are listed. */
const MAX_ROWS = 500;

export function riskView(place) {
  const body = h('section', { className: 'card' }, general.loading);
  place.append(h('h1', null, texts.title), h('p', { className: 'lead' }, texts.lead), body);
  const row = (blob) => h('tr', null, h('th', { scope: 'row' }, h('a', { href: fileLink(blob.id) }, called(blob))),
    h('td', { className: 'number' }, size(blob.size)), h('td', { className: `number strong ${blob.copies ? 'warn' : 'dead'}` }, texts.copies(blob.copies, blob.state)));

  async function load() {
    const found = [];
    let after = '';
    while (after !== null && found.length < MAX_ROWS && body.isConnected) {
      const page = await read(`/-/health/files${after && `?after=${encodeURIComponent(after)}`}`);
      found.push(...page.blobs);
      after = page.next;
    }
    const heads = [files.size, files.copies].map((text) => h('th', { scope: 'col', className: 'number' }, text));
    const table = h('table', null, h('thead', null, h('tr', null, h('th', { scope: 'col' }, files.name), heads)), h('tbody', null, found.sort((a, b) => a.copies - b.copies || called(a).localeCompare(called(b))).map(row)));
    show(body, found.length ? table : notice(texts.none), after !== null && h('p', { className: 'soft' }, texts.more));
  }

  load().catch((error) => show(body, problem(error)));
  return () => {};
}
