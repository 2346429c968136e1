// Runs small services with quipu-client/persist in child processes, and reads what they leave behind.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { PACKAGE, tempDir } from './helpers.js';
import type { Context } from './service-main.js';

export { type Context, samples } from './service-main.js';

export const CLIENTS = ['prom-client', '@prometheus-io/client'];
export const PRELOAD = ['--require', 'quipu-client/persist'];

export interface Outcome<T> {
  result: T;
  /** The message of each warning. */
  warnings: string[];
}

const root = tempDir();
let services = 0;

export class Service {
  readonly cwd = join(root, `${services++}`);
  readonly directory = join(this.cwd, 'metrics');
  env: NodeJS.ProcessEnv = { PROMETHEUS_MULTIPROC_DIR: this.directory };
  readonly #client: string;
  #runs = 0;

  constructor(client = 'prom-client') {
    this.#client = client;
    mkdirSync(this.directory, { recursive: true });
    mkdirSync(join(this.cwd, 'node_modules/@prometheus-io'), { recursive: true });
    symlinkSync(PACKAGE, join(this.cwd, 'node_modules/quipu-client'));
    for (const name of CLIENTS) symlinkSync(join(PACKAGE, 'node_modules', name), join(this.cwd, 'node_modules', name));
  }

  /**
   * Runs a function in a new process, which is killed with SIGKILL when it returns. The process gets only the source of
   * the function, which therefore cannot use the variables around it.
   */
  async run<T>(main: (context: Context) => T): Promise<Outcome<Awaited<T>>> {
    const file = `run${this.#runs}.cjs`;
    const harness = JSON.stringify(join(__dirname, 'service-main.js'));
    this.write(file, `require(${harness}).start(require('${this.#client}'), ${this.#runs++}, ${main});`);
    const { result, warnings } = await this.node([...PRELOAD, file], 'SIGKILL');
    return { result: JSON.parse(result), warnings };
  }

  /** Runs Node.js, which must end with the given signal or exit code. The result is its output. */
  async node(args: string[], end: string | number = 0): Promise<Outcome<string>> {
    const child = spawn(process.execPath, args, { cwd: this.cwd, env: this.env, timeout: 60_000 });
    const [result, log, [code, signal]] = await Promise.all([
      text(child.stdout),
      text(child.stderr),
      once(child, 'exit'),
    ]);
    assert.equal(signal ?? code, end, log);
    return { result, warnings: [...log.matchAll(/^\(node:\d+\) (.*)/gm)].map((match) => match[1] as string) };
  }

  write(file: string, content: string | Buffer): void {
    mkdirSync(join(this.cwd, file, '..'), { recursive: true });
    writeFileSync(join(this.cwd, file), content);
  }

  /** Returns the sum of the files' entries by sample, such as `jobs_total{queue="mail"}`. */
  saved(): Record<string, number> {
    const sums: Record<string, number> = {};
    for (const file of readdirSync(this.directory)) {
      const entries = decodeFile(readFileSync(join(this.directory, file)));
      assert.equal(new Set(entries.map(([key]) => JSON.stringify(key))).size, entries.length, 'a key is repeated');
      for (const [[, sample, labels], value] of entries) {
        const pairs = Object.entries(labels).map(([name, value]) => `${name}=${JSON.stringify(value)}`);
        const name = pairs.length > 0 ? `${sample}{${pairs}}` : sample;
        sums[name] = (sums[name] ?? 0) + value;
      }
    }
    return sums;
  }
}

export type FileEntry = [key: [metric: string, sample: string, labels: Record<string, string>, help: string], number];

// These two functions share no code with the package, so that they check its format.
export function decodeFile(data: Buffer): FileEntry[] {
  const entries: FileEntry[] = [];
  for (let at = 8; at < data.readUInt32LE(0); at += 16) {
    const length = data.readUInt32LE(at);
    const key = JSON.parse(data.toString('utf8', at + 4, at + 4 + length));
    at += 4 + length + (8 - ((length + 4) % 8));
    entries.push([key, data.readDoubleLE(at)]);
  }
  return entries;
}

export function encodeFile(entries: [key: unknown, value: number][]): Buffer {
  const parts = entries.flatMap(([key, value]) => {
    const json = Buffer.from(JSON.stringify(key));
    const padding = Buffer.alloc(8 - ((json.length + 4) % 8), ' ');
    return [
      Buffer.from(Uint32Array.of(json.length).buffer),
      json,
      padding,
      Buffer.from(Float64Array.of(value, 0).buffer),
    ];
  });
  const data = Buffer.concat([Buffer.alloc(8), ...parts]);
  data.writeUInt32LE(data.length);
  return data;
}
