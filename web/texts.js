// All user-visible texts of the web UI.

import { brief, count, size, span } from './format.js';

const plural = (number, one, many) => `${count(number)} ${number === 1 ? one : many}`;

export const state = { alive: 'alive', suspect: 'suspect', dead: 'dead', left: 'left', forgotten: 'forgotten' };

export const general = {
  retry: 'Try again',
  loading: 'Loading…', more: 'Show more',
  offline: 'This node is not responding. The page may be out of date, and will update when the connection is restored.',
  offlineMap: 'The bootstrap node is not responding. The other nodes keep working. This page will update when the connection is restored.',
  online: 'Connection restored.',
  failed: (why) => `Request failed: ${why}`,
  unreachable: 'the node is not responding. Is it running?',
  copy: 'Copy', copied: 'Copied', copyFailed: 'The browser does not allow copying; select the text instead.',
  cancel: 'Cancel', close: 'Close',
  changed: 'This file was replaced or deleted after the page loaded it. Reload the page.',
  exposed: 'This node is open and reachable from other machines: anybody who can reach it can read, upload and delete. For a private server, start a node with a root key and a new data folder.',
  listLost: ' “gossip-cdn ls --lost” lists the files that cannot be read.', listAtRisk: ' “gossip-cdn ls --at-risk” lists those at risk.',
  undecided: 'the node could not confirm the change in time. It may still take effect, so check before you try again.',
  wrong: 'Something went wrong',
};

export const signing = {
  signIn: 'Sign in', signOut: 'Sign out',
  lead: 'This node is private. Enter your access key, or paste ID:SECRET into either field.',
  id: 'Key id', secret: 'Secret', remember: 'Stay signed in on this browser',
  incomplete: 'Enter both the key id and the secret.',
  hint: 'The key that you use for S3 works here too. If you have none, ask the node’s operator to run “gossip-cdn key create”.',
};

export const share = {
  share: 'Share', title: (name) => `Share ${name}`,
  fileUntil: (when) => `Anybody with this link can open the file until ${when}.`,
  folderUntil: (when) => `Anybody with this link can list and open everything in the folder, including files added later, until ${when}.`,
  expires: (when) => `link expires ${when}`,
  publicFiles: 'The files in this folder are public, so their own addresses keep working after the link expires.',
  revoke: 'Revoke link', revoked: 'The link was revoked.',
};

export const blobs = {
  title: 'Blobs',
  drop: 'Drop files anywhere on this page',
  or: 'or paste a file, or',
  choose: 'choose files',
  folder: 'Folders cannot be uploaded here. Use a terminal: gossip-cdn put FOLDER --to BUCKET',
  mayNotUpload: 'This key cannot upload files outside buckets. To upload into a bucket, use a terminal: gossip-cdn put FOLDER --to BUCKET',
  release: 'Release to upload',
  lead: 'What you upload here can be downloaded from every node.',
  terminal: 'Or from a terminal:',
  uploads: 'Uploads',
  waiting: 'queued',
  sending: (sent, all, speed, left) => `${size(sent)} of ${size(all)} · ${size(Math.round(speed))}/s${left ? ` · ${span(left)} left` : ''}`,
  starting: (all) => `0 of ${size(all)}`,
  finishing: 'writing to disk…',
  cancelled: 'cancelled; nothing was stored',
  failed: (why) => `not uploaded: ${why}`,
  cancelOne: (name) => `Cancel ${name}`, retryOne: (name) => `Try again: ${name}`, dismissOne: (name) => `Dismiss ${name}`,
  done: (name) => `Uploaded ${name}`,
  progress: (name) => `Upload of ${name}`,
  dismiss: 'Dismiss',
  copyLink: 'Copy link', copyAll: 'Copy all links', qr: 'QR code', open: 'Open', download: 'Download', details: 'Details',
  onlyHere: 'This link works only on this machine. To serve other machines too, start the node with: gossip-cdn node --listen 0.0.0.0:7701',
  qrOf: (name) => `QR code for the link to ${name}`,
  list: 'All blobs',
  name: 'Name', bytes: 'Size', copies: 'Copies', type: 'Type', when: 'Written',
  search: 'Search', searchHint: 'Word in a file name, or full id',
  sort: 'Sort by', newest: 'newest first', byName: 'name', byId: 'id',
  shown: (number, more) => `${plural(number, 'blob', 'blobs')} shown${more ? ', more available' : ''}`,
  none: 'No blobs yet. Files in buckets are listed under Buckets.', noneHint: 'Drop a file anywhere on this page to upload it.',
  notFound: (text) => `No file name contains a word starting with “${text}”.`, notFoundHint: 'You can also search for a full blob id.',
  fresh: (number) => `Show ${plural(number, 'change', 'changes')}`,
  conflict: 'conflict',
  select: (name) => `Select ${name}`, selectNone: 'Select none', copyLinks: 'Copy links',
  chosen: (number) => `${count(number)} selected`, removeAll: (number) => `Delete ${plural(number, 'blob', 'blobs')}?`, removeAllText: 'The blobs will be deleted on every node. You cannot undo this.',
};

