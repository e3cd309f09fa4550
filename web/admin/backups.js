// The backups view: when the last complete backup was made, and the commands that make and read one.

import { read } from '../api.js';
import { commands, h, when } from '../dom.js';
import { date } from '../format.js';
import { notice } from '../notices.js';
import { may } from '../rights.js';
import { card, checkedCard, enter } from './frame.js';
import { backups as texts } from './texts.js';

export function backupsView(place) {
  if (enter(place, 'backups', texts.lead, 'read')) {
    place.append(checkedCard(texts.last, check),
      card(texts.make, h('p', null, texts.makeHint), commands(texts.making)),
      card(texts.use, h('p', null, texts.useHint, ' ', may('admin') && h('a', { href: '#/trash' }, texts.trash)), commands(texts.using)));
  }
  return () => {};
}

async function check() {
  const { last_backup: last } = await read('/-/status');
  if (!last) return notice(texts.none, texts.noneHint);
  return [
    h('p', null, h('span', { className: 'strong' }, date(last.time)), ' (', when(last.time), ')',
      h('span', { className: last.overdue ? 'chip warn' : 'chip good' }, last.overdue ? texts.overdue : texts.recent)),
    last.overdue && h('p', { className: 'warning' }, texts.overdueHint),
    h('p', { className: 'soft' }, texts.known)];
}
