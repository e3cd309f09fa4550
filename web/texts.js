// All user-visible texts of the console.

import { count, size, span } from './format.js';

export const plural = (number, one, many) => `${count(number)} ${number === 1 ? one : many}`;

export const state = { alive: 'alive', suspect: 'suspect', dead: 'dead', left: 'left', forgotten: 'forgotten' };

export const general = {
  inDemo: 'This node is part of a demo.', toDemo: 'See the whole network, and play with it',
  retry: 'Try again',
  loading: 'Loading…', more: 'Show more',
  offline: 'This node is not responding. The page may be out of date, and will update when the connection is restored.',
  offlineMap: 'The bootstrap node is not responding. The other nodes keep working. This page will update when the connection is restored.',
  online: 'Connection restored.',
  failed: (why) => `Request failed: ${why}`,
  unreachable: 'the node is not responding. Is it running?',
  copy: 'Copy', copied: 'Copied', copyFailed: 'The browser does not allow copying; select the text instead.',
  cancel: 'Cancel', close: 'Close', create: 'Create', menu: 'More',
  changed: 'This file was replaced or deleted after the page loaded it. Reload the page.',
  exposed: 'This node is open and reachable from other machines: anybody who can reach it can read, upload and delete. For a private server, start a node with a root key and a new data folder.',
  undecided: 'the node could not confirm the change in time. It may still take effect, so check before you try again.',
  wrong: 'Something went wrong',
};

export const signing = {
  signIn: 'Sign in', signOut: 'Sign out',
  signInWith: (name) => `Sign in with ${name}`,
  lead: 'This node is private. Enter your access key, or paste ID:SECRET into either field.',
  id: 'Key id', secret: 'Secret', remember: 'Stay signed in on this browser for a week',
  expired: 'Your session has expired. Sign in again.',
  notEnded: 'This browser has forgotten your session, but the node could not end it. It expires within a week.',
  incomplete: 'Enter both the key id and the secret.',
  hint: 'The key that you use for S3 works here too. If you have none, ask the node’s operator to run “gossip-cdn key create”.',
};

const HOUR = 3600;
export const DAY = 24 * HOUR;

export const share = {
  share: 'Share', title: (name) => `Share ${name}`,
  who: 'Who', audiences: { anybody: 'Anybody with the link', keys: 'Only people who sign in with a key' },
  period: 'For how long', periods: [[HOUR, '1 hour'], [DAY, '1 day'], [7 * DAY, '1 week'], [30 * DAY, '30 days'], [365 * DAY, '1 year']],
  create: 'Create link', name: 'Name in your list of links (optional)', password: 'Password (optional)', quota: 'Most that they can add, in GiB',
  rights: 'They can', presets: { read: 'View and download', both: 'View, download and add files', upload: 'Only add files' },
  uploadUntil: (when) => `Anybody with this link can add files until ${when}, and sees none.`,
  mayAdd: 'They can also add files, but replace none.', needsPassword: 'They need the password too.',
  public: 'Anybody who can reach a node can open this link. It does not expire.',
  withKey: 'This link opens after signing in with a key that has the right to read it.',
  fileUntil: (when) => `Anybody with this link can open the file until ${when}.`,
  folderUntil: (when) => `Anybody with this link can list and open everything in the folder, including files added later, until ${when}.`,
  expires: (when) => `link expires ${when}`,
  publicFiles: 'The files in this folder are public, so their own addresses keep working after the link expires.',
  onlyHere: 'This link works only on this machine. For other devices, open this page under an address that they can reach, and share it again.',
  qrOf: (name) => `QR code for the link to ${name}`,
  revoke: 'Revoke link', revoked: 'The link was revoked.',
};

