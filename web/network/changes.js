// Changes who belongs to the network: invites, adds, drains, forgets and expels nodes.

import { ask, read } from '../api.js';
import { commands, confirmed, h, informed, toast } from '../dom.js';
import { host, tame } from '../format.js';
import { asked, failed } from '../notices.js';
import { mayChangeNodes } from '../rights.js';
import { general, network as texts } from '../texts.js';

const nameOf = (member) => tame(member.name ?? host(member.address));

/** The button that brings a new node in: by an invitation in a closed network, and by its address in an open one. */
export function addButton(self, done) {
  if (!mayChangeNodes() || (self.owner && !self.has_owner_key)) return null;
  return h('button', { type: 'button', onclick: () => (self.owner ? invite() : introduce(done)) }, self.owner ? texts.invite : texts.introduce);
}

/** An invitation would outlast the session, so only the command line creates one. */
function invite() {
  informed(texts.inviteTitle, h('p', null, texts.inviteThere), commands([[texts.command, 'gossip-cdn member invite']]));
}

function introduce(done) {
  const address = h('input', { type: 'url', required: true, placeholder: 'http://10.0.0.2:7701', autocomplete: 'off' });
  asked(texts.introduce, [h('label', null, texts.address, address)], texts.add, async () => {
    const answer = await ask('/-/members', { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify({ address: address.value }) });
    toast(answer.status === 202 ? texts.notYet(address.value) : texts.added(address.value));
    done();
  });
}

/** The buttons of a member's row. `self` is this node's own entry. */
export function memberButtons(member, self, done) {
  if (!mayChangeNodes()) return null;
  // The table keeps a button that reads the same. The title makes it differ once the member's name is known.
  const button = (text, action) => h('button', {
    type: 'button', title: `${text} ${nameOf(member)}`,
    className: action === expel ? 'danger small apart' : 'quiet small', 'aria-label': `${text} ${host(member.address)}`, onclick: () => action(member).then(done, failed),
  }, text);
  const isGone = member.state === 'dead' || member.state === 'left';
  const mayExpel = !member.self && self.has_owner_key && member.owner === self.owner;
  return [isGone ? button(texts.forget, forget) : member.owner === self.owner && button(texts.drain, drain), mayExpel && button(texts.expel, expel)];
}

async function forget(member) {
  if (!await confirmed(texts.forgetTitle(nameOf(member)), texts.forgetText, texts.forget, general.cancel)) return;
  await ask(`/-/members/${member.id}`, { method: 'DELETE' });
  toast(texts.forgotten(nameOf(member)));
}

/** A node takes the order to drain only from its own clients. */
async function drain(member) {
  const title = texts.drainTitle(nameOf(member));
  if (!member.self) { informed(title, h('p', null, texts.drainThere), commands([[texts.page, `${member.address}/#/network`], [texts.command, 'gossip-cdn member drain']])); return; }
  const { copies, copies_elsewhere: elsewhere, unfinished_uploads: unfinished } = await read('/-/placement');
  const obstacle = !(Number(copies) <= elsewhere) ? texts.tooFewNodes(elsewhere, copies) : unfinished > 0 && texts.unfinished(unfinished);
  if (obstacle) informed(title, h('p', null, obstacle));
  else if (await confirmed(title, texts.drainText, texts.drain, general.cancel)) await ask('/-/placement?drain=true', { method: 'POST' });
}

async function expel(member) {
  const { keys } = await read('/-/keys');
  const ending = keys.filter((key) => key.state === 'valid').map((key) => tame(key.name || key.id));
  if (await confirmed(texts.expelTitle(nameOf(member)), texts.expelText(ending), texts.expel, general.cancel)) await ask(`/-/members/${member.id}/expel`, { method: 'POST' });
}
