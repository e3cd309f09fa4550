// The earlier versions and the deleted files below a folder, to download or to restore.

import { ask, read } from '../api.js';
import { action, h, keepFocus, show, toast, when } from '../dom.js';
import { size, tame } from '../format.js';
import { failed, notice, problem } from '../notices.js';
import { may } from '../rights.js';
import { anchor } from '../files/share.js';
import { files, general, versions as texts } from '../texts.js';

/** A section that lists the versions when somebody opens it. */
export function versionsOf(bucket, prefix) {
  const body = h('div');
  let wanted = 1;

  async function load() {
    try {
      const pages = [];
      for (let cursor = {}; cursor && pages.length < wanted;) {
        const page = await read(`/-/versions/${bucket}?${new URLSearchParams({ prefix, ...cursor })}`);
        pages.push(page);
        cursor = page.next && { after: page.next, after_version: page.next_version };
      }
      const rows = pages.flatMap((page) => page.versions).map(row);
      const more = h('button', { type: 'button', className: 'quiet', onclick: () => { wanted += 1; load(); } }, general.more);
      const heads = [files.name, texts.state, files.size, files.modified].map((head) => h('th', { scope: 'col' }, head));
      const table = h('table', { id: 'versions', className: 'stacked' }, h('thead', null, h('tr', null, heads, h('td'))), h('tbody', null, rows));
      keepFocus(body, () => show(body, rows.length ? table : notice(texts.none), pages.at(-1).next ? more : null));
    } catch (error) {
      show(body, problem(error, load));
    }
  }

  function row({ id, key, version, latest, size: bytes, created }) {
    const name = tame(key.slice(prefix.length));
    const restore = () => ask(`/-/versions/${bucket}?${new URLSearchParams({ key, version })}`, { method: 'POST' })
      .then(() => { toast(texts.restored(name)); load(); }, failed);
    return h('tr', { 'data-id': `${version}/${key}` }, h('th', { scope: 'row' }, name),
      h('td', { 'data-label': texts.state }, id ? (latest ? texts.current : texts.earlier) : texts.deleted),
      h('td', { 'data-label': files.size }, id ? size(bytes) : null), h('td', { 'data-label': files.modified }, when(created)),
      h('td', { className: 'act' }, id && !latest && may('write', bucket, key) ? [action(texts.restore, restore, 'quiet small'), ' '] : null,
        id ? anchor({ id }, { className: 'button small', href: `/blobs/${id}?download`, download: '' }, files.download) : null));
  }

  return h('details', { className: 'card', ontoggle: (event) => event.target.open && load() }, h('summary', null, texts.title), body);
}
