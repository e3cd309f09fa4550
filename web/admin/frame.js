// What the views for operators share: their heading, the check of the viewer's right, and a part that the node checks.

import { action, announce, h, keepFocus, show } from '../dom.js';
import { inTurn } from '../live.js';
import { notice, problem } from '../notices.js';
import { may } from '../rights.js';
import { network, operating } from '../texts.js';
import { frame as texts } from './texts.js';

/** Draws the heading of `view`. Returns whether the key has `right`, and otherwise says that it lacks it. */
export function enter(place, view, lead, right) {
  const others = Object.entries({ network: network.title, ...operating }).filter(([name]) => name !== view);
  const links = others.map(([name, title]) => h('a', { className: 'button', href: `#/${name}` }, title));
  place.append(h('div', { className: 'title' }, h('h1', null, operating[view]), may('read') && h('div', { className: 'row', role: 'group', 'aria-label': texts.related }, links)),
    h('p', { className: 'lead' }, lead));
  if (!may(right)) place.append(card(null, notice(texts.lacks[right], texts.lacksHint)));
  return may(right);
}

export const card = (title, ...content) => h('section', { className: 'card' }, title && h('h2', null, title), ...content);

/** A card with what `check` resolves to, and a button that runs it again. A check may take many seconds. */
export function checkedCard(title, check) {
  const result = h('div', { tabIndex: -1 });
  const run = inTurn(async () => {
    keepFocus(result, () => show(result, h('p', { className: 'soft' }, texts.running)));
    try {
      show(result, await check());
    } catch (error) { show(result, problem(error)); }
  });
  run();
  const again = action(texts.again, () => run().then(() => announce(texts.done)), 'quiet small');
  return h('section', { className: 'card' }, h('div', { className: 'title' }, h('h2', null, title), again), result);
}

/** A remedy of the node, which starts in lowercase and has no full stop, as a sentence. */
export const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}${/[.:]$/.test(text) ? '' : '.'}`;
