// The texts of the settings of a bucket.

import { size } from '../format.js';
import { plural } from '../texts.js';

const days = (number) => plural(number, 'day', 'days');
const INHERITED = 'This is the setting of the network.';

export const view = {
  of: (name) => `of ${name}`, access: 'Access', storage: 'Storage', rules: 'Rules and tags', site: 'The settings of its site',
  edit: 'Edit', save: 'Save', saved: 'Saved.', unchanged: 'Nothing was changed.', more: (number) => `And ${number} more.`,
  changed: 'Somebody has changed these settings since you opened this form, so nothing was saved. Close it, and edit them again.',
};

export const fields = {
  add: (noun) => `Add a ${noun.toLowerCase()}`, remove: 'Remove', tag: 'Tag', key: 'Key', value: 'Value',
  badSize: (typed) => `“${typed}” is not a size. Write one such as 500 MiB or 10 GiB.`,
};

export const publicAccess = {
  form: { title: 'Public access', lead: 'Everybody who knows the address of a public file can read it without a key.' },
  whole: 'The whole bucket is public', folders: 'Public folders, one on each line, each ending in a slash',
  listable: 'Everybody may also list the public files, and download them as a zip',
  uploads: 'Whoever may upload a file may make it public', ignoreAcls: 'Accept the ACLs of S3 uploads, but ignore them, as MinIO does',
  summary(prefixes) {
    if (!prefixes) return 'No folder is made public here.';
    return prefixes.includes('') ? 'The whole bucket is public.' : `Public: ${prefixes.join(', ')}`;
  },
  isListable: 'Everybody can list the public files.', hasUploads: 'Uploaders can make their files public.', ignoresAcls: 'The ACLs of uploads are ignored.',
  blocked: 'The public access block keeps these files private.',
  policyRemains: 'This bucket also has a policy. What that makes public stays public.',
};

export const policy = {
  form: { title: 'Policy', lead: 'A policy allows or denies actions, for everybody or for single keys, and can set conditions.' },
  label: 'The policy, in the JSON of AWS (empty for none)', none: 'No policy.', summary: (number) => `A policy with ${plural(number, 'statement', 'statements')}.`,
};

export const block = {
  form: { title: 'Public access block', lead: 'The block guards against publishing by mistake. It overrides the other settings.' },
  block_acls: 'Refuse to make files or folders public', ignore_acls: 'Keep files and folders private that were made public',
  block_policy: 'Refuse a policy that allows everybody something', ignore_policy: 'Suspend what the policy allows everybody', none: 'Nothing is blocked.',
};

export const cors = {
  form: { title: 'CORS', lead: 'These rules say which other sites may use this bucket from a browser. They replace the node’s own CORS headers, and the first rule that matches applies.' },
  rule: 'Rule', origins: 'Origins, one on each line', methods: 'Methods', headers: 'Request headers that are allowed, one on each line',
  exposed: 'Response headers that scripts may read, one on each line', maxAge: 'Seconds for which a browser may cache the permission', id: 'Name (optional)',
  none: 'No rules. The node’s own CORS headers apply.', summary: (rule) => `${rule.methods.join(', ')} from ${rule.origins.join(', ')}`,
};

export const versions = {
  form: { title: 'Versions', lead: 'With versions, an overwrite or a delete keeps the earlier file. Earlier versions take space, and count towards the quota.' },
  label: 'Keep versions', first: [[null, 'No'], ['enabled', 'Yes']], later: [['enabled', 'Yes'], ['suspended', 'No new ones (suspended)']],
  days: 'Days for which an earlier version is kept (empty for no limit)', kept: (number) => `Earlier versions are deleted after ${days(number)}.`,
  states: { off: 'No versions are kept.', enabled: 'Every write keeps the earlier version.', suspended: 'Suspended: no new versions are kept.' },
  forGood: 'You can suspend versions later, but this bucket can then never become eventually consistent.',
};

/** Such as "7 days" for `7d`. */
function spelled(period) {
  const unit = { m: 'minute', h: 'hour', d: 'day' }[period.at(-1)];
  return plural(parseInt(period, 10), unit, `${unit}s`);
}

export const trash = {
  form: { title: 'Trash', lead: 'Deleted and overwritten files stay in the trash while the nodes have room. A change applies to files that are deleted from now on.' },
  label: (usual) => `Period, such as 12h or 30d, or off (empty for the network’s setting, ${usual})`, shape: 'A number followed by m, h or d, or the word off',
  summary: (period) => (period === 'off' ? 'Off: a delete cannot be undone from the trash.' : `Deleted files stay for ${spelled(period)}.`),
  inherited: INHERITED,
};

const periodOf = ({ period }) => (period.years ? plural(period.years, 'year', 'years') : days(period.days));

export const lock = {
  form: { title: 'Object lock', lead: 'A locked version cannot be erased until its retention ends. A change does not affect the versions that exist.' },
  enable: 'Allow versions to be locked', mode: 'Default retention of new versions', amount: 'Length of that retention', unit: 'Unit', units: [['days', 'days'], ['years', 'years']],
  modes: [[null, 'None'], ['GOVERNANCE', 'Governance: an admin can bypass it'], ['COMPLIANCE', 'Compliance: nobody can bypass it']],
  limit: 'Longest retention that anybody may set, in days (if empty, ten years in compliance mode)', limited: (number) => `No retention may exceed ${days(number)}.`,
  none: 'Off.', summary: (retention) => (retention ? `New versions are locked for ${periodOf(retention)}, in ${retention.mode.toLowerCase()} mode.` : 'On, without a default retention.'),
  forGood: 'Object lock can never be turned off, and versions can then no longer be suspended.', needsVersions: 'Object lock needs versions. Turn them on first.',
  effect: (retention) => (retention.mode === 'COMPLIANCE'
    ? `Nobody, not even you, can erase a new version or free its space for ${periodOf(retention)}.`
    : `For ${periodOf(retention)}, a new version can be erased only by bypassing its lock.`),
  needsLock: 'A default retention needs “Allow versions to be locked”.', needsPeriod: 'Enter the length of the default retention.', needsMode: 'Choose the mode of the default retention.',
};

