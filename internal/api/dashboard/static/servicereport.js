// Shows the traffic of all services, or of one, as totals, charts and tables.

import {Chart} from './chart.js';
import {conventionNames, groups, serviceLabel, total} from './conventions.js';
import {$, element, linkCell, setChildren, setText} from './dom.js';
import {
  NONE, approximate, formatCompact, formatDuration, formatLatency, formatPercent, formatRate, formatValue, plural,
  printable,
} from './format.js';
import {formatPercentile, meanMs, percentile95} from './latency.js';
import {CHART_MINUTES, MINUTE_MS, RATE_MINUTES, mayBeFailing, minuteOf, totalRate} from './minutes.js';
import {STEPS, dateOf, periodsOf} from './periods.js';
import {isUncertain, summarize, warningsOf} from './servicewarnings.js';
import {SortableTable} from './sortable.js';

const MAX_TABLE_NAMES = 200; // of routes, and of nodes
const OUTCOME_CLASSES = {success: '', error: 'bad', unknown: 'warning'};

const shareOf = (tally, field) => tally.requests ? Number(tally[field]) / Number(tally.requests) : null;

/** Returns the bound of the 95th percentile as a number, or null. */
function percentileMs(tally) {
  const {atMostMs, aboveMs} = percentile95(tally);
  return atMostMs ?? aboveMs ?? null;
}

const shareSeries = (field, label, color) => ({
  label, color,
  value: tally => shareOf(tally, field),
  text: tally => `${formatPercent(shareOf(tally, field))} (${formatValue(tally[field])})`,
});

/** The charts. In each series, value(tally) is the height of a period, and text(tally) is its tooltip. */
const CHARTS = [
  {
    id: 'requests-chart', bars: true, formatY: formatCompact,
    series: [{
      label: 'Requests', color: 0,
      value: tally => approximate(tally.requests), text: tally => formatValue(tally.requests),
    }],
  },
  {
    id: 'errors-chart', bars: true, formatY: formatPercent,
    series: [shareSeries('errors', 'Error rate', 3), shareSeries('unknown', 'Unknown', 1)],
  },
  {
    id: 'latency-chart', bars: false, formatY: formatLatency,
    series: [
      {label: 'Mean latency', color: 2, value: meanMs, text: tally => formatLatency(meanMs(tally))},
      {label: '95th percentile', color: 4, value: percentileMs, text: tally => formatPercentile(percentile95(tally))},
    ],
  },
];

export class ServiceReport {
  #charts;
  #services = new SortableTable($('services'));
  #routes = new SortableTable($('routes'));
  #hosts = new SortableTable($('hosts'));

  constructor(signal) {
    this.#charts = CHARTS.map(({id}) => new Chart($(id), signal));
  }

  /**
   * Shows a result of Traffic.report: one of its services with its breakdown, or all if service is
   * undefined. byMinute selects charts of the last hour. hrefOf(id) is the link to a service.
   */
  show(report, {service, breakdown, byMinute, hrefOf}) {
    const services = service ? [service] : report.services.toSorted(byUrgency);
    const readings = services.flatMap(({history}) => history);
    const periods = totalsByPeriod(report, readings);
    setText($('report-range'), [
      `Since ${periods[0].label}` + (report.shortened ? `, because earlier ${report.step}s have expired` : ''),
      report.timeZone,
      ...service ? conventionNames(readings) : [],
      ...services.some(({current}) => current.hasSeveral) ? ['Minutes count one metric per service'] : [],
      ...describeDuplicates(readings),
    ].join(' · '));
    showWarnings(warningsOf(readings, report.services.flatMap(({history}) => history)));
    showCurrent(services);
    showTotals(total(readings));
    showStatus(service);

    $('service-list').hidden = Boolean(service);
    this.#services.setRows(services.map(own => serviceRow(own, hrefOf(own.id))));
    $('route-list').hidden = !breakdown.routes.length;
    this.#routes.setRows(busiest(breakdown.routes, 'route').map(routeRow));
    $('host-list').hidden = !breakdown.nodes.some(tally => tally.name);
    this.#hosts.setRows(busiest(breakdown.nodes, 'node').map(nodeRow));

    if (byMinute) {
      this.#drawCharts('minute', totalsByMinute(report, services.flatMap(({current}) => current.minutes)));
    } else {
      this.#drawCharts(report.step, periods);
    }
  }

