// The texts that the recipient of a link sees.

import { count } from '../format.js';

export const viewer = {
  previous: 'Previous', next: 'Next', download: 'Download', position: (number, all) => ` ${count(number)} of ${count(all)}`,
  cannotShow: 'This file cannot be shown in this browser.', save: 'Download it',
};

export const adding = { add: 'Add files', hint: 'No account is needed, and nothing is replaced.' };

export const password = { title: 'This link has a password', label: 'Password', open: 'Open', wrong: 'The password is wrong.' };
