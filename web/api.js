// The client for the node's HTTP API: requests, uploads, and the access key that they carry.
//
// The key is sent only in the Authorization header. A browser would also send a cookie with requests that other sites start.

import { escaped } from './format.js';
import { general } from './texts.js';

/** Whether the node requires an access key. */
export const isLocked = document.querySelector('[data-locked]') !== null;

/** The options that a `curl` command needs for a request with a key. */
export const credentials = isLocked ? '-u "$GOSSIP_CDN_KEY" ' : '';

/** The name of the key in the tab's storage, or in the browser's if the user stays signed in. */
const STORED = 'access-key';
const storedKey = () => (isLocked ? sessionStorage.getItem(STORED) ?? localStorage.getItem(STORED) : null);

/** The current key as `ID:SECRET`, or null. */
let key = storedKey();
let changed = () => {};

export const hasKey = () => key !== null;

/** Calls `listener` after a sign-out, or when another tab changes the key. If the node refused the key, it gets the reason. */
export const onKeyChange = (listener) => { changed = listener; };

addEventListener('storage', () => { if (key !== storedKey()) { key = storedKey(); changed(); } });

/** Checks a key and uses it from now on. Resolves to the answer of `/-/whoami`. */
export async function signIn(given, remember) {
  const caller = await (await send('/-/whoami', {}, given)).json();
  (remember ? localStorage : sessionStorage).setItem(STORED, given);
  key = given;
  return caller;
}

function forgetKey(reason) {
  for (const storage of [sessionStorage, localStorage]) if (storage.getItem(STORED) === key) storage.removeItem(STORED);
  key = null;
  changed(reason);
}

export const signOut = () => forgetKey();

/** A request that was refused, with what the node said about it. */
export class Refused extends Error {
  constructor(status, problem) {
    super(problem.detail ?? problem.title ?? `HTTP ${status}`);
    this.status = status;
    this.kind = problem.type ?? '';
  }
}

/** The node did not answer. */
export class Unreachable extends Error {}

/** The error for a response. If the response says that the current key is not valid, this also signs out. */
function refusal(status, text, sent) {
  let problem = {};
  try { problem = JSON.parse(text); } catch { /* A proxy may answer with HTML. */ }
  const refused = new Refused(status, problem);
  if (key !== null && sent === key && (status === 401 || refused.kind.endsWith(':plain-key'))) forgetKey(refused.message);
  return refused;
}

// Unlike a bearer token, HTTP Basic can carry a secret that is not ASCII.
const headers = (more, sent) => (sent ? { ...more, authorization: `Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(sent)))}` } : { ...more });

async function send(path, options, sent) {
  let answer;
  try {
    answer = await fetch(path, { ...options, headers: headers(options.headers, sent), cache: 'no-store' });
  } catch (error) {
    if (error.name === 'AbortError') throw error;
    throw new Unreachable(error.message);
  }
  if (answer.ok) return answer;
  throw refusal(answer.status, await answer.text(), sent);
}

/** Sends a request and resolves to the response. Throws `Refused` or `Unreachable`. */
export const ask = (path, options = {}) => send(path, options, key);

export const read = async (path, options) => (await ask(path, options)).json();

/** Like `read`, for a path with a query. If the node cannot confirm that it is up to date, resolves to what it knows, with `stale` set. */
export const readOrStale = (path) => read(path).catch(async (error) => {
  if (error.status !== 503) throw error;
  return { ...await read(`${path}&stale`), stale: true };
});

/** Throws if this node has other bytes for a blob than the page shows. A conditional write would need a majority. */
async function unchanged(blob) {
  // A HEAD request would not do, because its response has no body that could say why a key was refused.
  const { versions: [current] } = await read(`/blobs/${blob.id}/versions`);
  if (current.etag !== blob.etag) throw new Refused(current.deleted ? 410 : 412, { detail: general.changed });
}

/** Deletes a blob, unless it has changed. */
export const erase = (blob) => unchanged(blob).then(() => ask(`/blobs/${blob.id}`, { method: 'DELETE' }));

/** Uploads a file as a new blob, or in place of `old`, which keeps its name. `progress` hears how many bytes went; the result has `done`, a promise, and `cancel`. */
export function upload(file, progress, old) {
  const request = new XMLHttpRequest();
  const sent = key;
  let cancelled = false;
  const once = () => new Promise((resolve, reject) => {
    const name = file.name ? `?name=${encodeURIComponent(file.name)}` : '';
    if (old) request.open('PUT', old.bucket ? `/-/buckets/${old.bucket}/${escaped(old.key)}` : `/blobs/${old.id}`);
    else request.open('POST', `/blobs${name}`);
    for (const [header, value] of Object.entries(headers({ accept: 'application/json' }, sent))) request.setRequestHeader(header, value);
    request.upload.onprogress = (event) => progress(event.loaded);
    request.onerror = () => reject(new Unreachable('no answer'));
    request.onabort = () => reject(new DOMException('cancelled', 'AbortError'));
    request.onload = () => {
      if (request.status >= 200 && request.status < 300) resolve(JSON.parse(request.responseText));
      else reject(refusal(request.status, request.responseText, sent));
    };
    // A browser would add a type of its own; for source code and tables that is often a wrong one, and the node knows better.
    request.send(file.slice());
  });
  const attempt = async () => {
    // Both requests also check the key, so that a large file is not sent in vain.
    if (old) await unchanged(old);
    else if (isLocked) await ask('/-/whoami');
    if (cancelled) throw new DOMException('cancelled', 'AbortError');
    return once();
  };
  return { done: attempt(), cancel: () => { cancelled = true; request.abort(); } };
}
