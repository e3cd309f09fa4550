// The list of the sites, and the page of one: its checks, its traffic, its origins, its releases, and a form to purge its cache.

import { ask, read } from '../api.js';
import { action, commands, h, keepFocus, options, show, toast } from '../dom.js';
import { folderLink } from '../files/addresses.js';
import { tame } from '../format.js';
import { failed, notice, problem } from '../notices.js';
import { may } from '../rights.js';
import { general, titles } from '../texts.js';
import { card, trafficPanel } from '../traffic/panel.js';
import { readChecks, showChecks } from './checks.js';
import { followReleases, visit } from './releases.js';
import { newSite, siteButtons } from './settings.js';
import { checks as checkTexts, sites as texts } from './texts.js';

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

const buttonsOf = (site, [first], done) => [first && !first.name.startsWith('*') && visit(first.name), may('admin') && siteButtons(site, done)];

export function sitesView(place, name) {
  if (name) return siteView(place, name);
  const body = h('div', null, h('p', { className: 'soft' }, general.loading));
  place.append(h('div', { className: 'title' }, h('h1', null, titles.sites), may('admin') && action(texts.create, newSite, '')), body);
  function entry(site, hosts, checking) {
    const names = h('div', null, h('p', null, namesOf(hosts)));
    if (checking) showChecks(names, checking, site, true);
    return card(h('a', { href: `#/sites/${site}` }, site), names, h('p', { className: 'soft' }, sourceOf(hosts)),
      h('div', { className: 'row buttons', 'data-id': site }, buttonsOf(site, hosts, load)));
  }
  const none = h('section', { className: 'card' }, notice(texts.none), commands(texts.first));
  function draw(sites) {
    const checking = sites.size > 0 && may('admin') && readChecks();
    show(body, sites.size ? h('div', { className: 'columns' }, [...sites.keys()].sort().map((site) => entry(site, sites.get(site), checking))) : none);
  }
  const load = () => readSites().then((sites) => keepFocus(body, () => draw(sites)), (error) => show(body, problem(error)));
  load();
  return () => {};
}

function siteView(place, name) {
  const [about, buttons] = [h('p', { className: 'lead' }), h('div', { className: 'row buttons', 'data-id': name })];
  const [checks, history, purge] = [h('div'), h('div'), h('div')];
  const traffic = trafficPanel(name);
  let stopReleases = () => {};
  place.append(h('div', { className: 'site' }, h('div', { className: 'title' }, h('h1', null, tame(name)), buttons), about, checks, history, traffic.element, purge));

  async function draw() {
    const hosts = (await readSites()).get(name);
    const hasReleases = hosts?.[0].bucket && (await read(`/-/buckets/${name}?limit=1&stale`)).bucket.site;
    stopReleases();
    if (!hosts || !about.isConnected) { show(about, texts.unknown); return; }
    show(about, namesOf(hosts), h('br'), sourceOf(hosts));
    keepFocus(place, () => show(buttons, buttonsOf(name, hosts, load)));
    show(checks, may('admin') && checksCard(name));
    const purgeable = hosts.filter((host) => host.origin && !host.name.startsWith('*') && may('write', host.name));
    show(purge, purgeable.length > 0 && card(texts.cache, purgeForm(purgeable.map((host) => host.name))));
    show(history);
    if (hasReleases) stopReleases = followReleases(history, name, hosts.find((host) => host.name.startsWith('*'))?.name);
  }

  const load = () => draw().catch((error) => show(history, problem(error, load)));
  load();
  return () => { traffic.stop(); stopReleases(); };
}

function checksCard(site) {
  const results = h('div');
  function check() {
    show(results, h('p', { className: 'soft' }, checkTexts.running));
    showChecks(results, readChecks(site), site, false);
  }
  check();
  return card(checkTexts.title, results, h('div', { className: 'row' }, action(checkTexts.again, check, 'quiet small')));
}

/** The traffic of a bucket at the nodes' own names. */
export function bucketView(place, name = '') {
  const traffic = trafficPanel(name, true);
  place.append(h('h1', null, tame(name)), h('p', { className: 'lead' }, h('a', { href: folderLink(name, '') }, texts.files)), traffic.element);
  return traffic.stop;
}

function purgeForm(names) {
  const host = h('select', null, options(names.map((name) => [name, name])));
  const path = h('input', { required: true, placeholder: '/style.css', autocapitalize: 'none', spellcheck: false });
  const isPrefix = h('input', { type: 'checkbox' });
  const onsubmit = (event) => {
    event.preventDefault();
    const typed = path.value.trim();
    const url = /^https?:\/\//i.test(typed) ? typed : `https://${host.value}/${typed.replace(/^\//, '')}`;
    ask(`/-/purges?${new URLSearchParams({ url, prefix: String(isPrefix.checked) })}`, { method: 'POST' }).then((answer) => answer.json())
      .then(({ confirmed, unconfirmed }) => { path.value = ''; isPrefix.checked = false; toast(texts.purged(confirmed, unconfirmed)); }, failed);
  };
  return h('form', { className: 'row', onsubmit }, names.length > 1 && h('label', null, texts.host, host),
    h('label', { className: 'grow' }, texts.path, path), h('label', { className: 'check' }, isPrefix, texts.below), h('button', null, texts.purge));
}
