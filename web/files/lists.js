// The two lists that the file browser shows: a folder of a bucket, and the files outside buckets.
//
// A list's `read({text, order, count}, progress)` resolves to `{entries, more}`. An entry is a blob or an object as the
// node describes it, with its `name` in this list. A folder has `isFolder`, and no id.

import { read, readOrStale } from '../api.js';
import { called, escaped, isId, isOfKey, tame } from '../format.js';
import { files as texts } from '../texts.js';
import { isPublic, pathOf } from './addresses.js';

/** The most entries that a node returns at once. */
const PAGE = 1000;
/** The most entries of a folder that are held in order to filter and sort them. */
const MAX_HELD = 250_000;

const ORDERS = {
  name: () => 0,
  newest: (a, b) => Number(a.created < b.created) - Number(a.created > b.created),
  largest: (a, b) => b.size - a.size,
};

/** The node searches and sorts these itself. */
export function looseFiles() {
  const entry = (blob) => ({ ...blob, name: called(blob), path: `/blobs/${blob.id}` });

  async function withId(id) {
    const found = await read(`/blobs/${id}/versions`).catch((error) => {
      if (error.status === 404) return { versions: [] };
      throw error;
    });
    const live = found.versions.filter((version) => !version.deleted).slice(0, 1);
    return { entries: live.map((version) => entry({ ...version, id, url: found.url, public: found.public })), more: false };
  }

  async function list({ text, order, count }) {
    if (isId(text.toLowerCase())) return withId(text.toLowerCase());
    const entries = [];
    let after;
    do {
      const query = { limit: String(Math.min(PAGE, count - entries.length)), copies: 'true', order: text ? 'name' : order, ...text && { name: text }, ...after && { after } };
      const page = await read(`/blobs?${new URLSearchParams(query)}`);
      entries.push(...page.blobs.map(entry));
      after = page.next;
    } while (after && entries.length < count);
    return { entries, more: Boolean(after) };
  }

  return { read: list, orders: ['newest', 'name'], hint: texts.searchHint, notFound: texts.notFound, has: (id) => !isOfKey(id), forget() {}, isSlow: () => false };
}

/** The pages of a bucket's keys. Without a delimiter in `query`, they include all subfolders. */
export async function* pagesOf(bucket, query) {
  for (let after = ''; after !== null;) {
    const page = await readOrStale(`/-/buckets/${encodeURIComponent(bucket)}?${new URLSearchParams({ limit: PAGE, ...query, after })}`);
    yield page;
    after = page.next;
  }
}

/** The node lists a folder only by name. So a filter or another order reads all of it, once. `heard` gets each first page. */
export function folderFiles(name, prefix, heard) {
  let held = [];
  let pages = null;
  let isComplete = false;

  function hold({ bucket, folders, objects }) {
    const entry = (key) => ({ bucket: name, key, name: tame(key.slice(prefix.length)), isStrong: bucket.consistency === 'strong', isReadOnly: bucket.site });
    held.push(...folders.map((key) => ({ ...entry(key), isFolder: true, public: isPublic(bucket, key) && bucket.listable, url: bucket.url + escaped(key) })));
    // An empty object with the name of the folder only keeps that folder in existence.
    for (const object of objects.filter(({ key }) => key !== prefix)) {
      const path = pathOf(bucket, object.key);
      held.push({ ...object, ...entry(object.key), path, public: isPublic(bucket, object.key), url: bucket.url + escaped(object.key), folder: { bucket: name, key: prefix } });
    }
  }

  function select({ text, order, count }) {
    const wanted = text.toLowerCase();
    const found = held.filter((entry) => entry.name.toLowerCase().includes(wanted));
    const sorted = [...found.filter((entry) => entry.isFolder), ...found.filter((entry) => !entry.isFolder).sort(ORDERS[order])];
    return { entries: sorted.slice(0, count), more: sorted.length > count || !isComplete };
  }

  /** `progress` gets the result so far, and returns whether it is still wanted. */
  async function list(query, progress) {
    const needsAll = query.text !== '' || query.order !== 'name';
    pages ??= pagesOf(name, { prefix, delimiter: '/' });
    while (!isComplete && held.length < (needsAll ? MAX_HELD : query.count)) {
      if (held.length > 0 && !progress(() => ({ ...select(query), searched: held.length }))) break;
      const { value: page } = await pages.next().catch((error) => { forget(); throw error; });
      if (held.length === 0) heard(page);
      hold(page);
      isComplete = page.next === null;
    }
    return { ...select(query), searched: needsAll && !isComplete ? held.length : undefined };
  }

  function forget() { [held, pages, isComplete] = [[], null, false]; }

  return { read: list, orders: Object.keys(ORDERS), hint: texts.filterHint, notFound: texts.noMatch, has: isOfKey, forget, isSlow: () => held.length > PAGE };
}
