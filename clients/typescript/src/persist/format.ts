// The multiprocess format of Prometheus's Python client. Each process has one file per kind of metric:
//
//   file:  bytes used (uint32) | 4 bytes of padding | entries
//   entry: key length (uint32) | key | 1 to 8 spaces that align it to 8 bytes | value (float64) | unused time (float64)
//
// Numbers have the machine's byte order. A key is the JSON array [metric, sample, labels, help]. Entries are only
// appended, and "bytes used" is raised after they are complete.
//
// A counter's series has one entry. A summary's has a sum and a count. A histogram's has a sum, and then one entry per
// bucket with +Inf last. Buckets are not cumulative, and there is no entry for the count.
import { endianness } from 'node:os';
import type { GivenLabels } from './client.js';

export const KINDS = ['counter', 'histogram', 'summary'] as const;
export type Kind = (typeof KINDS)[number];
export type Labels = Record<string, string>;

export const HEADER_BYTES = 8;
const LENGTH_BYTES = 4;
export const VALUE_BYTES = 8;
const TIME_BYTES = 8;
const LITTLE_ENDIAN = endianness() === 'LE';

/** Everything that the keys of a series contain. */
export interface Description {
  metric: string;
  /** The name of a counter's sample, or the prefix of other samples' names. */
  name: string;
  help: string;
  labels: Labels;
  /** A histogram's upper bounds in ascending order, without +Inf. Empty for other kinds. */
  bounds: number[];
}

/** What an entry's key means. */
export interface Key {
  /** As in Description. */
  name: string;
  labels: Labels;
  /** The upper bound of the observations that the entry counts. A counter and a sum have none. */
  bound?: number;
}

export function encodeKeys(kind: Kind, { metric, name, help, labels, bounds }: Description): string[] {
  const key = (suffix: string, more?: Labels) => JSON.stringify([metric, name + suffix, { ...labels, ...more }, help]);
  if (kind === 'counter') return [key('')];
  if (kind === 'summary') return [key('_sum'), key('_count')];
  return [key('_sum'), ...[...bounds, '+Inf'].map((bound) => key('_bucket', { le: `${bound}` }))];
}

/** Throws if the key is not valid. */
export function decodeKey(kind: Kind, key: string): Key {
  const [metric, sample, labels] = JSON.parse(key);
  const isValid = [metric, sample, ...Object.values(labels)].every((text) => typeof text === 'string');
  if (!isValid) throw new Error(`the key ${key} is not valid`);
  if (kind === 'counter') return { name: sample, labels };
  if (sample === `${metric}_sum`) return { name: metric, labels };
  if (kind === 'summary') return { name: metric, labels, bound: Infinity };
  const { le, ...others } = labels;
  const bound = le === '+Inf' ? Infinity : Number(le);
  if (Number.isNaN(bound)) throw new Error(`the key ${key} has no valid bound`);
  return { name: metric, labels: others, bound };
}

/** Converts the values of labels as the client's text does, but leaves out those that are undefined. */
export function stringLabels(given: GivenLabels, names = Object.keys(given)): Labels {
  const defined = names.filter((name) => given[name] !== undefined);
  return Object.fromEntries(defined.map((name) => [name, `${given[name]}`.toWellFormed()]));
}

/** The bytes of a file. */
export class Image {
  readonly bytes: Buffer;
  readonly #view: DataView;

  constructor(bytes: Buffer) {
    this.bytes = bytes;
    this.#view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  }

  static entryBytes(keyBytes: number): number {
    const paddedKeyEnd = (Math.floor((LENGTH_BYTES + keyBytes) / VALUE_BYTES) + 1) * VALUE_BYTES;
    return paddedKeyEnd + VALUE_BYTES + TIME_BYTES;
  }

  get used(): number {
    return this.bytes.length < HEADER_BYTES ? 0 : this.#view.getUint32(0, LITTLE_ENDIAN);
  }

  set used(bytes: number) {
    this.#view.setUint32(0, bytes, LITTLE_ENDIAN);
  }

  /** Yields the offset of each entry. A file that grew while it was read may end within an entry, which is left out. */
  *entries(): Generator<number> {
    const end = Math.min(this.used, this.bytes.length);
    for (let entry = HEADER_BYTES; entry + LENGTH_BYTES <= end && this.#end(entry) <= end; entry = this.#end(entry)) {
      yield entry;
    }
  }

  /** Adds an entry with the value 0, and returns its offset. There must be room for it. */
  append(key: string): number {
    const entry = this.used;
    const keyBytes = this.bytes.write(key, entry + LENGTH_BYTES);
    this.#view.setUint32(entry, keyBytes, LITTLE_ENDIAN);
    this.bytes.fill(' ', entry + LENGTH_BYTES + keyBytes, this.valueOffset(entry));
    this.used = this.#end(entry);
    return entry;
  }

  key(entry: number): string {
    return this.bytes.toString('utf8', entry + LENGTH_BYTES, entry + LENGTH_BYTES + this.#keyBytes(entry));
  }

  value(entry: number): number {
    return this.#view.getFloat64(this.valueOffset(entry), LITTLE_ENDIAN);
  }

  add(entry: number, amount: number): void {
    this.#view.setFloat64(this.valueOffset(entry), this.value(entry) + amount, LITTLE_ENDIAN);
  }

  valueOffset(entry: number): number {
    return this.#end(entry) - TIME_BYTES - VALUE_BYTES;
  }

  #keyBytes(entry: number): number {
    return this.#view.getUint32(entry, LITTLE_ENDIAN);
  }

  #end(entry: number): number {
    return entry + Image.entryBytes(this.#keyBytes(entry));
  }
}
