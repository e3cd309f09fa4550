// Takes files from pickers, drops and the clipboard, for the place that is shown.
//
// A target is `{bucket, prefix}` for a folder, or `{}` for files outside buckets. In a view without a target, nothing
// is uploaded: a file that was meant for a private folder must not end up anywhere else.

import { isLocked } from '../api.js';
import { h, show, toast } from '../dom.js';
import { icon } from '../icons.js';
import { failed } from '../notices.js';
import { files as texts } from '../texts.js';
import { take } from './uploads.js';

let target = null;

/** Makes drops go to that target until the result is called. */
export function dropInto(wanted) {
  target = wanted;
  return () => { target = null; };
}

/** Like the command line, leaves out hidden files inside folders, such as `.git` and `.env`. */
function takeVisible(found, to) {
  const isHidden = ({ path }) => path.split('/').slice(1).some((name) => name.startsWith('.') && name !== '.well-known');
  const visible = found.filter((each) => !isHidden(each));
  if (visible.length < found.length) toast(texts.hiddenSkipped(found.length - visible.length));
  take(visible, to);
}

/** A button that picks files, or a folder. */
export function picker(text, to, isFolder = false) {
  const input = h('input', { type: 'file', multiple: true, webkitdirectory: isFolder, id: isFolder ? 'folder' : 'files', className: 'unseen' });
  input.addEventListener('change', () => {
    takeVisible([...input.files].map((file) => ({ file, path: file.webkitRelativePath || file.name })), to);
    input.value = '';
  });
  // At a locked node, files usually belong in a bucket.
  const isMain = !isFolder && (to.bucket || !isLocked);
  return h('span', { className: 'picker' }, input, h('label', { className: isMain ? 'button primary' : 'button', htmlFor: input.id }, !isFolder && icon('upload'), text));
}

/** The files below a dropped entry. A reader returns a folder's entries in batches. */
async function filesIn(entry) {
  if (entry.isFile) return [{ file: await new Promise((resolve, reject) => entry.file(resolve, reject)), path: entry.fullPath.slice(1) }];
  const [reader, found] = [entry.createReader(), []];
  for (;;) {
    const batch = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    if (batch.length === 0) return found.flat();
    for (const each of batch) found.push(await filesIn(each));
  }
}

function receive(items) {
  const to = target;
  // The items can be read only during their event.
  const dropped = [...items].filter((item) => item.kind === 'file').map((item) => [item.webkitGetAsEntry(), item.getAsFile()]);
  if (!to) toast(texts.notHere);
  else if (!to.bucket && dropped.some(([entry]) => entry?.isDirectory)) toast(texts.needsBucket);
  else Promise.all(dropped.map(([entry, file]) => (entry?.isDirectory ? filesIn(entry) : [{ file, path: file.name }]))).then((found) => takeVisible(found.flat(), to), failed);
}

/** Listens for drops anywhere on the page, and for pasted files. */
export function listen() {
  const cover = h('div', { className: 'cover', hidden: true });
  document.body.append(cover);
  const hasFiles = (transfer) => [...(transfer?.types ?? [])].includes('Files');
  let depth = 0;
  const on = (kind, step, action) => addEventListener(kind, (event) => {
    if (!hasFiles(event.dataTransfer)) return;
    event.preventDefault();
    depth = Math.max(0, depth + step);
    cover.hidden = depth === 0 || !target;
    show(cover, texts.release(target?.bucket && `${target.bucket.name}/${target.prefix}`));
    action?.(event.dataTransfer.items);
  });
  on('dragenter', 1);
  on('dragleave', -1);
  on('dragover', 0);
  on('drop', -Infinity, receive);
  addEventListener('paste', (event) => { if (hasFiles(event.clipboardData)) { event.preventDefault(); receive(event.clipboardData.items); } });
}
