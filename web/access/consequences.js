// Shows what a change of settings exposes, deletes and ends: as a question before it is made, and as a notice afterwards.

import { action, confirmed, h, informed, toast } from '../dom.js';
import { tame } from '../format.js';
import { general } from '../texts.js';
import { listed } from './records.js';
import { consequences as texts } from './texts.js';

/** The most characters in a notice. A button shows a longer text in full. */
const MAX_LENGTH = 240;
const NOTICE_MILLISECONDS = 15_000;

/** The latest notice. It replaces the one before, so that a series of changes does not cover the page. */
let notice = null;

/** Asks about the list in a problem of the type `unconfirmed`. Resolves to the value of the header `Confirm`, or fails after a no. */
export async function confirmation(problem) {
  const list = listed(texts.title, problem.consequences.map(({ text }) => text));
  if (!await confirmed(texts.title, texts.lead, texts.yes, general.cancel, list)) throw new Error(texts.declined);
  return problem.confirmation;
}

/** Shows the `Consequence` headers of a response. `fetch` joins them with commas, which they may also contain, so they stay one sentence. */
export function tell(response) {
  const text = texts.done(tame(decodeURIComponent(response.headers.get('consequence'))));
  const isLong = text.length > MAX_LENGTH;
  notice?.remove();
  notice = toast(isLong ? `${text.slice(0, MAX_LENGTH)}…` : text, NOTICE_MILLISECONDS);
  if (isLong) notice.append(action(texts.all, () => informed(texts.doneTitle, h('p', null, text)), 'small'));
}
