// Every text of the page, in one place.

import { brief, count, size, span } from './format.js';

const plural = (number, one, many) => `${count(number)} ${number === 1 ? one : many}`;

export const state = { alive: 'alive', suspect: 'suspect', dead: 'dead', left: 'left', forgotten: 'forgotten' };

export const general = {
  retry: 'Try again',
  loading: 'Loading…', more: 'Show more',
  offline: 'This node does not answer. What you see may be old; the page updates when the node answers again.',
  offlineMap: 'The bootstrap node does not answer. The nodes work without it; this page updates when it answers again.',
  online: 'The connection is back.',
  failed: (why) => `That did not work: ${why}`,
  unreachable: 'the node does not answer. Is it running?',
  copy: 'Copy', copied: 'Copied', copyFailed: 'The browser does not allow copying; select the text instead.',
  cancel: 'Cancel', close: 'Close',
  noToken: 'writing here needs a token.',
  changed: 'Somebody has replaced or deleted this file meanwhile. Look at it again.',
  mayNotWrite: 'This token may not write here. Ask for one that may.',
  wrong: 'Something went wrong',
};

export const token = {
  title: 'This node needs its write token',
  text: 'The operator of the node has it, in the file named with --write-token. This page keeps it until you close the tab.',
  again: 'That was not the token of this node.',
  label: 'Token', use: 'Use it',
  closed: { title: 'This node needs a token', text: 'The operator of the node makes one with “gossip-cdn token”. This page keeps it until you close the tab.' },
};

export const share = {
  week: 'Share for a week', title: (name) => `Share ${name}`,
  until: (when) => `Anybody with this link can open it, without a token, until ${when}.`,
  notPrivate: 'The part before the question mark also opens after that, because this node was not started with --private.',
  notPrivateBucket: 'The part before the question mark also opens after that, because this bucket needs no token.',
  noCode: 'The plain link may need a token at this node. “Share for a week” shows a code that opens without one.',
};

export const blobs = {
  title: 'Blobs',
  drop: 'Drop files anywhere on this page',
  or: 'or paste one, or',
  choose: 'choose files',
  folder: 'A folder cannot be dropped here. From a terminal: gossip-cdn put FOLDER --to BUCKET',
  release: 'Release to upload',
  lead: 'What you upload here can be downloaded from every node.',
  terminal: 'Or from a terminal:',
  uploads: 'Uploads',
  waiting: 'waiting for its turn',
  sending: (sent, all, speed, left) => `${size(sent)} of ${size(all)} · ${size(Math.round(speed))}/s${left ? ` · ${span(left)} left` : ''}`,
  starting: (all) => `0 of ${size(all)}`,
  finishing: 'writing to disk…',
  cancelled: 'cancelled; nothing was kept',
  failed: (why) => `not uploaded: ${why}`,
  cancelOne: (name) => `Cancel ${name}`, retryOne: (name) => `Try again: ${name}`, dismissOne: (name) => `Dismiss ${name}`,
  done: (name) => `${name} is uploaded`,
  progress: (name) => `Upload of ${name}`,
  dismiss: 'Dismiss',
  copyLink: 'Copy link', copyAll: 'Copy all links', qr: 'QR code', open: 'Open', download: 'Download', details: 'Details',
  onlyHere: 'This link works only on this machine. A node that is started with gossip-cdn node --listen 0.0.0.0:7701 serves other machines too.',
  qrOf: (name) => `The link of ${name} as a QR code`,
  list: 'All blobs',
  name: 'Name', bytes: 'Size', copies: 'Copies', type: 'Type', when: 'Written',
  search: 'Search', searchHint: 'A word of a name, or a whole id',
  sort: 'Sort by', newest: 'newest first', byName: 'name', byId: 'id',
  shown: (number, more) => `${plural(number, 'blob', 'blobs')} shown${more ? ', there are more' : ''}`,
  none: 'Nothing is stored yet outside buckets.', noneHint: 'Drop a file anywhere on this page to be the first.',
  notFound: (text) => `No blob has a name with a word that begins with “${text}”.`, notFoundHint: 'A whole id works too.',
  fresh: (number) => `${plural(number, 'change', 'changes')}: show`,
  conflict: 'conflict',
  select: (name) => `Select ${name}`, selectNone: 'Select none', copyLinks: 'Copy links',
  chosen: (number) => `${count(number)} selected`, removeAll: (number) => `Delete ${plural(number, 'blob', 'blobs')}?`, removeAllText: 'They are deleted on every node. You cannot undo this.',
};

export const buckets = {
  title: 'Buckets',
  lead: 'A bucket keeps files under their paths. Browsers, curl and S3 clients use it at every node.',
  none: 'There is no bucket yet.', empty: 'This folder is empty.',
  command: (to) => `gossip-cdn put FOLDER --to ${to} --node ${location.origin}`,
  readers: 'Access', made: 'Made', folder: 'folder', zip: 'Download as a zip',
  public: 'public', private: 'private', open: 'needs no token here',
  publish: 'Make the bucket public', hide: 'Make the bucket private',
  publishTitle: (name) => `Make ${name} public?`, publishText: 'Everybody can then read and list all files in this bucket, without a token.', publishYes: 'Make it public',
};

export const placement = {
  title: 'Copies', copies: 'Copies of each blob', kept: 'Kept here', cached: 'Cache here', short: 'With too few copies', open: 'To move or count',
  gives: (node, space, zone) => `${node} gives ${space}${zone ? ` in the zone ${zone}` : ''}`,
  drained: (node) => `${node} is being drained`,
  uses: (guest, uses, gives) => `The guest ${guest} gives ${gives} and uses ${uses}`,
};

