// The client for the node's HTTP API: requests, uploads and token handling.

import { escaped, isOfKey } from './format.js';
import { general } from './texts.js';

/** Which links open a blob in a closed network: 'links' for all, 'private' for shared ones. Undefined in an open network. */
export const audience = document.querySelector('[data-audience]')?.dataset.audience;

/** Whether the plain link of a blob may need a token. */
export const isGuarded = (id) => audience === 'private' || (audience !== undefined && isOfKey(id));

let token = sessionStorage.getItem('token') ?? '';
let askForToken = async () => null;

/** How the page asks for a token. `ask` hears why the one before was refused, if there was one. */
export const onToken = (ask) => { askForToken = ask; };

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

function refusal(status, text) {
  try {
    return new Refused(status, JSON.parse(text));
  } catch {
    return new Refused(status, {});
  }
}

const headers = (more) => (token ? { ...more, authorization: `Bearer ${token}` } : { ...more });

let asking = null;
let declined = false;

/** Asks for a token, once for all that need one at the same time. Resolves to whether one was given. */
const newToken = (why) => (asking ??= (async () => {
  const given = await askForToken(token && why);
  declined = !given;
  if (!given) return false;
  token = given.trim();
  sessionStorage.setItem('token', token);
  return true;
})().finally(() => { asking = null; }));

/** Sends a request and gives the answer, whatever its headers; throws what stands above. */
export async function ask(path, options = {}) {
  const sent = token;
  let answer;
  try {
    answer = await fetch(path, { ...options, headers: headers(options.headers), cache: 'no-store' });
  } catch (error) {
    if (error.name === 'AbortError') throw error;
    throw new Unreachable(error.message);
  }
  if (answer.ok) return answer;
  const refused = refusal(answer.status, await answer.text());
  const wantsToken = answer.status === 401 || refused.kind.endsWith(':right');
  // A page that shows what happens asks again and again, so people are asked for a token only until they decline.
  if (wantsToken && (token !== sent || ((options.method || !declined) && await newToken(refused.message)))) return ask(path, options);
  throw refused;
}

export const read = async (path, options) => (await ask(path, options)).json();

/** Throws if this node has other bytes for a blob than the page shows. A conditional write would need a majority. */
const unchanged = (blob) => ask(`/blobs/${blob.id}`, { method: 'HEAD', headers: { 'if-match': blob.etag } }).catch((error) => {
  throw [404, 410, 412].includes(error.status) ? new Refused(error.status, { detail: general.changed }) : error;
});

/** Deletes a blob, unless it has changed. */
export const erase = (blob) => unchanged(blob).then(() => ask(`/blobs/${blob.id}`, { method: 'DELETE' }));

/** Whether this page may write, as far as the node says. */
const mayWrite = async () => (await read('/status')).may_write;

/** What a `curl` that writes has to show: nothing, or the token. */
export const credentials = async () => (token || !(await mayWrite()) ? '-H "Authorization: Bearer $TOKEN" ' : '');

/** Asks for the token that is missing, before anything large is sent in vain. */
async function admitted() {
  while (!(await mayWrite())) if (!(await newToken(general.mayNotWrite))) throw new Refused(401, { detail: general.noToken });
}

/** Uploads a file as a new blob, or in place of `old`, which keeps its name. `progress` hears how many bytes went; the result has `done`, a promise, and `cancel`. */
export function upload(file, progress, old) {
  const request = new XMLHttpRequest();
  let cancelled = false;
  const once = () => new Promise((resolve, reject) => {
    const name = file.name ? `?name=${encodeURIComponent(file.name)}` : '';
    if (old) request.open('PUT', old.bucket ? `/-/buckets/${old.bucket}/${escaped(old.key)}` : `/blobs/${old.id}`);
    else request.open('POST', `/blobs${name}`);
    for (const [header, value] of Object.entries(headers({ accept: 'application/json' }))) request.setRequestHeader(header, value);
    request.upload.onprogress = (event) => progress(event.loaded);
    request.onerror = () => reject(new Unreachable('no answer'));
    request.onabort = () => reject(new DOMException('cancelled', 'AbortError'));
    request.onload = () => {
      if (request.status >= 200 && request.status < 300) resolve(JSON.parse(request.responseText));
      else reject(refusal(request.status, request.responseText));
    };
    // A browser would add a type of its own; for source code and tables that is often a wrong one, and the node knows better.
    request.send(file.slice());
  });
  const attempt = async () => {
    await admitted();
    if (old) await unchanged(old);
    if (cancelled) throw new DOMException('cancelled', 'AbortError');
    return once().catch(async (error) => {
      if (error.kind?.endsWith(':token-spent') && await newToken(error.message)) return attempt();
      throw error;
    });
  };
  return { done: attempt(), cancel: () => { cancelled = true; request.abort(); } };
}
