// The entry point of the page that asks for a link's password. The node answers the right one with a cookie.

import { basic, Refused } from '../api.js';
import { h, labelled, show } from '../dom.js';
import { general } from '../texts.js';
import { password as texts } from './texts.js';

const field = h('input', { type: 'password', required: true, autocomplete: 'off' });
const refusal = h('p', { className: 'warning', role: 'alert', hidden: true });
const refuse = (text) => { refusal.hidden = false; show(refusal, text); field.select(); };

async function unlock() {
  const answer = await fetch(location.href, { headers: { authorization: basic(`:${field.value}`), range: 'bytes=0-0' }, cache: 'no-store' });
  if (answer.status === 401) refuse(texts.wrong);
  else if (answer.status === 429) refuse(Refused.of(answer.status, await answer.text()).message);
  else location.reload();
}

const onsubmit = (event) => { event.preventDefault(); unlock().catch(() => refuse(general.failed(general.unreachable))); };
document.title = texts.title;
show(document.getElementById('page'), h('form', { className: 'card signin', onsubmit }, h('h1', null, texts.title), labelled(texts.label, field), refusal, h('button', null, texts.open)));
field.focus();
