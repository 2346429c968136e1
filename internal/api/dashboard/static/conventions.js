// The conventions for request metrics, and the choice between them if a service sends several.
//
// Two metrics of a service can describe the same requests, as with OTEL_SEMCONV_STABILITY_OPT_IN=http/dup. They can also
// describe different requests, as during an upgrade. Each period therefore counts only one metric, and is marked as
// disputed if another metric has different counts.

import {printable} from './format.js';

/** The names of gRPC's status codes, by number. See https://grpc.io/docs/guides/status-codes/. */
const GRPC_CODES = [
  'OK', 'CANCELLED', 'UNKNOWN', 'INVALID_ARGUMENT', 'DEADLINE_EXCEEDED', 'NOT_FOUND',
  'ALREADY_EXISTS', 'PERMISSION_DENIED', 'RESOURCE_EXHAUSTED', 'FAILED_PRECONDITION', 'ABORTED',
  'OUT_OF_RANGE', 'UNIMPLEMENTED', 'INTERNAL', 'UNAVAILABLE', 'DATA_LOSS', 'UNAUTHENTICATED',
];

/** The codes that OpenTelemetry's conventions attribute to the server, like HTTP's 5xx. */
const GRPC_ERRORS = ['UNKNOWN', 'DEADLINE_EXCEEDED', 'UNIMPLEMENTED', 'INTERNAL', 'UNAVAILABLE', 'DATA_LOSS'];

/** Libraries spell a code as NOT_FOUND, NotFound or not_found, and CANCELLED also with one L. */
const foldSpelling = name => name.replaceAll('_', '').toUpperCase().replace('CANCELED', 'CANCELLED');
const GRPC_NAMES = new Map(GRPC_CODES.map(name => [foldSpelling(name), name]));

// The protocols. parseStatus returns the usual form of a status, or undefined if it is not valid.
const HTTP = {
  id: 'http',
  parseStatus: text => /^[1-9](\d\d|xx)$/.test(text) ? text : undefined,
  isOK: status => /^[1-3]/.test(status),
  isError: status => status.startsWith('5'),
  formatRoute: (method, route) => [method, route || '(no route)'].filter(Boolean).join(' '),
};
const GRPC = {
  id: 'grpc',
  parseStatus: text => /^\d\d?$/.test(text) ? GRPC_CODES[Number(text)] : GRPC_NAMES.get(foldSpelling(text)),
  isOK: status => status === 'OK',
  isError: status => GRPC_ERRORS.includes(status),
  formatRoute: (method, service) => [service, method || '(no method)'].filter(Boolean).join('/'),
};

// Some libraries combine the name of one OpenTelemetry convention with the unit or the labels of the other.
const OTEL = {
  name: 'http.server.request.duration', protocol: HTTP,
  statuses: ['http_response_status_code', 'http_status_code'], error: 'error_type',
  methods: ['http_request_method', 'http_method'], routes: ['http_route'],
};
const OLDER_OTEL = {...OTEL, name: 'http.server.duration', routes: ['http_route', 'http_target']};
const MICROMETER = {
  name: 'http.server.requests', protocol: HTTP,
  statuses: ['status'], error: 'exception',
  methods: ['method'], routes: ['uri'],
};
const PROMETHEUS = {
  name: 'http_request_duration_seconds', counter: 'http_requests_total', protocol: HTTP,
  statuses: ['code', 'status', 'status_code'],
  methods: ['method'], routes: ['handler', 'route', 'path'],
};
const FLASK = {
  name: 'flask_http_request_duration_seconds', counter: 'flask_http_request_total', protocol: HTTP,
  statuses: ['status'],
  methods: ['method'], routes: ['path', 'url_rule', 'endpoint'], needsUpgrade: true,
};
// The histogram has no status, and observes a request twice if its view raises an exception.
const DJANGO = {
  name: 'django_http_requests_latency_seconds_by_view_method',
  counter: 'django_http_responses_by_status_view_method_total', protocol: HTTP,
  statuses: ['status'],
  methods: ['method'], routes: ['view'], needsUpgrade: true,
};
const RPC = {
  name: 'rpc.server.call.duration', protocol: GRPC,
  statuses: ['rpc_status_code', 'rpc_response_status_code', 'rpc_grpc_status_code'], error: 'error_type',
  methods: ['rpc_method'], routes: ['rpc_service'],
};
const OLDER_RPC = {...RPC, name: 'rpc.server.duration'};
const GRPC_PLUGIN = {
  name: 'grpc.server.call.duration', protocol: GRPC,
  statuses: ['grpc_status'],
  methods: ['grpc_method'], routes: [],
};

