// The links view: lists, copies and revokes shared links.

import { ask, readOrStale } from '../api.js';
import { action, confirmed, copyButton, h, informed, keepFocus, labelled, show } from '../dom.js';
import { revoke } from '../files/share.js';
import { date, tame } from '../format.js';
import { iconOf } from '../icons.js';
import { asked, failed, notice, problem } from '../notices.js';
import { buckets, files, general, share, titles } from '../texts.js';
import { keys, links as texts } from './texts.js';

export function linksView(place) {
  const body = h('section', { className: 'card', tabIndex: -1 }, general.loading);
  place.append(h('div', { className: 'title' }, h('h1', null, titles.links), action(texts.revokeOther, () => revokePasted(load))), h('p', { className: 'lead' }, texts.lead), body);

  function load() {
    const draw = ({ links, stale }) => show(body, stale && h('p', { className: 'warning' }, buckets.stale), links.length ? table(links, load) : notice(texts.none));
    readOrStale('/-/links?').then((answer) => keepFocus(body, () => draw(answer)), (error) => show(body, problem(error, load)));
  }

  load();
  return () => {};
}

function table(links, done) {
  const heads = [texts.target, texts.rights, keys.expires].map((text) => h('th', { scope: 'col' }, text));
  return h('table', { className: 'stacked links' }, h('thead', null, h('tr', null, heads, h('td'))), h('tbody', null, links.map((link) => row(link, done))));
}

function row(link, done) {
  const path = tame(decodeURIComponent(link.path).replace(/^\/(blobs\/[^/]+\/|-\/buckets\/)?/, ''));
  const rights = [link.read && texts.read, link.quota && texts.uploads(link.used, link.quota)].filter(Boolean).join(', ');
  async function end() {
    if (await confirmed(texts.revokeTitle(tame(link.name) || path), texts.revokeText, keys.revoke, general.cancel)) ask(`/-/links/${link.id}`, { method: 'DELETE' }).then(done, failed);
  }
  return h('tr', { 'data-id': link.id },
    h('th', { scope: 'row' }, iconOf({ isFolder: path.endsWith('/'), name: path }), h('span', { className: 'name' }, path), h('span', { className: 'soft silent' }, tame(link.name))),
    h('td', { 'data-label': texts.rights }, rights, link.password && h('span', { className: 'chip' }, texts.password)),
    h('td', { 'data-label': keys.expires }, date(link.until)),
    h('td', { className: 'act' }, link.url && copyButton(link.url, files.copyLink, 'quiet small'), action(keys.revoke, end, 'danger small', `${keys.revoke} ${path}`)));
}

function revokePasted(done) {
  const link = h('input', { type: 'url', required: true, pattern: '.*[?&]share=.+' });
  asked(texts.revokeOther, [h('p', { className: 'soft' }, texts.signed), labelled(texts.paste, link)], share.revoke, async () => {
    await revoke(link.value);
    done();
    return () => informed(share.revoked);
  });
}