  /** Draws periods, which are tallies with {x, label, tick}. Their x values are consecutive integers. */
  #drawCharts(step, periods) {
    setText($('requests-title'), `Requests per ${step}`);
    $('unknown-legend').hidden = !periods.some(period => period.unknown);
    $('percentile-legend').hidden = periods.every(period => percentileMs(period) === null);
    const x = periods.map(period => period.x);
    for (const [index, {series, bars, formatY}] of CHARTS.entries()) {
      this.#charts[index].draw({
        description: `${series[0].label} per ${step}`,
        x, xRange: [x[0] - 0.5, x.at(-1) + 0.5], xSteps: [1, 2, 3, 4, 6, 8, 10, 12, 15, 20, 30],
        series: series.map(({label, color, value}) => ({label, color, values: periods.map(value)})),
        bars, formatY,
        formatX: value => periods[value - x[0]]?.tick ?? '',
        describe: i => ({title: periods[i].label, values: series.map(({text}) => text(periods[i]))}),
      });
    }
  }
}

/**
 * Orders services for an incident: those that are or may be failing, the silent ones, the slow ones, and
 * those that failed within the range. The others follow by name, so that their rows do not move.
 */
export function byUrgency(a, b) {
  const failing = ({current: {failing, recent}}) =>
    failing || mayBeFailing(recent) ? shareOf(recent, 'errors') + shareOf(recent, 'unknown') : 0;
  const silent = ({current}) => current.silentMinutes && 1 / current.silentMinutes; // the latest to fall silent is first
  const slow = service => Number(service.slow);
  const failed = ({history}) => Number(mayBeFailing(total(history)));
  return failing(b) - failing(a) || silent(b) - silent(a) || slow(b) - slow(a) || failed(b) - failed(a) ||
    serviceLabel(a.id).localeCompare(serviceLabel(b.id), 'en');
}

/** Returns the cell that says what is wrong with a service now. Its text is empty if nothing is. */
export function statusCell({current: {failing, recent, silentMinutes, catchingUp}, slow}) {
  const text = [
    failing && 'Failing',
    !failing && mayBeFailing(recent) && 'May be failing',
    silentMinutes && `No data for ${formatDuration(silentMinutes * MINUTE_MS)}`,
    slow && 'Slow',
    catchingUp && 'Catching up',
  ].filter(Boolean).join(' · ');
  if (failing || silentMinutes) return {text, sortKey: text, className: 'bad'};
  return {text, sortKey: text || null, className: slow || mayBeFailing(recent) ? 'warning' : 'muted'};
}

/** Returns the periods of the report's range, for a chart. A day can consist of hourly readings. */
function totalsByPeriod(report, readings) {
  const sorted = readings.toSorted((a, b) => Date.parse(a.start) - Date.parse(b.start));
  const byStart = Map.groupBy(sorted, ({start}) => report.step === 'day' ? dateOf(start) : start);
  const rows = [...byStart.keys()].map(start => ({start}));
  const tickOf = report.step === 'hour' ? label => label.slice(11, 16) : STEPS.get(report.step).tick;
  return periodsOf({...report, rows}, true).map(({label, start}, x) =>
    ({x, label, tick: tickOf(label), ...total(byStart.get(start) ?? [])}));
}

/** Returns the minutes of the last hour, for a chart. */
function totalsByMinute({now, timeZone}, readings) {
  const byMinute = Map.groupBy(readings, ({start}) => minuteOf(start));
  const clock = new Intl.DateTimeFormat('en-GB', {timeZone, timeStyle: 'short'});
  const current = minuteOf(now);
  return Array.from({length: CHART_MINUTES}, (_, i) => {
    const x = current + 1 - CHART_MINUTES + i;
    const tick = clock.format(x * MINUTE_MS);
    return {x, tick, label: x === current ? `${tick}, so far` : tick, ...total(byMinute.get(x) ?? [])};
  });
}

/** Shows the status of the selected service beside its name. service is undefined for the list. */
function showStatus(service) {
  const {text, className} = service ? statusCell(service) : {text: '', className: ''};
  setText($('service-status'), text);
  $('service-status').className = `badge ${className}`;
}

function showWarnings(warnings) {
  $('warnings').hidden = !warnings.length;
  setText($('warning-summary'), summarize(warnings));
  setChildren($('warning-list'), warnings, () => element('p', ''), (paragraph, {text, remedy}) => {
    if (paragraph.firstChild?.textContent === `${text} ` && paragraph.lastChild.href === remedy) return;
    paragraph.replaceChildren(`${text} `, Object.assign(element('a', '', 'How to fix this'), {href: remedy}));
  });
}

/** Shows the tiles of the whole range. */
function showTotals(tally) {
  const ids = ['total-requests', 'total-errors', 'total-error-rate', 'total-latency', 'total-percentile'];
  for (const [i, {text}] of [...tallyCells(tally), percentileCell(tally)].entries()) setText($(ids[i]), text);
}

