// Shows the traffic of all services, or of one, as totals, charts and tables.

import {Chart} from './chart.js';
import {$, element, setChildren, setText} from './dom.js';
import {changeCell, countCells, errorRateCell, formatCount, meanCell, numberOf, p95Cell, p95Of, shareOf} from './figures.js';
import {NONE, formatCompact, formatInteger, formatLatency, formatPercent, formatRate, printable} from './format.js';
import {STEPS, dateOf} from './periods.js';
import {clockOf, listServices, partCells, serviceCells, statusCell} from './servicerows.js';
import {summarize, warningsOf} from './servicewarnings.js';
import {SortableTable} from './sortable.js';
import {NO_REQUESTS} from './traffic.js';

/** The rows of routes, and of nodes. */
const MAX_PARTS = 500;

const shareSeries = (field, label, color) => ({
  label, color,
  value: period => shareOf(period, field).value,
  text: period => `${shareOf(period, field).text} (${formatCount(period[field])})`,
});

/** The charts. In each series, value(period) is the height of a period, and text(period) is its tooltip. */
const CHARTS = [
  {
    id: 'requests-chart', bars: true, formatY: formatCompact,
    series: [{label: 'Requests', color: 0, value: period => Number(period.requests), text: period => countCells(period)[0].text}],
  },
  {
    id: 'errors-chart', bars: true, formatY: formatPercent,
    series: [shareSeries('errors', 'Error rate', 3), shareSeries('unknown', 'Unknown', 1)],
  },
  {
    id: 'latency-chart', bars: false, formatY: formatLatency,
    series: [
      {label: 'Mean latency', color: 2, value: period => numberOf(period.meanMs), text: period => meanCell(period).text},
      {label: '95th percentile', color: 4, value: p95Of, text: period => p95Cell(period).text},
    ],
  },
];

export class ServiceReport {
  #charts;
  #tables;

  /** onSort receives the parameter of the fragment that holds a table's new order, as an object. */
  constructor(signal, onSort) {
    this.#charts = CHARTS.map(({id}) => new Chart($(id), signal));
    const table = (id, parameter, maxRows) => new SortableTable($(id), order => onSort({[parameter]: order}), maxRows);
    this.#tables = {
      services: table('services', 'sort'),
      routes: table('routes', 'routeSort', MAX_PARTS),
      nodes: table('hosts', 'nodeSort', MAX_PARTS),
    };
  }

  /** Sorts the tables as the parameters of the fragment say. */
  sort({sort, routeSort, nodeSort}) {
    this.#tables.services.setOrder(sort);
    this.#tables.routes.setOrder(routeSort);
    this.#tables.nodes.setOrder(nodeSort);
  }

  /** Shows the result of readTraffic for a selection. hrefOf({job, protocol, route}) is the link to a service. */
  show(traffic, selection, hrefOf) {
    const {now, range, baselines} = traffic;
    const services = listServices(traffic);
    const service = selection.job === undefined ? undefined : services[0];
    setText($('report-range'), describeTimes(traffic, selection, service));
    for (const word of document.querySelectorAll('.when')) setText(word, selection.at ? 'then' : 'now');
    showWarnings(warningsOf(range.services));
    $('silence').hidden = !now.services.some(({silentSince}) => silentSince);
    showTiles(traffic);
    const status = statusCell(service?.now ?? NO_REQUESTS, now.at);
    setText($('service-status'), status.text);
    $('service-status').className = `badge ${status.className}`;
    $('change-column').title = `Compared with ${baselines.map(describeRange).join(', or else ') || 'nothing'}`;

    $('service-list').hidden = Boolean(service);
    this.#tables.services.setRows(services.map(row => serviceCells(row, now.at, hrefOf(row))));
    for (const [field, section] of [['routes', $('route-list')], ['nodes', $('host-list')]]) {
      const rows = partCells(traffic, field, route => hrefOf({...selection, route}));
      section.hidden = !rows.length;
      this.#tables[field].setRows(rows);
      setText(section.querySelector('.breakdown-note'), [
        rows.length > MAX_PARTS && `These are the first ${MAX_PARTS} of ${formatInteger(rows.length)}.`,
        now.step === 'minute' && !traffic.lastHour && explainHours(now),
      ].filter(Boolean).join(' '));
    }
    $('charted-route').hidden = !selection.route;
    setText($('route-name'), printable(selection.route ?? ''));
    $('all-routes').href = hrefOf({...selection, route: ''});
    this.#drawCharts(chartedPeriods(traffic, selection), now.now);
  }

  #drawCharts({step, periods, to}, now) {
    setText($('requests-title'), `Requests per ${step}`);
    $('unknown-legend').hidden = !periods.some(period => period.unknown);
    $('percentile-legend').hidden = periods.every(period => p95Of(period) === null);
    const partialLast = Date.parse(to) > Date.parse(now);
    const tickOf = ({start}) => step === 'day' ? STEPS.get('day').tick(start) : clockOf(start);
    const titleOf = i => formatTime(periods[i].start, step) + (partialLast && i === periods.length - 1 ? ', so far' : '');
    for (const [index, {series, bars, formatY}] of CHARTS.entries()) {
      this.#charts[index].draw({
        description: `${series[0].label} per ${step}`,
        x: [...periods.keys()], xRange: [-0.5, periods.length - 0.5], xSteps: [1, 2, 3, 4, 6, 8, 10, 12, 15, 20, 30],
        series: series.map(({label, color, value}) => ({label, color, values: periods.map(value)})),
        bars, formatY, partialLast,
        formatX: i => periods[i] ? tickOf(periods[i]) : '',
        describe: i => ({title: titleOf(i), values: series.map(({text}) => text(periods[i]))}),
      });
    }
  }
}