export const buckets = {
  title: 'Buckets',
  lead: 'A bucket stores files by path. You can access it on any node with a browser, curl or an S3 client.',
  none: 'No buckets yet.', empty: 'This folder is empty.',
  command: (to) => `gossip-cdn put FOLDER --to ${to} --node ${location.origin}`,
  readers: 'Access', made: 'Created', folder: 'folder', zip: 'Download as a zip',
  public: 'public', private: 'private', open: 'no key required', partly: 'partly public',
  listable: (access) => `${access}, listable`, unlistable: (access) => `${access}, not listable`,
  publish: 'Make the bucket public', hide: 'Make the bucket private',
  publishTitle: (name) => `Make ${name} public?`, publishText: 'Everybody who knows the address of a file in this bucket can then read it without a key.', publishYes: 'Make it public',
  list: 'Allow listing', unlist: 'Forbid listing',
  listTitle: (name) => `Let everybody list ${name}?`, listText: 'Everybody can then see the names of all public files in this bucket, and download them as a zip.', listYes: 'Allow it',
  eventual: 'eventually consistent',
  stale: 'This node cannot confirm that this list is up to date, usually because most of the voting nodes are unreachable. Changes and private downloads may fail. Run “gossip-cdn doctor” to find the cause.',
  unreadable: 'This key cannot list this folder.', noneOfKey: 'This key has access to no existing bucket.',
};

export const versions = {
  title: 'Earlier versions and deleted files', none: 'This folder has no versions.',
  state: 'State', actions: 'Actions', current: 'current', earlier: 'earlier', deleted: 'deleted',
  restore: 'Restore', restored: (name) => `Restored ${name}.`,
};

export const placement = {
  title: 'Copies', copies: 'Copies of each blob', kept: 'Stored on this node', cached: 'Cached on this node', short: 'Under-replicated', open: 'In the repair queue',
  gives: (node, space, zone) => `${node} contributes ${space}${zone ? ` in zone ${zone}` : ''}`,
  drained: (node) => `${node} is being drained`,
  uses: (guest, uses, gives) => `Guest owner ${guest} contributes ${gives} and uses ${uses}`,
};

export const spread = {
  on: (here, all) => `on ${here} of ${plural(all, 'node', 'nodes')}`,
  asking: 'counting copies…',
  unknown: 'number of copies unknown',
  holders: 'Nodes with a copy',
  here: 'this node',
  has: 'has a copy',
  missing: 'no copy yet',
};

export const blob = {
  back: 'All blobs', folder: 'Back to folder',
  deleted: 'This blob was deleted.', deletedHint: 'Deletion is permanent and applies to every node.',
  unknown: 'Blob not found on this node.', unknownHint: 'The blob may not have reached this node yet. It will appear here when it arrives.',
  preview: 'Preview', noPreview: 'No preview is available for this file type. Open or download the file instead.',
  tooLong: (bytes) => `Only the first ${size(bytes)} are shown.`,
  size: 'Size', type: 'Type', written: 'Written', by: 'by node', id: 'Id', blake3: 'BLAKE3', sha256: 'SHA-256',
  version: 'Version', clock: 'Vector clock', why: 'Why this version is served',
  facts: 'Properties', commands: 'From a terminal',
  remove: 'Delete', removeTitle: (name) => `Delete ${name}?`, removeText: 'The blob will be deleted on every node. You cannot undo this.',
  removed: (name) => `Deleted ${name}. The other nodes will delete it shortly.`, keep: 'Keep it', keepAll: 'Keep them',
  replace: 'Replace', replaceTitle: (name, file) => `Replace ${name} with ${file}?`, replaceText: 'The link stays the same. The old content will be permanently replaced on every node.',
  download: 'Download', resume: 'Download and verify',
  conflict: (number) => `This blob has ${number} versions that were written independently of each other.`,
  compare: 'Compare them',
};

