// Says on every view whether the files of the whole network have their copies: a chip, and a banner if some do not.

import { h, informed, show } from './dom.js';
import { risk as texts } from './texts.js';

export const banner = h('p', { id: 'health', role: 'status', hidden: true });
export const chip = h('button', { id: 'copies', type: 'button', hidden: true, onclick: () => informed(texts.safety, h('p', null, chip.title)) });

export const hideHealth = () => { [banner.hidden, chip.hidden] = [true, true]; };

/** Shows an answer of `/-/health`. */
export function showHealth({ summary, files: counts, storage }) {
  const isGone = counts?.lost + counts?.damaged + counts?.unavailable > 0;
  const isAtRisk = isGone || counts?.under_replicated > 0;
  if (banner.firstChild?.textContent !== summary) show(banner, summary, ' ', h('a', { href: '#/at-risk' }, texts.show));
  Object.assign(banner, { className: isGone ? 'gone' : 'warning', hidden: !isAtRisk });
  const state = isAtRisk ? 'atRisk' : counts?.copying ? 'copying' : storage?.may_lose_nodes > 0 ? 'safe' : 'single';
  show(chip, texts.states[state]);
  Object.assign(chip, { className: state === 'safe' ? 'chip good' : 'chip warn', title: summary, hidden: !Object.values(counts ?? {}).some(Boolean) });
}
