// The texts for consequences, grants and the audit trail.

import { plural } from '../texts.js';

export const consequences = {
  title: 'Make this change?', lead: 'Nothing has changed yet. This change:', yes: 'Make the change',
  declined: 'Nothing was changed, because you did not confirm it.',
  done: (list) => `This change ${list}.`, all: 'Show all', doneTitle: 'What has changed',
};

export const filters = {
  path: 'Bucket or folder', since: 'Since', sinceHint: '2d or 2027-01-31', keyHint: 'Key id', search: 'Search', unknown: 'unknown',
};

export const grants = {
  lead: 'Who can reach what: the settings, keys, links and invitations through which somebody gets or loses data.',
  creator: 'Created by', files: 'Also find single public files (reads all objects)',
  heads: ['Grant', 'Kind', 'Created or changed by', 'When'],
  none: 'No grant matches.', noneHint: 'The root key and the admin keys of the nodes always reach everything.',
  counted: (number) => plural(number, 'grant', 'grants'),
};

export const audit = {
  lead: 'Changes of settings, sign-ins and deletes at all your nodes, the newest first.',
  key: 'Key or person', heads: ['Action', 'By', 'Result', 'When'],
  none: 'No entry matches.', gap: 'Gap in the trail', at: (node) => `at ${node}`,
  counted: (number) => plural(number, 'entry', 'entries'),
  hasMore: 'There are earlier entries. Narrow the search, or show more.',
  unreadable: (number) => `Entries may be missing: this node cannot decrypt ${plural(number, 'part', 'parts')} of the trail. “gossip-cdn doctor” says what to do.`,
};

export const remains = {
  title: (name) => `What outlives ${name}`,
  lead: 'The key is revoked, but these remain. It has made them itself, or through keys that it has issued.',
  revoke: (number) => `Revoke ${plural(number, 'key', 'keys')} too`, keep: 'Keep them', review: 'Review them under Access',
  unknown: (why) => `The key is revoked, but the node cannot list what it has made: ${why}`,
};
