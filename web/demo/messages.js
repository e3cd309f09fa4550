// One node's messages in the order in which it has delivered them, and the form that sends one at that node.

import { h, show } from '../dom.js';
import { clock, tame } from '../format.js';
import { perform, quoted, whenChanged } from './controls.js';
import { messages as texts, note } from './texts.js';

/** The column of a node. `nameOf` returns the name of a node by its id. */
export function messageColumn({ name, url }, nameOf) {
  const list = h('ol', { className: 'delivered' });
  const field = h('input', { 'aria-label': texts.field(name), placeholder: texts.placeholder(name), maxLength: 200 });
  const button = (value, className) => h('button', { value, className, 'aria-label': texts.sendAt(texts[value], name) }, texts[value]);
  async function onsubmit(event) {
    event.preventDefault();
    const body = field.value || field.placeholder;
    const isOrdered = event.submitter?.value === 'ordered';
    const command = `gossip-cdn message say ${isOrdered ? '--ordered ' : ''}--node ${url} -- ${quoted(body)}`;
    if (await perform(`/${name}/${isOrdered ? 'send-ordered' : 'send'}`, command, { body, describe: () => texts.accepted(name) })) field.value = '';
  }
  const form = h('form', { className: 'row', onsubmit }, field, button('causal', 'small'), button('ordered', 'quiet small'));
  const draw = whenChanged((isStopped, messages) => {
    form.hidden = isStopped;
    show(list, messages.length ? messages.map((message) => entry(message, nameOf)) : h('li', { className: 'soft' }, isStopped ? note.stopped : texts.none));
  });
  const element = h('li', { 'data-id': name }, h('h3', null, name), form, list);
  return { element, draw: (node) => draw(node.state === 'stopped', node.messages) };
}

function entry(message, nameOf) {
  const waits = message.status === 'pending';
  return h('li', { className: `message ${message.channel}${waits ? ' waits' : ''}` },
    h('p', { className: 'body' }, message.number !== null && h('span', { className: 'chip good' }, `#${message.number}`), tame(message.body)),
    h('p', { className: 'soft' }, `${message.channel}, ${texts.from(nameOf(message.sender), clock(message.sent))}`, waits && h('strong', { className: 'warn' }, ` ${texts.waits}`)));
}
