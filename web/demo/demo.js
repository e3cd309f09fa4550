// The entry point of the demo's console. It asks the demo a few times a second what each node knows, and draws that.

import { read } from '../api.js';
import { arrange, h, show } from '../dom.js';
import { brief, isLog } from '../format.js';
import { outcome } from './controls.js';
import { messageColumn } from './messages.js';
import { noteColumn } from './note.js';
import { drawPicture, picture } from './picture.js';
import { messages, note, picture as texts } from './texts.js';

/** Milliseconds between an answer and the next question. */
const PAUSE = 250;

const banner = document.getElementById('banner');
const noteLead = h('p', { className: 'soft' });
const noteColumns = h('ul', { className: 'per-node' });
const messageColumns = h('ul', { className: 'per-node' });
/** The name and the two columns of each node, by its id. */
const known = new Map();
const nameOf = (id) => known.get(id)?.name ?? (isLog(id) ? note.log : brief(id));

function draw(demo) {
  drawPicture(demo);
  show(noteLead, note.lead(demo.note));
  for (const node of demo.nodes.filter(({ id }) => !known.has(id))) {
    known.set(node.id, { name: node.name, note: noteColumn(node, demo.note, nameOf), messages: messageColumn(node, nameOf) });
  }
  for (const node of demo.nodes) {
    known.get(node.id).note.draw(node);
    known.get(node.id).messages.draw(node);
  }
  arrange(noteColumns, demo.nodes.map(({ id }) => known.get(id).note.element));
  arrange(messageColumns, demo.nodes.map(({ id }) => known.get(id).messages.element));
}

async function poll() {
  if (!document.hidden) {
    const demo = await read('/-/demo').catch(() => null);
    banner.hidden = demo !== null;
    show(banner, demo ? '' : texts.offline);
    if (demo) draw(demo);
  }
  setTimeout(poll, PAUSE);
}

document.getElementById('views').hidden = true;
document.getElementById('page').replaceChildren(h('h1', null, texts.title), h('p', { className: 'lead wide' }, texts.lead), picture,
  h('section', { id: 'note', className: 'card' }, h('h2', null, note.title), noteLead, noteColumns),
  h('section', { id: 'messages', className: 'card' }, h('h2', null, messages.title), h('p', { className: 'soft' }, messages.lead), messageColumns),
  outcome);
// A file that is dropped beside a node would otherwise replace this page.
for (const type of ['dragover', 'drop']) addEventListener(type, (event) => event.preventDefault());
poll();
