// @ts-check
// The order and the rows of the tables in the services view.

import {element, linkCell} from './dom.js';
import {
  changeCell,
  countCells,
  errorRateCell,
  formatCount,
  meanCell,
  p95Cell,
  rateCell,
  shareOf,
  UNKNOWN_CELL,
} from './figures.js';
import {formatDuration, printable} from './format.js';
import {join} from './traffic.js';

/** @import {Cell} from './figures.js' */
/** @import {Failure, Figures, Part, Service, Traffic} from './traffic.js' */

/** @typedef {{job: string, protocol: string, label: string, range: Service, now: Service, change: Cell}} ServiceRow */

/** After this long, a silent service is more likely to be retired than part of an incident. */
const RETIRED_MS = 24 * 3_600_000;

/** @type {Record<string, string>} */
const OUTCOME_CLASSES = {success: '', error: 'bad', unknown: 'warning'};

/** @type {(service: {job?: string, protocol?: string}) => string} */
export const serviceLabel = ({job = '', protocol}) =>
  (printable(job) || '(no service name)') + (protocol === 'grpc' ? ' (gRPC)' : '');

/** @type {(time: string) => string} the time of day in the tenant's zone, whose offset the server's times have */
export const clockOf = time => time.slice(11, 16);

/** @type {(figures: Figures) => number} the share of errors, if it is at least 1% */
function notableShare(figures) {
  const share = shareOf(figures, 'errors', 'unknown').value ?? 0;
  return share >= 0.01 ? share : 0;
}

/**
 * Sorts by descending ranks, of which the first that differs decides, and then by label.
 * @type {<T extends {label: string}>(rows: T[], ranksOf: (row: T) => number[]) => T[]}
 */
function sortByRanks(rows, ranksOf) {
  const ranked = rows.map(row => ({row, ranks: ranksOf(row)}));
  const {compare} = new Intl.Collator('en');
  ranked.sort((a, b) => b.ranks.map((rank, i) => rank - a.ranks[i]).find(Boolean) ?? compare(a.row.label, b.row.label));
  return ranked.map(({row}) => row);
}

/**
 * Returns the services in the order for an incident: those that are or may be failing, the silent ones, those that have
 * become slower, the long silent ones, and those that failed within the range. Smaller changes of the latency come last.
 * @type {(traffic: Traffic) => ServiceRow[]}
 */
export function listServices({now: state, range: whole, baselines}) {
  const lists = [whole.services, state.services, ...baselines.map(({services}) => services)];
  const rows = join(lists, ({protocol, job}) => JSON.stringify({protocol, job})).map(
    ([key, [range, now, ...before]]) => {
      const change = changeCell(now, before);
      if (state.step !== 'minute') change.className = 'muted';
      return {...JSON.parse(key), label: serviceLabel(JSON.parse(key)), range, now, change};
    },
  );
  return sortByRanks(rows, ({range, now, change}) => {
    const silent = now.silentSince ? 1 / (Date.parse(state.at) - Date.parse(now.silentSince)) : 0; // the latest is first
    const slower = Math.max(change.sortKey ?? 1, 1);
    const failing = now.failing || now.mayBeFailing ? 1 + (shareOf(now, 'errors', 'unknown').value ?? 0) : 0;
    const urgent = [Number(now.failing ?? 0), failing, silent > 1 / RETIRED_MS ? silent : 0];
    return [...urgent, change.className === 'slow' ? slower : 0, silent, Math.sign(notableShare(range)), slower];
  });
}

/** @type {(failure: Failure) => string} */
const sinceText = ({failingSince, failingEarlier}) =>
  failingSince ? `since ${clockOf(failingSince)}${failingEarlier ? ' or earlier' : ''}` : '';

/**
 * Returns the cell that says what is wrong with a service at a time. Its text is empty if nothing is.
 * @type {(now: Service, at: string) => Cell}
 */
