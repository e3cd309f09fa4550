// Sends the user's actions to the demo, and shows each result with the command that does the same.

import { ask } from '../api.js';
import { commands, h, show } from '../dom.js';
import { why } from '../notices.js';
import { picture as texts } from './texts.js';

/** Shows the result of the last action. */
export const outcome = h('div', { className: 'outcome', role: 'status' });

/** A text as one word of a shell. */
export const quoted = (text) => (/^[\w./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/**
 * Posts to a route below `/-/demo/nodes`. `describe` makes a sentence of the response. Resolves to whether it has succeeded.
 * @param {string} path
 * @param {string} command
 * @param {{body?: BodyInit, describe?: (response: Response) => string | Promise<string>}} options
 */
export async function perform(path, command, { body, describe = async (response) => (await response.json()).message } = {}) {
  try {
    const sentence = await describe(await ask(`/-/demo/nodes${path}`, { method: 'POST', body }));
    show(outcome, h('p', null, sentence), commands([[texts.command, command]]));
    return true;
  } catch (error) {
    show(outcome, h('p', { className: 'dead strong' }, why(error)));
    return false;
  }
}

/** Stops, starts, cuts off or heals a node. */
export const control = (name, action) => perform(`/${name}/${action}`, demoCommand(`${action} ${name}`));

export const addNode = () => perform('', demoCommand('add'));

const demoCommand = (words) => `gossip-cdn demo ${words}${location.port === '7699' ? '' : ` --console ${location.origin}`}`;

/** Uploads files to a node, one after the other. */
export async function upload(node, files) {
  for (const file of files) {
    const body = new FormData();
    body.append('file', file);
    show(outcome, h('p', null, texts.uploading(node.name)));
    const describe = (response) => texts.uploaded(node.name, response.headers.get('durable-copies'));
    if (!await perform(`/${node.name}/upload`, `curl -T ${quoted(file.name)} ${node.url}/`, { body, describe })) return;
  }
}

/** Returns a function that calls `draw` only if its arguments have changed, so that the page keeps its focus and its selection. */
export function whenChanged(draw) {
  let drawn = null;
  return (...state) => {
    const text = JSON.stringify(state);
    if (text !== drawn) draw(...state);
    drawn = text;
  };
}
