// The entry point of a node's web UI: signing in and out, routing between views, and the navigation bar.

import { hasKey, isLocked, onKeyChange, read, signOut } from './api.js';
import { blobView } from './blob.js';
import { blobsView } from './blobs.js';
import { bucketsView, homeFolder } from './buckets.js';
import { conflictsView } from './conflicts.js';
import { announce, h, show } from './dom.js';
import { count as numeral, isId, isOfKey } from './format.js';
import { messagesView } from './messages.js';
import { networkView } from './network.js';
import { problem, whileUnreachable } from './notices.js';
import { may, setPermissions } from './rights.js';
import { forgetLinks } from './share.js';
import { account, signInView } from './signin.js';
import { blobs, buckets, conflicts, general, messages, network } from './texts.js';
import { forgetUploads, receive } from './uploads.js';

const mayRead = () => may('read');
const VIEWS = [
  ['', blobs.title, blobsView, () => may('read') || may('create')], ['buckets', buckets.title, bucketsView, () => true],
  ['conflicts', conflicts.title, conflictsView, mayRead], ['network', network.title, networkView, mayRead],
  ['messages', messages.title, messagesView, mayRead],
].map(([name, title, draw, isAllowed]) => ({ name, title, draw, isAllowed, link: h('a', { href: `#/${name}` }, title) }));

const place = document.getElementById('page');
const navigation = document.getElementById('views');
const exposed = h('p', { id: 'exposed', role: 'alert', hidden: true }, general.exposed);
const health = h('p', { id: 'health', role: 'status', hidden: true });
place.before(exposed, health);

/** The views that the key may use; empty while nobody is signed in. */
let views = [];
let leave = () => {};
let shown = null;

function go() {
  // Other places in the page, such as that of the link that skips the views, are no views.
  if (views.length === 0 || (shown !== null && location.hash && !location.hash.startsWith('#/'))) return;
  const [name, id] = location.hash.replace(/^#\/?/, '').split('/');
  if (shown === location.hash) return;
  const before = shown;
  shown = location.hash;
  leave();
  place.replaceChildren();
  const known = isId(id ?? '') ? id : undefined;
  const wanted = name !== 'blob' ? name : isOfKey(id ?? '') ? 'buckets' : '';
  const view = views.find((each) => each.name === wanted) ?? views[0];
  for (const { link } of views) link === view.link ? link.setAttribute('aria-current', 'page') : link.removeAttribute('aria-current');
  document.title = `${view.title} · Gossip CDN`;
  leave = name === 'blob' && known ? blobView(place, known) : view.draw(place, known);
  // After a click on a view the reader is in it, not at the link that led there.
  if (before !== null) { scrollTo(0, 0); place.focus({ preventScroll: true }); announce(view.title); }
}

/** Shows the page for a key. `caller` is the answer of `/-/whoami`. */
function enter(caller) {
  setPermissions(caller.may, caller.kind);
  views = VIEWS.filter((view) => view.isAllowed());
  show(navigation, views.map((view) => view.link));
  if (isLocked) navigation.parentNode.append(account(caller, signOut));
  const home = homeFolder();
  if (home && !location.hash) history.replaceState(null, '', home);
  go();
  poll();
}

/** Removes everything that the previous key has shown, and starts again. `reason` says why that key was refused. */
function start(reason) {
  leave();
  [views, leave, shown] = [[], () => {}, null];
  setPermissions([]);
  forgetLinks();
  forgetUploads();
  for (const element of document.querySelectorAll('dialog, .account, .toast')) element.remove();
  show(navigation);
  health.hidden = true;
  document.title = 'Gossip CDN';
  if (!hasKey()) { signInView(place, reason, enter); return; }
  const waiting = h('p', { className: 'soft' }, general.loading);
  show(place, waiting);
  // If the key changes meanwhile, the page starts again and removes `waiting`.
  read('/-/whoami').then((caller) => waiting.isConnected && enter(caller), (error) => waiting.replaceWith(problem(error, () => start())));
}

/** Updates the number of conflicts and the two banners. This also notices that a key was revoked. */
async function poll() {
  if (document.hidden || views.length === 0) return;
  try {
    const status = await read(may('read') ? '/status' : '/-/whoami');
    show(VIEWS[2].link, conflicts.title, status.conflicts ? h('span', { className: 'badge' }, numeral(status.conflicts)) : null);
    exposed.hidden = !status.exposed;
    if (may('read')) showHealth(await read('/-/health'));
  } catch { /* The banner tells that the node does not answer. */ }
}

/** Says whether the files of the whole network have their copies. */
function showHealth({ summary, files }) {
  const isGone = files?.lost + files?.unavailable > 0;
  const text = summary + (isGone ? general.listLost : files?.under_replicated ? general.listAtRisk : '');
  if (health.textContent !== text) health.textContent = text;
  health.className = isGone ? 'gone' : files?.under_replicated ? 'warning' : 'soft';
  health.hidden = !may('read') || !Object.values(files ?? {}).some(Boolean);
}

whileUnreachable(general.offline);
receive(() => { if (location.hash.replace(/^#\/?/, '') !== '') location.hash = '#/'; });
addEventListener('hashchange', go);
document.addEventListener('visibilitychange', poll);
setInterval(poll, 10000);
onKeyChange(start);
if (isLocked) start();
else enter({ may: ['admin'] });
