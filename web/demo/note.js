// One node's versions of the shared GUID, and the form that writes a new one at that node.

import { h, show } from '../dom.js';
import { stampTime, tame } from '../format.js';
import { perform, quoted, whenChanged } from './controls.js';
import { note as texts } from './texts.js';

/** The column of a node. `id` is the GUID, and `nameOf` returns the name of a node by its id. */
export function noteColumn({ name, url }, id, nameOf) {
  const versions = h('div');
  const field = h('input', { 'aria-label': texts.field(name), placeholder: texts.placeholder(name), maxLength: 200 });
  async function onsubmit(event) {
    event.preventDefault();
    const body = field.value || field.placeholder;
    const command = `echo ${quoted(body)} | curl -T - ${url}/blobs/${id}/note.txt`;
    if (await perform(`/${name}/write`, command, { body: `${body}\n`, describe: () => texts.written(name) })) field.value = '';
  }
  const form = h('form', { className: 'row', onsubmit }, field, h('button', { className: 'small', 'aria-label': texts.writeAt(name) }, texts.write));
  const draw = whenChanged((isStopped, live, reason) => {
    form.hidden = isStopped;
    if (live.length === 0) show(versions, h('p', { className: 'soft' }, isStopped ? texts.stopped : texts.none));
    else show(versions, live.map((version, at) => versionCard(version, at === 0, live.length > 1, nameOf)), reason && h('p', { className: 'soft small reason' }, `${reason} ${texts.resolve}`));
  });
  const element = h('li', { 'data-id': name }, h('h3', null, name), form, versions);
  return { element, draw: (node) => draw(node.state === 'stopped', node.versions, node.reason) };
}

function versionCard(version, wins, isConflict, nameOf) {
  const entries = Object.entries(version.clock).map(([node, stamp]) => `${nameOf(node)} ${stampTime(stamp)}`).sort();
  return h('div', { className: wins ? 'version wins' : 'version loses' },
    h('p', { className: 'head' }, isConflict && h('span', { className: wins ? 'chip good' : 'chip warn' }, wins ? texts.winner : texts.loser),
      h('strong', null, version.deleted ? texts.deleted : tame(version.text?.trim() ?? texts.onItsWay))),
    h('p', { className: 'soft small' }, texts.by(nameOf(version.writer), stampTime(version.stamp)), h('br'), `${texts.clock}: { ${entries.join(', ')} }`));
}
