// The API reference, which is drawn from the node's OpenAPI document. It needs no key.

import { isLocked, read } from '../api.js';
import { announce, h, labelled, show, withCode } from '../dom.js';
import { notice, problem } from '../notices.js';
import { general, titles } from '../texts.js';
import { reference as texts } from './texts.js';

export function referenceView(place) {
  const body = h('div', { className: 'reference' }, general.loading);
  show(place, h('div', { className: 'title' }, h('h1', null, titles.api), h('a', { className: 'button', href: '/openapi.json' }, texts.download)),
    h('p', { className: 'lead' }, texts.lead, ' ', isLocked && texts.key), body);
  const load = () => read('/openapi.json').then((api) => show(body, contents(api))).catch((error) => show(body, problem(error, load)));
  load();
  return () => {};
}

/** A search field, and the routes in their groups. */
function contents({ paths, components: { schemas } }) {
  const groups = new Map(Object.keys(texts.groups).map((tag) => [tag, []]));
  for (const [path, methods] of Object.entries(paths)) {
    for (const [method, operation] of Object.entries(methods)) {
      const [tag] = operation.tags;
      if (!groups.has(tag)) groups.set(tag, []);
      groups.get(tag).push(route(method.toUpperCase(), path, operation, schemas));
    }
  }
  const sections = [...groups].map(([tag, routes]) => h('section', { className: 'card' }, h('h2', null, texts.groups[tag] ?? tag), routes));
  const routes = [...groups.values()].flat();
  const none = h('div', { hidden: true }, notice(texts.none));

  function oninput({ target }) {
    const words = target.value.toLowerCase().split(/\s+/);
    for (const each of routes) each.hidden = !words.every((word) => each.firstChild.textContent.toLowerCase().includes(word));
    for (const section of sections) section.hidden = !section.querySelector(':scope > details:not([hidden])');
    const found = routes.filter((each) => !each.hidden).length;
    none.hidden = found > 0;
    announce(texts.counted(found));
  }
  return [h('div', { className: 'card', role: 'search' }, labelled(texts.search, h('input', { type: 'search', oninput }))), sections, none];
}

/** A disclosure whose content is made when it is first opened. Schemas may refer to themselves. */
function folded(summary, content) {
  const element = h('details', null, h('summary', null, summary));
  element.addEventListener('toggle', () => element.append(h('div', null, ...content())), { once: true });
  return element;
}

/** Documentation comments as paragraphs. */
const prose = (text = '') => text.split('\n\n').filter(Boolean).map((paragraph) => h('p', null, withCode(paragraph)));

/** A list of terms. Each entry has a name, remarks about it, and what explains it. */
const terms = (entries) => h('dl', null, entries.map(([name, remarks, ...content]) => h('div', null,
  h('dt', null, h('code', { className: 'strong' }, name), ' ', h('span', { className: 'soft small' }, remarks.filter(Boolean).join(', '))), h('dd', null, ...content))));

function route(method, path, { summary, description, parameters = [], requestBody, responses }, schemas) {
  const typesOf = (content = {}) => Object.entries(content).map(([type, { schema }]) => (schema ? `${type}: ${typeOf(schema)}` : type));
  const fieldsOf = (content = {}) => Object.values(content).flatMap(({ schema }) => inside(schema, schemas));
  const line = [h('code', { className: 'strong' }, `${method} ${path}`), ' ', h('span', { className: 'soft small' }, withCode(summary))];
  return folded(line, () => [
    prose(description),
    parameters.length > 0 && [h('h3', null, texts.parameters),
      terms(parameters.map((each) => [each.name, [each.in, typeOf(each.schema), each.required && texts.required], prose(each.description)]))],
    requestBody && [h('h3', null, texts.body), prose(requestBody.description), h('p', { className: 'soft small' }, typesOf(requestBody.content).join(', ')), fieldsOf(requestBody.content)],
    h('h3', null, texts.responses),
    terms(Object.entries(responses).map(([status, { description: meaning, content }]) => [status, typesOf(content), prose(meaning), fieldsOf(content)]))]);
}

const nameOf = (schema) => schema.$ref.split('/').pop();

/** The type of a schema in a few words. */
function typeOf(schema = {}) {
  if (schema.$ref) return nameOf(schema);
  if (schema.enum) return schema.enum.map((value) => JSON.stringify(value)).join(texts.or);
  if (schema.oneOf) return [...new Set(schema.oneOf.map(typeOf))].join(texts.or);
  if (schema.allOf) return schema.allOf.map(typeOf).join(texts.and);
  if (schema.items) return texts.list(typeOf(schema.items));
  if (schema.additionalProperties) return texts.map(typeOf(schema.additionalProperties));
  return [schema.type ?? texts.any].flat().join(texts.or);
}

/** The elements that describe what a schema contains. A named schema is folded. */
function inside(schema = {}, schemas) {
  if (schema.$ref) {
    const named = schemas[nameOf(schema)];
    const isSimple = named.type && ![named.type].flat().includes('object');
    return [folded(nameOf(schema), () => [prose(named.description), isSimple && h('p', null, h('code', null, typeOf(named))), inside(named, schemas)])];
  }
  if (schema.properties) {
    const describe = (field) => field.description ?? field.oneOf?.find((each) => each.description)?.description;
    return [terms(Object.entries(schema.properties).map(([name, field]) => [
      name, [typeOf(field), schema.required?.includes(name) && texts.required], prose(describe(field)), inside(field, schemas)]))];
  }
  const parts = schema.oneOf ?? schema.allOf ?? [schema.items ?? schema.additionalProperties].filter(Boolean);
  const isVariant = (part) => schema.oneOf && !part.$ref && part.type !== 'null';
  return parts.flatMap((part, index) => (isVariant(part)
    ? [folded(texts.variant(index + 1), () => [prose(part.description), part.enum && h('p', null, h('code', null, typeOf(part))), inside(part, schemas)])]
    : inside(part, schemas)));
}
