// The entry point of a node's console: signing in and out, routing between views, and the navigation bar.

import { hasKey, isLocked, onKeyChange, read, signOut } from './api.js';
import { announce, h, show } from './dom.js';
import { homeFolder } from './files/addresses.js';
import { conflictsView } from './files/conflicts.js';
import { listen } from './files/drop.js';
import { fileView } from './files/file.js';
import { folderView } from './files/folder.js';
import { homeView } from './files/home.js';
import { forgetLinks } from './files/share.js';
import { forgetUploads } from './files/uploads.js';
import { count, isId } from './format.js';
import { banner, chip, hideHealth, showHealth } from './health.js';
import { icon } from './icons.js';
import { networkView } from './network/network.js';
import { problem, whileUnreachable } from './notices.js';
import { may, setPermissions } from './rights.js';
import { account, signInView } from './signin.js';
import { conflicts, files, general, messages, network, operating, risk, titles } from './texts.js';

/** A view that is loaded only when it is opened. */
const onDemand = (module, view) => (where, ...parts) => {
  let stop = () => { stop = null; };
  import(`./${module}.js`).then((views) => { stop &&= views[view](where, ...parts); }, (error) => stop && show(where, problem(error, () => location.reload())));
  return () => stop?.();
};

/** The views, by the first part of their address. The other parts are their arguments. `tab` is the view that they lie below. */
const VIEWS = new Map(Object.entries({
  '': { title: titles.overview, icon: icon('overview'), right: 'read', draw: onDemand('traffic/overview', 'overviewView') },
  traffic: { title: titles.overview, tab: '', draw: onDemand('manage/sites', 'bucketView') },
  files: { title: files.title, icon: icon('folder'), draw: homeView },
  buckets: { title: files.title, tab: 'files', draw: (place, name, ...folders) => (name ? folderView(place, name, ...folders) : homeView(place)) },
  blob: { title: files.title, tab: 'files', draw: (place, id) => (isId(id) ? fileView(place, id) : homeView(place)) },
  'at-risk': { title: risk.title, tab: 'files', right: 'read', draw: onDemand('manage/risk', 'riskView') },
  space: { title: titles.space, tab: 'files', draw: onDemand('manage/space', 'spaceView') },
  trash: { title: titles.trash, tab: 'files', right: 'admin', draw: onDemand('manage/trash', 'trashView') },
  settings: { title: titles.settings, tab: 'files', draw: onDemand('settings/view', 'settingsView') },
  links: { title: titles.links, icon: icon('link'), draw: onDemand('manage/links', 'linksView') },
  sites: { title: titles.sites, icon: icon('site'), right: 'read', draw: onDemand('manage/sites', 'sitesView') },
  keys: { title: titles.keys, icon: icon('key'), right: 'admin', draw: onDemand('manage/keys', 'keysView') },
  access: { title: titles.access, tab: 'keys', right: 'admin', draw: onDemand('access/grants', 'accessView') },
  audit: { title: titles.audit, tab: 'keys', right: 'admin', draw: onDemand('access/audit', 'auditView') },
  network: { title: network.title, icon: icon('network'), right: 'read', draw: networkView },
  messages: { title: messages.title, tab: 'network', right: 'read', draw: onDemand('admin/messages', 'messagesView') },
  ...Object.fromEntries(Object.entries(operating).map(([name, title]) => [name, { title, tab: 'network', draw: onDemand(`admin/${name}`, `${name}View`) }])),
  api: { title: titles.api, tab: null, draw: onDemand('admin/reference', 'referenceView') },
  conflicts: { title: conflicts.title, right: 'read', draw: (place, id) => conflictsView(place, isId(id) ? id : undefined) },
}));
const TABS = new Map([...VIEWS].filter(([, view]) => view.tab === undefined).map(([name, view]) => [name, h('a', { href: `#/${name}` }, view.icon, view.title)]));
const isAllowed = (name) => VIEWS.has(name) && (!VIEWS.get(name).right || may(VIEWS.get(name).right));

