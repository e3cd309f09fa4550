// Whether the host names of sites lead to the nodes and have certificates, and whether their origins answer.

import { read } from '../api.js';
import { copyButton, h, show, withCode } from '../dom.js';
import { tame } from '../format.js';
import { why } from '../notices.js';
import { general } from '../texts.js';
import { checks as texts } from './texts.js';

const COLOURS = { fine: 'good', warning: 'warn' };

/** Makes the node check one site, or all. It needs the admin right, and may take some seconds. */
export const readChecks = (site) => read(site ? `/-/names?${new URLSearchParams({ site })}` : '/-/names');

const chip = ([kind, { state }]) => h('span', { className: `chip ${COLOURS[state] ?? ''}` }, texts[kind][state]);

function explanation(subject, { state, detail, remedy, records }, isBrief) {
  const zone = records.join('\n');
  return h('div', { className: state === 'warning' ? 'warning small' : 'soft small' },
    h('p', null, withCode(`${subject} ${tame(detail)}.`)), !isBrief && remedy && h('p', null, withCode(texts.remedy(remedy))),
    !isBrief && zone && h('div', { className: 'row' }, h('pre', { className: 'grow' }, zone), copyButton(zone, general.copy, 'quiet small')));
}

/** One name or server, with its results as pairs of a kind and a result. A brief entry explains only warnings. */
export function entry(title, subject, results, isBrief) {
  const explained = results.filter(([, { state }]) => !isBrief || state === 'warning');
  return h('li', null, h('div', { className: 'head' }, h('span', { className: 'name' }, tame(title)), h('span', null, results.map(chip))),
    explained.map(([, result]) => explanation(subject, result, isBrief)));
}

/** Shows in `place` what `checking`, a result of `readChecks`, says about `site`. If it fails, a brief place keeps its content. */
export async function showChecks(place, checking, site, isBrief) {
  try {
    const { names, origins } = await checking;
    const isOwn = (each) => each.site === site;
    show(place, h('ul', { className: 'checks' },
      names.filter(isOwn).map(({ name, dns, certificate }) => entry(name, texts.name, [['dns', dns], ['certificate', certificate]], isBrief)),
      origins.filter(isOwn).map(({ url, response }) => entry(url, texts.server, [['origin', response]], isBrief))));
  } catch (error) { show(place, isBrief && [...place.children], h('p', { className: 'soft small' }, texts.failed(why(error)))); }
}
