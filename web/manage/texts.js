// The texts of the views for sites, keys, links and space.

import { size } from '../format.js';
import { DAY, plural } from '../texts.js';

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
  remove: 'Remove the site', removeTitle: (name) => `Remove ${name}?`, removeText: 'Its host names stop working, and its settings are gone. Its bucket stays.',
  path: 'Path or URL', below: 'Include everything with this prefix', purge: 'Purge',
  purged: (confirmed, others) => `Purged at ${confirmed} of ${plural(confirmed + others.length, 'node', 'nodes')}.${others.length ? ` Not confirmed by ${others.join(', ')}.` : ''}`,
};

export const keys = {
  lead: 'An access key works on all your nodes: in S3 clients, with curl, on the command line and on this page.',
  open: 'This node is open, so it needs no keys.', openHint: 'For a private server, start a node with a root key and a new data folder.',
  none: 'No keys yet.', create: 'New key', bucket: 'Bucket', folder: 'Only this folder in it (optional)', everything: 'all buckets and files', rights: 'Rights',
  presets: {
    'read,write,delete': 'read, write and delete', read: 'read only', create: 'upload only',
    'read,write,delete,destroy,lock': 'backups with object lock', admin: 'everything, including settings',
  },
  expires: 'Expires', never: 'never', periods: [[0, 'never'], [DAY, 'in 1 day'], [30 * DAY, 'in 30 days'], [365 * DAY, 'in 1 year']],
  states: { expired: 'expired', exposed: 'ended when a node was expelled' },
  created: (name) => `The key ${name}`, once: 'Copy the secret now. It is shown only once.', id: 'Key id', secret: 'Secret',
  revoke: 'Revoke', revokeTitle: (name) => `Revoke ${name}?`, revokeText: 'Programs that use this key lose their access. You cannot undo this.',
};

export const links = {
  lead: 'These links open a file or a folder without a key. To make one, choose Share there.', none: 'No links.',
  target: 'Opens', rights: 'Allows', read: 'viewing', password: 'password', uploads: (used, quota) => `uploads: ${size(used)} of ${size(quota)}`,
  revokeText: 'Nobody can use this link any more. The files stay where they are.',
  revokeOther: 'Revoke another link', paste: 'Paste the link',
  signed: 'The long links that uploads return are not stored, so they are not listed.',
};

export const space = {
  lead: 'The sizes of current files, earlier versions and unfinished uploads, before they are compressed and copied.', none: 'Nothing is stored here.',
  heads: ['Files', 'Current', 'Versions', 'Uploads'], share: (name) => `The share of ${name}`,
  direct: 'In no subfolder', total: 'Total', counting: 'Counting…', all: 'All buckets',
  cache: (bytes) => `This node also caches ${size(bytes)}, while it has room.`,
};
