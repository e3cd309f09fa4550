// The list of the sites, and the page of one: its traffic, its origins, its releases, and a form to purge its cache.

import { ask, read } from '../api.js';
import { commands, h, options, show, toast, when } from '../dom.js';
import { folderLink } from '../files/addresses.js';
import { size, tame } from '../format.js';
import { failed, notice, problem } from '../notices.js';
import { may } from '../rights.js';
import { general, sites as titles } from '../texts.js';
import { card, regularly, trafficPanel } from './panel.js';
import { sites as texts } from './texts.js';

/** The host names of each site, with those that redirect and those of previews last. */
async function readSites() {
  const sites = new Map();
  const rank = (host) => Number(Boolean(host.redirects_to) || host.name.startsWith('*'));
  for (const host of (await read('/-/sites')).sites.sort((a, b) => rank(a) - rank(b))) sites.set(host.site, [...sites.get(host.site) ?? [], host]);
  return sites;
}

const namesOf = (hosts) => hosts.map((host) => tame(host.name)).join(', ');

function sourceOf([{ bucket, origin }]) {
  return [bucket && [texts.serves, ' ', h('a', { href: folderLink(bucket, '') }, bucket), origin && '. '], origin && texts.caches(tame(origin))];
}

export function sitesView(place, name) {
  if (name) return siteView(place, name);
  const body = h('div', null, h('p', { className: 'soft' }, general.loading));
  place.append(h('div', { className: 'title' }, h('h1', null, titles.title)), body);
  const entry = ([site, hosts]) => card(h('a', { href: `#/sites/${site}` }, site), h('p', null, namesOf(hosts)), h('p', { className: 'soft' }, sourceOf(hosts)));
  const none = h('section', { className: 'card' }, notice(texts.none), commands(texts.first));
  readSites().then((sites) => show(body, sites.size ? [...sites].map(entry) : none), (error) => show(body, problem(error)));
  return () => {};
}

function siteView(place, name) {
  const about = h('p', { className: 'lead' });
  const history = h('div');
  const purge = h('div');
  const traffic = trafficPanel(name);
  place.append(h('div', { className: 'site' }, h('h1', null, tame(name)), about, traffic.element, history, purge));
  const stops = [traffic.stop];
  readSites().then((sites) => {
    const hosts = sites.get(name);
    if (!hosts || !about.isConnected) return show(about, texts.unknown);
    show(about, namesOf(hosts), h('br'), sourceOf(hosts));
    const purgeable = hosts.filter((host) => host.origin && !host.name.startsWith('*') && may('write', host.name));
    if (purgeable.length) show(purge, card(texts.cache, purgeForm(purgeable.map((host) => host.name))));
    if (hosts[0].bucket) stops.push(followReleases(history, name));
  }, (error) => show(history, problem(error)));
  return () => stops.forEach((stop) => stop());
}

/** The traffic of a bucket at the nodes' own names. */
export function bucketView(place, name = '') {
  const traffic = trafficPanel(name, true);
  place.append(h('h1', null, tame(name)), h('p', { className: 'lead' }, h('a', { href: folderLink(name, '') }, texts.files)), traffic.element);
  return traffic.stop;
}

function followReleases(place, bucket) {
  let serial = null;
  return regularly(async () => {
    // A bucket that is served without releases has no head.
    const head = await read(`/-/buckets/${bucket}/-/head`).catch(() => null);
    if (!head || head.serial === serial) return;
    ({ serial } = head);
    show(place, card(texts.releases, releases(bucket, head)));
  }).stop;
}

function releases(bucket, head) {
  const row = (release, at) => h('tr', null,
    h('th', { scope: 'row' }, texts.release(release.number, release.rollback_of), at === 0 && h('span', { className: 'chip good' }, texts.live)),
    h('td', { className: 'number' }, size(release.bytes)), h('td', { className: 'number' }, when(new Date(release.created).toISOString())));
  return [h('table', null, h('tbody', null, head.releases.map(row))),
    head.releases.length > 1 && commands([[texts.rollBack, `gossip-cdn site rollback ${bucket} --node ${location.origin}`]])];
}

function purgeForm(names) {
  const host = h('select', null, options(names.map((name) => [name, name])));
  const path = h('input', { required: true, placeholder: '/style.css', autocapitalize: 'none', spellcheck: false });
  const isPrefix = h('input', { type: 'checkbox' });
  const onsubmit = (event) => {
    event.preventDefault();
    const typed = path.value.trim();
    const url = /^https?:\/\//i.test(typed) ? typed : `https://${host.value}/${typed.replace(/^\//, '')}`;
    ask(`/-/purges?${new URLSearchParams({ url, prefix: isPrefix.checked })}`, { method: 'POST' }).then((answer) => answer.json())
      .then(({ confirmed, unconfirmed }) => { event.target.reset(); toast(texts.purged(confirmed, unconfirmed)); }, failed);
  };
  return h('form', { className: 'row', onsubmit }, names.length > 1 && h('label', null, texts.host, host),
    h('label', { className: 'grow' }, texts.path, path), h('label', { className: 'check' }, isPrefix, texts.below), h('button', null, texts.purge));
}
