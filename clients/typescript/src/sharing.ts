// Lets concurrent calls share requests. An attempt joins the queue of its address, tenant and route. It is sent at once
// unless that queue already has MAX_IN_FLIGHT requests. The waiting attempts leave together when a request ends, when
// they fill a request, or after MAX_WAIT_MS.
//
// This layer knows nothing about retries or deadlines. Each call handles those for itself, in retry.ts.
import type { Address } from './address.js';
import { Failure, type Route } from './routes.js';
import type { Reply, Transport } from './transport.js';

const MAX_IN_FLIGHT = 2;
const MAX_ENTRIES = 100; // the limit of a quota batch
// A proxy retries only requests that fit in its buffer. The JSON around the entries takes up to 16 bytes.
const MAX_BYTES = 32 * 1024 - 16;
// Requests to a hung node must not hold up the calls that a proxy would send to another node.
const MAX_WAIT_MS = 100;

/** One call's part of a request. */
export class Attempt<T> {
  readonly bytes: number;
  readonly reply: Promise<Reply<T>>;
  resolve!: (reply: Reply<T>) => void;
  state: 'waiting' | 'sent alone' | 'shared' = 'waiting';
  /** Gives up on the reply. An attempt that is still waiting will never be sent. */
  leave = () => {};

  constructor(readonly entries: string[]) {
    this.bytes = entries.reduce((sum, entry) => sum + Buffer.byteLength(entry) + 1, 0);
    this.reply = new Promise((resolve) => {
      this.resolve = resolve;
    });
  }
}

interface Queue<T> {
  waiting: Set<Attempt<T>>;
  inFlight: number;
  timer?: NodeJS.Timeout | undefined;
}

export class Dispatcher {
  readonly #transport: Transport;
  /** Holds a queue only while it has requests in flight. */
  readonly #queues = new Map<string, unknown>();

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  start<T>(address: Address, route: Route<T>, entries: string[], alone: boolean): Attempt<T> {
    const attempt = new Attempt<T>(entries);
    if (alone || !route.shareKey || !fits([attempt])) {
      void this.#send(address, route, [attempt]);
    } else {
      this.#enqueue(address, route, attempt);
    }
    return attempt;
  }

  #enqueue<T>(address: Address, route: Route<T>, attempt: Attempt<T>): void {
    const key = `${address.url} ${route.shareKey}`;
    const queue = (this.#queues.get(key) ?? { waiting: new Set(), inFlight: 0 }) as Queue<T>; // the key determines T
    this.#queues.set(key, queue);

    const flush = () => {
      clearTimeout(queue.timer);
      queue.timer = undefined;
      if (queue.waiting.size === 0) return;
      const group = [...queue.waiting];
      queue.waiting.clear();
      queue.inFlight++;
      void this.#send(address, route, group).then(() => {
        queue.inFlight--;
        flush();
        if (queue.inFlight === 0) this.#queues.delete(key);
      });
    };

    if (!fits([...queue.waiting, attempt])) flush();
    queue.waiting.add(attempt);
    attempt.leave = () => queue.waiting.delete(attempt);
    if (queue.inFlight < MAX_IN_FLIGHT) flush();
    else queue.timer ??= setTimeout(flush, MAX_WAIT_MS);
  }

  async #send<T>(address: Address, route: Route<T>, group: Attempt<T>[]): Promise<void> {
    const controller = new AbortController();
    let remaining = group.length;
    for (const attempt of group) {
      attempt.state = group.length > 1 ? 'shared' : 'sent alone';
      attempt.leave = () => {
        remaining--;
        if (remaining === 0) controller.abort();
      };
    }
    const entries = group.flatMap((attempt) => attempt.entries);
    const reply = await this.#transport.send(address, route, entries, controller.signal);
    for (const attempt of group) {
      const results =
        reply.results instanceof Failure ? reply.results : reply.results.splice(0, attempt.entries.length);
      attempt.resolve({ ...reply, results });
    }
  }
}

function fits<T>(group: Attempt<T>[]): boolean {
  const entries = group.reduce((sum, attempt) => sum + attempt.entries.length, 0);
  const bytes = group.reduce((sum, attempt) => sum + attempt.bytes, 0);
  return entries <= MAX_ENTRIES && bytes <= MAX_BYTES;
}
