// The sign-in form of a locked node, and the sign-out button.

import { signIn } from './api.js';
import { h, show } from './dom.js';
import { tame } from './format.js';
import { why } from './notices.js';
import { signing as texts } from './texts.js';

// The first view replaces these elements.
const names = [...document.querySelectorAll('[data-provider]')].map((element) => element.getAttribute('data-provider'));

/** A button for each identity provider. */
const providers = () => names.map((name) => h('a', { className: 'button primary', href: `/-/sign-in/${encodeURIComponent(name)}` }, texts.signInWith(name)));

/** Shows the form in `place`. `reason` says why the previous key was refused. `done` gets the answer of `/-/whoami`. */
export function signInView(place, reason, done) {
  const id = h('input', { id: 'key-id', name: 'username', autocomplete: 'username', autocapitalize: 'none' });
  const secret = h('input', { id: 'key-secret', name: 'password', autocomplete: 'current-password', type: 'password' });
  const remember = h('input', { id: 'remember', type: 'checkbox' });
  const refusal = h('p', { className: 'warning', role: 'alert', hidden: !reason }, reason);
  const button = h('button', { className: names[0] ? 'quiet' : '' }, texts.signIn);
  id.spellcheck = false;

  /** Distributes `ID:SECRET` from either field over both. An id never contains a colon, but a secret may. */
  function split() {
    id.value = id.value.trim();
    const isInSecret = !id.value || secret.value.startsWith(`${id.value}:`);
    const pair = (isInSecret ? secret : id).value.trim().match(/^([^:]+):(.+)$/);
    if (pair) [, id.value, secret.value] = pair;
  }

  function refuse(text) {
    refusal.hidden = false;
    show(refusal, text);
    (id.value ? secret : id).focus();
  }

  async function submit(event) {
    event.preventDefault();
    split();
    if (!id.value || !secret.value) { refuse(texts.incomplete); return; }
    button.disabled = true;
    await signIn(`${id.value}:${secret.value.trim()}`, remember.checked).then(done, (error) => refuse(why(error)));
    button.disabled = false;
  }

  const oninput = (event) => { if (event.inputType === 'insertFromPaste') split(); };
  // The script handles the submission. With the default method, a failure of the script would put the secret into the URL.
  show(place, h('form', { className: 'card signin', method: 'post', onsubmit: submit, oninput },
    h('h1', null, texts.signIn), providers(), h('p', { className: 'soft' }, texts.lead), refusal,
    h('label', null, texts.id, id), h('label', null, texts.secret, secret),
    h('label', { className: 'check' }, remember, texts.remember), button,
    h('p', { className: 'soft small' }, texts.hint)));
  id.focus();
}

/** The id of the current key, and a button that calls `signOut`. */
export const account = (caller, signOut) => h('span', { className: 'account' },
  h('span', { title: `${caller.id}: ${caller.may.join(' ')}` }, tame(caller.name ?? caller.id)), h('button', { type: 'button', className: 'quiet small', onclick: signOut }, texts.signOut));
