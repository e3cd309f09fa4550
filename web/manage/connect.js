// Says how programs connect to a bucket.

import { credentials, isLocked } from '../api.js';
import { commands, h, informed } from '../dom.js';
import { connecting as texts } from './texts.js';

/** Lines that connect a program to a bucket. Without `key`, they have placeholders. */
export function connectLines(bucket, key) {
  const { id, secret } = key ?? (isLocked ? { id: 'KEY_ID', secret: 'SECRET' } : { id: 'gossip', secret: 'gossip-cdn' });
  const { origin } = location;
  return commands([
    [texts.endpoint, origin],
    [texts.variables, `export AWS_ENDPOINT_URL=${origin} AWS_REGION=us-east-1 AWS_ACCESS_KEY_ID=${id} AWS_SECRET_ACCESS_KEY=${secret}`],
    // The AWS CLI of Debian 12 (2.9.19) ignores AWS_ENDPOINT_URL, and would call Amazon.
    ['AWS CLI', `aws --endpoint-url ${origin} s3 ls s3://${bucket}`],
    ['rclone', `rclone config create gossip s3 provider=Other endpoint=${origin} access_key_id=${id} secret_access_key=${secret}`],
    !key && ['curl', `curl ${credentials}-T FILE ${origin}/-/buckets/${bucket}/`],
  ]);
}

export const showConnection = (bucket) => informed(texts.title(bucket), isLocked && h('p', { className: 'soft' }, texts.hint), connectLines(bucket));
