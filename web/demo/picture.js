// The picture of the demo: a card for each node, a line for each pair that knows each other, and a dot for each call.
//
// The style sheet places the cards, and the lines are drawn between them afterwards. A line shows what its two nodes
// believe about each other, so it changes only when they have noticed a cut by themselves.

import { action, arrange, h, show, svg } from '../dom.js';
import { called, host } from '../format.js';
import { addNode, control, upload, whenChanged } from './controls.js';
import { picture as texts } from './texts.js';

/** The places of one to six cards on a ring, from -1 to 1 in both directions. More cards stand in rows. */
const RINGS = [
  [[0, 0]],
  [[-0.8, 0], [0.8, 0]],
  [[-0.9, 1], [0, -1], [0.9, 1]],
  [[-0.9, 1], [-0.6, -1], [0.6, -1], [0.9, 1]],
  [[-0.5, 1], [-1, -0.3], [0, -1], [1, -0.3], [0.5, 1]],
  [[-0.4, 1], [-1, 0], [-0.4, -1], [0.4, -1], [1, 0], [0.4, 1]],
];
/** Milliseconds that a dot travels. */
const TRAVEL = 900;
/** The most dots that begin at one update. */
const DOTS = 24;
/** How the calls are drawn that have no dot of their own kind. */
const LIKE = { records: 'rumor', probe: 'exchange', members: 'exchange' };

const lines = svg('g');
const dots = svg('g');
const cards = h('ul', { className: 'nodes', 'aria-label': texts.label });
const board = h('div', { className: 'board' }, svg('svg', { class: 'wires', 'aria-hidden': 'true' }, lines, dots), cards);
const bootstrap = h('div', { className: 'row bootstrap', 'data-id': 'bootstrap' });
/** By the id of the node. */
const known = new Map();
let isPaused = matchMedia('(prefers-reduced-motion: reduce)').matches;
let lastCall = null;

const pause = action(isPaused ? texts.resume : texts.pause, () => {
  isPaused = !isPaused;
  show(pause, isPaused ? texts.resume : texts.pause);
}, 'quiet small');
const sample = (kind) => svg('svg', { viewBox: '-10 -10 20 20', 'aria-hidden': 'true' }, svg('circle', { class: `pulse ${kind}`, r: 7 }));
const legend = h('ul', { 'aria-label': texts.legend }, Object.entries(texts.kinds).map(([kind, text]) => h('li', null, sample(kind), text)));

export const picture = h('section', { className: 'card demo' },
  h('div', { className: 'row between' }, bootstrap, busyButton(texts.add, addNode)), board, h('div', { className: 'legend' }, legend, pause));

/** A button that ignores clicks while its action is under way. Unlike a disabled one, it keeps the focus. */
function busyButton(text, act) {
  const button = action(text, async () => {
    if (button.ariaBusy === 'true') return;
    button.ariaBusy = 'true';
    await act();
    button.ariaBusy = null;
  }, 'quiet small');
  return button;
}

/** A button that applies one of the controls to a node. `set` chooses which. */
function controlButton(name) {
  let current = '';
  const button = busyButton('', () => control(name, current));
  const set = (next) => {
    current = next;
    show(button, texts.actions[next]);
    button.ariaLabel = texts.action(texts.actions[next], name);
  };
  return { button, set };
}

const bootstrapState = h('span');
const bootstrapPower = controlButton('bootstrap');
show(bootstrap, h('strong', null, texts.bootstrap), bootstrapState, h('span', { className: 'soft small role' }, texts.bootstrapRole), bootstrapPower.button);

function showState(chip, state) {
  chip.className = `chip ${state === 'running' ? 'good' : 'warn'}`;
  show(chip, texts.states[state]);
}

