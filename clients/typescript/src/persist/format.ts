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
//
// This package appends a Note to the help text. `quipu run` ignores the help when it exports, so Quipu gets no default
// labels. It keeps keys with different help apart when it merges files, so the notes survive a restart.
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
const NOTE_PREFIX = '\nquipu:';

interface Note {
  defaultLabels?: Labels;
  /** An amount that /metrics adds to the entry's value, but Quipu does not. See Writer.move. */
  adjustment?: number;
  /** Makes the key of an adjustment unique. Otherwise, a merge would keep only one of two equal adjustments. */
  id?: string;
}

/** Everything that the keys of a series contain. */
export interface Description {
  metric: string;
  /** The name of a counter's sample, or the prefix of other samples' names. */
  name: string;
  help: string;
  labels: Labels;
  defaultLabels: Labels;
  /** A histogram's upper bounds in ascending order, without +Inf. Empty for other kinds. */
  bounds: number[];
  /** One amount per entry. */
  adjustments?: { id: string; amounts: number[] };
}

/** What an entry's key means. */
export interface Key {
  /** As in Description. */
  name: string;
  labels: Labels;
  defaultLabels: Labels;
  /** As in Note. */
  adjustment: number;
  /** The upper bound of the observations that the entry counts. A counter and a sum have none. */
  bound?: number;
}

export function encodeKeys(kind: Kind, description: Description): string[] {
  const { metric, name, help, labels, defaultLabels, bounds, adjustments } = description;
  const key = (index: number, suffix: string, more?: Labels) => {
    const note: Note = { defaultLabels, adjustment: adjustments?.amounts[index], id: adjustments?.id };
    const needsNote = adjustments || Object.keys(defaultLabels).length > 0;
    const text = needsNote ? help + NOTE_PREFIX + JSON.stringify(note) : help;
    return JSON.stringify([metric, name + suffix, { ...labels, ...more }, text]);
  };
  if (kind === 'counter') return [key(0, '')];
  if (kind === 'summary') return [key(0, '_sum'), key(1, '_count')];
  return [key(0, '_sum'), ...[...bounds, '+Inf'].map((bound, i) => key(1 + i, '_bucket', { le: `${bound}` }))];
}

/** Throws if the key is not valid. */
export function decodeKey(kind: Kind, key: string): Key {
  const [metric, sample, labels, help] = JSON.parse(key);
  const isValid = [metric, sample, help, ...Object.values(labels)].every((text) => typeof text === 'string');
  if (!isValid) throw new Error(`the key ${key} is not valid`);
  const note = decodeNote(help);
  if (kind === 'counter') return { name: sample, labels, ...note };
  if (sample === `${metric}_sum`) return { name: metric, labels, ...note };
  if (kind === 'summary') return { name: metric, labels, bound: Infinity, ...note };
  const { le, ...others } = labels;
  const bound = le === '+Inf' ? Infinity : Number(le);
  if (Number.isNaN(bound)) throw new Error(`the key ${key} has no valid bound`);
  return { name: metric, labels: others, bound, ...note };
}

function decodeNote(help: string): Pick<Key, 'defaultLabels' | 'adjustment'> {
  const start = help.lastIndexOf(NOTE_PREFIX);
  const note: Note = start < 0 ? {} : JSON.parse(help.slice(start + NOTE_PREFIX.length));
  return { defaultLabels: note.defaultLabels ?? {}, adjustment: note.adjustment ?? 0 };
}

export function includesLabels(all: Labels, some: Labels): boolean {
  return Object.keys(some).every((name) => all[name] === some[name]);
}

export function equalLabels(a: Labels, b: Labels): boolean {
  return includesLabels(a, b) && includesLabels(b, a);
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
