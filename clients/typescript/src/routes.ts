// Describes the routes that the client uses, and classifies their responses.
import { withQuery } from './encode.js';
import { EventRejectedError, NotAppliedError, QuotaExceededError } from './errors.js';
import type * as wire from './openapi.js';
import type { AttachedEvent } from './types.js';

const PROBLEM_PREFIX = 'urn:quipu:problem:';

/** Why one attempt failed. */
export class Failure {
  constructor(
    /**
     * - `refused`: not applied, and a retry would fail too.
     * - `temporary`: not applied, but a retry may succeed.
     * - `unreachable`: no connection was made.
     * - `misconfigured`: no connection was made, and waiting will not help.
     * - `unknown`: may have been applied, and a retry may succeed.
     * - `blocked`: may have been applied, and a retry would get the same foreign response.
     */
    readonly kind: 'refused' | 'temporary' | 'unreachable' | 'misconfigured' | 'unknown' | 'blocked',
    /** The error for a call that is known to have changed nothing, such as a read. */
    readonly error: NotAppliedError,
    /** The status of a foreign response: one that is complete, but lacks Quipu's body. */
    readonly foreignStatus?: number,
  ) {}

  get maybeApplied(): boolean {
    return this.kind === 'unknown' || this.kind === 'blocked';
  }

  get retryable(): boolean {
    return this.kind !== 'refused' && this.kind !== 'blocked';
  }
}

/** A route that takes a list of entries, and returns a result for each. Only a POST has several. */
export interface Route<T> {
  method: 'GET' | 'POST' | 'PUT' | 'DELETE';
  /** The path and the query. */
  target: string;
  /** Calls with the same key may share a request. */
  shareKey?: string;
  /** The request ID of a write that does not have it in its body. */
  id?: string | undefined;
  /** Returns the body, given entries that are separated by commas. */
  body: (entries: string) => string;
  /** Extracts the results. It throws if the response has another shape. */
  decode(response: unknown): (T | Failure)[];
}

export function isProblem(body: unknown): body is wire.Problem {
  const type = (body as wire.Problem | null | undefined)?.type;
  return typeof type === 'string' && type.startsWith(PROBLEM_PREFIX);
}

export function decodeProblem(problem: unknown): Failure {
  if (!isProblem(problem)) throw new TypeError('the result is neither a success nor an error');
  const code = problem.type.slice(PROBLEM_PREFIX.length);
  const message = problem.detail ?? problem.title;
  const error =
    code === 'quota-exceeded' && problem.quota
      ? new QuotaExceededError(message, problem.quota, problem)
      : new NotAppliedError(code, message, { problem });
  if (problem.outcome !== 'not_applied') return new Failure('unknown', error);
  return new Failure(problem.retryable ? 'temporary' : 'refused', error);
}

export function batchRoute(tenant: string, atomic: boolean): Route<wire.Result> {
  return {
    method: 'POST',
    target: withQuery('/v1/batch', atomic ? { atomic } : {}),
    shareKey: atomic ? undefined : `batch ${tenant}`,
    body: (entries) => `[${entries}]`,
    decode: (results: wire.Result[]) => results.map(decodeOperation),
  };
}

function decodeOperation(result: wire.Result): wire.Result | Failure {
  return result.outcome === 'applied' && typeof result.value === 'string' ? result : decodeProblem(result.error);
}

/** How an event was counted. It is also a `duplicate` if an earlier attempt of the same call counted it. */
export type EventStatus = 'accepted' | 'duplicate';

export function eventsRoute(path: string): Route<EventStatus> {
  return {
    method: 'POST',
    target: withQuery(path),
    shareKey: path,
    body: (entries) => `{"events":[${entries}]}`,
    decode: ({ results }: { results: wire.EventResult[] }) => results.map(decodeEvent),
  };
}

function decodeEvent({ status, reason, detail }: wire.EventResult): EventStatus | Failure {
  if (status === 'accepted' || status === 'duplicate') return status as EventStatus;
  if (status !== 'rejected' || !reason) throw new TypeError('the event was neither counted nor rejected');
  return new Failure('refused', new NotAppliedError(reason, `the event was rejected: ${detail ?? reason}`));
}

/** Names the event in its rejection. Only the refusal of a whole request has a problem. */
export function explainEvent(refusal: NotAppliedError, index: number, event: AttachedEvent): NotAppliedError {
  return refusal.problem ? refusal : new EventRejectedError(refusal.code, index, event, refusal);
}

export function quotaRoute(path: string): Route<wire.Consumption | wire.Reservation> {
  return {
    method: 'POST',
    target: withQuery(path),
    shareKey: path,
    body: (entries) => `{"requests":[${entries}]}`,
    decode: ({ results }: { results: wire.QuotaResult[] }) =>
      results.map(({ consumption, reservation, error }) => {
        const result = consumption ?? reservation;
        return result?.quotas ? result : decodeProblem(error);
      }),
  };
}

// The index is always 0, because a call is sent again alone if a shared request is malformed.
const BATCH_POSITION = /^requests\/0\/(\w+\/)?/;

/** Names the rejected event of a quota request, or its malformed field without the position in the batch. */
export function explainQuota(refusal: NotAppliedError, events: readonly AttachedEvent[]): NotAppliedError {
  const { code, message, problem } = refusal;
  if (!problem?.field) return refusal;
  if (code === 'event-rejected') {
    const index = Number(problem.field.slice('events/'.length));
    const event = events[index];
    return event ? new EventRejectedError(problem.reason ?? code, index, event, refusal) : refusal;
  }
  const position = BATCH_POSITION.exec(problem.field)?.[0];
  if (!position) return refusal;
  const detail = message.replace(/^request 0: /, '').replace(position, '');
  return new NotAppliedError(code, detail, {
    problem: { ...problem, field: problem.field.slice(position.length), detail },
  });
}

/** Returns a route with one entry, which is the body. The required field tells its responses from other servers'. */
export function singleRoute<T>(method: Route<T>['method'], target: string, required: keyof T & string): Route<T> {
  return {
    method,
    target,
    body: (entry) => entry,
    decode(response: T) {
      if (response[required] === undefined) throw new TypeError(`the field ${required} is missing`);
      return [response];
    },
  };
}