/** Returns the {step, periods, to} of the charts. */
function chartedPeriods({now, range, previous, lastHour}, {route, byMinute}) {
  if (!route) return byMinute && now.step === 'minute' ? {...now, periods: [...previous.periods, ...now.periods]} : range;
  const report = byMinute && lastHour || range;
  const periods = report.services[0]?.routes?.find(({name}) => name === route)?.periods;
  return {...report, periods: periods ?? report.periods.map(({start}) => ({...NO_REQUESTS, start}))};
}

const formatTime = (time, step) => step === 'day' ? dateOf(time) : `${dateOf(time)} ${clockOf(time)}`;

const describeRange = ({step, from, to, periods}) =>
  `${formatTime(from, step)} to ${formatTime(step === 'day' ? periods.at(-1).start : to, step)}`;

/** Says which times and metrics the figures cover. */
function describeTimes({now, range}, {at}, service) {
  const duplicated = range.services.filter(own => own.duplicated);
  return [
    (at ? describeRange(range) : `Since ${formatTime(range.from, range.step)}`) +
      (range.shortened ? `, because earlier ${range.step}s have expired` : ''),
    now.timeZone,
    at && `“Then” is ${describeRange(now)}` + (now.step === 'minute' ? '' : '. Its minutes have expired, so nothing is marked'),
    ...service?.range.metrics ?? [],
    duplicated.length && 'Requests that several metrics report count once',
  ].filter(Boolean).join(' · ');
}

/** Says why routes and nodes have no current figures. */
function explainHours({routeMinutesFrom}) {
  return 'These have only their hours, because ' + (routeMinutesFrom ?
    `their minutes start with the upgrade, at ${clockOf(routeMinutesFrom)}. They appear five minutes after that.` :
    'their minutes are stored only once you run quipu upgrade finish.');
}

function showWarnings(warnings) {
  $('warnings').hidden = !warnings.length;
  setText($('warning-summary'), summarize(warnings));
  setChildren($('warning-list'), warnings, () => element('p', ''), (paragraph, {text, remedy}) => {
    if (paragraph.firstChild?.textContent === `${text} ` && paragraph.lastChild.href === remedy) return;
    paragraph.replaceChildren(`${text} `, Object.assign(element('a', '', 'How to fix this'), {href: remedy}));
  });
}

function showTiles({now: {total, services, step}, range, baselines}) {
  const ids = ['total-requests', 'total-errors', 'total-error-rate', 'total-latency', 'total-percentile'];
  for (const [i, {text}] of [...countCells(range.total), p95Cell(range.total)].entries()) setText($(ids[i]), text);

  const rate = total.tooLarge ? undefined : total.rate;
  const isFailing = services.some(({failing}) => failing);
  setText($('current-requests'), formatRate(numberOf(rate?.requests)));
  setText($('current-errors'), total.unrated === total.requests ? NONE : formatRate(numberOf(rate?.errors)));
  setText($('current-error-rate'), errorRateCell(total).text);
  for (const id of ['current-errors', 'current-error-rate']) $(id).classList.toggle('failing', isFailing);
  setText($('current-latency'), meanCell(total).text);
  setText($('current-percentile'), p95Cell(total).text);
  const change = changeCell(total, baselines.map(report => report.total));
  for (const [i, label] of document.querySelectorAll('.change').entries()) {
    setText(label, change.text.replaceAll(NONE, '').split(' ')[i] ?? '');
    label.classList.toggle('slow', step === 'minute' && change.className === 'slow');
  }
  const noRate = services.every(({silentSince}) => silentSince) ? 'no data' : 'needs a minute';
  for (const label of document.querySelectorAll('.rate-window')) setText(label, rate ? `${rate.minutes} min mean` : noRate);
}
