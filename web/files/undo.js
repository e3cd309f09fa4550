// Offers to undo a delete. The node says of each file whether it went to the trash, and when.

import { action, toast } from '../dom.js';
import { failed } from '../notices.js';
import { may } from '../rights.js';
import { files as texts } from '../texts.js';

const OFFER_MILLISECONDS = 30_000;

/** Collects the files that one action deletes. */
export function deletion() {
  /** The earliest removal in each deleted file or folder, by its path in the trash. */
  const removals = new Map();
  let deleted = 0;
  let trashed = 0;

  /** Notes the `response` to the delete of a file, which is `entry` or is in that folder. */
  function add(entry, response) {
    deleted += 1;
    if (!response.headers.has('undo')) return;
    trashed += 1;
    const undo = new URLSearchParams(response.headers.get('undo'));
    const path = entry.isFolder ? `${entry.bucket}/${entry.key}` : undo.get('path');
    if (!removals.has(path) || undo.get('since') < removals.get(path)) removals.set(path, undo.get('since'));
  }

  /** Says what was deleted: `name`, or else how many files. Offers "Undo" if this key can bring them all back. */
  function tell(name = texts.counted(deleted)) {
    if (deleted === 0) return;
    if (trashed < deleted || !may('admin')) { toast(texts.removed(name)); return; }
    const note = toast(texts.removed(name), OFFER_MILLISECONDS);
    note.append(action(texts.undo, () => {
      note.remove();
      const requests = [...removals].map(([path, since]) => ({ path, since }));
      import('../manage/restore.js').then(({ restore }) => restore(requests, deleted), failed);
    }, 'small'));
  }

  return { add, tell };
}