export function statusCell(now, at) {
  const {failing, failingRoute, mayBeFailing, silentSince, catchingUp} = now;
  const status = [
    failing && `Failing ${sinceText(now)}`.trim(),
    mayBeFailing && 'May be failing',
    silentSince && `No data for ${formatDuration(Date.parse(at) - Date.parse(silentSince))}`,
    catchingUp && 'Catching up',
  ]
    .filter(Boolean)
    .join(' · ');
  const route = failingRoute ? printable(failingRoute) : '';
  return {
    text: route ? `${status}${now.failingSince ? ' ·' : ':'} ${route}` : status,
    sortKey: status || null,
    className: failing ? 'bad' : silentSince || mayBeFailing ? 'warning' : 'muted',
    render: () => (route ? [`${status}: `, Object.assign(element('span', 'route', route), {title: route})] : [status]),
  };
}

/** @type {(row: ServiceRow, at: string, href: string) => Cell[]} */
export function serviceCells({label, range, now, change}, at, href) {
  return [
    {...linkCell(label, href), sortKey: label, className: range.omitted || range.unknown ? 'uncertain' : ''},
    statusCell(now, at),
    ...countCells(range),
    p95Cell(range),
    rateCell(now),
    errorRateCell(now),
    meanCell(now),
    p95Cell(now),
    change,
  ];
}

/**
 * Returns the cells of a service's routes or nodes. Those that are failing come first, by their errors, then those that failed in the
 * range, and then the busiest. Routes are links to the result of hrefOf.
 * @type {(traffic: Traffic, field: 'routes' | 'nodes', hrefOf: (name: string) => string) => Cell[][]}
 */
export function partCells(traffic, field, hrefOf) {
  const lists = [traffic.range, traffic.now, traffic.lastHour].map(report => report?.services[0]?.[field]);
  const hasNow = traffic.now.step !== 'minute' || traffic.lastHour;
  const rows = join(lists, ({name = ''}) => name).map(([name, [range, now, lastHour]]) => {
    return {name, label: printable(name) || '(no node)', range, now, lastHour};
  });
  const sorted = sortByRanks(rows, ({range, now}) => [
    now.failing ? 1 + Number(now.errors) : 0,
    notableShare(range),
    Number(range.requests),
  ]);
  return sorted.map(({name, label, range, now, lastHour}) => {
    /** @type {(figures: Part) => Cell[]} the histogram can have other names than the counter */
    const cells = figures =>
      range.requests === '0' ? [...Array(3).fill(UNKNOWN_CELL), meanCell(figures)] : countCells(figures);
    return [
      {...(field === 'routes' ? linkCell(label, hrefOf(name)) : {text: label}), sortKey: label},
      ...cells(range),
      ...(hasNow ? cells(now) : Array(4).fill(UNKNOWN_CELL)),
      errorTimeCell(now, lastHour),
      ...(field === 'routes' ? [statusesCell(range)] : []),
    ];
  });
}

/** @type {(now: Part, lastHour: Part) => Cell} */
function errorTimeCell(now, {lastError}) {
  const text = [sinceText(now), lastError && `last at ${clockOf(lastError)}`].filter(Boolean).join(', ');
  return lastError ? {text, sortKey: Date.parse(lastError), className: now.failing ? 'bad' : ''} : UNKNOWN_CELL;
}

/**
 * Returns a cell with the requests of each status, such as "200: 1,500 · 503: 4".
 * @type {(route: Part) => Cell}
 */
function statusesCell({statuses}) {
  if (!statuses) return UNKNOWN_CELL;
  const parts = statuses.map(({status, outcome, requests}) => ({
    text: `${printable(status) || '(no status)'}: ${formatCount(requests)}`,
    className: OUTCOME_CLASSES[outcome],
  }));
  const text = parts.map(part => part.text).join(' · ');
  const render = () => parts.flatMap(part => [' · ', element('span', part.className, part.text)]).slice(1);
  return {text, sortKey: text, render};
}
