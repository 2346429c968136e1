// @ts-check
// The queries of the services view. The server computes every figure; see GET /services in docs/reference/dashboard.md.

import {APIError, get, tenantPath} from './api.js';
import {addDays, dateOf} from './periods.js';

/**
 * @typedef {{
 *   requests: string, errors: string, unknown?: string, unrated?: string, overflowed?: string, tooLarge?: boolean,
 *   meanMs?: string, p95AtMostMs?: string, p95AboveMs?: string, firstError?: string, lastError?: string,
 *   rate?: {requests: string, errors: string, minutes: string},
 * }} Figures
 * @typedef {Figures & {start: string}} Period
 * @typedef {{failing?: boolean, failingSince?: string, failingEarlier?: boolean}} Failure
 * @typedef {Figures & Failure & {
 *   name?: string, statuses?: {status: string, outcome: string, requests: string}[], periods?: Period[],
 * }} Part
 * @typedef {Figures & Failure & {
 *   job?: string, protocol?: string, failingRoute?: string, mayBeFailing?: boolean, silentSince?: string,
 *   catchingUp?: boolean, metrics?: string[], duplicated?: string, routes?: Part[], nodes?: Part[],
 *   omitted?: {requests: string, errors: string, metrics: string[]},
 * }} Service
 * @typedef {{
 *   now: string, timeZone: string, at: string, step: string, from: string, to: string, routeMinutesFrom?: string,
 *   total: Figures, periods: Period[], services: Service[], shortened?: boolean,
 * }} Report
 */

/**
 * What the user chose. job is undefined for the list of services, and at is empty for the present.
 * @typedef {{
 *   tenant: string, job?: string, protocol?: string, route?: string, at?: string,
 *   range: {count: number, step: string}, byMinute: boolean, withYesterday: boolean,
 * }} Selection
 */

/**
 * The reports of one refresh. now has the state, previous the hour of minutes before it, and lastHour the minutes of a
 * service's routes and nodes. The last two are null if they are not stored. The latency now is compared with the first
 * of baselines that has enough requests, because a new service has no earlier hour.
 * @typedef {{now: Report, range: Report, previous: ?Report, lastHour: ?Report, baselines: Report[]}} Traffic
 */

const HOUR_MS = 3_600_000;

/** @type {(time: string, ms: number) => string} */
const shift = (time, ms) => new Date(Date.parse(time) + ms).toISOString();

/** @type {(error: unknown, field: string) => boolean} */
const isExpired = (error, field) => error instanceof APIError && error.field === field;

/**
 * @param {Selection} selection
 * @param {AbortSignal} signal
 * @returns {Promise<Traffic>}
 */
export async function readTraffic({tenant, job, protocol, route, at, range, byMinute, withYesterday}, signal) {
  /** @type {(query: object) => Promise<Report>} */
  const read = query =>
    get(`${tenantPath(tenant)}/services`, {...query, protocol, job: job === '' ? {exactly: ''} : job}, signal);
  /** @type {(query: object) => Promise<Report>} the part of a range that has not expired */
  const readRetained = query =>
    read(query).catch(async error => {
      if (!isExpired(error, 'from')) throw error;
      return {...(await read({...query, from: ''})), shortened: true};
    });
  /** @type {(query: object) => Promise<?Report>} */
  const readIfRetained = query =>
    read(query).catch(error => {
      if (!isExpired(error, 'from')) throw error;
      return null;
    });

  const by = job === undefined ? '' : 'route,node';
  const now = await read({at: at || 'now', by});
  const hasMinutes = now.step === 'minute';
  const to = at && shift(now.at, 1); // the server rounds both bounds outward
  const from =
    range.step === 'day' ? addDays(dateOf(now.at), 1 - range.count) : shift(now.at, (1 - range.count) * HOUR_MS);
  const earlierHour = withYesterday ? shift(now.at, -24 * HOUR_MS) : shift(now.from, -HOUR_MS);
  const firstMinute = shift(now.from, -HOUR_MS);
  const partsFrom = Math.max(Date.parse(firstMinute), Date.parse(now.routeMinutesFrom ?? ''));
  const hasParts = hasMinutes && by && partsFrom <= Date.parse(now.from);
  const [whole, previous, hour, lastHour] = await Promise.all([
    readRetained({step: range.step, from, to, by, route: byMinute && hasParts ? '' : route}),
    hasMinutes ? readRetained({step: 'minute', from: firstMinute, to: now.from}) : null,
    readIfRetained({step: 'hour', from: earlierHour, to: shift(earlierHour, 1)}),
    hasParts ? readRetained({step: 'minute', from: new Date(partsFrom).toISOString(), to: now.to, by, route}) : null,
  ]);
  const baselines = [hour, withYesterday ? null : previous].filter(report => report !== null);
  return {now, range: whole, previous, baselines, lastHour};
}

/** @type {Service & Part} */
export const NO_REQUESTS = {requests: '0', errors: '0'};

/**
 * Returns what each of several lists says about the entries of the first two, as an array for each entry.
 * @template {Service | Part} T
 * @param {(T[] | undefined)[]} lists
 * @param {(entry: T) => string} keyOf
 * @returns {[string, T[]][]}
 */
export function join(lists, keyOf) {
  const maps = lists.map((list = []) => new Map(list.map(entry => [keyOf(entry), entry])));
  const keys = new Set([...maps[0].keys(), ...maps[1].keys()]);
  return [...keys].map(key => [key, maps.map(map => map.get(key) ?? /** @type {T} */ (NO_REQUESTS))]);
}
