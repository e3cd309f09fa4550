// The forms for the lifecycle rules, the events and the tags of a bucket.

import { bytes, check, choice, day, exactSize, folded, list, number, record, reshaped, several, tagPairs, text, together } from './fields.js';
import { events, lifecycle, tags } from './texts.js';

const RARE_PARTS = {
  date: day(lifecycle.date),
  noncurrent_kept: number(lifecycle.kept),
  removes_markers: check(lifecycle.markers),
  larger_than: bytes(lifecycle.larger),
  smaller_than: bytes(lifecycle.smaller),
  tags: tagPairs,
};

const lifecycleRule = together(
  record({
    id: text(lifecycle.id, { required: true, maxLength: 255 }),
    prefix: text(lifecycle.prefix),
    days: number(lifecycle.days),
    noncurrent_days: number(lifecycle.noncurrentDays),
    upload_days: number(lifecycle.uploadDays),
    is_disabled: check(lifecycle.disabled),
  }),
  folded(lifecycle.rare, record(RARE_PARTS), (rule) => Object.keys(RARE_PARTS).some((name) => name in rule)),
);

const eventRule = (webhooks) => record({
  webhook: webhooks.length ? choice(events.webhook, webhooks.map((name) => [name, name])) : text(events.webhook, { required: true }),
  on: several(events.on, events.kinds),
  prefix: text(events.prefix),
  suffix: text(events.suffix),
  id: text(events.id),
});

function tagsOf(pairs) {
  const result = Object.fromEntries(pairs ?? []);
  if (pairs && Object.keys(result).length < pairs.length) throw new Error(tags.repeated);
  return pairs && result;
}

/** @type {import('./view.js').Form[]} */
export const ruleForms = [{
  ...lifecycle.form,
  names: ['lifecycle'],
  summary: (values) => values.lifecycle?.map((rule) => lifecycle.summary(rule, exactSize)) ?? [lifecycle.none],
  field: () => record({ lifecycle: list(lifecycle.rule, lifecycleRule, {}) }),
}, {
  ...events.form,
  names: ['events'],
  summary: (values) => values.events?.map(events.summary) ?? [events.none],
  field: (_, { webhooks }) => record({ events: list(events.rule, eventRule(webhooks), { webhook: webhooks[0], on: ['s3:ObjectCreated:*'] }) }),
}, {
  ...tags.form,
  names: ['tags'],
  summary: (values) => (values.tags ? Object.entries(values.tags).map((pair) => pair.join(': ')) : [tags.none]),
  field: () => record({ tags: reshaped(tagPairs, (stored) => stored && Object.entries(stored), tagsOf) }),
}];
