// The retry loop of every HTTP call, and the rules for outcomes.
import { Address, DEFAULT_ADDRESS } from './address.js';
import { invalid, NotAppliedError, type Outcome, UnknownOutcomeError } from './errors.js';
import { Failure, type Route } from './routes.js';
import { Dispatcher } from './sharing.js';
import { backoffMs, checkTimeout, DEFAULT_ATTEMPT_TIMEOUT_MS, DEFAULT_TIMEOUT_MS, wait } from './time.js';
import { type Reply, Transport } from './transport.js';
import type { CallOptions, ClientOptions } from './types.js';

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
    const failure = result instanceof Failure ? result : undefined;
    if (maybeApplied || failure?.maybeApplied) this.#maybeApplied = true;
    // An earlier result says more than a missing reply or a failure to connect.
    if (result === undefined || (failure?.kind === 'unreachable' && this.#result !== undefined)) return;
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
    const wasRefused = error === failure?.error && (failure.kind === 'refused' || failure.kind === 'temporary');
    const cause = wasRefused ? error : new Error(error.message, { cause: error.cause });
    return { outcome: 'unknown', id, error: new UnknownOutcomeError(id, cause, failure?.foreignStatus) };
  }
}

export class Retrier {
  readonly #addresses: Address[];
  readonly #timeoutMs: number;
  readonly #attemptTimeoutMs: number;
  readonly #dispatcher: Dispatcher;
  /**
   * Selects the address that calls use, modulo their number. It only grows, so that a late failure
   * cannot move a client that has left an address and returned to it.
   */
  #position = 0;

  constructor(options: Omit<ClientOptions, 'tenant'>) {
    const { servers = DEFAULT_ADDRESS, timeoutMs, attemptTimeoutMs, token, fetch, ...unknown } = options;
    refuseOptions(unknown);
    this.#addresses = [servers].flat().map((server) => new Address(server));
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
    const misconfigured = new Set<Address>();
    const isWrite = entries.some((entry) => entry.isWrite);
    let pending = entries;
    let alone = !isWrite; // reads need not wait for the commits of other calls
    let position = 0;
    let failures = 0;

    while (pending.length > 0 && !signal?.aborted) {
      const remainingMs = deadline - performance.now();
      if (remainingMs <= 0) return;
      let limitMs = Math.min(this.#attemptTimeoutMs, remainingMs);
      if (isWrite && failures === 0 && this.#addresses.length > 1) {
        limitMs = Math.min(limitMs, timeoutMs / 2); // leaves time to learn the outcome elsewhere
      }
      position = Math.max(position, this.#position);
      const address = this.#addresses[position % this.#addresses.length] as Address;
      const json = pending.map((entry) => entry.json);
      const attempt = this.#dispatcher.start(address, route, json, alone);
      const reply = await wait(limitMs, signal, attempt.reply);

      if (!reply) {
        attempt.leave();
        const wasSent = attempt.state !== 'waiting';
        for (const entry of pending) entry.record(undefined, wasSent);
        // A caller that gives up early does not show that the address has failed.
        const waitedInFull = limitMs === this.#attemptTimeoutMs && !signal?.aborted;
        if (wasSent && (waitedInFull || address.isSilent())) this.#moveFrom(position);
        if (limitMs === remainingMs) return; // a timer can fire just before the deadline
      } else {
        const { results, retried } = reply;
        const failure = results instanceof Failure ? results : undefined;
        if (failure?.kind === 'blocked') this.#moveFrom(position);
        if (attempt.state === 'shared' && mayConcernAnotherCall(reply)) {
          for (const entry of pending) entry.record(undefined, retried || failure?.maybeApplied);
          alone = true;
          continue;
        }
        for (const [i, entry] of pending.entries()) {
          entry.record(results instanceof Failure ? results : results[i], retried);
        }
        if (failure?.kind === 'misconfigured') misconfigured.add(address);
        if (!isRetryable(reply) || misconfigured.size === this.#addresses.length) return;
        pending = pending.filter((entry) => !(entry.isWrite && entry.succeeded));
        this.#moveFrom(position);
      }

      position++;
      failures++;
      if (failures % this.#addresses.length === 0) {
        const delay = backoffMs(failures / this.#addresses.length, reply?.retryAfterMs);
        if (performance.now() + delay >= deadline) return;
        await wait(delay, signal);
      }
    }
  }

  /** Moves the client to its next address, unless it is not at this position. */
  #moveFrom(position: number): void {
    if (this.#position === position) this.#position++;
  }
}

function isRetryable({ results }: Reply<unknown>): boolean {
  if (results instanceof Failure) return results.retryable;
  return results.some((result) => result instanceof Failure && result.retryable);
}

/** Reports whether a request was refused as a whole, which one malformed entry can cause. */
function mayConcernAnotherCall({ results, status = 0 }: Reply<unknown>): boolean {
  if (!(results instanceof Failure)) return false;
  if (results.kind === 'blocked') return true;
  return !results.maybeApplied && status >= 400 && status < 500 && status !== 429;
}

/** Fails if any option is set. Ignoring a misspelled ID or tenant would cause a wrong count. */
export function refuseOptions(options: object): void {
  for (const [name, value] of Object.entries(options)) {
    if (value !== undefined) throw invalid(name, 'is not an option here');
  }
}
