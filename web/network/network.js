// The network view: shows this node's members as a table and as a live graph.

import { read } from '../api.js';
import { h, show } from '../dom.js';
import { date } from '../format.js';
import { calmly, follow, inTurn } from '../live.js';
import { notice, problem } from '../notices.js';
import { mayChangeNodes } from '../rights.js';
import { general, messages, network as texts, operating } from '../texts.js';
import { addButton, memberButtons } from './changes.js';
import { showDisks } from './disks.js';
import { NetworkMap } from './map.js';
import { announceChanges, compare, inOrder, showMembers, withExchanges } from './members.js';
import { showPlacement } from './placement.js';

export function networkView(place) {
  const map = new NetworkMap(['exchange', 'rumor', 'block', 'messages']);
  const [numbers, add] = [h('div'), h('span')];
  const table = h('div', { className: 'scroll', tabIndex: 0, role: 'group', 'aria-label': texts.table }, general.loading);
  const alone = h('div', { hidden: true }, notice(texts.alone));
  const disks = h('section', { className: 'card', hidden: true });
  const backup = h('p', { id: 'backup' });
  let members = [];
  let surveying = false;
  let states = new Map();
  let said = new Map();
  const links = Object.entries({ ...operating, messages: messages.title }).map(([view, title]) => h('a', { className: 'button', href: `#/${view}` }, title));
  place.append(h('div', { className: 'title' }, h('h1', null, texts.title), h('div', { className: 'row' }, add, links)),
    h('section', { className: 'card' }, h('h2', null, texts.table), table, alone, !mayChangeNodes() && h('p', { className: 'soft small' }, texts.needsAdminKey)), numbers, backup, disks,
    h('section', { className: 'card' }, h('h2', null, texts.gossip), h('p', { className: 'soft' }, texts.lead), map.element));

  // What members say of themselves is asked with every look, not with every hint: the node asks them, so it takes a moment longer.
  async function survey() {
    const { nodes, exchanges } = await read('/-/network');
    withExchanges(nodes, exchanges);
    return new Map(nodes.map((node) => [node.id, node]));
  }

  const refresh = inTurn(async () => {
    try {
      const asked = surveying ? survey().catch(() => said) : said;
      surveying = false;
      const [known, told, placement, further] = await Promise.all([read('/-/members'), asked, read('/-/placement'), read('/-/disks')]);
      said = told;
      showPlacement(numbers, placement, refresh);
      showDisks(disks, further);
      members = known.members.filter(({ state }) => state !== 'forgotten' && state !== 'expelled');
      states = announceChanges(states, members);
      map.draw(members);
      const spaces = new Map(placement.nodes.map((node) => [node.id, node.space]));
      const rows = inOrder(members).map((member) => ({ ...said.get(member.id), ...member, space: spaces.get(member.id) }));
      const self = rows.find((member) => member.self);
      compare(rows);
      showMembers(table, rows, (member) => memberButtons(member, self, refresh));
      if (!add.firstChild) show(add, addButton(self, refresh));
      alone.hidden = members.length !== 1;
    } catch (error) { if (members.length === 0) show(table, problem(error, refresh)); }
  });

  async function showBackup() {
    try {
      const { last_backup: last } = await read('/-/status');
      backup.className = last?.overdue ? 'warning' : 'soft';
      show(backup, last ? texts.backup(date(last.time)) : texts.noBackup, last?.overdue && texts.overdue);
    } catch { /* The banner says that the node does not answer. */ }
  }

  function look() { surveying = true; refresh(); showBackup(); }

  const soon = calmly(refresh);
  const stop = follow('/-/events', {
    member: soon,
    exchange: ({ from, to, kind }) => map.pulse(from, to, kind),
  }, soon);
  const timer = setInterval(() => { if (!document.hidden) look(); }, 5000);
  // What the node itself knows stands there at once.
  refresh();
  look();
  return () => { stop(); clearInterval(timer); };
}
