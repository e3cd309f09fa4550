// Subscribes to server-sent events, and tracks whether the server is reachable.
//
// Browsers allow only six connections per server and each event stream uses one, so a hidden tab closes its streams.

import { ask } from './api.js';

const open = new Set();
const online = new Set();
let reachable = true;

function heard(now) {
  if (now === reachable) return;
  reachable = now;
  for (const listener of online) listener(now);
}

/** Calls `listener` with false when the server stops answering and with true when it answers again. */
export const onReachable = (listener) => online.add(listener);

class Stream {
  constructor(path, handlers, caught) {
    this.path = path;
    this.handlers = handlers;
    this.caught = caught;
    this.control = null;
    this.timer = 0;
    this.first = true;
    this.connect();
  }

  connect() {
    clearTimeout(this.timer);
    if (document.hidden || this.control) return;
    const control = new AbortController();
    this.control = control;
    this.listen(control.signal).catch((error) => error.status).then((status) => {
      if (this.control !== control) return;
      // A node that refuses the key is reachable.
      heard(status === 401 || status === 403);
      this.pause();
      this.timer = setTimeout(() => this.connect(), 1500);
    });
  }

  /** Reads events until the stream ends. An EventSource cannot send the key. */
  async listen(signal) {
    const path = typeof this.path === 'function' ? this.path() : this.path;
    const answer = await ask(path, { headers: { accept: 'text/event-stream' }, signal });
    heard(true);
    // What happened while nobody listened is asked for.
    if (!this.first) this.caught?.();
    this.first = false;
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ''; ;) {
      const { done, value } = await reader.read();
      if (done) return;
      const events = (rest + value).split('\n\n');
      rest = events.pop();
      for (const event of events) this.tell(Object.fromEntries(event.split('\n').map((line) => line.split(/: ?(.*)/s, 2))));
    }
  }

  tell({ event, data, id }) {
    if (event === 'dropped') { this.pause(); this.connect(); }
    if (data) this.handlers[event]?.(JSON.parse(data), id);
  }

  pause() {
    clearTimeout(this.timer);
    this.control?.abort();
    this.control = null;
  }

  close() {
    this.pause();
    open.delete(this);
  }
}

/** Follows a stream until its result is called. `caught` is called when events may have been missed. */
export function follow(path, handlers, caught) {
  const stream = new Stream(path, handlers, caught);
  open.add(stream);
  return () => stream.close();
}

document.addEventListener('visibilitychange', () => {
  for (const stream of open) document.hidden ? stream.pause() : stream.connect();
});

/** Calls `what` at most once in `pause` milliseconds, and once more after the last wish. */
export function calmly(what, pause = 300) {
  let timer = 0;
  return () => { timer ||= setTimeout(() => { timer = 0; what(); }, pause); };
}

/** Calls `what`, which promises when it is done, one at a time: wished for while it runs, it runs once more afterwards. */
export function inTurn(what) {
  let running = false;
  let wished = false;
  return async () => {
    wished = true;
    if (running) return;
    running = true;
    try {
      while (wished) { wished = false; await what(); }
    } finally { running = false; }
  };
}
