// The client for the node's HTTP API: requests, uploads, and the access key that they carry.
//
// The key is sent only in the Authorization header. A browser would also send a cookie with requests that other sites start.
// The page keeps only the key of a session, and never the secret that the user has entered.

import { signing as texts } from './texts.js';

const DAY = 24 * 3600;

/** Whether the node requires an access key. */
export const isLocked = document.querySelector('[data-locked]') !== null;

/** The options that a `curl` command needs for a request with a key, with placeholders for the key. */
export const credentials = isLocked ? '-u KEY_ID:SECRET ' : '';

/** The name of the key in the tab's storage, or in the browser's if the user stays signed in. */
const STORED = 'access-key';
const storedKey = () => (isLocked ? sessionStorage.getItem(STORED) ?? localStorage.getItem(STORED) : null);

/** The current key as `ID:SECRET`, or null. */
let key = storedKey();
/** @type {(reason?: string) => void} */
let changed = () => {};

export const hasKey = () => key !== null;

/** Calls `listener` after a sign-out, or when another tab changes the key. If the node refused the key, it gets the reason. */
export const onKeyChange = (listener) => { changed = listener; };

addEventListener('storage', () => { if (key !== storedKey()) { key = storedKey(); changed(); } });

/** Trades a key for that of a session, and uses that from now on. Resolves to the answer of `/-/whoami`. */
export async function signIn(given, remember) {
  return useSession(await send(`/-/sessions?seconds=${remember ? 7 * DAY : DAY}`, { method: 'POST' }, given), remember);
}

export async function useSession(response, remember) {
  const { id, secret } = await response.json();
  const session = `${id}:${secret}`;
  const caller = await (await send('/-/whoami', {}, session)).json();
  (remember ? localStorage : sessionStorage).setItem(STORED, session);
  key = session;
  return caller;
}

function forgetKey(reason) {
  for (const storage of [sessionStorage, localStorage]) if (storage.getItem(STORED) === key) storage.removeItem(STORED);
  key = null;
  changed(reason);
}

/** Forgets the key at once, and ends its session at the node. If the node does not confirm that, the form says so. */
export function signOut() {
  const ending = ask('/-/sessions', { method: 'DELETE', keepalive: true });
  forgetKey();
  ending.catch((error) => { if (error.status !== 401 && key === null) changed(texts.notEnded); });
}

/** A request that was refused, with what the node said about it. */
export class Refused extends Error {
  constructor(status, problem) {
    super(problem.detail ?? problem.title ?? `HTTP ${status}`);
    this.status = status;
    this.kind = problem.type ?? '';
    this.problem = problem;
  }

  /** Reads a problem in JSON, or an S3 error in XML. A proxy may answer with neither. */
  static of(status, text) {
    const entities = { quot: '"', apos: "'", lt: '<', gt: '>', amp: '&' };
    const detail = text.match(/<Message>([^<]*)/)?.[1].replace(/&(\w+);/g, (entity, name) => entities[name] ?? entity);
    try { return new Refused(status, JSON.parse(text)); } catch { return new Refused(status, { detail }); }
  }
}

/** The node did not answer. */
export class Unreachable extends Error {}

/** The error for a response. If the response says that the current key is not valid, this also signs out. */
function refusal(status, text, sent) {
  const refused = Refused.of(status, text);
  if (key !== null && sent === key && (status === 401 || refused.kind.endsWith(':plain-key'))) forgetKey(refused.kind.endsWith(':key-expired') ? texts.expired : refused.message);
  return refused;
}

// Unlike a bearer token, HTTP Basic can carry a secret that is not ASCII.
export const basic = (login) => `Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(login)))}`;
const headers = (more, sent) => (sent ? { ...more, authorization: basic(sent) } : { ...more });

const consequences = () => import('./access/consequences.js');

export async function send(path, options, sent) {
  let answer;
  try {
    answer = await fetch(path, { ...options, headers: headers(options.headers, sent), cache: 'no-store' });
  } catch (error) {
    if (error.name === 'AbortError') throw error;
    throw new Unreachable(error.message);
  }
  if (answer.headers.has('consequence')) consequences().then((it) => it.tell(answer));
  if (answer.ok) return answer;
  const refused = refusal(answer.status, await answer.text(), sent);
  if (!refused.kind.endsWith(':unconfirmed')) throw refused;
  const confirm = await (await consequences()).confirmation(refused.problem);
  return send(path, { ...options, headers: { ...options.headers, confirm } }, sent);
}

/** Sends a request and resolves to the response. Throws `Refused` or `Unreachable`. */
export const ask = (path, options = {}) => send(path, options, key);

/** Like `ask`, and resolves to the JSON of the response, or to null if it has no content. */
export async function read(path, options) {
  const answer = await ask(path, options);
  return answer.status === 204 ? null : answer.json();
}

/** Like `read`, with a body in JSON. */
export const sendJson = (method, path, body) => read(path, { method, headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) });

/** Like `read`, for a path with a query. If the node cannot confirm that it is up to date, resolves to what it knows, with `stale` set. */
export const readOrStale = (path) => read(path).catch(async (error) => {
  if (error.status !== 503) throw error;
  return { ...await read(`${path}&stale`), stale: true };
});

/** Like `ask`, and tells `progress` how many bytes of the body are sent, which `fetch` cannot do. Resolves to the `XMLHttpRequest`. */
export const sendBody = (path, { method, headers: more, body, signal }, progress) => new Promise((resolve, reject) => {
  const [request, sent] = [new XMLHttpRequest(), key];
  const abort = () => request.abort();
  request.open(method, path);
  for (const [header, value] of Object.entries(headers(more, sent))) request.setRequestHeader(header, value);
  request.upload.onprogress = (event) => progress(event.loaded);
  request.onerror = () => reject(new Unreachable('no answer'));
  request.onabort = () => reject(new DOMException('cancelled', 'AbortError'));
  request.onload = () => (request.status < 300 ? resolve(request) : reject(refusal(request.status, request.responseText, sent)));
  request.onloadend = () => signal.removeEventListener('abort', abort);
  signal.addEventListener('abort', abort);
  request.send(body);
});