/**
 * The conventions, in order of preference. name is the sender's name for the histogram, and metric is Quipu's. unitMs is
 * the unit of its sum. statuses, error (optional), methods and routes are label names. In a list of them,
 * the first that has a value applies. The server has the same metrics in metering/convention.go.
 *
 * counter (optional) is a metric that counts the same requests as the histogram. If a service sends both, the histogram
 * supplies only the latency, because it often has no status. It also supplies the routes if the counter has none.
 *
 * needsUpgrade (optional) is true if the server keeps the minutes of these metrics only from some ledger version on.
 */
export const CONVENTIONS = [
  {...OTEL, metric: 'http_server_request_duration_seconds', unitMs: 1000n},
  {...OTEL, metric: 'http_server_request_duration_milliseconds', unitMs: 1n},
  {...OLDER_OTEL, metric: 'http_server_duration_milliseconds', unitMs: 1n},
  {...OLDER_OTEL, metric: 'http_server_duration_seconds', unitMs: 1000n},
  {...MICROMETER, metric: 'http_server_requests_milliseconds', unitMs: 1n},
  {...MICROMETER, metric: 'http_server_requests_seconds', unitMs: 1000n},
  {...PROMETHEUS, metric: 'http_request_duration_seconds', unitMs: 1000n},
  {...FLASK, metric: FLASK.name, unitMs: 1000n},
  {...DJANGO, metric: DJANGO.name, unitMs: 1000n},
  {...RPC, metric: 'rpc_server_call_duration_seconds', unitMs: 1000n},
  {...RPC, metric: 'rpc_server_call_duration_milliseconds', unitMs: 1n},
  {...OLDER_RPC, metric: 'rpc_server_duration_milliseconds', unitMs: 1n},
  {...OLDER_RPC, metric: 'rpc_server_duration_seconds', unitMs: 1000n},
  {...GRPC_PLUGIN, metric: 'grpc_server_call_duration_seconds', unitMs: 1000n},
];

/** Identifies a service. A job that serves both protocols is two services. */
export const serviceID = (protocolID, job) => `${protocolID}:${job}`;

export function parseServiceID(id) {
  const colon = id.indexOf(':');
  return {protocolID: id.slice(0, colon), job: id.slice(colon + 1)};
}

export function serviceLabel(id) {
  const {protocolID, job} = parseServiceID(id);
  return (printable(job) || '(no service name)') + (protocolID === GRPC.id ? ' (gRPC)' : '');
}

/** Returns the names of the labels that outcomeOf needs. */
export const outcomeLabels = ({statuses, error}) => error ? [...statuses, error] : statuses;

/** Returns the route of a series with its method, such as "GET /cart" or "shop.Cart/Add". */
export function routeOf({protocol, methods, routes}, labels) {
  if (labels.otel_metric_overflow) return '(over the series limit)';
  const first = names => names.map(name => labels[name]).find(Boolean);
  return protocol.formatRoute(first(methods), first(routes));
}

/**
 * Returns {status, outcome} for a series. outcome is "success", "error" or "unknown". Without a valid
 * status code, status is the type of the error, or empty.
 */
export function outcomeOf({protocol, statuses, error}, labels) {
  const status = statuses.map(name => protocol.parseStatus(labels[name] ?? '')).find(Boolean);
  const type = (error && labels[error]) ?? 'none'; // Micrometer always sets the label
  const hasError = type.toLowerCase() !== 'none';
  if (!status) return hasError ? {status: type, outcome: 'error'} : {status: '', outcome: 'unknown'};
  if (protocol.isError(status)) return {status, outcome: 'error'};
  // After the status was sent, either the server failed or the client hung up.
  if (protocol.isOK(status) && hasError) return {status: `${status} with an error`, outcome: 'unknown'};
  return {status, outcome: 'success'};
}

/** Returns the tally of a series with the given count. */
export function tallyOf(convention, labels, requests) {
  const {outcome} = outcomeOf(convention, labels);
  return {
    requests,
    errors: outcome === 'error' ? requests : 0n,
    unknown: outcome === 'unknown' ? requests : 0n,
    overflowed: labels.otel_metric_overflow ? requests : 0n,
  };
}

/**
 * Reports whether the readings of a service come from an instrumentation that never reports an outcome. If it could
 * report an error, a missing status may instead be an unhandled exception.
 */
export const lacksStatus = readings =>
  readings.every(({convention, requests, unknown, overflowed}) => !convention.error && unknown === requests && !overflowed);