/** Shows the tiles of the last minutes. */
function showCurrent(services) {
  const states = services.map(({current}) => current);
  const rate = totalRate(states.map(state => state.rate));
  const recent = total(states.map(state => state.recent));
  const failing = states.some(state => state.failing);
  const show = (id, text, className) => {
    setText($(id), text);
    $(id).className = className || '';
  };
  show('current-requests', formatRate(rate?.requests));
  show('current-errors', formatRate(rate?.errors), rate?.errors && failing && 'failing');
  show('current-error-rate', errorRateCell(recent).text, failing && 'failing');
  show('current-latency', latencyCell(recent).text, services.some(({slow}) => slow) && 'slow');
  show('current-percentile', percentileCell(recent).text);
  const noRate = states.every(state => state.silentMinutes) ? 'no data' : 'needs a minute';
  for (const label of document.querySelectorAll('.rate-window')) {
    setText(label, rate ? `${rate.minutes} min mean` : noRate);
  }
}

/** Returns a remark if equal counts were taken to be the same requests. They could also be equal by chance. */
function describeDuplicates(readings) {
  const {requests} = total(readings.filter(reading => reading.duplicated));
  return requests ? [`Counted once, although several metrics report them: ${formatValue(requests)} of the requests`] : [];
}

/** Groups tallies by name. It returns [{label, tallies}], busiest first, and merges the remainder. noun is "route" or "node". */
function busiest(named, noun) {
  const all = [...Map.groupBy(named, tally => tally.name)]
    .map(([name, tallies]) => ({label: printable(name) || `(no ${noun})`, tallies, requests: total(tallies).requests}))
    .filter(group => group.requests || total(group.tallies).timed)
    .sort((a, b) => Number(b.requests - a.requests));
  const rest = all.splice(MAX_TABLE_NAMES);
  if (rest.length) all.push({label: `(${plural(rest.length, `other ${noun}`)})`, tallies: rest.flatMap(group => group.tallies)});
  return all;
}

// The following functions return rows and cells for a SortableTable.

function serviceRow(service, href) {
  const {id, history, current, slow} = service;
  const label = serviceLabel(id);
  const tally = total(history);
  return [
    {...linkCell(label, href), sortKey: label, className: history.some(isUncertain) ? 'uncertain' : ''},
    statusCell(service),
    ...tallyCells(tally),
    percentileCell(tally),
    rateCell(current.rate, 'requests'),
    rateCell(current.rate, 'errors'),
    {...errorRateCell(current.recent), ...current.failing && {className: 'failing'}},
    {...latencyCell(current.recent), ...slow && {className: 'slow'}},
    percentileCell(current.recent),
  ];
}

function routeRow({label, tallies}) {
  const tally = total(tallies);
  if (!tally.requests) { // the histogram has other routes than the counter
    const unknown = {text: NONE, sortKey: null, className: 'muted'};
    return [textCell(label), unknown, unknown, unknown, latencyCell(tally), unknown];
  }
  return [textCell(label), ...tallyCells(tally), statusesCell(tallies.filter(({requests}) => requests))];
}

/** Returns a cell with the requests of each status, such as "200: 1,500 · 503: 4". */
function statusesCell(tallies) {
  const sorted = tallies.toSorted((a, b) => a.status.localeCompare(b.status, 'en'));
  const parts = groups(sorted, ({status, outcome}) => `${outcome} ${status}`).map(group => ({
    text: `${printable(group[0].status) || '(no status)'}: ${formatValue(total(group).requests)}`,
    className: OUTCOME_CLASSES[group[0].outcome],
  }));
  return {
    ...textCell(parts.map(({text}) => text).join(' · ')),
    render: () => parts.flatMap(({text, className}) => [' · ', element('span', className, text)]).slice(1),
  };
}

const nodeRow = ({label, tallies}) => [textCell(label), ...tallyCells(total(tallies))];

function tallyCells(tally) {
  const errors = {...countCell(tally.errors), className: tally.errors ? '' : 'muted'};
  return [countCell(tally.requests), errors, errorRateCell(tally), latencyCell(tally)];
}

const textCell = text => ({text, sortKey: text});
const countCell = count => ({text: formatValue(count), sortKey: count});
const latencyCell = tally => ({text: formatLatency(meanMs(tally)), sortKey: meanMs(tally)});
const percentileCell = tally => ({text: formatPercentile(percentile95(tally)), sortKey: percentileMs(tally)});

/** Requests with an unknown outcome may have failed, so they turn the rate into a range, such as "2–12%". */
export function errorRateCell(tally) {
  const low = shareOf(tally, 'errors');
  const text = formatPercent(low);
  if (!tally.unknown) return {text, sortKey: low, className: tally.errors ? '' : 'muted'};
  const high = low + shareOf(tally, 'unknown');
  return {text: `${text.replace('%', '')}–${formatPercent(high)}`, sortKey: high, className: 'warning'};
}

function rateCell(rate, field) {
  const value = rate ? rate[field] : null;
  const window = rate && rate.minutes < RATE_MINUTES ? ` (${rate.minutes} min)` : '';
  return {text: formatRate(value) + window, sortKey: value, className: value ? '' : 'muted'};
}
