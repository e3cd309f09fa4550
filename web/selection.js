// Multiple selection in the blob list, and the bulk actions: copy links and delete.

import { erase } from './api.js';
import { confirmed, copyButton, h, show, toast } from './dom.js';
import { called } from './format.js';
import { why } from './notices.js';
import { isPrivate, may } from './rights.js';
import { blob as one, blobs as texts, general } from './texts.js';

/** Answers about one blob: it is gone, or it was replaced. After any other, the next blob would fail as well. */
const GONE = [404, 410];
const REPLACED = 412;

/** A selection. `bar` says what is selected and what can be done with it, `box` makes the checkbox of a blob. `draw` draws the boxes anew, `load` the list. */
export function selection(draw, load) {
  const chosen = new Map();
  const said = h('span', { className: 'strong', role: 'status' });
  const links = () => [...chosen.values()].map((blob) => blob.url).join('\n');
  const remove = h('button', { type: 'button', className: 'danger small', hidden: !may('delete'), onclick: removeAll }, one.remove);
  const none = h('button', { type: 'button', className: 'quiet small', onclick: () => { chosen.clear(); arranged(); draw(); } }, texts.selectNone);
  const copy = copyButton(links, texts.copyLinks, 'quiet small');
  const bar = h('div', { className: 'row chosen', hidden: true }, said, copy, remove, none);

  function arranged() {
    bar.hidden = chosen.size === 0;
    copy.hidden = [...chosen.values()].some(isPrivate);
    show(said, texts.chosen(chosen.size));
  }

  async function removeAll() {
    const all = [...chosen.values()];
    if (!await confirmed(texts.removeAll(all.length), all.length === 1 ? one.removeText : texts.removeAllText, one.remove, all.length === 1 ? one.keep : one.keepAll)) return;
    let fault = null;
    for (const blob of all) {
      const status = await erase(blob).then(() => 200, (error) => {
        if (!GONE.includes(error.status)) fault = error;
        return error.status;
      });
      // What is left stays selected.
      if (status === 200 || GONE.includes(status)) chosen.delete(blob.id);
      else if (status !== REPLACED) break;
    }
    if (fault) toast(general.failed(why(fault)));
    arranged();
    load();
  }

  function box(blob) {
    if (isPrivate(blob) && !may('delete')) return null;
    if (chosen.has(blob.id)) chosen.set(blob.id, blob);
    return h('input', {
      type: 'checkbox', checked: chosen.has(blob.id), 'aria-label': texts.select(called(blob)),
      onchange: (event) => { if (event.target.checked) chosen.set(blob.id, blob); else chosen.delete(blob.id); arranged(); },
    });
  }
  return { bar, box };
}
