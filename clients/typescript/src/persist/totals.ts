// Adds up the files of one kind of metric.
//
// A file's values can come from the disk, from this thread's memory, or from the worker that writes it. Each of these
// can be behind the others, and a file can be deleted. The latest known values of every file are therefore kept, so
// that a total never falls.
import { decodeKey, type Image, type Key, type Kind } from './format.js';
import type { Entry } from './writer.js';

/** The sum of all entries with one key, and of the key's adjustment. */
export interface Total extends Key {
  value: number;
}

/** The entries of a file, by position. */
interface File {
  totals: Total[];
  values: number[];
}

export class Totals {
  readonly #kind: Kind;
  readonly #files = new Map<string, File>();
  readonly #byKey = new Map<string, Total>();
  readonly #byName = new Map<string, Total[]>();
  #isSummed = true;

  constructor(kind: Kind) {
    this.#kind = kind;
  }

  has(fileName: string): boolean {
    return this.#files.has(fileName);
  }

  /** Takes the values of a whole file. If a key is damaged, it takes the values before it and throws. */
  readImage(fileName: string, image: Image): void {
    const file = this.#file(fileName);
    const values: number[] = [];
    try {
      for (const entry of image.entries()) {
        file.totals[values.length] ??= this.#total(image.key(entry));
        values.push(image.value(entry));
      }
    } finally {
      this.#update(file, values);
    }
  }

  /** Takes the values of some of a file's entries. */
  readEntries(fileName: string, entries: Entry[]): void {
    const file = this.#file(fileName);
    const values: number[] = [];
    for (const [index, key, value] of entries) {
      file.totals[index] ??= this.#total(key);
      values[index] = value;
    }
    this.#update(file, values);
  }

  named(name: string): Total[] {
    if (!this.#isSummed) this.#sum();
    return this.#byName.get(name) ?? [];
  }

  #file(name: string): File {
    return this.#files.getOrInsertComputed(name, () => ({ totals: [], values: [] }));
  }

  #total(key: string): Total {
    return this.#byKey.getOrInsertComputed(key, () => {
      const total = { ...decodeKey(this.#kind, key), value: 0 };
      this.#byName.getOrInsert(total.name, []).push(total);
      return total;
    });
  }

  // A sum falls with a negative observation, so only the counts can tell whether the given values are outdated.
  #update(file: File, values: number[]): void {
    const isCount = (index: number) => this.#kind === 'counter' || file.totals[index]?.bound !== undefined;
    const isBehind = values.some((value, index) => value < (file.values[index] ?? 0) && isCount(index));
    values.forEach((value, index) => {
      file.values[index] = isBehind ? Math.max(value, file.values[index] ?? value) : value;
    });
    this.#isSummed = false;
  }

  #sum(): void {
    for (const total of this.#byKey.values()) total.value = total.adjustment;
    for (const { totals, values } of this.#files.values()) {
      totals.forEach((total, index) => {
        total.value += values[index] ?? 0;
      });
    }
    this.#isSummed = true;
  }
}