export const files = {
  title: 'Files', loose: 'Files outside buckets', looseTrash: 'Trash of these files', contents: 'Contents',
  upload: 'Upload files', uploadFolder: 'Upload folder', newFolder: 'New folder',
  release: (folder) => (folder ? `Release to upload into ${folder}` : 'Release to upload'),
  notHere: 'Nothing was uploaded. Open a folder that you may upload to, and drop the files there.',
  needsBucket: 'Nothing was uploaded. Folders go into buckets: open or create a bucket, and drop the folder there.',
  hiddenSkipped: (number) => `Left out ${plural(number, 'hidden file', 'hidden files')}.`,
  copyLink: 'Copy link', open: 'Open', download: 'Download', details: 'Details',
  name: 'Name', size: 'Size', copies: 'Copies', modified: 'Modified', conflict: 'conflict',
  counted: (number) => plural(number, 'file', 'files'),
  search: 'Search', searchHint: 'Word or id', filterHint: 'Search this folder',
  sort: 'Sort by', orders: { name: 'By name', newest: 'Newest', largest: 'Largest' },
  layout: 'View', layouts: { list: 'List', grid: 'Grid' },
  shown: (number, more, searched) => `${count(number)} shown${searched ? `, from the first ${count(searched)} names` : more ? ', more available' : ''}`,
  none: 'No files yet.', noneHint: 'Drop a file on this page to get a link to it, or use a terminal:',
  notFound: (text) => `No file name contains a word starting with “${text}”.`, noMatch: (text) => `No name contains “${text}”.`,
  fresh: 'Refresh',
  select: (name) => `Select ${name}`, selectAll: 'Select all that are shown', selectNone: 'Select none', copyLinks: 'Copy links',
  chosen: (number) => `${count(number)} selected`, working: (number) => `${plural(number, 'file', 'files')} done…`,
  removeAll: (number, folders) => `Delete ${[number && plural(number, 'file', 'files'), folders && plural(folders, 'folder', 'folders')].filter(Boolean).join(' and ')}?`,
  removeFolders: 'A folder is deleted with everything in it.', removed: (what) => `Deleted ${what}.`, undo: 'Undo',
  rename: 'Rename', renameTitle: (name) => `Rename ${name}`, newName: 'New name',
  move: 'Move', moveTitle: (number) => `Move ${plural(number, 'item', 'items')}`, moveTo: (bucket) => `Folder in ${bucket} (empty for its top)`,
  linksStay: 'Shared links stay with the old name, and upload links still take files there. Revoke them under Links, and share the new name. Everybody who may read the new place can read what you move there.',
  badName: 'A name must not be empty, “.” or “..”.', intoItself: 'A folder cannot be moved into itself.',
  inConflict: (key) => `${key} has concurrent versions. Choose one of them under Conflicts first.`,
  taken: (key) => `${key} exists already. Choose another name, or delete that file first.`,
};

export const uploads = {
  title: 'Uploads', waiting: 'queued',
  summary: (done, left, stopped) => [`${count(done)} uploaded`, left && `${count(left)} to go`, stopped && `${count(stopped)} not uploaded`].filter(Boolean).join(' · '),
  sending: (sent, all, speed, left) => `${size(sent)} of ${size(all)} · ${size(Math.round(speed))}/s${left ? ` · ${span(left)} left` : ''}`,
  starting: (all) => `0 of ${size(all)}`,
  finishing: 'writing to disk…',
  paused: 'the node is not responding; the upload goes on when it is back',
  cancelled: 'cancelled', unreadable: 'the file has changed or is gone; choose it again',
  exists: 'not uploaded: this folder already has a file of that name',
  failed: (why) => `not uploaded: ${why}`,
  total: 'All uploads', keepBoth: 'Keep both', replace: 'Replace', replaceAll: 'Replace all', cancelAll: 'Cancel all', copyAll: 'Copy all links', dismiss: 'Dismiss',
  cancelOne: (name) => `Cancel ${name}`, dismissOne: (name) => `Dismiss ${name}`,
  done: (name) => `Uploaded ${name}`, progress: (name) => `Upload of ${name}`,
};

export const buckets = {
  title: 'Buckets', create: 'New bucket', nameRule: '3 to 63 lowercase letters, digits, hyphens and dots.',
  none: 'No buckets yet. A bucket holds folders and files, for you and for S3 clients.',
  empty: 'This folder is empty.', emptyHint: 'Drop files or folders on this page to upload them here.',
  contents: 'Contents', readers: 'Access', zip: 'Download as a zip', space: 'What uses the space',
  public: 'anybody can read', listable: 'anybody can read and list', private: 'private', site: 'published as a site', open: 'anybody can read and write', partly: 'partly public',
  publish: 'Make the bucket public', hide: 'Make the bucket private',
  publishTitle: (name) => `Make ${name} public?`, publishText: 'Everybody who knows the address of a file in this bucket can then read it without a key.', publishYes: 'Make it public',
  list: 'Allow listing', unlist: 'Forbid listing',
  listTitle: (name) => `Let everybody list ${name}?`, listText: 'Everybody can then see the names of all public files in this bucket, and download them as a zip.', listYes: 'Allow it',
  remove: 'Delete the bucket', removeTitle: (name) => `Delete the bucket ${name}?`, removeText: 'Its settings and its shared links end with it. A bucket that has files or a site cannot be deleted.', removeYes: 'Delete it',
  encrypt: 'Encrypt new files', encryptYes: 'Encrypt them', encrypted: 'encrypts new files',
  encryptText: 'Guests cannot read them then. Keep what “gossip-cdn secret” prints in a safe place: the key comes from it.',
  connect: 'Connect', withMetadata: 'Size with metadata', used: (bytes) => `${size(bytes)} with metadata`,
  sizeHint: 'As in a quota, each file counts with its name, its headers and 512 bytes of metadata.',
  siteHint: (name) => `This bucket holds the releases of a site. Change it with “gossip-cdn publish FOLDER ${name}”.`,
  eventual: 'eventually consistent',
  stale: 'This node cannot confirm that this list is up to date, usually because most of the voting nodes are unreachable. Changes and private downloads may fail. Run “gossip-cdn doctor” to find the cause.',
  unreadable: 'This key cannot list this folder.', noneOfKey: 'This key has access to no existing bucket.',
};

