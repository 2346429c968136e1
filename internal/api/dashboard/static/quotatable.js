// @ts-check
// The cells of the table of quotas, and the months that it can show. The API returns times with the offset that the
// tenant's time zone has at that time, so their text shows the tenant's clock.

import {element} from './dom.js';
import {formatValue, NONE, parseValue, printable} from './format.js';
import {addDays, dateOf} from './periods.js';

const EARLIER_MONTHS = 25; // they start within the 800 days for which the server keeps a period
const MAX_UNWRAPPED_LENGTH = 11; // of a number, on a phone

/**
 * @typedef {object} Quota a status from GET /quotas, with numbers as strings
 * @property {string} name
 * @property {string} step
 * @property {string} used
 * @property {string} reserved
 * @property {string} limit
 * @property {string} [period]
 * @property {string} [resetAt]
 * @property {boolean} [final]
 */

/**
 * Reports whether text is a month, such as "2026-03".
 * @param {string} text
 */
export const isMonth = text => /^\d{4}-(0[1-9]|1[0-2])$/.test(text);

const monthFormat = new Intl.DateTimeFormat('en-US', {timeZone: 'UTC', month: 'long', year: 'numeric'});

/**
 * Formats "2026-03" as "March 2026".
 * @param {string} month
 */
export const monthName = month => monthFormat.format(Date.parse(`${month}-01`));

/**
 * Returns the stored months before the one that contains the time now, latest first.
 * @param {string} now
 */
export function earlierMonths(now) {
  const months = [now.slice(0, 7)];
  while (months.length <= EARLIER_MONTHS) months.push(addDays(`${months.at(-1)}-01`, -1).slice(0, 7));
  return months.slice(1);
}

/**
 * Returns the parameters of GET /quotas for those of the view.
 * @param {{contains: string, share: string, month: string}} parameters
 */
export function filterOf({contains, share, month}) {
  return {
    contains,
    ...(share ? {minShare: share, countReserved: 'true'} : {}),
    ...(month ? {step: 'month', startedIn: month} : {}),
  };
}

/**
 * Returns the cells of a quota for setRows. None is a warning or a remainder, because the page knows no plan: another
 * tier may have room, and another quota or a lower limit may deny the next request.
 *
 * @param {Quota} quota
 * @param {boolean} earlier whether the table shows an earlier month
 */
export function cellsOf(quota, earlier) {
  const [used, reserved, limit] = [quota.used, quota.reserved, quota.limit].map(parseValue);
  const share = formatShare(used + reserved, limit);
  return [
    printable(quota.name),
    quota.step,
    numberCell(used),
    reserved ? numberCell(reserved) : {text: '0', className: 'muted'},
    numberCell(limit),
    !earlier && used + reserved >= limit ? {text: noRoom(share), className: 'full'} : share,
    earlier ? formatPeriod(quota) : formatReset(quota),
  ];
}

/**
 * A long number wraps after a comma, which shows that it goes on. If it were cut off, it would look smaller.
 * @param {bigint} value
 */
function numberCell(value) {
  const text = formatValue(value);
  const render = () => text.split(/(?<=,)/).flatMap(group => [group, element('wbr', '')]);
  return text.length > MAX_UNWRAPPED_LENGTH ? {text, className: 'exact', render} : text;
}

/** @param {string} share */
const noRoom = share => (share === NONE ? 'No room left' : `No room left · ${share}`);

/**
 * @param {bigint} amount
 * @param {bigint} limit
 */
function formatShare(amount, limit) {
  if (limit === 0n) return NONE;
  const percent = (100n * amount) / limit; // rounds down, so that 100% means that nothing is left
  return percent === 0n && amount > 0n ? '<1%' : `${percent.toLocaleString('en-US')}%`;
}

/** @param {Quota} quota */
function formatReset({resetAt}) {
  if (!resetAt) return 'never';
  return `${dateOf(resetAt)} ${resetAt.slice(11, 16)} UTC${resetAt.slice(19).replace('Z', '')}`;
}

/** @param {Quota} quota */
function formatPeriod({period, resetAt, final}) {
  return `${dateOf(period)} to ${addDays(dateOf(resetAt), -1)} · ${final ? 'final' : 'may change'}`;
}
