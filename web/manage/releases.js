// The releases and the previews of a site, with buttons to roll back.

import { ask, read } from '../api.js';
import { action, commands, confirmed, h, keepFocus, show, when } from '../dom.js';
import { size, tame } from '../format.js';
import { failed, notice, problem } from '../notices.js';
import { may } from '../rights.js';
import { general } from '../texts.js';
import { card, regularly } from '../traffic/panel.js';
import { sites as texts } from './texts.js';

/** The address of a site's host name, if it has the scheme and the port of this page. */
const urlOf = (name) => `${location.protocol}//${name}${location.port && `:${location.port}`}/`;

const headOf = (site, key) => read(`/-/buckets/${site}/${key}`).catch((error) => {
  if (![404, 410].includes(error.status)) throw error;
  return { serial: 0, releases: [], previews: {} };
});

/** Keeps them in `place` until the result is called. `wildcard` is the host name of the previews, if there is one. */
export function followReleases(place, site, wildcard) {
  let drawn = null;
  const reader = regularly(async () => {
    try {
      const [head, { serial, previews }] = await Promise.all([headOf(site, '-/head'), headOf(site, '-/previews/head')]);
      if (drawn === `${head.serial} ${serial}`) return;
      drawn = `${head.serial} ${serial}`;
      const rows = Object.entries(previews).map(([name, release]) => row(release, tame(name), wildcard && visit(wildcard.replace('*', encodeURIComponent(name)))));
      keepFocus(place, () => show(place, card(texts.releases, releases(site, head, () => reader.again())), rows.length > 0 && card(texts.previews, table(rows))));
    } catch (error) { if (drawn === null) show(place, problem(error)); }
  });
  return reader.stop;
}

export const visit = (name) => h('a', { className: 'button', href: urlOf(name), target: '_blank', rel: 'noreferrer', 'aria-label': `${texts.visit} ${name}` }, texts.visit);

const table = (rows) => h('table', { className: 'stacked releases' }, h('tbody', null, rows));

const row = (release, title, button) => h('tr', { 'data-id': release.number },
  h('th', { scope: 'row' }, h('span', { className: 'name' }, title), h('span', { className: 'soft silent' }, tame(release.message ?? ''))),
  h('td', null, size(release.bytes)), h('td', null, when(new Date(release.created).toISOString())), h('td', { className: 'act' }, button));

function releases(site, head, done) {
  if (head.releases.length === 0) return [notice(texts.unpublished), commands([[texts.publish, `gossip-cdn publish dist/ ${site} --node ${location.origin}`]])];
  const rollBack = ({ number }) => action(texts.rollBack, async () => {
    if (await confirmed(texts.rollBackTitle(number), texts.rollBackText, texts.rollBack, general.cancel)) ask(`/-/sites/${site}/rollback?to=${Number(number)}`, { method: 'POST' }).then(done, failed);
  }, 'quiet small', `${texts.rollBack}: ${texts.release(number)}`);
  return table(head.releases.map((release, at) => row(release,
    [texts.release(release.number, release.rollback_of), at === 0 && h('span', { className: 'chip good' }, texts.live)], at > 0 && may('write', site, '-/') && rollBack(release))));
}
