// The hours, days and months of a usage report. The API returns times with the offset of the tenant's time zone, so
// their text shows the tenant's clock. The browser's time zone is never used.

import {APIError} from './api.js';
import {formatInteger} from './format.js';

const MAX_PERIODS = 10_000;
const HOUR_MS = 3_600_000;

export const dateOf = time => time.slice(0, 10);

/** Formats a time of the API as in "2026-03-01 09:30:00". */
export const clockOf = time => time.slice(0, 19).replace('T', ' ');

/** Adds days to a date such as "2026-03-01". */
export const addDays = (date, days) => dateOf(new Date(Date.parse(date) + days * 24 * HOUR_MS).toISOString());

/** Returns the first and the last date of the month that contains a date. */
export function monthOf(date) {
  const first = `${date.slice(0, 7)}-01`;
  return [first, addDays(`${addDays(first, 31).slice(0, 7)}-01`, -1)];
}

const utcFormat = options => {
  const format = new Intl.DateTimeFormat('en-US', {timeZone: 'UTC', ...options});
  return label => format.format(Date.parse(dateOf(label)));
};
const monthAndDay = utcFormat({month: 'short', day: 'numeric'});

/**
 * The steps. key(start) identifies the period with that start, and sorts in order of time. next(key) returns the following
 * key. tick(label) is a short label for an axis.
 */
export const STEPS = new Map([
  ['hour', {
    key: Date.parse, next: key => key + HOUR_MS,
    tick: label => `${monthAndDay(label)} ${label.slice(11, 16)}`,
  }],
  ['day', {key: dateOf, next: key => addDays(key, 1), tick: monthAndDay}],
  ['month', {
    key: start => start.slice(0, 7), next: key => addDays(`${key}-01`, 31).slice(0, 7),
    tick: utcFormat({month: 'short', year: 'numeric'}),
  }],
]);

/**
 * Returns a report's periods as [{label, start}], including the empty periods, which have no start. They cover the
 * report's whole range if wholeRange is true, and otherwise extend from the first row to the last.
 */
export function periodsOf(report, wholeRange) {
  const step = STEPS.get(report.step);
  const starts = [...new Set(report.rows.map(row => row.start))];
  const label = report.step === 'hour' ? hourLabeler(report.timeZone, starts) : key => key;
  const periods = [];
  let key = step.key(wholeRange ? report.from : starts[0]);
  const add = start => {
    if (periods.push({label: label(key, start), start}) > MAX_PERIODS) {
      throw new APIError(400, `The range has more than ${formatInteger(MAX_PERIODS)} periods. Choose a longer step`);
    }
    key = step.next(key);
  };
  for (const start of starts) {
    while (key < step.key(start)) add();
    key = step.key(start); // an hour is shorter if the UTC offset changes by 30 minutes
    add(start);
  }
  while (wholeRange && key < step.key(report.to)) add();
  return periods;
}

/** Returns a function that labels an hour. If the offset changes, the labels include it, because an hour can repeat. */
function hourLabeler(timeZone, starts) {
  const offsetOf = start => start.slice(19).replace('Z', '+00:00');
  const showOffset = new Set(starts.map(offsetOf)).size > 1;
  const format = new Intl.DateTimeFormat('sv-SE', {timeZone, dateStyle: 'short', timeStyle: 'short'}); // ISO 8601 order
  return (ms, start) => {
    if (!start) return format.format(ms);
    return `${dateOf(start)} ${start.slice(11, 16)}${showOffset ? ` ${offsetOf(start)}` : ''}`;
  };
}
