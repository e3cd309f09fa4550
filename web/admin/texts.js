// The texts of the views for operators, and of the API reference.

import { plural } from '../texts.js';

export const frame = {
  related: 'Related views', again: 'Check again', running: 'Checking…', done: 'Checked.',
  lacks: { read: 'This view needs a key that may read all buckets.', admin: 'This view needs a key with the admin right for the whole network.' },
  lacksHint: 'Sign in with another key, or ask the node’s operator.',
};

export const doctor = {
  lead: 'What “gossip-cdn doctor” finds at this node, the worst first.', findings: 'Findings',
  verdicts: { fault: 'Fault', warning: 'Warning', unknown: 'Not checked', fine: 'Fine' },
  summary: (faults, warnings, unknown) => [
    faults + warnings > 0 ? `${plural(faults, 'fault', 'faults')} and ${plural(warnings, 'warning', 'warnings')}.` : 'No problem was found.',
    unknown > 0 ? ` ${plural(unknown, 'check', 'checks')} had no result.` : '',
  ].join(''),
};

export const certificates = {
  lead: 'The certificate that this node shows under each host name. Other nodes may have other certificate files.',
  names: 'Host names', own: 'Names of this node', site: (name) => `Site ${name}`, name: 'This name',
  none: 'This node has no host name that needs a certificate.',
  noneHint: 'Create a site with a host name, or start the node with --tls-name NAME.',
};

export const backups = {
  lead: 'Replication is not a backup: a delete reaches every copy. One backup holds the files, settings and keys of all your nodes.',
  last: 'Last complete backup', none: 'No backup is recorded.', noneHint: 'Nothing warns you until the first one has been made.',
  recent: 'Up to date', overdue: 'Overdue', overdueHint: 'A new backup is overdue. If a timer should have made it, the timer’s log says why it has failed.',
  known: 'The nodes record only this time. The backup itself lists its generations and their files.',
  make: 'Make a backup', makeHint: 'Run one of these every night on the machine of a node. The console cannot do it, because a backup contains the secrets of all keys. Keep the folder private.',
  making: [
    ['To a folder', 'gossip-cdn backup /mnt/backups/cdn'],
    ['To an S3 server', 'GOSSIP_CDN_REMOTE_KEY=ID:SECRET gossip-cdn backup https://s3.example.org/backups/cdn --recipient AGE_PUBLIC_KEY'],
  ],
  use: 'Get files back', useHint: 'These commands need no running node. A file that was deleted recently may still be in the trash.', trash: 'Open the trash',
  using: [
    ['Generations', 'gossip-cdn backup ls /mnt/backups/cdn'],
    ['Some files', 'gossip-cdn backup get /mnt/backups/cdn BUCKET/FOLDER -o restored/'],
    ['A whole node', 'gossip-cdn restore /mnt/backups/cdn --data /var/lib/gossip-cdn'],
  ],
};

export const dns = {
  lead: 'Your nodes can be the name servers of a domain. They then send each visitor to a node that works.',
  readOnly: 'To change domains or withhold nodes, sign in with a key that has the admin right.',
  none: 'The nodes serve no domain.', noneHint: 'Sites also work with the name servers of any provider.',
  servers: 'Name servers', networks: 'Nearest zones', records: 'Fixed records', noRecords: 'None. The names of sites need none.',
  delegation: 'Delegation', delegated: 'The domains are delegated to the nodes, and all sites lead there.',
  nodes: 'Nodes in the answers', heads: ['Node', 'Addresses', 'Name server', 'In the answers'], yes: 'yes', no: 'no', zone: (name) => `zone ${name}`,
  noServer: 'No node runs a name server, so nobody answers for these domains. Start two or more nodes with --dns ADDRESS:53.',
  withhold: 'Withhold', putBack: 'Put back', of: (action, name) => `${action}: ${name}`,
  add: 'Add a domain', edit: 'Edit', remove: 'Remove', save: 'Save', editing: (name) => `Edit ${name}`,
  domain: 'Domain', serversField: 'Name servers (--ns), separated by commas', file: 'Zone file',
  fileHint: 'The file replaces all fixed records. The name servers above replace its NS records for the domain itself.',
  exists: (name) => `The nodes already serve ${name}. Edit it instead.`,
  changed: 'Somebody has changed this domain since you opened it. Copy your changes, and open it again.',
  line: (number) => `Line ${number}: `, saved: (name) => `${name} is saved`, warnings: 'Warnings', removed: 'Records that were removed or have another TTL',
  removeTitle: (name) => `Remove ${name}?`, removeText: 'Its records are deleted, and the nodes refuse all queries for it. While it is delegated to them, its sites and its mail cannot be reached.',
};

export const reference = {
  lead: 'The routes of this node’s HTTP API. S3 clients use the same address.',
  key: 'Send an access key by HTTP Basic, as with curl -u KEY_ID:SECRET, or as “Authorization: Bearer KEY_ID:SECRET”.',
  download: 'OpenAPI document', search: 'Search by method, path or purpose', none: 'No route matches.', counted: (number) => plural(number, 'route', 'routes'),
  groups: { blobs: 'Files by GUID', buckets: 'Buckets and objects', sites: 'Sites and DNS', cache: 'Cache', access: 'Keys and access', messages: 'Messages', node: 'Nodes and the network', service: 'Health and description' },
  parameters: 'Parameters', body: 'Request body', responses: 'Responses', required: 'required', variant: (number) => `Variant ${number}`,
  any: 'any', or: ' or ', and: ' and ', list: (type) => `list of ${type}`, map: (type) => `map of ${type}`,
};
