// What the page shows and changes of a bucket as a whole: who may read it, its settings, and how programs connect.

import { ask, isLocked } from '../api.js';
import { confirmed, h } from '../dom.js';
import { failed } from '../notices.js';
import { buckets as texts, general, titles } from '../texts.js';
import { isPublic } from './addresses.js';

/** Says who may read a folder. */
export function readers(bucket, prefix = '') {
  if (!isLocked) return h('span', { className: 'chip' }, texts.open);
  if (bucket.site) return h('span', { className: 'chip public' }, texts.site);
  if (isPublic(bucket, prefix)) return h('span', { className: 'chip public' }, bucket.listable ? texts.listable : texts.public);
  const isPartly = bucket.public_prefixes.some((each) => each.startsWith(prefix));
  return h('span', { className: isPartly ? 'chip public' : 'chip' }, isPartly ? texts.partly : texts.private);
}

/** The buttons that change a bucket. They ask before they reveal or delete anything, and call `done` afterwards. */
export function settings(bucket, done) {
  const button = (text, action, ...question) => h('button', { type: 'button', onclick: async () => {
    if (question.length === 0 || await confirmed(...question, general.cancel)) action().catch(failed);
  } }, text);
  const set = (query) => () => ask(`/-/buckets/${bucket.name}?${query}`, { method: 'PATCH' }).then(done);
  const access = bucket.public ? button(texts.hide, set('public=false'))
    : button(texts.publish, set('public=true'), texts.publishTitle(bucket.name), bucket.listable ? texts.listText : texts.publishText, texts.publishYes);
  const listing = bucket.listable ? button(texts.unlist, set('listable=false'))
    : button(texts.list, set('listable=true'), texts.listTitle(bucket.name), texts.listText, texts.listYes);
  const remove = () => ask(`/-/buckets/${bucket.name}`, { method: 'DELETE' }).then(() => { location.hash = '#/files'; });
  return [h('a', { className: 'button', href: `#/settings/${bucket.name}` }, titles.settings),
    access, isLocked && (bucket.public || bucket.public_prefixes.length > 0) && listing,
    isLocked && !bucket.encryption && !bucket.site && button(texts.encrypt, set('encryption=true'), `${texts.encrypt}?`, texts.encryptText, texts.encryptYes),
    button(texts.remove, remove, texts.removeTitle(bucket.name), texts.removeText, texts.removeYes)];
}

export const connectButton = (bucket) => h('button', {
  type: 'button', onclick: () => import('../manage/connect.js').then((module) => module.showConnection(bucket), failed),
}, texts.connect);