export const conflicts = {
  title: 'Conflicts',
  lead: 'When two nodes write the same blob independently, all nodes serve the same version (the winner). The other versions (siblings) are kept until the blob is written again.',
  none: 'No conflicts.', noneHint: 'No blob has concurrent versions.',
  winner: 'winner', sibling: 'sibling', tombstone: 'deleted', settings: 'bucket settings',
  origin: 'Written by', when: 'Written', stamp: 'Timestamp', clock: 'Vector clock', hash: 'BLAKE3',
  choose: 'Make this the winner', keep: 'Keep the winner', download: 'Download',
  chosen: 'Conflict resolved: this version replaces the other versions on every node.',
  label: (what, origin) => `${what}: the version written by node ${brief(origin)}`,
  reason: 'Why the winner was chosen',
};

export const network = {
  title: 'Network',
  lead: 'Each second, every node synchronizes its blob metadata (records) with a randomly chosen node.',
  leadMap: 'The network as its bootstrap node sees it. Nodes report their gossip traffic every few seconds.',
  drawing: (number) => `${plural(number, 'node', 'nodes')} and the traffic between them. The table below lists the same nodes.`,
  legend: 'Legend', states: 'States',
  kinds: { exchange: 'compares records', records: 'sends missing records', rumor: 'gossips updates', payload: 'fetches content', probe: 'checks liveness', members: 'compares member lists', messages: 'relays messages' },
  pause: 'Pause animation', resume: 'Resume animation',
  table: 'Members',
  state: 'State', node: 'Node', name: 'Name', version: 'Version', zone: 'Zone', voter: 'Voter', yes: 'yes', no: 'no', bytes: 'Bytes', lag: 'Lag', heard: 'last seen', exchange: 'Last exchange',
  self: 'this node', relayed: 'through a relay', unsaid: '–', never: 'never seen', none: 'none recently',
  inStep: 'none', differs: 'records differ', said: 'reported',
  lacksRecords: (number) => plural(number, 'record', 'records'), lacksPayloads: (number) => plural(number, 'payload', 'payloads'), lacksMessages: (number) => plural(number, 'message', 'messages'),
  alone: 'This node has no peers yet.', aloneHint: 'Start another node with --join (if this node is locked) or --bootstrap (if it is open).',
  empty: 'No node has joined yet.', emptyHint: (address) => `gossip-cdn node --bootstrap ${address}`,
  introduce: 'Add a node', address: 'Node address', add: 'Add', added: (address) => `${address} is now a member`, notYet: (address) => `${address} is not responding yet; this node will keep trying`,
  forget: 'Forget', forgetTitle: (name) => `Forget ${name}?`, forgetText: 'The other nodes will stop contacting this member. It can still rejoin by contacting them.', forgotten: (name) => `${name} was removed from the member list`,
  forgetLabel: (name) => `Forget ${name}`,
  changed: (name, now) => `${name} is ${now}`,
  blobs: 'Blobs', here: 'Data on this node', wanted: 'Waiting to be fetched', live: 'Alive', dead: 'Dead', left: 'Left', sets: 'Distinct record sets', agree: 'all live nodes are in sync', disagree: 'the live nodes are not in sync yet',
  uptime: 'Uptime', more: (number) => `And ${count(number)} more.`,
};

export const messages = {
  title: 'Messages',
  lead: 'Every node delivers each message exactly once, and only after the messages that its sender had already seen.',
  none: 'No messages yet.', noneHint: 'Post a message to send it to every node.',
  say: 'Message', post: 'Post', channel: 'Order',
  causal: 'causal: after the messages already seen', ordered: 'ordered: same order on every node',
  pending: 'pending', ordered1: (number) => `number ${count(number)}`, slot: (slot) => `slot ${count(slot)}`,
  accepted: 'Accepted: the message is saved on this node, and is pending until a majority of the voting nodes have it.',
  arrived: 'Delivered.',
  waiting: 'Pending: waiting for a majority of the voting nodes to store the message.',
  noHistory: 'This network has no message history yet. To create it, start one node with --found (needed only once). Until then, messages stay pending.',
  behind: 'This node is catching up with the others.',
  from: 'from node', earlier: 'Earlier messages', binary: (bytes) => `${size(bytes)} of data`,
  history: 'History', status: (voters, role) => `${plural(voters, 'voter', 'voters')}; this node is a ${role}`,
  empty: 'Enter a message first.',
};
