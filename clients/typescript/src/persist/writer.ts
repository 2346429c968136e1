// Writes this thread's file for one kind of metric.
//
// The counts live in an image of the file, from which each change is copied to the file. While the directory fails, the
// image keeps counting. It holds totals and not increments, so a write can be repeated without counting twice.
import { randomBytes } from 'node:crypto';
import { openSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { type Description, encodeKeys, HEADER_BYTES, Image, type Kind, VALUE_BYTES } from './format.js';
import { warnOnce } from './warn.js';

/** While writes fail, this is the time between attempts. Every increment makes one too. */
const RETRY_INTERVAL_MS = 250;

/** The place of a series in the file. */
interface Location {
  /** The position of its first entry among those of the file. */
  index: number;
  /** The offsets of its entries: the value or sum, and then the counts. */
  entries: number[];
}

/** A series as one metric sees it. Other metrics with the same name may count in the same entries. */
export interface Series extends Location {
  description: Description;
  /** What this metric has added to each entry. */
  added: Float64Array;
}

/** An entry of a file, with its position. */
export type Entry = [index: number, key: string, value: number];

export class Writer {
  /** The random part makes the name unique among threads, and among processes with the same ID. */
  readonly fileName: string;
  image = new Image(Buffer.alloc(HEADER_BYTES));

  readonly #kind: Kind;
  readonly #directory: string;
  /** The series by name and labels. Metrics with the same name share them, so that no key is in the file twice. */
  readonly #series = new Map<string, Map<string, Location>>();
  #entryCount = 0;

  /** Is never closed or replaced. `quipu run` still reads a deleted file, so a second file would count twice. */
  #fd: number | undefined;
  /** The bytes of the image that the file has. */
  #written = HEADER_BYTES;
  /** The value of "bytes used" in the file. */
  #published = HEADER_BYTES;
  /** The range of the image in which values have changed since they were written. */
  #changedFrom = Infinity;
  #changedTo = 0;
  #retryTimer: NodeJS.Timeout | undefined;

  constructor(kind: Kind, directory: string) {
    this.fileName = `${kind}_${process.pid}_${randomId()}.db`;
    this.image.used = HEADER_BYTES;
    this.#kind = kind;
    this.#directory = directory;
  }

  /** Finds or adds a series. A new one reaches the file with the next call of save or record. */
  series(description: Description): Series {
    const { name, labels, defaultLabels, adjustments } = description;
    const id = JSON.stringify([Object.entries(labels).sort(), Object.entries(defaultLabels).sort(), adjustments?.id]);
    const byLabels = this.#series.getOrInsertComputed(name, () => new Map());
    const { index, entries } = byLabels.getOrInsertComputed(id, () => {
      const index = this.#entryCount;
      return { index, entries: encodeKeys(this.#kind, description).map((key) => this.#append(key)) };
    });
    return { index, entries, description, added: new Float64Array(entries.length) };
  }

  /**
   * Moves a metric's counts to a new series that differs only in its default labels. The move reaches the file with the
   * next call of save or record.
   *
   * The values must stay where they are, because `quipu run` could read them halfway through and count them twice. So
   * this adds entries with the value 0, whose keys tell /metrics to subtract from one series and add to the other.
   */
  move(from: Series, to: Series): void {
    if (from.added.every((amount) => amount === 0)) return;
    const adjust = ({ description }: Series, amounts: number[]) =>
      this.series({ ...description, adjustments: { id: randomId(), amounts } });
    const amounts = [...from.added];
    const negated = amounts.map((amount) => -amount);
    adjust(from, negated);
    adjust(to, amounts);
    to.added.set(amounts);
  }

  /** Returns the entries of all series with a name. */
  entries(name: string): Entry[] {
    return [...(this.#series.get(name)?.values() ?? [])].flatMap((series) =>
      series.entries.map((entry, i): Entry => [series.index + i, this.image.key(entry), this.image.value(entry)]),
    );
  }

  /** Adds an increment or an observation. */
  record(series: Series, value: number): void {
    this.#add(series, 0, value);
    if (this.#kind !== 'counter') {
      const { bounds } = series.description;
      let bucket = 0;
      while (bucket < bounds.length && value > (bounds[bucket] as number)) bucket++;
      this.#add(series, 1 + bucket, 1);
    }
    this.save();
  }

  /** Brings the file up to date. If that fails, it warns and keeps trying. */
  readonly save = (): void => {
    try {
      this.#fd ??= openSync(join(this.#directory, this.fileName), 'wx');
      this.#writeChanges(this.#fd);
      this.#writeNewEntries(this.#fd);
    } catch (error) {
      this.#startRetrying(error);
      return;
    }
    if (this.#retryTimer) this.#stopRetrying();
  };

  #append(key: string): number {
    const needed = this.image.used + Image.entryBytes(Buffer.byteLength(key));
    if (needed > this.image.bytes.length) this.image = new Image(Buffer.concat([this.image.bytes], 2 * needed));
    this.#entryCount++;
    return this.image.append(key);
  }

  #add({ entries, added }: Series, index: number, amount: number): void {
    const entry = entries[index] as number;
    (added[index] as number) += amount;
    this.image.add(entry, amount);
    const offset = this.image.valueOffset(entry);
    if (offset >= this.#written) return;
    this.#changedFrom = Math.min(this.#changedFrom, offset);
    this.#changedTo = Math.max(this.#changedTo, offset + VALUE_BYTES);
  }

  // An observation changes a sum and a count. One system call that also rewrites the bytes between them is faster than
  // two calls.
  #writeChanges(fd: number): void {
    const to = Math.min(this.#changedTo, this.#written);
    while (this.#changedFrom < to) this.#changedFrom += this.#copy(fd, this.#changedFrom, to);
    this.#changedFrom = Infinity;
    this.#changedTo = 0;
  }

  // This comes after the changes, so that the series that the file has keep counting on a full disk.
  #writeNewEntries(fd: number): void {
    const { used } = this.image;
    if (this.#published === used) return;
    while (this.#written < used) this.#written += this.#copy(fd, this.#written, used);
    this.#copy(fd, 0, HEADER_BYTES);
    this.#published = used;
  }

  /** Returns the number of bytes written, which can be too low on a full disk. */
  #copy(fd: number, from: number, to: number): number {
    return writeSync(fd, this.image.bytes, from, to - from, from);
  }

  #startRetrying(error: unknown): void {
    if (this.#retryTimer) return;
    this.#retryTimer = setInterval(this.save, RETRY_INTERVAL_MS).unref();
    process.on('exit', this.save);
    warnOnce(
      'directory',
      `cannot save metrics in ${this.#directory}: ${error}. They count in memory, where a crash loses them, and will ` +
        'be saved when the directory works. Make sure that it exists, is writable and has free space.',
    );
  }

  #stopRetrying(): void {
    clearInterval(this.#retryTimer);
    this.#retryTimer = undefined;
    process.off('exit', this.save);
  }
}

function randomId(): string {
  return randomBytes(8).toString('hex');
}
