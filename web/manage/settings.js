// The dialogs that create, edit and remove a site.

import { ask, sendJson } from '../api.js';
import { action, confirmed, h, labelled, menu, options, toast } from '../dom.js';
import { asked, failed } from '../notices.js';
import { files, general } from '../texts.js';
import { sites as texts } from './texts.js';

const pathOf = (name) => `/-/sites/${encodeURIComponent(name)}`;
const listField = (words = [], more = {}) => h('input', { value: words.join(' '), autocapitalize: 'none', spellcheck: false, ...more });
const wordsIn = (field) => field.value.split(/[\s,]+/).filter(Boolean);
const namesIn = (field) => wordsIn(field).map((name) => name.toLowerCase());
const report = ({ confirmed: nodes, pending, absent }) => toast(texts.saved(nodes, pending.length + absent.length));

export function newSite() {
  const name = h('input', { required: true, minLength: 3, maxLength: 63, autocapitalize: 'none' });
  const domains = listField([], { required: true, placeholder: 'www.example.org' });
  const urls = listField([], { placeholder: 'https://origin.example.org' });
  const origin = Object.assign(labelled(texts.origin, urls), { hidden: true });
  const onchange = () => { urls.required = ['origin', 'wordpress'].includes(source.value); origin.hidden = !urls.required; };
  const source = h('select', { onchange }, options(Object.entries(texts.sources)));
  asked(texts.create, [labelled(files.name, name), labelled(texts.domains, domains), labelled(texts.source, source), origin], general.create, async () => {
    const cached = { origins: { app: { urls: wordsIn(urls) } }, rules: [{ path: '/*', origin: 'app' }] };
    const content = { releases: {}, bucket: { files: 'bucket' }, origin: cached, wordpress: { ...cached, preset: 'wordpress' } }[source.value];
    report(await sendJson('PUT', `${pathOf(name.value.trim())}?new=true`, { domains: namesIn(domains), ...content }));
    location.hash = `#/sites/${name.value.trim()}`;
  });
}

/** The buttons that change a site. They call `done` afterwards. */
export const siteButtons = (name, done) => [
  action(texts.edit, () => edit(name, 'application/json', namesAndOrigins, done).catch(failed)),
  menu(general.menu, action(texts.editFile, () => edit(name, 'application/toml', siteFile, done).catch(failed)), action(texts.remove, () => remove(name, done).catch(failed))),
];

/** `formOf` gets the site as a text of that media type. It returns the fields, and a function that gives the new text. */
async function edit(name, type, formOf, done) {
  const load = async () => (await ask(pathOf(name), { headers: { accept: type } })).text();
  const before = await load();
  const { fields, result } = formOf(before);
  asked(texts.editTitle(name), fields, texts.save, async () => {
    if (await load() !== before) throw new Error(texts.changed);
    report(await (await ask(pathOf(name), { method: 'PUT', headers: { 'content-type': type }, body: result() })).json());
    done();
  });
}

function namesAndOrigins(json) {
  const site = JSON.parse(json);
  const [domains, redirects] = [listField(site.domains, { required: true }), listField(site.redirect_from)];
  const origins = Object.keys(site.origins ?? {}).map((name) => ({ name, field: listField(site.origins[name].urls, { required: true }) }));
  function result() {
    for (const { name, field } of origins) site.origins[name].urls = wordsIn(field);
    return JSON.stringify({ ...site, domains: namesIn(domains), redirect_from: namesIn(redirects) });
  }
  return { fields: [labelled(texts.domains, domains), labelled(texts.redirects, redirects), ...origins.map(({ name, field }) => labelled(texts.urls(name), field))], result };
}

function siteFile(toml) {
  const field = h('textarea', { value: toml, rows: 16, className: 'code', autocapitalize: 'none', spellcheck: false });
  return { fields: [labelled(texts.file, field)], result: () => field.value };
}

async function remove(name, done) {
  if (!await confirmed(texts.removeTitle(name), texts.removeText, texts.remove, general.cancel)) return;
  await ask(pathOf(name), { method: 'DELETE' });
  location.hash = '#/sites';
  done();
}
