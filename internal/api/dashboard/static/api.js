// Requests to the HTTP API, and the token that they carry.

const TOKEN_KEY = 'quipu.token';
const TIMEOUT_MS = 20_000;
const RATE_LIMIT_RETRIES = 3;
const RATE_LIMIT_DELAY_MS = 1000;

/** A failed request. status is the HTTP status, or 0 if no response arrived. field names an invalid parameter. */
export class APIError extends Error {
  constructor(status, message, field) {
    super(message);
    this.status = status;
    this.field = field;
  }

  get temporary() {
    return this.status === 0 || this.status === 408 || this.status === 429 || this.status >= 500;
  }
}

/** The token's secret. sessionStorage keeps it across reloads, and only for this tab. */
export const secret = {
  get: () => sessionStorage.getItem(TOKEN_KEY),
  set: value => sessionStorage.setItem(TOKEN_KEY, value),
};

/**
 * Sends a GET request, and returns its JSON response. Empty parameters are omitted, unless they are {exactly: ''}.
 * Status 401 also raises an event.
 */
async function request(path, parameters, signal) {
  const entries = Object.entries(parameters).filter(([, value]) => value).map(([name, value]) => [name, value.exactly ?? value]);
  // A server rejects an empty report if a "+" in its query may have been meant as a plus sign.
  const query = String(new URLSearchParams(entries)).replaceAll('+', '%20');
  let response, body;
  try {
    response = await fetch(`${path}?${query}`, {
      headers: secret.get() ? {Authorization: `Bearer ${secret.get()}`} : {},
      credentials: 'omit', // otherwise, status 401 opens the browser's password prompt
      cache: 'no-store',
      signal: AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]),
    });
    body = await (response.ok ? response.json() : response.json().catch(() => null));
  } catch {
    signal.throwIfAborted();
    throw new APIError(0, 'Connection lost');
  }
  signal.throwIfAborted();
  if (response.ok) return body;
  if (response.status === 401) dispatchEvent(new Event('unauthenticated'));
  throw new APIError(response.status, body?.detail ?? `The server returned status ${response.status}`, body?.field);
}

/**
 * Returns a JSON response. Its numbers are strings, because a JavaScript number holds only about 16 digits.
 * It waits for a rate limit. Otherwise, a refresh with more requests than the limit allows would start over forever.
 */
export async function get(path, parameters, signal) {
  for (let retries = 0; ; retries++) {
    try {
      return await request(path, {...parameters, int64: 'string'}, signal);
    } catch (error) {
      if (error.status !== 429 || retries === RATE_LIMIT_RETRIES) throw error;
    }
    await new Promise(resolve => setTimeout(resolve, RATE_LIMIT_DELAY_MS));
  }
}

/** Returns up to limit entries of the array field, and the next cursor. The server may return short or empty pages. */
export async function list(path, field, {cursor, limit, pageSize = limit, ...query}, signal) {
  const entries = [];
  do {
    const page = await get(path, {...query, cursor, limit: Math.min(pageSize, limit - entries.length)}, signal);
    entries.push(...page[field]);
    cursor = page.cursor;
  } while (cursor && entries.length < limit);
  return {entries, cursor};
}

export function tenantPath(tenant) {
  // A browser resolves these path segments even if they are percent-encoded, and would request another resource.
  if (tenant === '.' || tenant === '..') {
    throw new APIError(400, `A browser cannot request the tenant "${tenant}". Use the quipu command instead`);
  }
  return `v1/tenants/${encodeURIComponent(tenant)}`;
}

/** Returns the full URL of a path, quoted for a shell. */
export const shellURL = path => `'${new URL(path, location.href).href.replaceAll("'", '%27')}'`;

/** Returns a shell command that posts body to a route of a tenant, as an example for the user. */
export function curlCommand(tenant, route, body) {
  const url = shellURL(`${tenantPath(tenant)}/${route}`);
  const header = secret.get() ? ' -H "Authorization: Bearer $QUIPU_TOKEN"' : '';
  return `curl${header} ${url} \\\n  -d '${JSON.stringify(body)}'`;
}
