// Empty states, error messages and the offline banner.

import { Refused, Unreachable } from './api.js';
import { announce, closeButton, dialog, h, show, toast, withCode } from './dom.js';
import { onReachable } from './live.js';
import { general } from './texts.js';

/** Why something failed, in words. */
export function why(error) {
  if (error instanceof Unreachable) return general.unreachable;
  if (error instanceof Refused) return error.kind.endsWith(':undecided') ? general.undecided : error.message;
  return error.message || general.wrong;
}

/** Nothing is here, and what to do about it; `command` if that is a line for a terminal. */
export const notice = (text, hint, command) => h('div', { className: 'notice' },
  h('p', { className: 'strong' }, text), hint ? h('p', { className: 'soft' }, command ? h('code', null, hint) : hint) : null);

/** Shows that text above the page while the server does not answer. */
export function whileUnreachable(text) {
  const banner = document.getElementById('banner');
  onReachable((reachable) => {
    banner.hidden = reachable;
    show(banner, reachable ? '' : text);
    if (reachable) announce(general.online);
  });
}

/** Something failed; `again` tries it once more. */
export const problem = (error, again) => h('div', { className: 'notice bad', role: 'alert' },
  h('p', { className: 'strong' }, withCode(general.failed(why(error)))),
  again ? h('button', { type: 'button', className: 'quiet', onclick: again }, general.retry) : null);

/** Tells that an action has failed. */
export const failed = (error) => toast(h('span', null, withCode(general.failed(why(error)))));

/**
 * A dialog with a form. It stays open and shows the error if `submit` fails.
 * `submit` gets a signal that tells when the dialog is closed. It may resolve to a function that opens the next dialog.
 */
export function asked(title, fields, yes, submit) {
  const refusal = h('p', { className: 'warning', role: 'alert', hidden: true });
  const [button, closed] = [h('button', null, yes), new AbortController()];
  async function onsubmit(event) {
    event.preventDefault();
    button.disabled = true;
    try {
      const next = await submit(closed.signal);
      element.close();
      next?.();
    } catch (error) {
      show(refusal, withCode(why(error)));
      refusal.hidden = false;
      refusal.scrollIntoView({ block: 'nearest' });
    }
    button.disabled = false;
    // A button loses the focus while it is disabled.
    if (element.open && !element.contains(document.activeElement)) button.focus();
  }
  const element = dialog(title, h('form', { className: 'fields', onsubmit }, fields, refusal, h('div', { className: 'row end' }, closeButton(general.cancel), button)));
  element.addEventListener('close', () => closed.abort());
}