/** Returns a tally whose requests say nothing about the error rate. */
export const unrate = tally => ({...tally, unknown: 0n, unrated: tally.requests});

/**
 * Adds up tallies. A tally has any of these fields, whose numbers are exact values (see parseValue):
 *
 *   requests, errors  the number of requests, and of those that failed
 *   unknown           the number of requests that may have failed; see outcomeOf
 *   unrated           the number of requests from a metric that has no status at all
 *   overflowed        the number of requests that lost labels to a series limit
 *   timed, ms         the number of requests whose duration is known, and the sum of these durations
 *   observed          the number of requests in the histogram
 *   buckets           an array of results of bucketOf (latency.js), which can lack some of the observed requests
 */
export function total(tallies) {
  const sum = {requests: 0n, errors: 0n, unknown: 0n, unrated: 0n, overflowed: 0n, timed: 0n, ms: 0n, observed: 0n};
  for (const field of Object.keys(sum)) {
    for (const tally of tallies) if (tally[field]) sum[field] += tally[field];
  }
  return {...sum, buckets: tallies.flatMap(tally => tally.buckets ?? [])};
}

/** Returns arrays of the items that have the same key, in order of first appearance. */
export const groups = (items, keyOf) => [...Map.groupBy(items, keyOf).values()];

// A reading is what one convention says about one service in one period: a tally with
// {service, job, convention, start, end, fromCounter}. fromCounter is true if its requests are those of
// convention.counter. The following functions take the readings of one service.

export const byPreference = (a, b) => CONVENTIONS.indexOf(a.convention) - CONVENTIONS.indexOf(b.convention);

export function conventionNames(readings) {
  return [...new Set(readings.map(({convention, fromCounter}) => fromCounter ? convention.counter : convention.name))];
}

/** Returns an array of readings for each period, in order of time and then of preference. */
function byPeriod(readings) {
  const sorted = readings.toSorted((a, b) => Date.parse(a.start) - Date.parse(b.start) || byPreference(a, b));
  return groups(sorted, reading => reading.start);
}

const metricsOf = period => period.map(reading => reading.convention.metric).join();

/** Returns the readings of the periods within which the service may have changed from one convention to another. */
export function findTransitions(readings) {
  const periods = byPeriod(readings);
  return periods.filter((period, i) => {
    if (period.length === 1) return false;
    const neighbors = [periods[i - 1], periods[i + 1]].filter(Boolean);
    return !neighbors.length || neighbors.some(neighbor => metricsOf(neighbor) !== metricsOf(period));
  }).flat();
}

/** Reports whether two readings have the same counts. */
export const agree = (a, b) => a.requests === b.requests && a.errors === b.errors;

/**
 * Returns one reading per period, in order of time. Each has three more fields:
 *
 *   disputedBy  the readings of its period that have other counts
 *   duplicated  true if another reading of its period has the same counts
 *   mayRepeat   true if it may be a second exporter's report of the previous period's requests
 */
export function chooseReadings(readings) {
  const periods = byPeriod(readings);
  const chosen = new Set(groups(periods, metricsOf).flatMap(chooseLargest));
  return periods.map((period, i) => {
    const reading = period.find(candidate => chosen.has(candidate));
    const previous = periods[i - 1] ?? [];
    const switched = !previous.some(earlier => period.some(({convention}) => convention === earlier.convention));
    return {
      ...reading,
      disputedBy: period.filter(other => !agree(other, reading)),
      duplicated: period.some(other => other !== reading && agree(other, reading)),
      mayRepeat: switched && previous.some(earlier => earlier.end === reading.start && agree(earlier, reading)),
    };
  });
}

/** Totals within this percentage, which is about one export in an hour, are taken to describe the same requests. */
const SKEW_PERCENT = 2n;

/**
 * Returns the reading with the most requests for each of the periods, which must have the same conventions.
 *
 * Two exporters can report a request on different sides of the full hour, and both periods would then count it. If the
 * conventions have about the same total, all periods therefore use the same convention.
 */
function chooseLargest(periods) {
  const exceeds = (a, b) => a.requests === b.requests ? a.errors > b.errors : a.requests > b.requests;
  const largest = tallies => tallies.reduce((best, tally) => exceeds(tally, best) ? tally : best);
  const totals = periods[0].map((_, i) => total(periods.map(period => period[i])));
  const best = largest(totals);
  const similar = totals.every(({requests}) => 100n * (best.requests - requests) <= SKEW_PERCENT * best.requests);
  return periods.map(period => similar ? period[totals.indexOf(best)] : largest(period));
}
