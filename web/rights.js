// The rights of the current access key. The page uses them to hide what the node would refuse; the node enforces them.

import { isLocked } from './api.js';

/** Rights that another right includes. The admin right includes all. */
const INCLUDED_IN = { create: 'write', put: 'write', metrics: 'read' };

let permissions = [];
let isAdminKey = false;

/** Sets the permissions, each as `RIGHTS`, `RIGHTS:BUCKET` or `RIGHTS:BUCKET/PREFIX`, and the kind of the key. */
export function setPermissions(texts, kind) {
  isAdminKey = kind === 'admin';
  permissions = texts.map((text) => {
    const [, rights, bucket, prefix = ''] = text.match(/^([^:]*)(?::([^/]*)\/?(.*))?$/s);
    const names = rights.split(',');
    if (names.includes('get') && names.includes('list') && bucket) names.push('read');
    if (names.includes('put')) names.push('create');
    return { rights: names, bucket, prefix: prefix.replace(/\*$/, '') };
  });
}

/** The permissions that give a right. `bucket` is undefined in a permission that covers everything. */
export const places = (right) => permissions.filter(({ rights }) => [right, INCLUDED_IN[right], 'admin'].some((name) => rights.includes(name)));

/** Whether a permission names that bucket, or a pattern that covers it. */
export const covers = (place, bucket) => (place.bucket?.endsWith('*') ? bucket?.startsWith(place.bucket.slice(0, -1)) : place.bucket === bucket);

/** Whether the key has a right on an object or a prefix. Without `bucket`: on the whole node. */
export const may = (right, bucket, key = '') => places(right).some((place) => !place.bucket || (covers(place, bucket) && key.startsWith(place.prefix)));

/** Whether the key may add, drain and remove nodes. At a locked node, only its admin key may. */
export const mayChangeNodes = () => may('admin') && (isAdminKey || !isLocked);

/** Whether the plain link of a blob or folder needs a key. */
export const isPrivate = (target) => isLocked && !target.public;
