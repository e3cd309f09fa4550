// Sends one file, and goes on after a lost connection or a restart of the node.
//
// 1. A large file goes into a bucket as an S3 multipart upload, so only the part in progress is sent again. Any other file
//    is sent again from its start.
// 2. A file that exists is replaced only if `replaces` is set, and keeps its ACL.

import { ask, isLocked, Refused, sendBody, Unreachable } from '../api.js';
import { escaped } from '../format.js';
import { may } from '../rights.js';
import { uploads as texts } from '../texts.js';
import { objectAt, s3, sameAccess, unchanged, unlessExisting } from './changes.js';
import { thumbnailHeaders } from './thumbnail.js';

/** The size of a part, unless the file would then have more than the 10,000 parts that S3 allows. */
const PART = 16 << 20;
/** The statuses of a busy node, and of a proxy without its node. */
const TEMPORARY = [408, 429, 502, 503, 504];
/** How often in a row a request may fail although the node answers. A refusal during a body looks like a lost connection. */
const ATTEMPTS = 6;

const randomHex = () => Array.from(crypto.getRandomValues(new Uint32Array(4)), (number) => number.toString(16)).join('');

export class Transfer {
  /** `to` is a target of `drop.js`, or `{old}` to replace that blob. `progress` gets the bytes sent, or null while the node is away. */
  constructor(file, path, to, progress) {
    this.file = file;
    this.to = to;
    this.progress = progress;
    this.key = to.bucket && to.prefix + path;
    this.replaces = false;
    this.uploadId = null;
    this.tags = [];
  }

  /** Resolves to the node's description of a blob outside buckets. After an error, another call resumes. */
  async run(signal) {
    this.signal = signal;
    const { bucket, old } = this.to;
    // These requests also check the key, so that a large file is not sent in vain.
    const access = sameAccess(await this.persist(() => (old ? unchanged(old) : this.predecessor())));
    const metadata = bucket || old?.bucket ? { ...await thumbnailHeaders(this.file), ...access } : {};
    const condition = bucket && !this.replaces ? unlessExisting(bucket) : {};
    if (bucket && this.file.size > PART) return this.sendParts(metadata, condition);
    // Only the S3 API sets an ACL, and its answer has no body.
    if (access['x-amz-gossip-acl']) return this.send('PUT', `/${bucket?.name ?? old.bucket}/${escaped(this.key ?? old.key)}`, metadata, 0, this.file.size);
    const headers = { accept: 'application/json', ...metadata, ...condition, ...condition['if-none-match'] && { 'idempotency-key': randomHex() } };
    return JSON.parse((await this.send(...this.request(), headers, 0, this.file.size)).responseText);
  }

  /** Frees the parts that the node holds. */
  abandon() {
    if (this.uploadId) ask(this.multipart(), { method: 'DELETE' }).catch(() => { /* The node deletes abandoned parts by itself later. */ });
    [this.uploadId, this.tags] = [null, []];
  }

  /** The versions of the file that this one replaces, as far as the key may see them. Throws if it must not be replaced. */
  async predecessor() {
    const { bucket } = this.to;
    if (!bucket || !may('read', bucket.name, this.key)) return isLocked ? ask('/-/whoami').then(() => ({})) : {};
    const other = await objectAt(bucket.name, this.key);
    if (other && !this.replaces) throw new Refused(412, {});
    return other ? unchanged(other) : {};
  }

  request() {
    const { bucket, old } = this.to;
    if (bucket || old?.bucket) return ['PUT', `/-/buckets/${bucket?.name ?? old.bucket}/${escaped(this.key ?? old.key)}`];
    return old ? ['PUT', `/blobs/${old.id}`] : ['POST', `/blobs${this.file.name ? `?name=${encodeURIComponent(this.file.name)}` : ''}`];
  }

  multipart(query = `uploadId=${encodeURIComponent(this.uploadId)}`) { return `/${this.to.bucket.name}/${escaped(this.key)}?${query}`; }

  async sendParts(metadata, condition) {
    const part = Math.max(PART, Math.ceil(this.file.size / 10_000));
    this.uploadId ??= (await this.persist(() => s3(this.multipart('uploads'), { method: 'POST', headers: metadata }))).match(/<UploadId>([^<]+)/)[1];
    try {
      for (let start = this.tags.length * part; start < this.file.size; start += part) {
        const answer = await this.send('PUT', `${this.multipart()}&partNumber=${this.tags.length + 1}`, {}, start, start + part);
        this.tags.push(answer.getResponseHeader('etag'));
      }
      // The name may have been taken meanwhile.
      await this.persist(() => this.predecessor());
      const parts = this.tags.map((tag, at) => `<Part><PartNumber>${at + 1}</PartNumber><ETag>${tag}</ETag></Part>`);
      const body = `<CompleteMultipartUpload>${parts.join('')}</CompleteMultipartUpload>`;
      await this.persist(() => s3(this.multipart(), { method: 'POST', headers: condition, body, signal: this.signal }));
    } catch (error) {
      // The node has lost the parts, so the next attempt must start anew.
      if (error.status === 404) this.abandon();
      throw error;
    }
  }

  // A slice has no type. The one that a browser would add is often wrong for source code and tables; the node knows better.
  send(method, path, headers, start, end) {
    return this.persist(() => sendBody(path, { method, headers, body: this.file.slice(start, end), signal: this.signal }, (sent) => this.progress(start + sent)));
  }

  /** Repeats a request for as long as the node is away, and a few times if it is there. */
  async persist(request) {
    for (let failures = 0; ;) {
      this.signal.throwIfAborted();
      try { return await request(); } catch (error) {
        if (!(error instanceof Unreachable || TEMPORARY.includes(error.status))) throw error;
        // To the browser, a file that it can no longer read is a network error too.
        await this.file.slice(0, 1).arrayBuffer().catch(() => { throw new Error(texts.unreadable); });
        this.progress(null);
        failures = await ask('/healthz').then(() => failures + 1, () => 0);
        if (failures === ATTEMPTS) throw error;
        await new Promise((resolve) => { setTimeout(resolve, 1000 * (failures + 1)); });
      }
    }
  }
}