const place = document.getElementById('page');
const navigation = document.getElementById('views');
const exposed = h('p', { id: 'exposed', role: 'alert', hidden: true }, general.exposed);
place.before(exposed, banner);
navigation.after(chip);
TABS.get('links').hidden = !isLocked;
document.querySelector('footer [href="/openapi.json"]').setAttribute('href', '#/api');
const demo = document.querySelector('[data-demo]')?.getAttribute('data-demo');
if (demo) place.before(h('p', { id: 'demo' }, general.inDemo, ' ', h('a', { href: demo }, general.toDemo)));

let isSignedIn = false;
let leave = () => {};
let shown = null;

function go() {
  // Other places in the page, such as that of the link that skips the views, are no views.
  if (!isSignedIn || (shown !== null && location.hash && !location.hash.startsWith('#/'))) return;
  const [wanted, ...parts] = location.hash.replace(/^#\/?/, '').split('/').map((part) => { try { return decodeURIComponent(part); } catch { return part; } });
  if (shown === location.hash) return;
  const before = shown;
  shown = location.hash;
  leave();
  place.replaceChildren();
  const name = [wanted, '', 'files'].find(isAllowed);
  const view = VIEWS.get(name);
  for (const [tab, link] of TABS) link.ariaCurrent = tab === (view.tab ?? name) ? 'page' : null;
  document.title = `${view.title} · Gossip CDN`;
  leave = view.draw(place, ...parts);
  // After a click on a view the reader is in it, not at the link that led there.
  if (before !== null) { scrollTo(0, 0); place.focus({ preventScroll: true }); announce(view.title); }
}

/** Shows the page for a key. `caller` is the answer of `/-/whoami`. */
function enter(caller) {
  setPermissions(caller.may, caller.kind);
  isSignedIn = true;
  TABS.get('conflicts').hidden = true;
  show(navigation, [...TABS].filter(([name]) => isAllowed(name)).map(([, link]) => link));
  if (isLocked) navigation.parentNode.append(account(caller, signOut));
  const home = homeFolder();
  if (home && !location.hash) history.replaceState(null, '', home);
  go();
  poll();
}

/** Removes everything that the previous key has shown, and starts again. `reason` says why that key was refused. */
function start(reason) {
  leave();
  [isSignedIn, leave, shown] = [false, () => {}, null];
  setPermissions([]);
  forgetLinks();
  forgetUploads();
  for (const element of document.querySelectorAll('dialog, .account, .toast')) element.remove();
  show(navigation);
  hideHealth();
  document.title = 'Gossip CDN';
  if (/[?&]state=/.test(location.search)) { import('./manage/provider.js').then((it) => it.finishSignIn(place, enter)); return; }
  if (!hasKey() && location.hash === '#/api') { leave = VIEWS.get('api').draw(place); return; }
  if (!hasKey()) { signInView(place, reason, enter); return; }
  const waiting = h('p', { className: 'soft' }, general.loading);
  show(place, waiting);
  // If the key changes meanwhile, the page starts again and removes `waiting`.
  read('/-/whoami').then((caller) => waiting.isConnected && enter(caller), (error) => waiting.replaceWith(problem(error, () => start())));
}

/** Updates the number of conflicts and the two banners. This also notices that a key was revoked. */
async function poll() {
  if (document.hidden || !isSignedIn) return;
  try {
    const status = await read(may('read') ? '/-/status' : '/-/whoami');
    TABS.get('conflicts').hidden = !status.conflicts;
    show(TABS.get('conflicts'), icon('warning'), conflicts.title, h('span', { className: 'badge' }, count(status.conflicts ?? 0)));
    exposed.hidden = !status.exposed;
    const health = may('read') && await read('/-/health');
    if (health && may('read')) showHealth(health);
  } catch { /* The banner tells that the node does not answer. */ }
}

whileUnreachable(general.offline);
listen();
addEventListener('hashchange', go);
// Without a key, the page is either the API reference or the sign-in form.
addEventListener('hashchange', ({ oldURL, newURL }) => { if (isLocked && !hasKey() && [oldURL, newURL].some((url) => url.endsWith('#/api')) && location.hash !== '#page') start(); });
document.addEventListener('visibilitychange', poll);
setInterval(poll, 10000);
onKeyChange(start);
if (isLocked) start();
else enter({ may: ['admin'] });