export const spread = {
  on: (here, all) => `on ${here} of ${plural(all, 'node', 'nodes')}`,
  asking: 'asking the nodes…',
  unknown: 'not known at the moment',
  holders: 'Nodes that hold it',
  here: 'this node',
  has: 'has it',
  missing: 'not yet',
};

export const blob = {
  back: 'All blobs', folder: 'Its folder',
  deleted: 'This blob was deleted.', deletedHint: 'A delete reaches every node and is permanent.',
  unknown: 'This node knows no such blob.', unknownHint: 'The blob may not have reached this node yet; this page shows it when it arrives.',
  preview: 'Preview', noPreview: 'There is no preview of this type; open or download it to look at it.',
  tooLong: (bytes) => `The first ${size(bytes)}.`,
  size: 'Size', type: 'Type', written: 'Written', by: 'by node', id: 'Id', blake3: 'BLAKE3', sha256: 'SHA-256',
  version: 'Version', clock: 'Vector clock', why: 'Why this version',
  facts: 'Facts', commands: 'From a terminal',
  remove: 'Delete', removeTitle: (name) => `Delete ${name}?`, removeText: 'It is deleted on every node. You cannot undo this.',
  removed: (name) => `${name} is deleted, here and soon everywhere`, keep: 'Keep it', keepAll: 'Keep them',
  replace: 'Replace', replaceTitle: (name, file) => `Replace ${name} with ${file}?`, replaceText: 'The link stays. Every node gets the new bytes, and the old ones are gone.',
  download: 'Download', resume: 'Download and verify',
  conflict: (number) => `This blob has ${number} versions that were written independently of each other.`,
  compare: 'Compare them',
};

export const conflicts = {
  title: 'Conflicts',
  lead: 'When two nodes write the same blob independently, all nodes pick the same winner and keep the other versions until the blob is written again.',
  none: 'No conflicts.', noneHint: 'No blob has concurrent versions.',
  winner: 'winner', sibling: 'sibling', tombstone: 'deleted', settings: 'settings of the bucket',
  origin: 'Written by', when: 'Written', stamp: 'Stamp', clock: 'Vector clock', hash: 'BLAKE3',
  choose: 'Make this the winner', keep: 'Keep the winner', download: 'Download',
  chosen: 'Done: this version was written again and replaces all others on every node.',
  label: (what, origin) => `${what}: the version of node ${brief(origin)}`,
  reason: 'Why it won',
};

export const network = {
  title: 'Network',
  lead: 'Each second, every node compares its records with one other node, chosen at random.',
  leadMap: 'The network as its bootstrap node sees it. Nodes report their exchanges every few seconds.',
  drawing: (number) => `${plural(number, 'node', 'nodes')} and the traffic between them. The table below lists the same nodes.`,
  legend: 'Legend', states: 'States',
  kinds: { exchange: 'compares records', records: 'sends what differs', rumor: 'spreads news', payload: 'fetches bytes', probe: 'checks that it is alive', members: 'compares members', messages: 'passes messages' },
  pause: 'Pause drawing', resume: 'Resume drawing',
  table: 'Members',
  state: 'State', node: 'Node', incarnation: 'Incarnation', version: 'Version', bytes: 'Bytes', lag: 'Lag', heard: 'heard', exchange: 'Last exchange',
  self: 'this node', unsaid: '–', never: 'never heard', none: 'none lately',
  inStep: 'none', differs: 'other records', said: 'reported',
  lacksRecords: (number) => plural(number, 'record', 'records'), lacksPayloads: (number) => plural(number, 'payload', 'payloads'), lacksMessages: (number) => plural(number, 'message', 'messages'),
  alone: 'This node knows no other node.', aloneHint: 'Start a second one with --bootstrap and the address of a bootstrap node, or introduce one here.',
  empty: 'No node has joined yet.', emptyHint: (address) => `gossip-cdn node --bootstrap ${address}`,
  introduce: 'Introduce a node', address: 'Its address', add: 'Introduce', added: (address) => `${address} is a member now`, notYet: (address) => `${address} does not answer yet; the node tries again`,
  forget: 'Forget', forgetTitle: (name) => `Forget ${name}?`, forgetText: 'No node contacts it any more, until it comes back by itself.', forgotten: (name) => `${name} is forgotten`,
  forgetLabel: (name) => `Forget ${name}`,
  changed: (name, now) => `${name} is ${now}`,
  blobs: 'Blobs', here: 'Payloads here', wanted: 'On their way here', live: 'Alive', dead: 'Dead', left: 'Left', sets: 'Record sets', agree: 'all alive nodes agree', disagree: 'among the alive nodes',
  uptime: 'Up for', more: (number) => `And ${count(number)} more.`,
};

export const messages = {
  title: 'Messages',
  lead: 'Every node delivers each message once, after all messages that its sender had seen.',
  none: 'No message yet.', noneHint: 'Post one: every node gets it.',
  say: 'Message', post: 'Post', channel: 'Order',
  causal: 'causal: after what it answers', ordered: 'ordered: same place everywhere',
  pending: 'pending', ordered1: (number) => `number ${count(number)}`, slot: (slot) => `slot ${count(slot)}`,
  accepted: 'Accepted: it is on this node’s disk, and pending until a majority has it.',
  arrived: 'Delivered.',
  waiting: 'Pending: a majority of the voters must have it first.',
  noHistory: 'This network has no message history yet. Messages wait until you start one node with --found, once.',
  behind: 'This node is catching up with the others.',
  from: 'from node', earlier: 'Earlier messages', binary: (bytes) => `${size(bytes)} of data`,
  history: 'History', status: (voters, role) => `${plural(voters, 'voter', 'voters')}; this node is a ${role}`,
  empty: 'Write something first.',
};
