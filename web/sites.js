// The sites view: the host names that this node serves, with their traffic, their releases, and a form to purge a cache.

import { ask, read } from './api.js';
import { arrange, commands, figures, h, show, svg, toast, when } from './dom.js';
import { folderLink } from './files/addresses.js';
import { count, size, tame } from './format.js';
import { inTurn } from './live.js';
import { failed, notice, problem } from './notices.js';
import { may } from './rights.js';
import { general, sites as texts } from './texts.js';

/** How often the traffic is read, in milliseconds. */
const PERIOD = 5000;

export function sitesView(place) {
  const body = h('div', null, h('p', { className: 'soft' }, general.loading));
  const none = h('section', { className: 'card' }, notice(texts.none), commands(texts.first));
  place.append(h('h1', null, texts.title), h('p', { className: 'lead' }, texts.lead), body);
  const cards = new Map();
  const load = inTurn(async () => {
    try {
      const { sites } = await read('/-/sites');
      for (const site of sites) cards.set(site.name, cards.get(site.name) ?? card(site)).get(site.name).update(site);
      arrange(body, sites.length ? sites.map((site) => cards.get(site.name).element) : [none]);
    } catch (error) { show(body, problem(error, load)); }
  });
  load();
  const timer = setInterval(() => { if (!document.hidden) load(); }, PERIOD);
  return () => clearInterval(timer);
}

function card({ name, bucket, origin, redirects_to: mainName }) {
  const [numbers, history] = [h('div'), h('div')];
  const files = bucket && [texts.serves, ' ', h('a', { href: folderLink(bucket, '') }, bucket), origin && '. '];
  const source = mainName ? texts.redirects(tame(mainName)) : [files, origin && texts.caches(tame(origin))];
  const element = h('section', { className: 'card site' }, h('h2', null, tame(name)), h('p', { className: 'soft' }, source), numbers, history, origin && may('write', name) ? purgeForm(name) : null);
  let serial = null;
  const update = ({ minutes }) => {
    show(numbers, traffic(minutes));
    // A bucket that is served without releases has no head.
    if (bucket && !name.startsWith('*')) read(`/-/buckets/${bucket}/-/head`).then((head) => { if (head.serial !== serial) show(history, releases(bucket, head)); ({ serial } = head); }, () => {});
  };
  return { element, update };
}

function traffic(minutes) {
  const sum = (field) => minutes.reduce((total, minute) => total + minute[field], 0);
  const rate = ({ hits, misses }) => (hits + misses ? hits / (hits + misses) : 0);
  const hitRate = sum('hits') + sum('misses') ? `${Math.round(100 * rate({ hits: sum('hits'), misses: sum('misses') }))}%` : '–';
  return figures([
    [texts.requests, [count(sum('requests')), graph(minutes.map((minute) => minute.requests))]],
    [texts.sent, [size(sum('bytes')), graph(minutes.map((minute) => minute.bytes))]],
    [texts.hitRate, [hitRate, graph(minutes.map(rate))]],
  ]);
}

/** One bar for each value. The figure beside it says the same in words. */
function graph(values) {
  const top = Math.max(1, ...values);
  return svg('svg', { class: 'graph', viewBox: `0 0 ${values.length} 1`, preserveAspectRatio: 'none', 'aria-hidden': 'true' },
    svg('path', { d: values.map((value, at) => `M${at} 1v${-value / top}h.8V1z`).join('') }));
}

function releases(bucket, head) {
  const row = (release, at) => h('tr', null,
    h('th', { scope: 'row' }, texts.release(release.number, release.rollback_of), at === 0 && h('span', { className: 'chip good' }, texts.live)),
    h('td', { className: 'number' }, size(release.bytes)), h('td', { className: 'number' }, when(new Date(release.created).toISOString())));
  return [h('table', null, h('tbody', null, head.releases.map(row))),
    head.releases.length > 1 && commands([[texts.rollBack, `gossip-cdn site rollback ${bucket} --node ${location.origin}`]])];
}

function purgeForm(name) {
  const path = h('input', { required: true, placeholder: '/style.css', autocapitalize: 'none', spellcheck: false });
  const isPrefix = h('input', { type: 'checkbox' });
  const onsubmit = (event) => {
    event.preventDefault();
    const typed = path.value.trim();
    const url = /^https?:\/\//i.test(typed) ? typed : `https://${name}/${typed.replace(/^\//, '')}`;
    ask(`/-/purges?${new URLSearchParams({ url, prefix: isPrefix.checked })}`, { method: 'POST' }).then((answer) => answer.json())
      .then(({ confirmed, unconfirmed }) => { event.target.reset(); toast(texts.purged(confirmed, unconfirmed)); }, failed);
  };
  return h('form', { className: 'row', onsubmit }, h('label', { className: 'grow' }, texts.path, path), h('label', { className: 'check' }, isPrefix, texts.below), h('button', null, texts.purge));
}
