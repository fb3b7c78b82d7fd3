// Formats numbers, times and record contents for display.

const integers = new Intl.NumberFormat('en-US');
const approximations = new Intl.NumberFormat('en-US', { notation: 'compact', maximumSignificantDigits: 3 });
const strictUtf8 = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

/** The placeholder for a value that is not known. */
export const UNKNOWN = '–';

/** The deepest indentation of formatted JSON. It keeps the size of the output linear in that of the input. */
const MAX_JSON_INDENT = 16;

const orUnknown = (format) => (value) => (value === undefined ? UNKNOWN : format(value));

export const formatCount = orUnknown((count) => integers.format(count));
export const formatRate = orUnknown((rate) => approximations.format(rate < 10 ? rate.toFixed(1) : Math.round(rate)));
export const pluralize = (count, noun) => `${formatCount(count)} ${noun}${Number(count) === 1 ? '' : 's'}`;
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** Turns Kafka's name for a state, such as "PreparingRebalance", into words. */
export const formatState = (state) => capitalize(state.replace(/\B[A-Z]/g, ' $&').toLowerCase());

export const formatBytes = orUnknown((bytes) => {
  const power = Math.min(5, Math.floor(Math.log2(Math.max(1, Number(bytes))) / 10));
  const scaled = Number(bytes) / 1024 ** power;
  return `${scaled.toFixed(power > 0 && scaled < 100 ? 1 : 0)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'][power]}`;
});

export const formatDuration = orUnknown((duration) => {
  const ms = Number(duration);
  if (ms < 1_000) return `${Number(ms.toFixed(ms < 10 ? 1 : 0))} ms`;
  if (ms < 120_000) return `${Number((ms / 1_000).toFixed(ms < 10_000 ? 1 : 0))} s`;
  if (ms < 7_200_000) return `${Math.round(ms / 60_000)} min`;
  return ms < 172_800_000 ? `${Math.round(ms / 3_600_000)} h` : `${Math.round(ms / 86_400_000)} days`;
});

/** Formats a time in the browser's time zone, as "2026-01-31 14:02:11.123". A record can have any timestamp. */
export const formatDateTime = orUnknown((ms) => {
  const local = new Date(Number(ms) - new Date(Number(ms)).getTimezoneOffset() * 60_000);
  return Number.isNaN(local.getTime()) ? String(ms) : local.toISOString().slice(0, -1).replace('T', ' ');
});

/** Like `formatDateTime`, but without milliseconds, and without the date if it is today's. */
export const formatTime = orUnknown((ms) => {
  const today = formatDateTime(Date.now()).split(' ')[0];
  return formatDateTime(ms)
    .replace(`${today} `, '')
    .replace(/\.\d+$/, '');
});

/** Adds BigInts, and skips undefined values. */
export const sum = (values) => [...values].reduce((total, value) => total + (value ?? 0n), 0n);

export const encodeText = (text) => new TextEncoder().encode(text);

export function decodeUtf8(bytes) {
  try {
    return strictUtf8.decode(bytes);
  } catch {
    return undefined;
  }
}

export const toBase64 = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''));
export const toHex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join(' ');

export function fromHex(text) {
  const digits = text.replace(/\s/g, '');
  if (!/^([0-9a-f]{2})*$/i.test(digits)) throw new Error('hexadecimal data needs two digits for each byte');
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
}

/** Formats bytes as lines of an offset, 16 bytes in hexadecimal, and their printable characters. */
export function hexDump(bytes) {
  const lines = [];
  for (let offset = 0; offset < bytes.length; offset += 16) {
    const line = bytes.subarray(offset, offset + 16);
    const text = String.fromCharCode(...line).replace(/[^ -~]/g, '.');
    lines.push(`${offset.toString(16).padStart(6, '0')}  ${toHex(line).padEnd(47)}  ${text}`);
  }
  return lines.join('\n');
}

/**
 * Indents a JSON object or array, and returns its tokens as `[kind, text]`. Returns undefined for any other text.
 * Numbers are copied as text, because JavaScript would round those above 2^53.
 */
export function tokenizeJson(text) {
  try {
    if (!(JSON.parse(text) instanceof Object)) return undefined;
  } catch {
    return undefined;
  }
  let depth = 0;
  const newline = (change) => `\n${'  '.repeat(Math.min((depth += change), MAX_JSON_INDENT))}`;
  const tokens = text.matchAll(/("(?:[^"\\]|\\.)*")(\s*:)?|\{\s*\}|\[\s*\]|[{}[\],]|[^\s{}[\],"]+/g);
  return Array.from(tokens, ([token, string, colon]) => {
    if (string) return colon ? ['key', `${string}: `] : ['string', string];
    if (token === '{' || token === '[') return ['punctuation', token + newline(1)];
    if (token === '}' || token === ']') return ['punctuation', newline(-1) + token];
    if (token === ',') return ['punctuation', token + newline(0)];
    return /^[{[]/.test(token) ? ['punctuation', token.replace(/\s/g, '')] : ['literal', token];
  });
}
