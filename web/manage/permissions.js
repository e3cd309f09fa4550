// Puts the permissions of a key into words.

import { h } from '../dom.js';
import { tame } from '../format.js';

/** The words for each right, in the order in which they are listed. */
const RIGHTS = {
  admin: 'do everything', read: 'read', get: 'download', list: 'list', write: 'write', put: 'upload and replace', create: 'upload', delete: 'delete',
  destroy: 'erase versions', lock: 'lock versions', 'get-tags': 'read tags', metrics: 'read metrics',
};

/** `place` is a bucket or a pattern of buckets, perhaps followed by a slash and a prefix. */
function placeInWords(place) {
  if (!place) return 'Everywhere';
  const [, bucket, keys = ''] = place.match(/^([^/]*)(?:\/(.*))?$/s);
  const prefix = keys.replace(/\*$/, '');
  const buckets = bucket === '*' ? 'all buckets' : bucket.replace(/^(.*)\*$/, 'buckets that begin with $1');
  if (!prefix) return `In ${buckets}`;
  return buckets === bucket && prefix.endsWith('/') ? `In ${bucket}/${prefix}` : `In ${buckets}, names that begin with ${prefix}`;
}

/** Such as "In shop: download, list" for `get,list:shop/*`. A right that has no words is shown by its name. */
function inWords(permission) {
  const [, rights, place] = permission.match(/^([^:]*)(?::(.*))?$/s);
  if (rights === 'policy') return `What the policy ${place} allows`;
  if (rights === 'limit') return `But only what the policy ${place} allows too`;
  const names = rights.split(',');
  const words = [...Object.keys(RIGHTS).filter((name) => names.includes(name)).map((name) => RIGHTS[name]), ...names.filter((name) => !(name in RIGHTS))];
  return `${placeInWords(place)}: ${words.join(', ')}`;
}

/** A line for each permission. Its tooltip has the form that the command line takes. */
export const permissionLines = (permissions) => permissions.map((each) => h('span', { className: 'silent', title: tame(each) }, tame(inWords(each))));
