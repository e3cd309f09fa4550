// The end of a sign-in at an identity provider, which has sent the browser back with a query.

import { send, useSession } from '../api.js';
import { show } from '../dom.js';
import { why } from '../notices.js';
import { signInView } from '../signin.js';
import { general } from '../texts.js';
import { declinedSignIn } from './texts.js';

/** Trades the query for a session. `done` gets the answer of `/-/whoami`. After a failure, `place` has the form. */
export function finishSignIn(place, done) {
  const query = location.search;
  history.replaceState(null, '', `/${location.hash}`);
  // Anybody can write an error into a link, so its text is not shown.
  if (!new URLSearchParams(query).has('code')) { signInView(place, declinedSignIn, done); return; }
  show(place, general.loading);
  send(`/-/sign-in${query}`, {}, null).then((response) => useSession(response, false))
    .then(done, (error) => signInView(place, why(error), done));
}
