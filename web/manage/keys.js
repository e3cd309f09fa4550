// The keys view: lists, issues, rotates and revokes access keys.

import { creator, keyPath, namesOf, note, records, related } from '../access/records.js';
import { showRemains } from '../access/remains.js';
import { ask, isLocked, read, sendJson } from '../api.js';
import { action, commands, confirmed, h, informed, keepFocus, labelled, options, show } from '../dom.js';
import { keyOf } from '../files/changes.js';
import { date, tame } from '../format.js';
import { asked, failed, notice, problem } from '../notices.js';
import { files, general, titles } from '../texts.js';
import { connectLines } from './connect.js';
import { permissionLines } from './permissions.js';
import { policiesCards } from './policies.js';
import { keys as texts } from './texts.js';

export function keysView(place) {
  const body = h('section', { className: 'card', tabIndex: -1 }, isLocked ? general.loading : notice(texts.open, texts.openHint));
  const create = h('button', { type: 'button', onclick: () => newKey(load).catch(failed) }, texts.create);
  place.append(h('div', { className: 'title' }, h('h1', null, titles.keys), isLocked && related('keys', create)),
    h('p', { className: 'lead' }, texts.lead), body);

  function load() {
    read('/-/keys').then(({ keys }) => keepFocus(body, () => show(body, keys.length ? table(keys, changed) : notice(texts.none))), (error) => show(body, problem(error, load)));
  }

  /** Moves the focus to the list, because the button that had it is about to disappear. */
  function changed() {
    body.focus({ preventScroll: true });
    load();
  }

  if (isLocked) { load(); place.append(...policiesCards()); }
  return () => {};
}

function table(keys, done) {
  const names = namesOf(keys);
  const row = (key) => h('tr', { 'data-id': key.id },
    h('th', { scope: 'row' }, h('span', { className: 'strong' }, tame(key.name)), h('code', { className: 'soft' }, key.id)),
    h('td', { 'data-label': texts.rights }, permissionLines(key.may)),
    h('td', { 'data-label': texts.creator }, creator(key.created_by, names), key.created && note(date(key.created))),
    h('td', { 'data-label': texts.lastUsed }, key.last_used ? hourFrom(key.last_used) : texts.never),
    h('td', { 'data-label': texts.expires }, expiry(key), key.successor && note(texts.successor(key.successor))),
    h('td', { className: 'act' },
      key.state === 'valid' && !key.successor && action(texts.rotate, () => rotate(key, done), 'quiet small', `${texts.rotate} ${nameOf(key)}`),
      action(texts.revoke, () => revoke(key, done).catch(failed), 'danger small', `${texts.revoke} ${nameOf(key)}`)));
  return records([files.name, texts.rights, texts.creator, texts.lastUsed, texts.expires, ''], keys.map(row));
}

const nameOf = (key) => tame(key.name || key.id);

function expiry({ state, until, ends_with_old_secret: isEnding }) {
  if (isEnding) return texts.ending;
  if (state !== 'valid') return h('span', { className: 'dead' }, texts.states[state]);
  return until ? date(until) : texts.never;
}

/** The hour that begins at `time`, such as "Dec 5, 2026, 14:00–15:00". */
const hourFrom = (time) => `${date(time).slice(0, -3)}–${date(Date.parse(time) + 3_600_000).slice(-8, -3)}`;

/** Revokes first and lists afterwards, because a revocation must work even if the node cannot make that list. */
async function revoke(key, done) {
  // After a rotation, two keys have the same name.
  const id = h('p', null, `${texts.id}: `, h('code', null, key.id));
  if (!await confirmed(texts.revokeTitle(nameOf(key)), texts.revokeText, texts.revoke, general.cancel, id)) return;
  await ask(keyPath(key.id), { method: 'DELETE' });
  done();
  await showRemains(key.id, nameOf(key), done);
}

function rotate(key, done) {
  const overlap = h('select', null, options(texts.overlaps));
  asked(texts.rotateTitle(nameOf(key)), [h('p', null, texts.rotateText), labelled(texts.overlap, overlap)], texts.rotate, async () => {
    const successor = await read(`${keyPath(key.id)}/rotation?overlap=${overlap.value}`, { method: 'POST' });
    return () => { done(); showSecret(successor, ''); };
  });
}

const showSecret = (key, place) => informed(texts.created(nameOf(key)), h('p', { className: 'warning' }, texts.once),
  commands([[texts.id, key.id], [texts.secret, key.secret]]), connectLines(place, key));

async function newKey(done) {
  const [{ buckets }, { policies = {} }] = await Promise.all([read('/-/buckets?limit=1000&stale'), read('/-/identities').catch(() => ({}))]);
  const name = h('input', { required: true, maxLength: 64 });
  // The first choice is one bucket, so that a key for everything is never made by accident.
  const bucket = h('select', null, options([...buckets.map((each) => [each.name, each.name]), ['', texts.everything]]));
  const folder = h('input', { autocapitalize: 'none' });
  const rights = h('select', null, options([...Object.entries(texts.presets), ...Object.keys(policies).map((each) => [`policy:${each}`, texts.policy(each)])]));
  const seconds = h('select', null, options(texts.periods));
  const limit = labelled(texts.folder, folder);
  const where = labelled(texts.bucket, bucket);
  // A policy names its own buckets.
  const showPlace = () => { where.hidden = rights.value.startsWith('policy:'); limit.hidden = where.hidden || !bucket.value; };
  for (const select of [bucket, rights]) select.addEventListener('change', showPlace);
  showPlace();
  const fields = [labelled(files.name, name), where, limit, labelled(texts.rights, rights), labelled(texts.expires, seconds)];
  asked(texts.create, fields, general.create, async () => {
    const place = where.hidden ? '' : bucket.value && bucket.value + (folder.value.trim() && `/${keyOf(folder.value)}/`);
    const key = await sendJson('POST', '/-/keys', { name: name.value.trim(), may: [rights.value + (place && `:${place}`)], seconds: Number(seconds.value) || undefined });
    done();
    return () => showSecret(key, place);
  });
}
