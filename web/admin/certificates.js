// The certificates view: whether HTTPS works under each host name.

import { h } from '../dom.js';
import { tame } from '../format.js';
import { entry, readChecks } from '../manage/checks.js';
import { notice } from '../notices.js';
import { checkedCard, enter } from './frame.js';
import { certificates as texts } from './texts.js';

export function certificatesView(place) {
  if (enter(place, 'certificates', texts.lead, 'admin')) place.append(checkedCard(texts.names, check));
  return () => {};
}

async function check() {
  const { names } = await readChecks();
  if (names.length === 0) return notice(texts.none, texts.noneHint);
  const sites = new Set(names.map(({ site }) => site));
  return [...sites].map((site) => [
    h('h3', null, site ? h('a', { href: `#/sites/${encodeURIComponent(site)}` }, texts.site(tame(site))) : texts.own),
    h('ul', { className: 'checks' }, names.filter((each) => each.site === site).map(row))]);
}

/** An order for a certificate fails while its name leads elsewhere, so a problem of DNS is shown too. */
function row({ name, dns, certificate }) {
  const results = [['certificate', certificate]];
  if (dns.state === 'warning') results.push(['dns', dns]);
  return entry(name, texts.name, results, false);
}
