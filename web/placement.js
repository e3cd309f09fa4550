// Shows the replication factor, the space that each node contributes, and the space that each guest owner uses.
import { h, show } from './dom.js';
import { count, host, size } from './format.js';
import { figures } from './members.js';
import { placement as texts } from './texts.js';

/** Shows an answer of `/-/placement`. */
export function showPlacement(place, { copies, nodes, short, open, kept_bytes: kept, cached_bytes: cached }) {
  const gives = (owner) => nodes.filter((node) => node.owner === owner).reduce((sum, node) => sum + node.space, 0);
  const guests = new Map(nodes.filter((node) => node.owner_uses !== null).map((node) => [node.owner, node.owner_uses]));
  const site = (node) => (node.space ? texts.gives(host(node.address), size(node.space), node.zone) : texts.drained(host(node.address)));
  const lines = [...nodes.map(site).sort(), ...[...guests].map(([owner, uses]) => texts.uses(owner, size(uses), size(gives(owner))))];
  show(place, h('h2', null, texts.title),
    figures([[texts.copies, copies], [texts.kept, size(kept)], [texts.cached, size(cached)], [texts.short, count(short)], [texts.open, count(open)]]),
    h('ul', null, lines.map((line) => h('li', null, line))));
}