export const risk = {
  title: 'Files that lack copies', show: 'Show them', safety: 'Is the data safe?',
  states: { safe: 'Replicated', single: '1 copy', copying: 'Copying', atRisk: 'At risk' },
  lead: 'Nodes replace missing copies by themselves. A file without any copy comes back only with a node that has it, or from a backup.',
  none: 'All files have their copies.', copies: (number, state) => (number ? count(number) : ['lost', 'damaged', 'unavailable'].includes(state) ? state : 'none'), more: '“gossip-cdn ls --at-risk” lists all of them.',
};

/** Of the views that are loaded on demand, with their other texts. */
export const titles = { settings: 'Settings', overview: 'Overview', sites: 'Sites', keys: 'Keys', access: 'Access', audit: 'Audit', links: 'Links', space: 'Space', trash: 'Trash', api: 'API reference' };

/** The views for operators, which lie below Network. */
export const operating = { doctor: 'Doctor', dns: 'DNS', certificates: 'Certificates', backups: 'Backups' };

export const versions = {
  title: 'Earlier versions and deleted files', none: 'This folder has no versions.',
  state: 'State', current: 'current', earlier: 'earlier', deleted: 'deleted',
  restore: 'Restore', restored: (name) => `Restored ${name}.`,
};

export const placement = {
  copies: 'Copies of each file', kept: 'Stored on this node', trash: 'Trash on this node', cached: 'Cached on this node', short: 'Queued for another copy', open: 'In the repair queue',
  code: 'Erasure code, or else copies', usable: 'Usable space of the network',
  codeError: (why) => `New files get whole copies, because ${why}.`,
  draining: ({ kept, damaged, votes, relayed, unfinished_uploads: unfinished }) => {
    if (kept + unfinished > 0) return `This node is being drained: ${plural(kept, 'file is', 'files are')} left to move${unfinished ? ', and uploads are unfinished' : ''}.`;
    if (damaged) return `${plural(damaged, 'file', 'files')} could not be moved, because the only copy is damaged.`;
    if (relayed) return `This node is being drained: it is still the only relay of ${plural(relayed, 'member', 'members')}.`;
    return votes ? 'This node is being drained: the other nodes still need its vote.' : 'This node holds no more copies, and can be shut down.';
  },
  endsTrash: (bytes) => `Its ${size(bytes)} of trash are not moved, and end when it is removed. `,
  undo: 'Stop draining',
  uses: (guest, uses, gives) => `Guest owner ${guest} contributes ${gives} and uses ${uses}`,
};

export const disks = {
  title: 'Disks of this node', path: 'Path', state: 'State', files: 'Files', used: 'Used', free: 'Free', unknown: '–',
  states: { online: 'online', emptying: 'being emptied', 'read-only': 'read-only', offline: 'offline', unmarked: 'not in use' },
  trouble: (path, state, why) => `${path} is ${state}: ${why}. “gossip-cdn doctor” says what to do.`,
};

export const spread = {
  on: (here, all) => `on ${here} of ${plural(all, 'node', 'nodes')}`,
  asking: 'counting copies…',
  unknown: 'number of copies unknown',
  holders: 'Nodes with a copy',
  here: 'this node',
  has: 'has a copy',
  missing: 'no copy',
};

export const file = {
  previous: '← Previous', next: 'Next →',
  deleted: 'This file was deleted.', deletedHint: 'It may still be in the trash.',
  unknown: 'File not found on this node.', unknownHint: 'The file may not have reached this node yet. It will appear here when it arrives.',
  preview: 'Preview', noPreview: 'No preview is available for this file in this browser.', save: 'Download it',
  tooLong: (bytes) => `Only the first ${size(bytes)} are shown.`,
  size: 'Size', type: 'Type', written: 'Modified', by: 'by node', id: 'Id', blake3: 'BLAKE3', sha256: 'SHA-256',
  version: 'Version', clock: 'Vector clock', why: 'Why this version is served',
  commands: 'From a terminal',
  remove: 'Delete', removeTitle: (name) => `Delete ${name}?`, removeText: 'This deletes on every node. If the trash is on, an administrator can undo it.',
  keep: 'Keep it',
  replace: 'Replace', replaceTitle: (name, file) => `Replace ${name} with ${file}?`, replaceText: 'The link stays the same. If the trash is on, an administrator can undo it.',
  download: 'Download', resume: 'Download and verify',
  conflict: (number) => `This file has ${number} versions that were written independently of each other.`,
  compare: 'Compare them',
};

