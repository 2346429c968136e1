import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { Image, KINDS, type Kind } from './format.js';
import { Totals } from './totals.js';
import { warnOnce } from './warn.js';
import { Writer } from './writer.js';

/** The files in PROMETHEUS_MULTIPROC_DIR: those that this thread writes, and the totals of all of them. */
export class Directory {
  readonly writers: Record<Kind, Writer>;
  readonly totals = byKind((kind) => new Totals(kind));
  readonly #path: string;
  #wasRead = false;

  constructor(path: string) {
    this.#path = path;
    this.writers = byKind((kind) => new Writer(kind, path));
  }

  /** Brings the totals up to date. A file that cannot be read keeps its previous values. */
  refresh(): void {
    for (const kind of KINDS) this.totals[kind].readImage(this.writers[kind].fileName, this.writers[kind].image);

    let names: string[];
    try {
      names = readdirSync(this.#path);
    } catch (error) {
      this.#warnUnreadable(error);
      return;
    }
    let isComplete = true;
    for (const name of names) {
      const kind = KINDS.find((kind) => name.startsWith(`${kind}_`) && name.endsWith('.db'));
      if (!kind || name === this.writers[kind].fileName) continue;
      // If `quipu run` merges files while this process lives, the result repeats counts that the totals already have.
      if (name === `${kind}_restored.db` && (this.#wasRead || this.totals[kind].has(name))) continue;
      if (!this.#read(kind, name)) isComplete = false;
    }
    this.#wasRead ||= isComplete;
  }

  /** Returns false if a later attempt may get more from the file. */
  #read(kind: Kind, name: string): boolean {
    const path = join(this.#path, name);
    let image: Image;
    try {
      image = new Image(readFileSync(path));
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT') this.#warnUnreadable(error);
      return false;
    }
    try {
      this.totals[kind].readImage(name, image);
    } catch (error) {
      warnOnce(
        'damage',
        `${path} is damaged: ${error}. The service's metrics lack the rest of that file. ` +
          'Make sure that no other program writes to the directory.',
      );
    }
    return true;
  }

  #warnUnreadable(error: unknown): void {
    warnOnce(
      'directory',
      `cannot read metrics in ${this.#path}: ${error}. The service's metrics may lack the counts of other processes ` +
        'and earlier runs. Make sure that the directory exists, and that the service can read and write its files.',
    );
  }
}

function byKind<T>(create: (kind: Kind) => T): Record<Kind, T> {
  return { counter: create('counter'), histogram: create('histogram'), summary: create('summary') };
}
