// The texts of the views for connecting, sites, keys, links, space and the trash.

import { count, host, size } from '../format.js';
import { DAY, plural } from '../texts.js';

export const connecting = {
  title: (name) => `Connect to ${name}`, hint: 'Replace KEY_ID and SECRET with a key from the Keys tab.',
  endpoint: 'S3 endpoint', variables: 'Variables',
};

export const sites = {
  none: 'No sites yet.',
  first: [['Publish a site', 'gossip-cdn publish dist/ blog --domain www.example.org'], ['Cache a server', 'gossip-cdn site create shop --domain shop.example.org --origin https://origin.example.org']],
  serves: 'Serves the bucket', caches: (origin) => `Caches ${origin}`,
  unknown: 'No host name leads to a site of this name.', releases: 'Releases', cache: 'Cache', host: 'Host name', files: 'The files of this bucket',
  release: (number, original) => `Release ${number}${original ? `, a rollback to ${original}` : ''}`, live: 'live', rollBack: 'Roll back',
  rollBackTitle: (number) => `Go back to release ${number}?`, rollBackText: 'Visitors get its files again, as a new release. The present one stays in the list.',
  previews: 'Previews', unpublished: 'Nothing is published yet.', publish: 'Publish', visit: 'Visit',
  create: 'New site', domains: 'Host names, separated by spaces', source: 'Content', origin: 'Address of that server',
  sources: { releases: 'Files that I publish, with releases', origin: 'Another web server, cached', wordpress: 'A WordPress server, cached', bucket: 'The public files in the bucket of this name' },
  edit: 'Edit', editTitle: (name) => `Edit ${name}`, save: 'Save', redirects: 'Host names that redirect to the first one',
  urls: (name) => `Address of the origin “${name}”, and of its backups`, editFile: 'Edit the site file', file: 'All settings, origins and rules, as TOML',
  changed: 'Somebody has changed this site in the meantime. Close this dialog, and edit it again.',
  saved: (confirmed, others) => `Saved, and served by ${confirmed} of ${plural(confirmed + others, 'node', 'nodes')}.`,
  remove: 'Remove the site', removeTitle: (name) => `Remove ${name}?`, removeText: 'Its host names stop working, and its settings are gone. Its bucket stays, with all releases and previews.',
  path: 'Path or URL', below: 'Include everything with this prefix', purge: 'Purge',
  purged: (confirmed, others) => `Purged at ${confirmed} of ${plural(confirmed + others.length, 'node', 'nodes')}.${others.length ? ` Not confirmed by ${others.join(', ')}.` : ''}`,
};

export const checks = {
  title: 'Names and origins', again: 'Check again', running: 'Checking…', failed: (why) => `Not checked: ${why}`,
  name: 'This name', server: 'This server', remedy: (text) => `${text[0].toUpperCase()}${text.slice(1)}.`,
  dns: { fine: 'DNS works', unknown: 'DNS unconfirmed', warning: 'DNS problem' },
  certificate: { fine: 'Certificate valid', off: 'No certificate', pending: 'Certificate pending', warning: 'Certificate problem' },
  origin: { fine: 'Origin answers', unknown: 'Origin not checked', warning: 'Origin problem' },
};

export const keys = {
  lead: 'An access key works on all your nodes: in S3 clients, with curl, on the command line and on this page.',
  open: 'This node is open, so it needs no keys.', openHint: 'For a private server, start a node with a root key and a new data folder.',
  none: 'No keys yet.', create: 'New key', bucket: 'Bucket', folder: 'Only this folder in it (optional)', everything: 'all buckets and files', rights: 'Rights',
  presets: {
    'read,write,delete': 'read, write and delete', read: 'read only', create: 'upload only',
    'read,write,delete,destroy,lock': 'backups with object lock', admin: 'everything, including settings',
  },
  policy: (name) => `those of the policy ${name}`,
  expires: 'Expires', never: 'never', periods: [[0, 'never'], [DAY, 'in 1 day'], [30 * DAY, 'in 30 days'], [365 * DAY, 'in 1 year']],
  states: { expired: 'expired', exposed: 'ended by an expulsion or a new network secret' },
  ending: 'when the old network secret is removed',
  created: (name) => `The key ${name}`, once: 'Copy the secret now. It is shown only once.', id: 'Key id', secret: 'Secret',
  lastUsed: 'Last used', creator: 'Created by', successor: (id) => `replaced by ${id}`,
  rotate: 'Rotate', rotateTitle: (name) => `Rotate ${name}`, overlap: 'The old key works for another',
  rotateText: 'A new key gets the rights and the links of this one. If this key was stolen, revoke it instead.',
  overlaps: [[DAY, 'day'], [3600, 'hour'], [7 * DAY, 'week'], [30 * DAY, '30 days']],
  revoke: 'Revoke', revokeTitle: (name) => `Revoke ${name}?`, revokeText: 'Programs that use this key lose their access, and its links end. You cannot undo this.',
};

