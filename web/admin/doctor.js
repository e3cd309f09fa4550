// The doctor view: the findings of `gossip-cdn doctor`. The node runs the checks, so none of their rules is here.

import { read } from '../api.js';
import { copyButton, h, withCode } from '../dom.js';
import { tame } from '../format.js';
import { general } from '../texts.js';
import { checkedCard, enter, sentence } from './frame.js';
import { doctor as texts } from './texts.js';

/** The verdicts with the classes of their chips, the worst first. */
const VERDICTS = { fault: 'chip bad', warning: 'chip warn', unknown: 'chip', fine: 'chip good' };

export function doctorView(place) {
  if (enter(place, 'doctor', texts.lead, 'admin')) place.append(checkedCard(texts.findings, check));
  return () => {};
}

async function check() {
  const { checks } = await read('/-/doctor');
  const having = (verdict) => checks.filter((finding) => finding.verdict === verdict);
  const summary = texts.summary(having('fault').length, having('warning').length, having('unknown').length);
  return [h('p', { className: 'strong' }, summary), h('ul', { className: 'checks' }, Object.keys(VERDICTS).flatMap(having).map(row))];
}

function row({ check: name, verdict, detail, remedy }) {
  const [advice, ...lines] = remedy?.split('\n').map(tame) ?? [];
  return h('li', null,
    h('div', { className: 'head' }, h('span', { className: 'name' }, name), h('span', { className: VERDICTS[verdict] }, texts.verdicts[verdict])),
    h('p', { className: advice ? '' : 'soft' }, withCode(tame(detail))),
    advice && h('div', { className: 'warning small' }, h('p', null, withCode(sentence(advice))),
      lines.length > 0 && h('div', { className: 'row' }, h('pre', { className: 'grow', tabIndex: 0 }, lines.join('\n')), copyButton(lines.join('\n'), general.copy, 'quiet small'))));
}