function newCard({ name, url }) {
  const node = { name, url };
  const state = h('span');
  const belief = h('p', { className: 'belief' });
  const files = h('ul', { className: 'files' });
  const picker = h('input', { type: 'file', multiple: true, hidden: true, onchange: () => { upload(node, [...picker.files]); picker.value = ''; } });
  const choose = action(texts.actions.upload, () => picker.click(), 'small', texts.uploadTo(name));
  const cable = controlButton(name);
  const power = controlButton(name);
  const element = h('li', {
    'data-id': name,
    ondragover: (event) => { event.preventDefault(); element.classList.add('target'); },
    ondragleave: () => element.classList.remove('target'),
    ondrop: (event) => { event.preventDefault(); element.classList.remove('target'); upload(node, [...event.dataTransfer.files]); },
  }, h('h2', null, name, state), h('a', { href: url, className: 'small' }, host(url)), belief, files,
  h('div', { className: 'row' }, picker, choose, cable.button, power.button));
  /** By id and version, so that only a new file is animated. */
  let chips = new Map();
  const draw = whenChanged((condition, beliefs, shown) => {
    const isStopped = condition === 'stopped';
    element.className = `demo-node ${condition}`;
    showState(state, condition);
    show(belief, isStopped ? '' : beliefs);
    chips = new Map(shown.map((file) => [JSON.stringify(file), chips.get(JSON.stringify(file)) ?? fileChip(file)]));
    arrange(files, chips.size ? [...chips.values()] : [h('li', { className: 'soft' }, isStopped ? texts.noKnowledge : texts.noFiles)]);
    choose.hidden = isStopped;
    cable.button.hidden = isStopped;
    cable.set(condition === 'cut' ? 'heal' : 'cut');
    power.set(isStopped ? 'start' : 'stop');
  });
  return { element, draw };
}

const fileChip = (file) => h('li', { className: file.stored ? 'file stored' : 'file' },
  h('a', { href: file.url, title: file.stored ? called(file) : texts.recordOnly }, called(file)), file.conflict && h('span', { className: 'warn' }, texts.conflict));

/** What a node believes about the other nodes of the demo, in words. */
function beliefsOf(node, nodes) {
  const others = nodes.filter((other) => other !== node && node.members[other.id]);
  const sentences = Object.entries(texts.beliefs).flatMap(([state, sentence]) => {
    const names = others.filter((other) => node.members[other.id] === state).map((other) => other.name);
    return names.length ? [sentence(names)] : [];
  });
  return sentences.join('. ') || (others.length ? texts.seesAll : texts.knowsNobody);
}

/** Draws the answer of `/-/demo`. */
export function drawPicture({ bootstrap: { state }, nodes, calls }) {
  showState(bootstrapState, state);
  bootstrapPower.set(state === 'stopped' ? 'start' : 'stop');
  nodes.forEach((node, at) => {
    if (!known.has(node.id)) known.set(node.id, newCard(node));
    const card = known.get(node.id);
    card.draw(node.state, beliefsOf(node, nodes), node.files);
    const [x, y] = RINGS[nodes.length - 1]?.[at] ?? [0, 0];
    card.element.style.setProperty('--x', String(x));
    card.element.style.setProperty('--y', String(y));
  });
  cards.className = nodes.length > RINGS.length ? 'nodes' : nodes.length > 3 ? 'nodes ring tall' : 'nodes ring';
  arrange(cards, nodes.map((node) => known.get(node.id).element));
  const centres = centresOf(nodes);
  drawLines(nodes.flatMap((one, at) => nodes.slice(at + 1).map((other) => [centres.get(one.id), centres.get(other.id), linkBetween(one, other)])));
  const fresh = lastCall === null ? [] : calls.filter((call) => call.number > lastCall);
  lastCall = calls.at(-1)?.number ?? 0;
  if (!isPaused) for (const call of fresh.slice(-DOTS)) animate(call, centres);
}

/** The centre of each card on the board, by the id of its node. */
function centresOf(nodes) {
  const origin = board.getBoundingClientRect();
  return new Map(nodes.map(({ id }) => {
    const { left, top, width, height } = known.get(id).element.getBoundingClientRect();
    return [id, [Math.round(left + width / 2 - origin.left), Math.round(top + height / 2 - origin.top)]];
  }));
}

/** The worse of what two nodes believe about each other; undefined if they have not met. */
function linkBetween(one, other) {
  const beliefs = [one.members[other.id], other.members[one.id]];
  return ['left', 'dead', 'suspect', 'alive'].find((state) => beliefs.includes(state));
}

const drawLines = whenChanged((links) => show(lines, links.filter(([, , state]) => state)
  .map(([[x1, y1], [x2, y2], state]) => svg('line', { class: state, x1, y1, x2, y2 }))));

function animate(call, centres) {
  const kind = LIKE[call.kind] ?? call.kind;
  // A node asks for content, which then travels the other way.
  const ends = (kind === 'block' ? [call.to, call.from] : [call.from, call.to]).map((id) => centres.get(id));
  if (ends.includes(undefined)) return;
  const dot = svg('circle', { class: `pulse ${kind}`, r: kind === 'exchange' ? 5 : 9 });
  dots.append(dot);
  const frames = ends.map(([x, y]) => ({ transform: `translate(${x}px, ${y}px)` }));
  dot.animate(frames, { duration: kind === 'block' ? 1.4 * TRAVEL : TRAVEL, easing: 'linear' }).onfinish = () => dot.remove();
}
