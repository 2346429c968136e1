// @ts-check
// The queries of the usage view.

import {APIError, get, tenantPath} from './api.js';
import {addDays, dateOf} from './periods.js';
import {coveredDates, datesOf, referenceTime} from './ranges.js';

/**
 * What the user chose. As in the API, by is "subject", "label:NAME" or empty.
 * @typedef {{
 *   tenant: string, name: string, kind: string, subject: string, by: string, step: string,
 *   range: string, from: string, through: string, at: string,
 * }} Selection
 */

/** @typedef {{start: string, end: string, subject?: string, labels: Record<string, string>, value: string}} Row */

/**
 * A response of GET /usage.
 * @typedef {{
 *   tenant: string, name: string, kind: string, step: string, from: string, to: string, closed: boolean, rows: Row[],
 * }} Report
 */

/** @typedef {Pick<Selection, 'name' | 'kind' | 'subject' | 'by' | 'step'> & {from?: string, to?: string}} Query */

/**
 * A report of all selected subjects together. query has both bounds, so that further queries get the same range.
 * shortened is true if it starts later than the user chose, because days have expired. If it has days instead of hours,
 * stepNote says why. time is the result of referenceTime, and now is the time of the read.
 * @typedef {{
 *   path: string, query: Query, report: Report, now: string, time: string,
 *   closedBefore?: string, shortened?: boolean, stepNote?: string,
 * }} Loaded
 */

/** The whole range is beyond the retention. */
export class ExpiredError extends Error {}

/** @type {(path: string, query: object, signal: AbortSignal) => Promise<Report>} */
const getReport = get;

/** @param {unknown} error */
const isExpired = error => error instanceof APIError && error.field === 'from';

/**
 * Reports whether the server cannot compute a report, because of a limit, an overflow or its deadline.
 * @param {unknown} error
 * @returns {error is APIError}
 */
const isTooCostly = error => error instanceof APIError && [409, 413, 503].includes(error.status);

/**
 * Returns the part of the server's message that names the limit. The remedy that follows is for programs.
 * @param {Error} error
 */
const causeOf = error => error.message.split(';')[0];

/**
 * @param {Selection} selection
 * @param {{lastDate?: string}} cache for the calls with the same selection
 * @param {AbortSignal} signal
 * @returns {Promise<Loaded>}
 */
export async function loadReport(selection, cache, signal) {
  const {tenant, name, kind, subject, by, step, range, at} = selection;
  const path = `${tenantPath(tenant)}/usage`;
  const calendar = await get(`${tenantPath(tenant)}/time-zone`, {}, signal);
  const time = referenceTime(at, calendar);
  const query = {name, kind, subject, by: by === 'subject' ? '' : by, step};
  /** @param {string} today */
  const load = async today => ({
    ...calendar,
    path,
    time,
    ...(await loadDates(path, query, datesOf(selection, today), signal)),
  });
  /** @param {string} [from] */
  const lastDate = async from => {
    const {rows} = await getReport(path, {name, kind, step: 'day', from, to: recent.query.to}, signal);
    return rows.map(row => dateOf(row.start)).at(-1);
  };
  // "Latest data" follows the usage of all subjects, so that selecting one keeps the range.
  const recent = await load(dateOf(time));
  if (range || recent.report.rows.length || (subject && (await lastDate(recent.query.from)))) return recent;

  // Imported history can be years old. Finding its end reads all of it, so the result is kept.
  cache.lastDate ??= await lastDate();
  return cache.lastDate ? load(cache.lastDate) : recent;
}

/**
 * Loads the retained part of a range. That part is the same for every step, although hours expire before days do.
 * @param {string} path
 * @param {Query} query
 * @param {import('./ranges.js').Dates} dates
 * @param {AbortSignal} signal
 */
async function loadDates(path, query, {from, through}, signal) {
  if (from && through && through < from) {
    throw new APIError(400, `The date in "Through" (${through}) is before the date in "From" (${from})`);
  }
  const to = through && addDays(through, 1);
  /** @param {Partial<Query>} changes */
  const load = async changes => {
    const report = await getReport(path, {...query, from, to, ...changes}, signal).catch(error => {
      if (error.status !== 413) throw error;
      throw new APIError(413, `${causeOf(error)}. Choose a shorter range, another step or another grouping`);
    });
    return {report, query: {...query, ...changes, from: dateOf(report.from), to: dateOf(report.to)}};
  };
  /** @param {string} from */
  const loadFrom = from =>
    load({from}).catch(async error => {
      if (query.step !== 'hour' || !(isExpired(error) || error.field === 'step')) throw error;
      const cause = isExpired(error)
        ? 'The hours of this range have expired'
        : 'Some hours of this range were counted under other time zone rules';
      return {...(await load({from, step: 'day'})), stepNote: `${cause}, so it is shown by day.`};
    });
  try {
    if (from) return await loadFrom(from);
  } catch (error) {
    if (!isExpired(error)) throw error;
  }
  const retained = await load({from: '', step: 'day', by: ''}).catch(error => {
    throw isExpired(error) ? new ExpiredError('The history of this range has expired') : error;
  });
  return {...(await loadFrom(coveredDates(retained.report).from)), shortened: from !== ''};
}

/**
 * Ranks the subjects in a report's range. That can take seconds, so it then reads the report again: the two must have
 * the same age. If the ranking is too costly, refusal says why. charted has a report for each of the first
 * chartedCount subjects.
 * @param {Loaded} loaded
 * @param {{top: number, chartedCount: number}} counts
 * @param {AbortSignal} signal
 * @returns {Promise<{report: Report, ranking: Row[], refusal: string, charted: Report[]}>}
 */
export async function loadSubjects({path, query}, {top, chartedCount}, signal) {
  /** @param {Partial<Query> & {top?: number}} changes */
  const load = changes =>
    getReport(path, {...query, ...changes}, signal).catch(error => {
      throw isExpired(error) ? new APIError(0, 'A part of this range has just expired') : error; // temporary
    });
  /** @type {Row[]} */
  let ranking = [];
  let refusal = '';
  try {
    ranking = (await load({by: 'subject', step: 'total', top})).rows;
  } catch (error) {
    if (!isTooCostly(error)) throw error;
    refusal = causeOf(error);
  }
  const charted = await Promise.all(ranking.slice(0, chartedCount).map(({subject}) => load({subject, by: 'subject'})));
  return {ranking, refusal, charted, report: await load({})};
}

/**
 * Returns the names of the labels in a report's range. If that range has too many series, it tries the last period.
 * @param {Loaded} loaded
 * @param {AbortSignal} signal
 * @returns {Promise<string[]>}
 */
export async function findLabels({path, query, report}, signal) {
  for (const narrowing of [{step: query.kind === 'set' ? 'day' : 'month'}, {from: report.rows.at(-1)?.start}]) {
    try {
      const {rows} = await getReport(path, {...query, ...narrowing, by: '*'}, signal);
      return [...new Set(rows.flatMap(row => Object.keys(row.labels)))];
    } catch (error) {
      // The report can be too large, or a monthly sum can overflow.
      if (!(error instanceof APIError && [409, 413].includes(error.status))) throw error;
    }
  }
  return [];
}
