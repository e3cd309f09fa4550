// Shows the disks of this node besides its data folder.

import { h, show } from '../dom.js';
import { count, size } from '../format.js';
import { disks as texts } from '../texts.js';

const inUse = ({ state }) => ['online', 'emptying', 'read-only'].includes(state);
const stateOf = ({ state }) => texts.states[state] ?? state;

function row([path, disk]) {
  const figure = (label, text) => h('td', { className: 'number', 'data-label': label }, inUse(disk) ? text : texts.unknown);
  return h('tr', { 'data-id': path },
    h('th', { scope: 'row' }, h('code', null, path)),
    h('td', { 'data-label': texts.state }, stateOf(disk)),
    figure(texts.files, count(disk.files)), figure(texts.used, size(disk.used)), figure(texts.free, size(disk.free)));
}

/** Shows an answer of `/-/disks`. A node without further disks shows nothing. */
export function showDisks(place, disks) {
  const all = Object.entries(disks);
  const heading = (text, className = '') => h('th', { scope: 'col', className }, text);
  place.hidden = all.length === 0;
  show(place, all.length > 0 && [h('h2', null, texts.title),
    all.filter(([, disk]) => disk.reason).map(([path, disk]) => h('p', { className: 'warning' }, texts.trouble(path, stateOf(disk), disk.reason))),
    h('table', { className: 'stacked' },
      h('caption', { className: 'unseen' }, texts.title),
      h('thead', null, h('tr', null, heading(texts.path), heading(texts.state), [texts.files, texts.used, texts.free].map((text) => heading(text, 'number')))),
      h('tbody', null, all.map(row)))]);
}
