// @ts-check
// The ranges of the usage view. A range consists of whole days in the tenant's time zone, and never depends on the step.

import {APIError} from './api.js';
import {addDays, clockOf, dateOf, monthOf} from './periods.js';

/** @typedef {{from: string, through: string}} Dates The first and the last date. An empty date is an open end. */

/** The names of the ranges. A number is a count of days, and the empty name is "Latest data". */
export const RANGES = ['', 'this-month', 'last-month', '7', '30', '365', 'custom'];

/** @param {string} date */
const monthBefore = date => monthOf(addDays(monthOf(date)[0], -1));

/**
 * @param {{range: string} & Dates} selection
 * @param {string} today
 * @returns {Dates}
 */
export function datesOf({range, from, through}, today) {
  /** @param {string[]} firstAndLast */
  const dates = ([from, through]) => ({from, through});
  switch (range) {
    case 'custom':
      return {from, through};
    case 'this-month':
      return dates(monthOf(today));
    case 'last-month':
      return dates(monthBefore(today));
    case '':
      return {from: monthBefore(monthBefore(today)[0])[0], through: monthOf(today)[1]};
    default:
      return {from: addDays(today, 1 - Number(range)), through: today};
  }
}

/**
 * Returns text if it is a date that the view's fields accept, and otherwise the empty string.
 * @param {string} text
 */
export function validDate(text) {
  return /^(19|2\d)\d\d-\d\d-\d\d$/.test(text) && !Number.isNaN(Date.parse(text)) && addDays(text, 0) === text
    ? text
    : '';
}

/**
 * Returns the time from which the ranges count, on the tenant's clock, as in "2026-03-01 09:30:00".
 * @param {string} at the RFC 3339 time in a link, or the empty string for the present
 * @param {{now: string, timeZone: string}} calendar the response of GET /time-zone
 */
export function referenceTime(at, {now, timeZone}) {
  if (!at) return clockOf(now);
  const ms = Date.parse(at.replace(' ', '+')); // a "+" that is not escaped arrives as a space
  if (!validDate(dateOf(at)) || !/^.{10}T[\d:.]+(Z|[ +-]\d\d:\d\d)$/.test(at) || Number.isNaN(ms)) {
    throw new APIError(400, 'The time "at" in the link is not valid. It must look like 2026-03-01T09:30:00Z');
  }
  return new Date(ms).toLocaleString('sv-SE', {timeZone}); // ISO 8601 order
}

/**
 * Returns the dates that a report covers. Its own end is exclusive.
 * @param {{from: string, to: string}} report
 * @returns {Dates}
 */
export const coveredDates = ({from, to}) => ({from: dateOf(from), through: addDays(dateOf(to), -1)});

/** @param {Dates} dates */
export const formatDates = ({from, through}) => (from === through ? from : `${from} to ${through}`);

/**
 * Labels a month such as "2026-03". If the range cuts it off, the label says which days count.
 * @param {string} month
 * @param {Dates} dates
 */
export function monthLabel(month, {from, through}) {
  const [first, last] = monthOf(month);
  if (from <= first && through >= last) return month;
  const [start, end] = [from, through, first, last]
    .sort()
    .slice(1, 3)
    .map(date => Number(date.slice(8))); // the overlap
  return start === end ? `${month} (day ${start})` : `${month} (days ${start}–${end})`;
}

/**
 * Says whether late events can still change a report.
 * @param {{from: string, closed: boolean}} report
 * @param {string} [closedBefore] the tenant's closing time
 */
export function closingStatus({from, closed}, closedBefore = '') {
  if (closed) return 'Closed';
  if (!(Date.parse(closedBefore) > Date.parse(from))) return 'Open';
  return `Open from ${closedBefore.slice(0, 16).replace('T00:00', '').replace('T', ' ')}`;
}
