// A bar for one upload or for many, with the speed and the time left.

import { h, show } from '../dom.js';
import { uploads as texts } from '../texts.js';

/** Over how long the speed is measured, in milliseconds. */
const WINDOW = 4000;

export function progressBar(label) {
  const bar = h('progress', { max: 1, value: 0, 'aria-label': label });
  const note = h('span', { className: 'soft note' });
  let samples = [];

  /** Shows that so many of all bytes are sent. */
  function update(sent, all) {
    const now = performance.now();
    // A file that is sent again starts the measurement anew.
    samples = [...samples.filter(([, before]) => before <= sent), [now, sent]];
    while (samples.length > 2 && now - samples[0][0] > WINDOW) samples.shift();
    const [then, before] = samples[0];
    const speed = (sent - before) / Math.max(0.05, (now - then) / 1000);
    Object.assign(bar, { max: Math.max(1, all), value: sent });
    show(note, sent === 0 ? texts.starting(all) : sent >= all ? texts.finishing : texts.sending(sent, all, speed, speed > 0 ? (all - sent) / speed : 0));
  }

  return { bar, note, update };
}
