// The dialogs that add a domain and edit its zone file. The node checks the file, and stores nothing if it has an error.

import { listed } from '../access/records.js';
import { ask, read, sendJson } from '../api.js';
import { h, informed, labelled, toast } from '../dom.js';
import { tame } from '../format.js';
import { asked } from '../notices.js';
import { dns as texts } from './texts.js';

export const domainPath = (name) => `/-/dns/domains/${encodeURIComponent(name)}`;

const readFile = async (name) => (await ask(domainPath(name))).text();
const readDomains = async () => (await read('/-/dns')).domains;
const input = (value, placeholder) => h('input', { value, placeholder, required: true, autocapitalize: 'none', autocomplete: 'off' });

export function addDomain(reload) {
  const field = input('', 'cdn.example.org');
  const form = zoneForm([], '');
  asked(texts.add, [labelled(texts.domain, field), ...form.fields], texts.save, async () => {
    const name = field.value.trim().toLowerCase().replace(/\.$/, '');
    // The same request would replace the records of an existing domain.
    if (Object.hasOwn(await readDomains(), name)) throw new Error(texts.exists(name));
    return form.save(name, reload);
  });
}

export async function editDomain(name, reload) {
  const [original, domains] = await Promise.all([readFile(name), readDomains()]);
  const form = zoneForm(domains[name].name_servers, original);
  asked(texts.editing(name), form.fields, texts.save, async () => {
    if (await readFile(name) !== original) throw new Error(texts.changed);
    return form.save(name, reload);
  });
}

/** The fields for the name servers and the zone file. `save` resolves to a function that reports the result. */
function zoneForm(nameServers, text) {
  const servers = input(nameServers.join(', '), 'ns1.example.org, ns2.example.org');
  const file = h('textarea', { className: 'code small', rows: 12, value: text, required: text !== '', autocapitalize: 'none' });
  file.spellcheck = false;
  file.wrap = 'off';
  const wrongLine = h('p', { className: 'small', id: 'wrong-line', hidden: true });

  async function save(name, reload) {
    wrongLine.hidden = true;
    // Without a file the node keeps the records, so only a new domain may go without one.
    const change = { name_servers: servers.value.split(/[\s,]+/).filter(Boolean), zone_file: text || file.value.trim() ? file.value : undefined };
    try {
      const result = await sendJson('PATCH', domainPath(name), change);
      reload();
      return () => report(name, result);
    } catch (error) {
      const number = Number(error.message.match(/\bline (\d+):/)?.[1]);
      if (number) pointAt(file, number, wrongLine);
      throw error;
    }
  }
  return { save, fields: [labelled(texts.serversField, servers), labelled(texts.file, file), h('p', { className: 'soft small' }, texts.fileHint), wrongLine] };
}

/** Selects line `number` of `file`, scrolls to it, and quotes it in `quote`. */
function pointAt(file, number, quote) {
  const lines = file.value.split('\n');
  const line = lines[number - 1] ?? '';
  const start = lines.slice(0, number - 1).join('').length + number - 1;
  file.focus();
  file.setSelectionRange(start, start + line.length);
  file.scrollTop = (file.scrollHeight * (number - 1)) / lines.length - file.clientHeight / 2;
  quote.replaceChildren(texts.line(number), h('code', null, tame(line.replaceAll('\t', ' '))));
  quote.hidden = false;
}

function report(name, { warnings, removed }) {
  const list = (title, lines) => lines.length > 0 && [h('h3', null, title), listed(title, lines)];
  if (warnings.length + removed.length === 0) toast(`${texts.saved(name)}.`);
  else informed(texts.saved(name), list(texts.warnings, warnings), list(texts.removed, removed));
}
