// The forms for who may reach a bucket: public files, the policy, the public access block, and CORS.

import { check, code, lines, list, number, record, reshaped, several, text } from './fields.js';
import { block, cors, policy, publicAccess } from './texts.js';

const BLOCKS = ['block_acls', 'ignore_acls', 'block_policy', 'ignore_policy'];
const METHODS = ['GET', 'HEAD', 'PUT', 'POST', 'DELETE'];

/** The empty prefix stands for the whole bucket. */
const prefixes = reshaped(record({ isWhole: check(publicAccess.whole), folders: lines(publicAccess.folders, { placeholder: 'e.g. images/' }) }),
  (stored) => ({ isWhole: stored?.includes(''), folders: stored?.filter(Boolean) }),
  ({ isWhole, folders = [] }) => (isWhole || folders.length ? [...isWhole ? [''] : [], ...folders] : null));

/** The node needs all four parts of a block. */
const blocks = reshaped(record(Object.fromEntries(BLOCKS.map((name) => [name, check(block[name])]))), (stored) => stored,
  (edited) => (Object.values(edited).some(Boolean) ? { ...Object.fromEntries(BLOCKS.map((name) => [name, false])), ...edited } : null));

const corsRule = record({
  origins: lines(cors.origins, { required: true, placeholder: 'e.g. https://app.example.org' }),
  methods: several(cors.methods, METHODS.map((method) => [method, method])),
  headers: lines(cors.headers, { placeholder: 'e.g. *' }),
  exposed: lines(cors.exposed, { placeholder: 'e.g. ETag' }),
  max_age: number(cors.maxAge, { min: '-1' }),
  id: text(cors.id),
});

/** @type {import('./view.js').Form[]} */
export const accessForms = [{
  ...publicAccess.form,
  names: ['public', 'is_listable', 'allows_public_uploads', 'ignores_acls'],
  summary: (values) => [
    publicAccess.summary(values.public), values.public && values.public_access_block?.ignore_acls && publicAccess.blocked,
    values.is_listable && publicAccess.isListable, values.allows_public_uploads && publicAccess.hasUploads, values.ignores_acls && publicAccess.ignoresAcls,
  ],
  field: () => record({
    public: prefixes, is_listable: check(publicAccess.listable), allows_public_uploads: check(publicAccess.uploads), ignores_acls: check(publicAccess.ignoreAcls),
  }),
  warnings: (before, after, { settings }) => [
    before.public && !after.public && settings.policy && publicAccess.policyRemains,
    after.public && settings.public_access_block?.ignore_acls && publicAccess.blocked,
  ],
}, {
  ...policy.form,
  names: ['policy'],
  summary: (values) => [values.policy ? policy.summary([JSON.parse(values.policy).Statement ?? []].flat().length) : policy.none],
  field: () => record({ policy: code(policy.label) }),
}, {
  ...block.form,
  names: ['public_access_block'],
  summary({ public_access_block: stored }) {
    const active = BLOCKS.filter((name) => stored?.[name]);
    return active.length ? active.map((name) => `${block[name]}.`) : [block.none];
  },
  field: () => record({ public_access_block: blocks }),
}, {
  ...cors.form,
  names: ['cors'],
  summary: (values) => values.cors?.map(cors.summary) ?? [cors.none],
  field: () => record({ cors: list(cors.rule, corsRule, { methods: ['GET', 'HEAD'] }) }),
}];
