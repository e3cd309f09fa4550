// Restores files from the trash, and names those that did not come back.

import { sendJson } from '../api.js';
import { confirmed, h, informed, toast } from '../dom.js';
import { tame } from '../format.js';
import { why } from '../notices.js';
import { general } from '../texts.js';
import { trash as texts } from './texts.js';

/** The most files and warnings that a report names. */
const MAX_NAMED = 100;

const isBack = (file) => ['restored', 'unchanged'].includes(file.outcome);

/** Sends all steps of one restore, and adds what they say to `report`. */
async function perform(request, report) {
  let after = null;
  do {
    const step = await sendJson('POST', '/-/trash/restore', { ...request, after });
    for (const file of step.files) {
      report.files.set(file.path, { ...file, replace: request.replace });
      for (const warning of file.warnings) report.warnings.add(warning);
    }
    for (const node of step.missing) report.warnings.add(texts.missing(node));
    if (step.pushed_out) report.warnings.add(texts.pushedOut);
    after = step.next;
  } while (after);
}

/** Asks about the files that were left out because they would become public, and restores them if the user agrees. */
async function offerPublic(report) {
  const files = [...report.files.values()].filter((file) => file.outcome === 'would-be-public');
  // If a link is the reason, the node names it.
  const reasons = new Set(files.map((file) => file.error ?? texts.publicText));
  if (files.length === 0 || !await confirmed(texts.publicTitle(files.length), [...reasons].join(' '), texts.publicYes, general.cancel)) return;
  for (const { path, id, replace } of files) await perform({ path, id, replace, public: true }, report);
}

/** Performs `requests`, which are bodies for `/-/trash/restore`, and tells the result. An undo knows how many files are `expected`. */
export async function restore(requests, expected = 0) {
  const report = { files: new Map(), warnings: new Set() };
  const problems = [];
  const working = toast(texts.restoring);
  try {
    for (const request of requests) await perform(request, report);
    if (report.files.size < expected) problems.push(texts.gone(expected - report.files.size));
    await offerPublic(report);
  } catch (error) {
    problems.push(error.status === 507 ? texts.noRoom : general.failed(why(error)));
  }
  working.remove();

  const files = [...report.files.values()];
  for (const file of files) if (!isBack(file)) problems.push(`${tame(file.path)}: ${file.error ?? texts.outcomes[file.outcome]}`);
  problems.push(...report.warnings);
  const title = texts.restored(files.filter(isBack).length);
  if (problems.length === 0) { toast(title); return; }
  informed(title, problems.slice(0, MAX_NAMED).map((text) => h('p', { className: 'warning' }, text)),
    problems.length > MAX_NAMED && h('p', null, texts.further(problems.length - MAX_NAMED)));
}
