// The forms for how a bucket keeps its files: versions, the trash, locks, the quota, encryption, compression and consistency.

import { bytes, check, choice, exactSize, isSame, number, record, reshaped, text, together } from './fields.js';
import { compression, consistency, encryption, lock, quota, trash, versions } from './texts.js';

/** The lifecycle rule that `bucket set --keep-versions` maintains, without its days. */
const KEEP_VERSIONS = { id: 'keep-versions', removes_markers: true };

const keepRule = (rules) => rules?.find((rule) => rule.id === KEEP_VERSIONS.id);

/** A rule of that name with further parts is left to the form for the lifecycle. */
const isPlain = (rule) => !rule || Object.keys(rule).every((name) => name in KEEP_VERSIONS || name === 'noncurrent_days');

const keptDays = reshaped(number(versions.days), (rules) => keepRule(rules)?.noncurrent_days, (days, rules) => {
  const others = (rules ?? []).filter((rule) => rule !== keepRule(rules));
  return days ? [...others, { ...KEEP_VERSIONS, ...keepRule(rules), noncurrent_days: days }] : others;
});

/** `lock` is null, or has a default retention, which may be null. As in S3, a bucket never loses it. */
function lockField(isOn) {
  const retention = record({ mode: choice(lock.mode, lock.modes), amount: number(lock.amount, { max: '36500' }), unit: choice(lock.unit, lock.units) });
  function split(stored) {
    const { mode = null, period = { days: null } } = stored?.default_retention ?? {};
    const [[unit, amount]] = Object.entries(period);
    return { isOn, mode, amount, unit };
  }
  function join({ isOn: isWanted, mode, amount, unit }, stored) {
    if (mode && !isWanted) throw new Error(lock.needsLock);
    if (mode && !amount) throw new Error(lock.needsPeriod);
    if (!mode && amount && !stored?.default_retention) throw new Error(lock.needsMode);
    return isWanted ? { ...stored, default_retention: mode ? { ...stored?.default_retention, mode, period: { [unit]: amount } } : null } : null;
  }
  return reshaped(isOn ? retention : together(record({ isOn: check(lock.enable) }), retention), split, join);
}

/** @type {import('./view.js').Form[]} */
export const storageForms = [{
  ...versions.form,
  names: ['versioning', 'lifecycle'],
  summary(values) {
    const rule = keepRule(values.lifecycle);
    return [versions.states[values.versioning ?? 'off'], values.versioning && rule?.noncurrent_days && isPlain(rule) && versions.kept(rule.noncurrent_days)];
  },
  field: (values) => record({
    versioning: choice(versions.label, values.versioning ? versions.later : versions.first),
    ...isPlain(keepRule(values.lifecycle)) && { lifecycle: keptDays },
  }),
  warnings: (before, after) => [!before.versioning && after.versioning && versions.forGood],
}, {
  ...trash.form,
  names: ['trash'],
  summary: (values, state) => [trash.summary(values.trash ?? state.default_trash), !values.trash && trash.inherited],
  field: (_, state) => record({ trash: text(trash.label(state.default_trash), { pattern: 'off|[0-9]+[mhd]', title: trash.shape }) }),
}, {
  ...lock.form,
  names: ['lock', 'max_retention_days'],
  summary: (values) => [values.lock ? lock.summary(values.lock.default_retention) : lock.none, values.max_retention_days && lock.limited(values.max_retention_days)],
  field: (values) => record({ lock: lockField(Boolean(values.lock)), max_retention_days: number(lock.limit, { max: '36500' }) }),
  warnings(before, after, { settings }) {
    const retention = after.lock?.default_retention;
    return [
      !before.lock && after.lock && (settings.versioning === 'enabled' ? lock.forGood : lock.needsVersions),
      retention && !isSame(retention, before.lock?.default_retention) && lock.effect(retention),
    ];
  },
}, {
  ...quota.form,
  names: ['max_bytes', 'max_objects'],
  summary: ({ max_bytes: most, max_objects: files }, { bucket }) => [
    most !== null && quota.most(exactSize(most)), files !== null && quota.mostFiles(files), most === null && files === null && quota.none,
    bucket.usage && quota.used(bucket.usage),
  ],
  field: () => record({ max_bytes: bytes(quota.bytes, { placeholder: 'e.g. 10 GiB' }), max_objects: number(quota.files, { min: '0' }) }),
  warnings(_, after, { bucket: { usage } }) {
    const isFull = usage && (usage.bytes + usage.unfinished_bytes >= (after.max_bytes ?? Infinity) || usage.objects >= (after.max_objects ?? Infinity));
    return [isFull && `${quota.used(usage)} ${quota.full}`];
  },
}, {
  ...encryption.form,
  names: ['encryption'],
  summary: (values, state) => [encryption.summary(values.encryption ?? state.default_encryption), values.encryption === null && encryption.inherited],
  field: (_, state) => record({ encryption: choice(encryption.label, encryption.choices(state.default_encryption)) }),
  warnings: (before, after, state) => [!(before.encryption ?? state.default_encryption) && (after.encryption ?? state.default_encryption) && encryption.begins],
}, {
  ...compression.form,
  names: ['is_uncompressed'],
  summary: (values) => [values.is_uncompressed ? compression.off : compression.on],
  field: () => record({ is_uncompressed: choice(compression.label, compression.choices) }),
  warnings: (before, after) => [!before.is_uncompressed && after.is_uncompressed && compression.ends],
}, {
  ...consistency.form,
  names: ['is_eventual'],
  summary: (_, { bucket }) => [consistency[bucket.consistency]],
  field: () => record({ is_eventual: choice(consistency.label, consistency.choices) }),
  warnings: (before, after) => [!before.is_eventual && after.is_eventual && consistency.weakens, before.is_eventual && !after.is_eventual && consistency.strengthens],
}];
