// Makes one HTTP request, without retries.
import { newId } from './encode.js';
import { invalid, NotAppliedError } from './errors.js';
import { decodeProblem, Failure, isProblem, type Route } from './routes.js';
import type { Fetch } from './types.js';

const MAX_RESPONSE_BYTES = 64 * 1024 * 1024;
const MAX_QUOTED_LENGTH = 200;
// Codes of failed TLS handshakes. Other TLS errors can occur after the request was sent.
const TLS_MISMATCH = /^(CERT_|UNABLE_TO_|ERR_TLS_CERT_)|SELF_SIGNED_CERT/;
// Codes for the statuses of proxies.
const STATUS_CODES: Record<number, string> = {
  401: 'unauthenticated',
  403: 'forbidden',
  408: 'deadline',
  413: 'too-large',
  429: 'busy',
};

export interface Reply<T> {
  /** One result for each entry, or the failure of the whole request. */
  results: (T | Failure)[] | Failure;
  status?: number;
  /** A load balancer made an earlier attempt, which the results do not cover. */
  retried?: boolean;
  retryAfterMs?: number;
}

export class Transport {
  readonly #token: string | undefined;
  readonly #fetch: Fetch;

  constructor(token: string | undefined, customFetch: Fetch = (url, init) => fetch(url, init)) {
    // fetch would quote an invalid header in its error.
    if (token && /[^!-~]/.test(token)) {
      throw invalid('token', 'must contain only visible ASCII characters, without spaces or line breaks');
    }
    this.#token = token;
    this.#fetch = customFetch;
  }

  /** Sends the entries to one address. The promise never rejects. */
  async send<T>(address: string, route: Route<T>, entries: string[], signal: AbortSignal): Promise<Reply<T>> {
    const body = route.body?.(entries.join(','));
    const headers: Record<string, string> = {};
    if (this.#token) headers.Authorization = `Bearer ${this.#token}`;
    if (body) {
      headers['Content-Type'] = 'application/json';
      headers['Idempotency-Key'] = newId(); // only lets proxies retry; each write has its own ID in the body
    }
    try {
      const method = body ? 'POST' : 'GET';
      const response = await this.#fetch(address + route.target, { method, headers, body, signal, redirect: 'manual' });
      const text = await readBody(response.body);
      return {
        results: decode(route, text, entries.length) ?? this.#unrecognized(address, response.status, text),
        status: response.status,
        retried: response.headers.get('Quipu-Retried') !== null,
        retryAfterMs: 1000 * Number(response.headers.get('Retry-After')) || 0,
      };
    } catch (error) {
      const cause = error instanceof Error && error.cause ? error.cause : error; // fetch only says "fetch failed"
      const message = `no response from ${address}: ${cause}`;
      return { results: new Failure(classify(cause), new NotAppliedError('unavailable', message, { cause })) };
    }
  }

  /** Classifies a response that is damaged, or comes from a proxy. */
  #unrecognized(address: string, status: number, text: string): Failure {
    const redacted = this.#token ? text.replaceAll(this.#token, '[token]') : text;
    const message = `unexpected response from ${address}: status ${status}: ${redacted.slice(0, MAX_QUOTED_LENGTH)}`;
    if (status < 300 || status >= 500) return new Failure('unknown', new NotAppliedError('unavailable', message));
    const kind = status === 408 || status === 429 ? 'temporary' : 'refused';
    return new Failure(kind, new NotAppliedError(STATUS_CODES[status] ?? 'invalid', message));
  }
}

async function readBody(body: unknown): Promise<string> {
  const chunks = [];
  let bytes = 0;
  for await (const chunk of (body ?? []) as AsyncIterable<Uint8Array>) {
    bytes += chunk.length;
    if (bytes > MAX_RESPONSE_BYTES) throw new RangeError(`the response exceeds ${MAX_RESPONSE_BYTES} bytes`);
    chunks.push(chunk);
  }
  return Buffer.concat(chunks).toString();
}

/** Decodes a response if it is Quipu's. The status does not matter, because a failed atomic batch has results too. */
function decode<T>(route: Route<T>, text: string, count: number): Reply<T>['results'] | undefined {
  try {
    const body: unknown = JSON.parse(text);
    if (isProblem(body)) return decodeProblem(body);
    const results = route.decode(body);
    return results.length === count ? results : undefined;
  } catch {
    return undefined;
  }
}

/** Classifies a network error. The outcome is unknown unless the error proves that nothing was sent. */
function classify(error: unknown): Failure['kind'] {
  if (error instanceof AggregateError) {
    // The host has several IP addresses.
    return error.errors.every((each) => classify(each) === 'unreachable') ? 'unreachable' : 'unknown';
  }
  const { code = '', syscall, message } = (error ?? {}) as NodeJS.ErrnoException;
  if (syscall === 'connect' || syscall === 'getaddrinfo' || code === 'UND_ERR_CONNECT_TIMEOUT') return 'unreachable';
  // fetch refuses the ports of some other protocols, such as 6000.
  return TLS_MISMATCH.test(code) || message === 'bad port' ? 'misconfigured' : 'unknown';
}
