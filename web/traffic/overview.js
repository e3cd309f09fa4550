// The first view: the health, the space and the traffic of the whole network.

import { read } from '../api.js';
import { figures, h, keepFocus, show } from '../dom.js';
import { dropInto, picker } from '../files/drop.js';
import { onUploaded, section as uploads } from '../files/uploads.js';
import { count, size } from '../format.js';
import { calmly } from '../live.js';
import { problem } from '../notices.js';
import { may } from '../rights.js';
import { files, general, titles } from '../texts.js';
import { regularly, trafficPanel } from './panel.js';
import { overview as texts } from './texts.js';

export function overviewView(place) {
  const state = h('div', { className: 'overview', 'data-id': 'state' }, h('p', { className: 'soft' }, general.loading));
  const traffic = trafficPanel();
  place.append(h('div', { className: 'title' }, h('h1', null, titles.overview), may('create') && picker(files.upload, {})), uploads, state, traffic.element);
  let hasUploaded = false;
  const reader = regularly(async () => {
    // The node would answer with a count from before the upload.
    const counts = hasUploaded ? '/-/health?fresh' : '/-/health';
    hasUploaded = false;
    try {
      const [network, health, placement] = await Promise.all(['/-/network', counts, '/-/placement'].map((path) => read(path)));
      keepFocus(place, () => show(state, figures([nodes(network), copies(health), ...space(health, placement)])));
    } catch (error) { show(state, problem(error, reader.again)); }
  });
  onUploaded(calmly(() => { hasUploaded = true; reader.again(); }));
  const stops = [() => onUploaded(() => {}), reader.stop, traffic.stop, dropInto(may('create') ? {} : null)];
  return () => stops.forEach((stop) => stop());
}

function nodes(network) {
  const members = network.nodes.filter(({ state }) => !['forgotten', 'expelled'].includes(state));
  const ready = members.filter(({ state, unready }) => state === 'alive' && !unready).length;
  return [h('a', { href: '#/network' }, texts.nodes), h('span', { className: ready < members.length ? 'dead' : 'calm' }, count(ready)), texts.ready(members.length)];
}

function copies({ files: counts }) {
  if (!counts) return [texts.files, '–'];
  const atRisk = counts.under_replicated + counts.unavailable + counts.damaged + counts.lost;
  const number = h('span', { className: atRisk ? 'dead' : 'calm' }, count(atRisk || counts.replicated));
  return [h('a', { href: atRisk ? '#/at-risk' : '#/files' }, texts.files), number, atRisk ? texts.atRisk : texts.safe];
}

const space = ({ storage }, { usable_space: usable, space: own, kept_bytes: kept }) => [
  [h('a', { href: '#/space' }, texts.stored), storage ? size(storage.bytes) : '–', usable && texts.usable(size(usable))],
  [texts.free, size(Math.max(0, own - kept))],
];
