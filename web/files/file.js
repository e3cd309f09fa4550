// The view of a file: a preview, its actions, the nodes that store it, and its details.

import { credentials, read } from '../api.js';
import { commands, confirmed, h, show } from '../dom.js';
import { brief, called, count, date, host, isLog, size, tame } from '../format.js';
import { calmly, follow } from '../live.js';
import { mark } from '../network/marks.js';
import { failed, notice, problem } from '../notices.js';
import { isPrivate, may } from '../rights.js';
import { file as texts, files, general, spread } from '../texts.js';
import { fileLink, trail } from './addresses.js';
import { shownFiles } from './browser.js';
import { erase } from './changes.js';
import { noPreview, preview } from './preview.js';
import { anchor, shareButton } from './share.js';
import { holders, spreadMeter } from './spread.js';
import { deletion } from './undo.js';
import { section as uploads, take } from './uploads.js';

export function fileView(place, id) {
  const body = h('div', null, h('p', { className: 'soft' }, general.loading));
  const back = h('p', { className: 'back' }, trail());
  const step = (offset, text) => {
    const other = shownFiles.includes(id) && shownFiles[shownFiles.indexOf(id) + offset];
    return other ? h('a', { href: fileLink(other) }, text) : null;
  };
  place.append(h('div', { className: 'row between' }, back, h('p', { className: 'row back' }, step(-1, texts.previous), step(1, texts.next))), body);
  let version = null;
  let following = null;
  let deleting = false;

  async function load() {
    try {
      const found = await read(`/blobs/${id}/versions`);
      const winner = found.versions[0];
      const state = [found.public, ...found.versions.map((each) => each.version)].join();
      if (state === version) return;
      version = state;
      following?.stop();
      following = null;
      if (winner.deleted) { if (!deleting) show(body, h('h1', { tabIndex: -1 }, brief(id)), notice(texts.deleted, texts.deletedHint)); return; }
      draw({ ...winner, id, url: found.url, public: found.public }, found);
    } catch (error) {
      if (version !== null) return;
      show(body, error.status === 404 ? notice(texts.unknown, texts.unknownHint) : problem(error, load));
    }
  }

  function draw(blob, found) {
    const name = blob.key ? tame(blob.key.replace(/^.*\/(?=.)/s, '')) : called(blob);
    // The link of another owner's object has no key. Under that key, this node would write into its own owner's bucket.
    const hasKey = !new URL(blob.url).pathname.startsWith('/blobs/');
    if (hasKey) show(back, trail(blob.bucket, blob.key.replace(/[^/]*$/, '')));
    const meter = spreadMeter();
    const where = h('ul', { className: 'holders' });
    // Only a key for the whole node may learn about other nodes.
    const seesNodes = may('read');
    if (seesNodes) {
      const members = read('/-/members').then((answer) => answer.members, () => []);
      following = holders(id, async (answer) => { meter.heard(answer); if (answer) show(where, ...places(blob, answer, await members)); });
    }
    const mayChange = (right) => (hasKey || !blob.bucket) && may(right, blob.bucket, blob.key);
    const remove = h('button', { type: 'button', className: 'danger' }, texts.remove);
    remove.addEventListener('click', async () => {
      if (!await confirmed(texts.removeTitle(name), texts.removeText, texts.remove, texts.keep)) return;
      deleting = true;
      try {
        const deleted = deletion();
        deleted.add(blob, await erase(blob));
        deleted.tell(name);
        location.hash = back.lastElementChild.getAttribute('href');
      } catch (error) { deleting = false; failed(error); }
    });
    const other = h('input', { type: 'file', id: 'other', className: 'unseen' });
    other.addEventListener('change', async () => {
      const [file] = other.files;
      // So that the same file can be chosen again.
      other.value = '';
      if (!file || !await confirmed(texts.replaceTitle(name, file.name), texts.replaceText, texts.replace, texts.keep)) return;
      body.before(uploads);
      take([{ file }], { old: blob });
    });
    show(body,
      h('div', { className: 'title' }, h('h1', { tabIndex: -1 }, name), seesNodes ? meter.element : null),
      found.versions.length > 1 ? h('p', { className: 'warning' }, texts.conflict(found.versions.length), ' ', seesNodes ? h('a', { href: `#/conflicts/${id}` }, texts.compare) : null) : null,
      h('div', { className: 'row actions' }, shareButton(blob), anchor(blob, { href: `/blobs/${id}`, target: '_blank', rel: 'noopener' }, files.open),
        anchor(blob, { href: `/blobs/${id}?download`, download: '' }, files.download),
        mayChange('write') ? [other, h('label', { className: 'button', htmlFor: 'other' }, texts.replace)] : null, mayChange('delete') ? remove : null),
      h('section', { className: 'card', 'aria-label': name }, preview(blob) ?? noPreview(blob, `/blobs/${id}`)),
      seesNodes ? h('details', { className: 'card' }, h('summary', null, spread.holders), where) : null,
      h('details', { className: 'card' }, h('summary', null, files.details), facts(blob, found)),
      h('details', { className: 'card' }, h('summary', null, texts.commands), terminal(blob, mayChange)));
  }

  load();
  const soon = calmly(load);
  const stop = follow('/-/events', {
    record: (record) => { if (record.id === id) { soon(); following?.ask(); } },
    holder: (holder) => { if (holder.id === id) following?.ask(); },
    member: () => following?.ask(),
  }, soon);
  return () => { stop(); following?.stop(); };
}

