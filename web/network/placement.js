// Shows the copies and the erasure code, what this node stores, the progress of a drain, and the space that each guest uses.

import { ask } from '../api.js';
import { figures, h, keepFocus, show } from '../dom.js';
import { count, size } from '../format.js';
import { failed } from '../notices.js';
import { mayChangeNodes } from '../rights.js';
import { placement as texts } from '../texts.js';

/** Shows an answer of `/-/placement`. `done` is called when a drain was stopped. */
export function showPlacement(place, placement, done) {
  const { copies, code, code_error: error, usable_space: usable, nodes, short, open, draining, kept_bytes: kept, cached_bytes: cached, trash_bytes: trash } = placement;
  const gives = (owner) => nodes.filter((node) => node.owner === owner).reduce((sum, node) => sum + node.space, 0);
  const guests = new Map(nodes.filter((node) => node.owner_uses !== null).map((node) => [node.owner, node.owner_uses]));
  const undo = h('button', { type: 'button', className: 'quiet small', onclick: () => ask('/-/placement?drain=false', { method: 'POST' }).then(done, failed) }, texts.undo);
  keepFocus(place, () => show(place,
    draining && h('p', { className: 'warning', 'data-id': 'drain' }, texts.draining(placement), ' ', trash > 0 && texts.endsTrash(trash), mayChangeNodes() && undo),
    error && h('p', { className: 'warning' }, texts.codeError(error)),
    figures([code ? [texts.code, `${code} / ${copies}`] : [texts.copies, copies], ...(usable ? [[texts.usable, size(usable)]] : []),
      [texts.kept, size(kept)], [texts.trash, size(trash)], [texts.cached, size(cached)], [texts.short, count(short)], [texts.open, count(open)]]),
    [...guests].map(([owner, uses]) => h('p', null, texts.uses(owner, size(uses), size(gives(owner)))))));
}