export const quota = {
  form: { title: 'Quota', lead: 'Uploads beyond the quota are refused. Each file counts with its name, its headers and 512 bytes of metadata.' },
  bytes: 'Most space (empty for no limit)', files: 'Most files (empty for no limit)', none: 'No limit.',
  most: (text) => `At most ${text}.`, mostFiles: (number) => `At most ${plural(number, 'file', 'files')}.`,
  used: (usage) => `The bucket holds ${plural(usage.objects, 'file', 'files')}, and ${size(usage.bytes)} with metadata.`,
  full: 'With this quota it is full: its files stay, but new ones are refused.',
};

export const encryption = {
  form: { title: 'Encryption', lead: 'Encrypted files cannot be read by the nodes of guests. A change does not affect the files that exist.' },
  label: 'Encrypt new files', choices: (usual) => [[null, `As the network does (${usual ? 'yes' : 'no'})`], [true, 'Yes'], [false, 'Only if a client asks for it']],
  summary: (isOn) => (isOn ? 'New files are encrypted.' : 'New files are encrypted only if a client asks for it.'), inherited: INHERITED,
  begins: 'Keep what “gossip-cdn secret” prints in a safe place: the key comes from it.',
};

export const compression = {
  form: { title: 'Compression', lead: 'Clients read the same bytes either way. A change does not affect the files that exist.' },
  label: 'Compress new files on disk', choices: [[null, 'Yes, if that saves space'], [true, 'No']],
  on: 'New files are compressed if that saves space.', off: 'New files are stored as they are.', ends: 'New text files and logs will take more space.',
};

export const consistency = {
  form: { title: 'Consistency', lead: 'A strong bucket needs a majority of the voting nodes. An eventual one works at every node, even if that is cut off.' },
  label: 'Consistency', choices: [[null, 'Strong'], [true, 'Eventual']],
  strong: 'Strong: every read sees the latest write.', eventual: 'Eventual: reads may be outdated, and writes may conflict.',
  weakens: 'Reads may then be outdated, and writes may conflict. The bucket can have no versions and no events, and can become strong again only when it is empty.',
  strengthens: 'This works only if the bucket is empty. Its writes and private reads then fail without a majority of the voting nodes.',
};

export const lifecycle = {
  form: { title: 'Lifecycle', lead: 'These rules delete files by their age, including the files that exist already.' },
  rule: 'Rule', id: 'Name', prefix: 'Only names that begin with (empty for the whole bucket)', days: 'Delete files after this many days',
  noncurrentDays: 'Erase earlier versions after this many days', uploadDays: 'Abort unfinished uploads after this many days', disabled: 'Pause this rule',
  rare: 'Dates, sizes and tags', date: 'Delete files from this date on (UTC)', kept: 'Always keep this many earlier versions',
  markers: 'Remove the marker of a deleted file once it has no versions', larger: 'Only files larger than', smaller: 'Only files smaller than', none: 'No rules.',
  summary(rule, sizeOf) {
    const deleted = [
      rule.days && `files after ${days(rule.days)}`, 'date' in rule && `files from ${new Date(rule.date).toISOString().slice(0, 10)}`,
      rule.noncurrent_days && `earlier versions after ${days(rule.noncurrent_days)}${rule.noncurrent_kept ? ` except the newest ${rule.noncurrent_kept}` : ''}`,
      rule.upload_days && `unfinished uploads after ${days(rule.upload_days)}`, rule.removes_markers && 'lone delete markers',
    ];
    const filters = [
      rule.prefix && `under ${rule.prefix}`, 'larger_than' in rule && `larger than ${sizeOf(rule.larger_than)}`, 'smaller_than' in rule && `smaller than ${sizeOf(rule.smaller_than)}`,
      ...(rule.tags ?? []).map((pair) => `tagged ${pair.join('=')}`),
    ].filter(Boolean);
    return `${rule.id}${rule.is_disabled ? ' (paused)' : ''}: deletes ${deleted.filter(Boolean).join(', ') || 'nothing'}${filters.length ? ` (${filters.join(', ')})` : ''}.`;
  },
};

const EVENTS = [
  ['s3:ObjectCreated:*', 'Uploads'], ['s3:ObjectRemoved:*', 'Deletes'], ['s3:LifecycleExpiration:*', 'Expiries'],
  ['s3:ObjectTagging:*', 'Changes of tags'], ['s3:ObjectAcl:Put', 'Changes of ACLs'],
];

export const events = {
  form: { title: 'Events', lead: 'These rules tell a webhook about changes of files. Add a webhook with “gossip-cdn bucket webhook set NAME URL”.' },
  rule: 'Rule', webhook: 'Webhook', on: 'Events', kinds: EVENTS, prefix: 'Only names that begin with', suffix: 'Only names that end in', id: 'Name (optional)', none: 'No rules.',
  summary(rule) {
    const kinds = rule.on.map((name) => EVENTS.find(([known]) => known === name)?.[1] ?? name);
    return `${kinds.join(', ')}${rule.prefix || rule.suffix ? ` of ${rule.prefix ?? ''}*${rule.suffix ?? ''}` : ''} go to ${rule.webhook}.`;
  },
};

export const tags = {
  form: { title: 'Tags', lead: 'Tags label the bucket for people and for S3 tools.' },
  none: 'No tags.', repeated: 'Two tags have the same key.',
};