function places(blob, answer, members) {
  const holding = new Set(answer.holders.map((holder) => holder.id));
  const known = members.filter((member) => (member.state === 'alive' && answer.wanted === answer.members) || holding.has(member.id));
  return known.map((member) => h('li', { className: holding.has(member.id) ? 'has' : 'lacks' },
    mark(member.state),
    // The node may belong to another owner, who must not get a shared link.
    isPrivate(blob) ? host(member.address) : h('a', { href: `${member.address}/blobs/${blob.id}`, rel: 'noreferrer' }, host(member.address)),
    h('span', { className: 'soft' }, [member.self ? spread.here : null, holding.has(member.id) ? spread.has : spread.missing].filter(Boolean).join(' · '))));
}

function facts(blob, found) {
  const clock = Object.entries(blob.clock);
  const rows = [
    [texts.size, `${size(blob.size)}${blob.size >= 1024 ? ` (${count(blob.size)} bytes)` : ''}`], [texts.type, blob.media_type],
    [texts.written, [date(blob.created), !isLog(blob.writer) && `, ${texts.by} ${brief(blob.writer)}`]], [texts.id, h('code', null, blob.id)],
    ...['blake3', 'sha256'].filter((name) => blob[name]).map((name) => [texts[name], h('code', null, blob[name])]),
    [texts.version, h('code', null, blob.version)],
  ];
  if (found.versions.length > 1) {
    rows.push([texts.clock, h('ul', { className: 'clock' }, clock.map(([node, stamp]) => h('li', null, h('code', null, `${brief(node)} ${stamp}`))))], [texts.why, found.reason]);
  }
  return h('dl', { className: 'facts' }, rows.map(([name, value]) => h('div', null, h('dt', null, name), h('dd', null, value))));
}

function terminal(blob, mayChange) {
  return commands([
    [texts.download, `curl ${isPrivate(blob) ? credentials : ''}-OJ '${blob.url}?download'`],
    // The command line sends its key only to the node that --node names.
    [texts.resume, `gossip-cdn get ${isPrivate(blob) ? `${blob.id} --node ${new URL(blob.url).origin}` : blob.url} -o .`],
    mayChange('write') && [texts.replace, `curl ${credentials}-T FILE ${blob.url}`],
    mayChange('delete') && [texts.remove, `curl ${credentials}-X DELETE ${blob.url}`],
  ]);
}
