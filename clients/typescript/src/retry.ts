// The retry loop of every HTTP call, and the rules for outcomes.
import { invalid, NotAppliedError, type Outcome, UnknownOutcomeError } from './errors.js';
import { Failure, type Route } from './routes.js';
import { Dispatcher } from './sharing.js';
import { backoffMs, checkTimeout, DEFAULT_ATTEMPT_TIMEOUT_MS, DEFAULT_TIMEOUT_MS, wait } from './time.js';
import { type Reply, Transport } from './transport.js';
import type { CallOptions, ClientOptions } from './types.js';

const DEFAULT_ADDRESS = 'http://127.0.0.1:8080';

/** An operation, event or quota request, and what its attempts have shown so far. */
export class Entry<T> {
  #result: T | Failure | undefined;
  /** Never cleared by a refusal, because a delayed attempt can still be applied after it. */
  #maybeApplied = false;

  /** A write must have an ID, and a read must not. */
  constructor(
    readonly json: string,
    readonly id?: string,
  ) {}

  get isWrite(): boolean {
    return this.id !== undefined;
  }

  get succeeded(): boolean {
    return this.#result !== undefined && !(this.#result instanceof Failure);
  }

  record(result: T | Failure | undefined, maybeApplied = false): void {
    const kind = result instanceof Failure ? result.kind : undefined;
    if (maybeApplied || kind === 'unknown') this.#maybeApplied = true;
    // An earlier result says more than a missing reply or a failure to connect.
    if (result === undefined || (kind === 'unreachable' && this.#result !== undefined)) return;
    this.#result = result;
  }

  outcome(signal?: AbortSignal): Outcome<T> {
    const { id } = this;
    const result = this.#result;
    if (result !== undefined && !(result instanceof Failure)) return { outcome: 'applied', id, result };
    const failure = result as Failure | undefined;
    const error = signal?.aborted
      ? new NotAppliedError('canceled', 'the call was canceled', { cause: signal.reason })
      : (failure?.error ?? new NotAppliedError('deadline', 'the call timed out'));
    if (id === undefined || !this.#maybeApplied) return { outcome: 'not_applied', id, error };

    // Only a real refusal may appear as a NotAppliedError, even as a cause.
    const wasRefused = error === failure?.error && failure.kind !== 'unknown';
    const cause = wasRefused ? error : new Error(error.message, { cause: error.cause });
    return { outcome: 'unknown', id, error: new UnknownOutcomeError(id, cause) };
  }
}

export class Retrier {
  readonly #addresses: string[];
  readonly #timeoutMs: number;
  readonly #attemptTimeoutMs: number;
  readonly #dispatcher: Dispatcher;
  /** The index of the address that new calls try first. */
  #current = 0;

  constructor(options: Omit<ClientOptions, 'tenant'>) {
    const { servers = DEFAULT_ADDRESS, timeoutMs, attemptTimeoutMs, token, fetch, ...unknown } = options;
    refuseOptions(unknown);
    this.#addresses = [servers].flat().map(parseAddress);
    if (this.#addresses.length === 0) throw invalid('servers', 'must not be empty');
    this.#timeoutMs = checkTimeout('timeoutMs', timeoutMs ?? DEFAULT_TIMEOUT_MS);
    this.#attemptTimeoutMs = checkTimeout('attemptTimeoutMs', attemptTimeoutMs ?? DEFAULT_ATTEMPT_TIMEOUT_MS);
    this.#dispatcher = new Dispatcher(new Transport(token, fetch));
  }

  /** Sends the entries until each has a final result, or the call times out or is canceled. */
  async run<T>(route: Route<T>, entries: Entry<T>[], options: CallOptions): Promise<void> {
    const { signal, timeoutMs = this.#timeoutMs, ...unknown } = options;
    refuseOptions(unknown);
    if (signal && !signal.addEventListener) throw invalid('signal', 'must be an AbortSignal');
    const deadline = performance.now() + checkTimeout('timeoutMs', timeoutMs);
    const misconfigured = new Set<number>();
    let pending = entries;
    let alone = !entries.some((entry) => entry.isWrite); // reads need not wait for the commits of other calls
    let index = this.#current;
    let failures = 0;

    while (pending.length > 0 && !signal?.aborted) {
      const remainingMs = deadline - performance.now();
      if (remainingMs <= 0) return;
      const json = pending.map((entry) => entry.json);
      const attempt = this.#dispatcher.start(this.#addresses[index] as string, route, json, alone);
      const reply = await wait(Math.min(this.#attemptTimeoutMs, remainingMs), signal, attempt.reply);

      if (!reply) {
        attempt.leave();
        for (const entry of pending) entry.record(undefined, attempt.state !== 'waiting');
      } else if (attempt.state === 'shared' && mayConcernAnotherCall(reply)) {
        for (const entry of pending) entry.record(undefined, reply.retried);
        alone = true;
        continue;
      } else {
        const { results, retried } = reply;
        for (const [i, entry] of pending.entries()) {
          entry.record(results instanceof Failure ? results : results[i], retried);
        }
        if (results instanceof Failure && results.kind === 'misconfigured') misconfigured.add(index);
        if (!isRetryable(reply) || misconfigured.size === this.#addresses.length) return;
        pending = pending.filter((entry) => !(entry.isWrite && entry.succeeded));
      }

      // Also move on after a cancellation, or callers with short deadlines would never leave a node that hangs.
      index = this.#nextAddress(index);
      if (!reply && remainingMs <= this.#attemptTimeoutMs) return; // a timer can fire just before the deadline
      failures++;
      if (failures % this.#addresses.length === 0) {
        const delay = backoffMs(failures / this.#addresses.length, reply?.retryAfterMs);
        if (performance.now() + delay >= deadline) return;
        await wait(delay, signal);
      }
    }
  }

  #nextAddress(failed: number): number {
    const next = (failed + 1) % this.#addresses.length;
    if (this.#current === failed) this.#current = next;
    return next;
  }
}

function isRetryable({ results }: Reply<unknown>): boolean {
  return [results].flat().some((result) => result instanceof Failure && result.kind !== 'refused');
}

/** Reports whether a request was refused as a whole, which one malformed entry can cause. */
function mayConcernAnotherCall({ results, status = 0 }: Reply<unknown>): boolean {
  return results instanceof Failure && results.kind !== 'unknown' && status >= 400 && status < 500 && status !== 429;
}

/** Fails if any option is set. Ignoring a misspelled ID or tenant would cause a wrong count. */
export function refuseOptions(options: object): void {
  for (const [name, value] of Object.entries(options)) {
    if (value !== undefined) throw invalid(name, 'is not an option here');
  }
}

function parseAddress(server: string): string {
  const address = /^[^/]+:\d+$/.test(server) ? `http://${server}` : server;
  const url = URL.canParse(address) ? new URL(address) : undefined;
  if (!url || !/^https?:$/.test(url.protocol) || url.href !== url.origin + url.pathname) {
    // The address is not quoted, because it may contain a password.
    throw invalid('servers', `must be host:port or URLs such as ${DEFAULT_ADDRESS}, without credentials or a query`);
  }
  return url.href.replace(/\/$/, '');
}
