// Encodes arguments. It refuses what JSON, URLs or the server would silently change. It also refuses illegal names and
// IDs, for which the server would reject a whole shared request. Other checks are left to the server.
import { randomUUID } from 'node:crypto';
import { inspect } from 'node:util';
import { invalid } from './errors.js';

/** An exact number: a safe integer, a bigint, or a string with up to 18 decimal places, such as `'0.25'`. */
export type Amount = number | bigint | string;

const MAX_NAME_BYTES = 512;
const MAX_PLACES = 18;
const MAX_AMOUNT_LENGTH = 128;
const DECIMAL = /^-?(0|[1-9]\d*)(?:\.(\d+))?(?:e([+-]?\d+))?$/i;
const COUNTED_FIELDS = new Set(['delta', 'value', 'amount']);
const BOUND_FIELDS = new Set(['lower', 'upper', 'limit']);

/** Returns a new request ID, which is a UUIDv7 (RFC 9562). */
export function newId(): string {
  const time = Date.now().toString(16).padStart(12, '0');
  // After the version digit, a UUIDv4 has the same layout.
  return `${time.slice(0, 8)}-${time.slice(8)}-7${randomUUID().slice(15)}`;
}

/** Returns value if it is a legal name, item, or ID of an event or reservation. */
export function checkName(field: string, value: unknown): string {
  if (typeof value !== 'string' || value === '') {
    throw invalid(field, `must be a string that is not empty, not ${inspect(value)}`);
  }
  if (Buffer.byteLength(value) > MAX_NAME_BYTES || /\p{Cc}/u.test(value)) {
    throw invalid(field, `must have at most ${MAX_NAME_BYTES} bytes, and no control characters`);
  }
  return checkText(field, value);
}

/** Returns id if it is a legal ID of an operation. */
export function checkId(id: unknown): string {
  if (typeof id === 'string' && /^[!-~]{1,128}$/.test(id)) return id;
  throw invalid('id', `must be 1 to 128 visible ASCII characters, not ${inspect(id)}`);
}

function checkText(field: string, text: string): string {
  if (!text.isWellFormed()) throw invalid(field, 'has a lone surrogate, which UTF-8 cannot encode');
  return text;
}

export function encodeAmount(field: string, amount: unknown): string {
  if (typeof amount === 'bigint' || Number.isSafeInteger(amount)) return String(amount);
  const match = typeof amount === 'string' && amount.length <= MAX_AMOUNT_LENGTH && DECIMAL.exec(amount);
  if (!match) {
    throw invalid(field, `must be a safe integer, a bigint or a decimal string such as '0.25', not ${inspect(amount)}`);
  }
  const [text, whole = '', fraction = '', exponent = '0'] = match;
  const digits = (whole + fraction).replace(/0+$/, '');
  const places = digits.length - whole.length - Number(exponent);
  if (digits !== '' && places > MAX_PLACES) {
    throw invalid(field, `${text} has more than ${MAX_PLACES} decimal places: round it first`);
  }
  return text;
}

/** Encodes an operation, an event or a quota request. */
export function encodeJson(entry: object): string {
  return JSON.stringify(entry, function (this: unknown, field: string, value: unknown) {
    checkText('a label name', field);
    const isLabel = 'labels' in entry && this === entry.labels;
    // An undefined delta or item is a bug in the caller. JSON would omit it, and the server would count 1.
    const isAmount = COUNTED_FIELDS.has(field) || (BOUND_FIELDS.has(field) && value !== undefined);
    if (isAmount && !isLabel) return encodeAmount(field, value);
    if ((field === 'name' || field === 'item') && !isLabel) return checkName(field, value);
    if (typeof value === 'string') return checkText(field, value);
    if (typeof value === 'bigint' || value instanceof Map) throw invalid(field, `cannot be ${inspect(value)}`);
    return value;
  });
}

/** Encodes a name as one segment of a path. */
export function encodeSegment(field: string, name: string): string {
  if (name === '.' || name === '..') {
    throw invalid(field, `cannot be "${name}" in this call, because fetch removes it from a URL even if it is escaped`);
  }
  return encodeURIComponent(checkName(field, name));
}

export type Query = Record<string, string | number | boolean | Date | string[] | undefined>;

/** Appends a query to a path. It always asks for numbers as strings, because JSON.parse would round them. */
export function withQuery(path: string, query: Query = {}): string {
  const parameters = new URLSearchParams({ int64: 'string' });
  for (const [field, values] of Object.entries(query)) {
    if (values === undefined) continue;
    for (const value of [values].flat()) {
      parameters.append(field, checkText(field, String(value instanceof Date ? value.toJSON() : value)));
    }
  }
  return `${path}?${parameters}`;
}