export const conflicts = {
  title: 'Conflicts',
  lead: 'When two nodes write the same file independently, all nodes serve the same version (the winner). The other versions (siblings) are kept until the file is written again.',
  none: 'No conflicts.', noneHint: 'No file has concurrent versions.',
  winner: 'winner', sibling: 'sibling', tombstone: 'deleted', settings: 'bucket settings',
  writer: 'Written by', when: 'Modified', clock: 'Vector clock', hash: 'BLAKE3',
  choose: 'Make this the winner', keep: 'Keep the winner', download: 'Download',
  chosen: 'Conflict resolved: this version replaces the other versions on every node.',
  label: (what, writer) => `${what}: the version written by ${writer}`,
  reason: 'Why the winner was chosen',
};

export const network = {
  title: 'Network',
  lead: 'Each second, every node synchronizes its file metadata (records) with a randomly chosen node.',
  leadMap: 'The network as its bootstrap node sees it. Nodes report their gossip traffic every few seconds.',
  drawing: (number) => `${plural(number, 'node', 'nodes')} and the traffic between them. The table below lists the same nodes.`,
  legend: 'Legend', states: 'States',
  kinds: { exchange: 'compares records', records: 'sends missing records', rumor: 'gossips updates', block: 'fetches content', probe: 'checks liveness', members: 'compares member lists', messages: 'relays messages' },
  pause: 'Pause animation', resume: 'Resume animation',
  backup: (time) => `Last complete backup: ${time}.`, noBackup: 'No backup is recorded.', overdue: ' A new one is overdue.',
  table: 'Members',
  state: 'State', node: 'Node', name: 'Name', version: 'Version', zone: 'Zone', voter: 'Voter', yes: 'yes', no: 'no', bytes: 'Space, with cache', used: (used, space) => `${size(used)} of ${size(space)}`, lag: 'Lag', heard: 'last seen', exchange: 'Last exchange',
  self: 'this node', relayed: 'through a relay', unsaid: '–', never: 'never seen', none: 'none recently',
  inStep: 'none', differs: 'records differ', said: 'reported',
  lacksRecords: (number) => plural(number, 'record', 'records'), lacksBlocks: (number) => plural(number, 'file', 'files'), lacksMessages: (number) => plural(number, 'message', 'messages'),
  alone: 'This node has no peers yet.',
  empty: 'No node has joined yet.', emptyHint: (address) => `gossip-cdn node --bootstrap ${address}`,
  introduce: 'Add a node', address: 'Node address', add: 'Add', added: (address) => `${address} is now a member`, notYet: (address) => `${address} is not responding yet; this node will keep trying`,
  forget: 'Forget', forgetTitle: (name) => `Forget ${name}?`, forgetText: 'The other nodes will stop contacting this member. It can still rejoin by contacting them.', forgotten: (name) => `${name} was removed from the member list`,
  needsAdminKey: 'This key cannot invite, drain, forget or expel nodes: only a node’s admin key can change which nodes hold the data. Sign in with the key in the file admin-key in this node’s data folder.',
  invite: 'Invite', inviteTitle: 'Invite nodes', command: 'Command', page: 'Page',
  inviteThere: 'An invited node gets all files and keys, so a browser cannot invite one. Run this command on the machine of this node. It prints the command for the new machine.',
  drain: 'Drain', drainTitle: (name) => `Drain ${name}?`, drainText: 'Its copies and its vote move to the other nodes, so that it can be shut down. It refuses uploads from now on.',
  drainThere: 'A node is drained from its own page, or by a command on its machine.',
  tooFewNodes: (most, copies) => `The other nodes can store only ${most} of the required copies (${copies}). Add a node first, or lower the number with “gossip-cdn data settings copies=N”.`,
  unfinished: (number) => `This node holds the parts of ${plural(number, 'unfinished upload', 'unfinished uploads')}, which a drain would lose. Let them finish first.`,
  expel: 'Expel', expelTitle: (name) => `Expel ${name} for good?`,
  expelText: (ending) => `Expel only a machine that was stolen; forget one that broke. The node knows your secrets, so all issued keys end${ending.length ? ` (${ending.join(', ')})` : ''}, and you must change the root key on all other nodes.`,
  changed: (name, now) => `${name} is ${now}`,
  gossip: 'Gossip', blobs: 'Files', live: 'Alive', dead: 'Dead', left: 'Left', sets: 'Distinct record sets', agree: 'all live nodes are in sync', disagree: 'the live nodes are not in sync yet',
  more: (number) => `And ${count(number)} more.`,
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
