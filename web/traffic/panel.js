// The traffic of all nodes for a site, a bucket or everything: figures, graphs, the reasons for misses, and top lists.

import { read } from '../api.js';
import { arrange, figures, h, keepFocus, options, show, withCode } from '../dom.js';
import { clock, count, host, size, span, tame } from '../format.js';
import { inTurn } from '../live.js';
import { notice, problem } from '../notices.js';
import { may } from '../rights.js';
import { BINARY_TICKS, graph } from './graph.js';
import { traffic as texts } from './texts.js';

/** How often a view is read again, in milliseconds. */
const PERIOD = 5000;
/** The seconds for which a bar stands, in each range. */
const BAR = { '1h': 60, '24h': 1800, '7d': 3 * 3600, '30d': 12 * 3600, '90d': 86400 };
const MAX_ROWS = 10;

/** The chosen range stays when the view changes. */
let range = '1h';

export const card = (title, ...content) => h('section', { className: 'card' }, h('h2', null, title), ...content);

/** Calls `what` now, and then at intervals while the page is visible. */
export function regularly(what) {
  const again = inTurn(what);
  const timer = setInterval(() => { if (!document.hidden) again(); }, PERIOD);
  again();
  return { again, stop: () => clearInterval(timer) };
}

/** Without `name`, it shows everything. */
export function trafficPanel(name, isBucket = false) {
  if (!may('admin', name)) return { element: h('p', { className: 'soft' }, texts.needsAdmin), stop() {} };
  const counted = h('p', { className: 'soft small' });
  const totals = h('div');
  const drawn = h('div', { className: 'columns' });
  const details = h('div');
  const graphs = newGraphs();
  const reader = regularly(async () => {
    try {
      const since = range;
      const traffic = await read(`/-/traffic${name ? `/${encodeURIComponent(name)}` : ''}?since=${since}&bucket=${isBucket}`);
      show(counted, texts.counted(traffic.nodes.length, clock(traffic.from).slice(0, -3)));
      show(totals, warnings(traffic), sums(traffic.totals), !traffic.totals.requests && notice(texts.none));
      draw(drawn, graphs, traffic, BAR[since]);
      keepFocus(details, () => show(details, name && reasons(traffic), h('div', { className: 'columns' }, lists(traffic))));
    } catch (error) { show(totals, problem(error, reader.again)); }
  });
  const choice = h('select', { 'aria-label': texts.range, onchange: () => { range = choice.value; reader.again(); } }, options(texts.ranges));
  choice.value = range;
  const title = h('div', { className: 'title' }, h('div', null, h('h2', null, texts.title), counted), choice);
  const stop = () => [reader, ...Object.values(graphs)].forEach((part) => part.stop());
  return { element: h('div', { className: 'traffic' }, title, totals, drawn, details), stop };
}

function newGraphs() {
  const line = (label, tint, field) => ({ label, tint, of: (period) => period[field] });
  const latency = (period) => (period.origin_responses ? period.origin_micros / period.origin_responses / 1000 : null);
  return {
    requests: graph([line(texts.all, 'accent', 'requests'), line(texts.misses, 'suspect', 'misses'), line(texts.errors, 'dead', 'errors')], count),
    sent: graph([line(texts.sent, 'info', 'bytes')], size, BINARY_TICKS),
    latency: graph([{ label: texts.mean, tint: 'violet', of: latency }], (millis) => `${count(Math.round(millis))} ms`),
  };
}

function draw(place, { requests, sent, latency }, traffic, seconds) {
  const periods = [];
  traffic.series.forEach((counts, at) => {
    const offset = at * traffic.step_seconds;
    if (offset % seconds === 0) periods.push({ ...counts, time: Date.parse(traffic.from) / 1000 + offset });
    else for (const field of Object.keys(counts)) periods.at(-1)[field] += counts[field];
  });
  const unit = { 60: 'minute', 86400: 'day' }[seconds] ?? span(seconds);
  requests.update(texts.requestsPer(unit), periods);
  sent.update(texts.sentPer(unit), periods);
  latency.update(texts.latency, periods);
  const hasLatency = traffic.origin_latency && traffic.subject !== 'all';
  const shown = traffic.totals.requests ? [requests.element, sent.element, hasLatency && latency.element] : [];
  arrange(place, [...shown, traffic.subject !== 'all' && origins(traffic)].filter(Boolean));
}

const percent = (part, whole) => (whole ? `${Number((100 * part / whole).toFixed(1))}%` : '–');

function warnings(traffic) {
  const down = Object.entries(traffic.origins).filter(([, nodes]) => nodes.length).map(([url, nodes]) => `${url} is ${texts.down(nodes)}.`);
  const all = [traffic.missing.length && texts.missing(traffic.missing.map(host)), ...down, traffic.dropped_log_lines && texts.dropped(traffic.dropped_log_lines), ...traffic.log_errors];
  return all.filter(Boolean).map((text) => h('p', { className: 'warning' }, text));
}

const sums = ({ requests, bytes, hits, misses, errors }) => figures([
  [texts.requests, count(requests)], [texts.sent, size(bytes)], [texts.hitRate, percent(hits, hits + misses)], [texts.errors, count(errors)],
]);

function origins({ origins: servers, origin_latency: latency }) {
  const row = ([url, down]) => h('tr', null, h('th', { scope: 'row' }, url), h('td', { className: `strong ${down.length ? 'dead' : 'calm'}` }, down.length ? texts.down(down) : texts.up));
  const rows = Object.entries(servers).map(row);
  return rows.length && card(texts.origins, latency && h('p', { className: 'soft' }, texts.percentiles(latency.median_ms, latency.p95_ms)), h('table', null, h('tbody', null, rows)));
}

function reasons(traffic) {
  const label = ({ meaning, advice }) => [withCode(meaning), advice && h('div', { className: 'soft small' }, withCode(advice))];
  return list(texts.reasons, traffic.reasons, traffic.totals.misses, label);
}

function lists({ top, statuses, nodes, totals: { requests, misses } }) {
  const byStatus = Object.entries(statuses).map(([name, times]) => ({ name, requests: times })).sort((a, b) => b.requests - a.requests);
  return [
    list(texts.subjects, top.subjects, requests, subjectLink),
    list(texts.paths, top.paths, requests), list(texts.missed_paths, top.missed_paths, misses),
    list(texts.referrers, top.referrers, requests), list(texts.networks, top.networks, requests),
    list(texts.refusals, top.refusals, requests), list(texts.statuses, byStatus, requests), list(texts.nodes, nodes, requests),
  ];
}

function subjectLink(entry) {
  const [kind, name] = entry.name.split(' ');
  return name ? [h('a', { href: `#/${kind === 'site' ? 'sites' : 'traffic'}/${name}` }, name), h('span', { className: 'chip' }, kind)] : texts.blobs;
}

function list(title, entries, whole, label = (entry) => tame(entry.name)) {
  const row = (entry) => h('tr', { 'data-id': entry.name }, h('th', { scope: 'row' }, label(entry)),
    h('td', { className: 'number' }, count(entry.requests), entry.uncertainty > 0 && '+'), h('td', { className: 'number soft' }, percent(entry.requests, whole)));
  return whole && entries.length ? card(title, h('table', { className: 'ranks' }, h('tbody', null, entries.slice(0, MAX_ROWS).map(row)))) : null;
}
