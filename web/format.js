// Formats numbers, sizes, times and names for display.
//
// The text is English and needs no `Intl`, whose first use would delay the first screen by a sixth.

const UNITS = ['bytes', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];

export function size(bytes) {
  let unit = 0;
  let number = bytes;
  while (number >= (unit ? 1000 : 1024) && unit < UNITS.length - 1) { number /= 1024; unit += 1; }
  if (unit === 0) return `${bytes} ${bytes === 1 ? 'byte' : 'bytes'}`;
  return `${number >= 100 ? Math.round(number) : number.toFixed(1)} ${UNITS[unit]}`;
}

export const count = (number) => String(number).replace(/\B(?=(\d{3})+$)/g, ',');

/** A length of time, in its largest unit. */
export function span(seconds) {
  if (!Number.isFinite(seconds)) return '';
  if (seconds < 60) return `${Math.max(1, Math.round(seconds))} s`;
  if (seconds < 3600) return `${Math.round(seconds / 60)} min`;
  if (seconds < 86400) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} d`;
}

export function ago(time, now = Date.now()) {
  const seconds = (now - Date.parse(time)) / 1000;
  if (!Number.isFinite(seconds)) return '';
  if (seconds < 5) return 'just now';
  if (seconds < 86400 * 30) return `${span(seconds)} ago`;
  return day(new Date(time));
}

/** Such as "Dec 5, 2026". */
const day = (moment) => moment.toDateString().replace(/^\w+ (\w+) 0?(\d+) /, '$1 $2, ');

const timeOfDay = (moment) => [moment.getHours(), moment.getMinutes(), moment.getSeconds()].map((part) => String(part).padStart(2, '0')).join(':');

export const date = (time) => `${day(new Date(time))}, ${timeOfDay(new Date(time))}`;

/** The time of day, with the date unless that is today. */
export const clock = (time) => (day(new Date(time)) === day(new Date()) ? timeOfDay(new Date(time)) : date(time));

/** The time in a hybrid logical clock timestamp, to the millisecond. Its last four hexadecimal digits are a counter. */
export function stampTime(stamp) {
  const millis = parseInt(stamp.slice(0, -4), 16);
  return `${clock(millis)}.${String(millis % 1000).padStart(3, '0')}`;
}

/** The host and port of a base URL. */
export const host = (address) => address.replace(/^[a-z]+:\/\//i, '');

export const brief = (id) => (id.length > 13 ? `${id.slice(0, 8)}…` : id);

/** A file name on one line: control characters and those that turn the reading direction around are shown, not obeyed. */
export const tame = (name) => name.replace(/[\u0000-\u001f\u007f-\u009f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/g, '\u{fffd}');

/** Whether a text is a GUID as the node writes it. */
export const isId = (text) => /^[0-9a-f]{8}-([0-9a-f]{4}-){3}[0-9a-f]{12}$/.test(text);

/** Whether the writer of a version is the ordered log, which writes for all nodes in a strong bucket. */
export const isLog = (writer) => writer.startsWith('fffffff');

/** Whether a GUID is made from a bucket and a key. */
export const isOfKey = (id) => /^.{14}8.{4}[ab]/.test(id);

/** A key as a path has it. */
export const escaped = (key) => key.split('/').map(encodeURIComponent).join('/');

export const called = (blob) => tame(blob.bucket ? `${blob.bucket}/${blob.key}` : blob.file_name || blob.id);

/** Whether a name is that of a picture. Few browsers show HEIC. */
export const isPicture = (name) => /\.(avif|bmp|gif|hei[cf]|jpe?g|png|svg|webp)$/i.test(name);