export const policies = {
  title: 'Policies', none: 'No policies. A policy can deny, set conditions, and give each person a folder.',
  create: 'New policy', edit: 'Edit', save: 'Save', document: 'The policy, in the JSON of AWS', remove: 'Remove',
  removeTitle: (name) => `Remove ${name}?`, removePolicy: 'This works only if no key and no role has the policy.',
  changed: 'Somebody has changed this policy in the meantime. Close this dialog, and edit it again.',
  removeRole: 'Its sessions end at once, and so do the links that they have created.',
  roles: 'Roles', noRoles: 'No roles. A setup file adds them, with their identity providers.', provider: 'Provider', claims: 'Claims',
};

export const links = {
  lead: 'These links open a file or a folder without a key. To make one, choose Share there.', none: 'No links.',
  target: 'Opens', rights: 'Allows', read: 'viewing', password: 'password', uploads: (used, quota) => `uploads: ${size(used)} of ${size(quota)}`,
  revokeTitle: (name) => `Revoke the link “${name}”?`,
  revokeText: 'Nobody can use this link any more. The files stay where they are.',
  revokeOther: 'Revoke another link', paste: 'Paste the link',
  signed: 'The long links that uploads return are not stored, so they are not listed.',
};

export const space = {
  lead: 'The sizes of current files, earlier versions and unfinished uploads, before they are compressed and copied. The list of buckets shows their size with metadata, as a quota counts it: the name and the headers of each file, and 512 bytes more.', none: 'Nothing is stored here.',
  heads: ['Files', 'Current', 'Versions', 'Uploads', 'With metadata'], share: (name) => `The share of ${name}`,
  direct: 'In no subfolder', total: 'Total', counting: 'Counting…', all: 'All buckets',
  cache: (bytes) => `This node also caches ${size(bytes)}, while it has room.`,
  trash: (bytes) => `This node also keeps ${size(bytes)} in its trash, while it has room.`, toTrash: 'Open the trash',
};

export const trash = {
  lead: (name) => `What was deleted or overwritten in ${name}. It stays for a limited time, and only while the nodes have room.`,
  everything: 'all buckets and files', loose: 'the files outside buckets',
  none: 'This trash is empty.', noneInPeriod: 'This trash has nothing from that period.',
  periods: [['', 'Any time'], ['10m', 'Last 10 minutes'], ['1h', 'Last hour'], ['1d', 'Last 24 hours']],
  removed: 'Removed', unknown: 'unknown', replaced: 'replaced', incomplete: 'incomplete',
  missing: (node) => `${host(node)} did not answer. Its trash may have further files.`,
  noPreview: 'No preview is available for this file. Restore it to open it.',
  restore: 'Restore', restoring: 'Restoring…', restored: (number) => (number ? `Restored ${plural(number, 'file', 'files')}` : 'Nothing was restored'),
  restoreAll: 'Restore all', restoreAllTitle: (name) => `Restore what was deleted in ${name}?`,
  restoreAllText: (period) => `Each file gets ${period ? 'the first version that was removed in the chosen period' : 'its newest version in the trash'}. Files that exist stay as they are.`,
  replaceTitle: (name) => `Replace ${name} with this earlier version?`,
  publicTitle: (number) => `Make ${plural(number, 'file', 'files')} public?`, publicYes: 'Restore as public',
  publicText: 'After this restore, everybody can read content that may have been private before.',
  outcomes: { exists: 'Another version exists. To replace it, restore this file by itself in the trash.', 'would-be-public': 'It would become public.' },
  pushedOut: 'Further files may be missing: some have left the trash to make way for uploads.',
  gone: (number) => `${plural(number, 'file is', 'files are')} no longer in the trash.`, further: (number) => `And ${count(number)} more.`,
  noRoom: 'There is no room for the rest. Empty another part of the trash, or add room, and restore again.',
  empty: 'Empty the trash', emptyTitle: (name) => `Empty the trash of ${name}?`, emptyText: 'This erases its files on every node. You cannot undo it.', emptyYes: 'Erase for good',
  emptied: (missing) => `The trash was emptied.${missing ? ` ${plural(missing, 'node', 'nodes')} did not answer, and will erase the files later.` : ''}`,
};

export const declinedSignIn = 'The identity provider has not signed you in.';
