// Shows a usage report as a chart and a table.

import {COLORS, swatchClass} from './chart.js';
import {$, element, linkCell, setChildren, setRows, setText} from './dom.js';
import {NONE, abs, approximate, formatCompact, formatValue, parseValue, plural, printable} from './format.js';
import {STEPS, clockOf, periodsOf} from './periods.js';
import {closingStatus, coveredDates, formatDates, monthLabel} from './ranges.js';

const MAX_TABLE_ROWS = 500;
const TICK_STEPS = [1, 2, 3, 6, 12, 24, 48, 96, 168, 336, 720, 1440, 2880, 5760];

const sum = values => values.reduce((total, value) => total + (value ?? 0n), 0n);
export const totalOf = rows => sum(rows.map(row => parseValue(row.value)));
const formatCell = (value, minPlaces) => value === undefined ? NONE : formatValue(value, minPlaces);

/** Returns the number of decimal places that aligns the values in a column. Longer fractions are not aligned. */
const commonPlaces = values => [0, 1, 2, 3].find(n => values.every(v => v % parseValue((10 ** -n).toFixed(n)) === 0n)) ?? 3;

/**
 * Shows a report that has rows.
 * @param {import('./chart.js').Chart} chart
 * @param {import('./history.js').Loaded} loaded
 * @param {import('./history.js').Selection} selection
 * @param {object[]} subjects the reports of the subjects that get their own series
 */
export function showReport(chart, {report, query, now, closedBefore, shortened, stepNote}, {subject, range}, subjects = []) {
  const dates = coveredDates(report);
  const periods = labeledPeriods(report, dates, range !== '', now);
  const lastPartial = periods.findLastIndex(period => period.partial);
  const additive = report.kind === 'counter'; // distinct items cannot be added up, because sets can overlap
  const by = subjects.length ? 'subject' : query.by.replace('label:', '');
  const groups = subjects.length ? groupSubjects(report, subjects, additive) : groupRows(report, by);
  const series = topSeries(groups, additive).map(({label, byStart}, color) =>
    ({label, color, exact: periods.map(period => byStart.get(period.start))}));

  const title = `${printable(report.name)}${subject && ` of ${printable(subject)}`}${by && ` by ${printable(by)}`}`;
  const measure = `${additive ? 'Sum' : 'Distinct items'}${report.step === 'total' ? '' : ` per ${report.step}`}`;
  setText($('report-name'), title);
  setText($('report-range'), `${measure} · ${formatDates(dates)} · ${report.timeZone}`);
  setText($('report-read'), `Read at ${clockOf(now)}`);
  setText($('report-closed'), closingStatus(report, closedBefore));
  $('report-closed').className = `badge ${report.closed ? 'good' : 'muted'}`;
  $('report-closed').title = report.closed ? 'No event can change this range.' : 'New events can still change this range.';
  setText($('report-expired'), [
    shortened && `The range starts on ${dates.from}, because earlier days have expired.`,
    stepNote,
  ].filter(Boolean).join(' '));
  const values = report.rows.map(row => parseValue(row.value));
  const places = commonPlaces(values);
  const peak = query.by ? 'Peak of one group' : report.step === 'total' ? 'Distinct items' : 'Peak';
  setText($('summary-label'), additive ? 'Total' : peak);
  // biome-ignore lint/complexity/useMathMinMax: Math.max does not accept a BigInt
  setText($('summary'), formatValue(additive ? sum(values) : values.reduce((a, b) => a > b ? a : b), places));

  setChildren($('legend'), by ? series : [], () => element('li', ''), (item, {label, color}) => {
    item.className = swatchClass(color);
    item.title = label;
    setText(item, label);
  });
  chart.draw({
    description: `${title}: ${measure}. The following table has the values.`,
    x: periods.map((_, i) => i), xRange: [-0.5, periods.length - 0.5], xSteps: TICK_STEPS,
    series: series.map(s => ({...s, values: s.exact.slice(0, lastPartial + 1 || undefined).map(value => approximate(value ?? 0n))})),
    bars: additive || series.length === 1, partialLast: lastPartial >= 0,
    formatX: i => periods[i]?.tick ?? '',
    formatY: formatCompact,
    describe: i => ({title: periods[i].label, values: series.map(s => formatCell(s.exact[i], places))}),
  });

  const omittedRows = showTable(report.step, periods, series, additive && series.length > 1, places);
  setText($('report-note'), [
    groups.length > COLORS && `Showing the ${COLORS - 1} largest of ${plural(groups.length, 'label value')}.`,
    omittedRows && `The table has the latest ${MAX_TABLE_ROWS} periods.`,
    groups.length > COLORS || omittedRows ? 'The CSV files have all of them.' : 'The table omits periods without data.',
  ].filter(Boolean).join(' '));
}

/** Returns the result of periodsOf, with the label of each period's tick. A partial period has data, and has not ended. */
function labeledPeriods(report, dates, wholeRange, now) {
  const isAhead = time => Date.parse(time) > Date.parse(now);
  const partial = new Set(report.rows.filter(row => isAhead(row.end) && isAhead(report.to)).map(row => row.start));
  const isTotal = report.step === 'total';
  const periods = isTotal ? [{start: report.from, label: formatDates(dates)}] : periodsOf(report, wholeRange);
  return periods.map(({start, label}) => ({
    start,
    partial: partial.has(start),
    label: (report.step === 'month' ? monthLabel(label, dates) : label) + (partial.has(start) ? ' so far' : ''),
    get tick() { return isTotal ? label : STEPS.get(report.step).tick(label); }, // only a few of thousands are drawn
  }));
}

/** Shows the rows of the top subjects, and a message below them. hrefOf(subject) is the link to a subject's usage. */
export function showRanking({kind, rows = [], message = ''}, hrefOf) {
  $('ranking').hidden = !rows.length && !message;
  $('ranking-note').hidden = !message;
  setText($('ranking-note'), message);
  setText($('ranking-column'), kind === 'set' ? 'Distinct items in the range' : 'Sum');
  const values = rows.map(row => parseValue(row.value)), places = commonPlaces(values);
  setRows($('subjects'), rows.map(({subject}, i) => [
    linkCell(printable(subject), hrefOf(subject)),
    formatValue(values[i], places),
  ]));
}

/** Returns [{label, byStart}] for each value of the label by, largest first. byStart maps period starts to values. */
function groupRows(report, by) {
  const groups = new Map();
  for (const row of report.rows) {
    const value = Object.hasOwn(row.labels, by) ? row.labels[by] : ''; // by can be "constructor"
    if (!groups.has(value)) {
      groups.set(value, {label: printable(by ? value || `(no ${by})` : report.name), byStart: new Map(), size: 0n});
    }
    const group = groups.get(value), amount = parseValue(row.value);
    group.byStart.set(row.start, amount);
    group.size += abs(amount);
  }
  return [...groups.values()].sort((a, b) => Number(b.size - a.size));
}

/** Returns a group for each report of one subject. If values are additive, a last group has the rest of report. */
function groupSubjects(report, subjects, additive) {
  const valuesOf = ({rows}) => new Map(rows.map(row => [row.start, parseValue(row.value)]));
  const groups = subjects.filter(({rows}) => rows.length).map(s => ({label: printable(s.rows[0].subject), byStart: valuesOf(s)}));
  if (!additive) return groups;
  const rest = [...valuesOf(report)]
    .map(([start, value]) => [start, value - sum(groups.map(group => group.byStart.get(start)))])
    .filter(([, value]) => value);
  return rest.length ? [...groups, {label: '(all other usage)', byStart: new Map(rest)}] : groups;
}

/** Returns as many groups as there are colors. If values are additive, the last group is the sum of the remainder. */
function topSeries(groups, additive) {
  if (groups.length <= COLORS) return groups;
  const top = groups.slice(0, COLORS - 1), rest = groups.slice(COLORS - 1);
  if (!additive) return top;
  const byStart = new Map();
  for (const group of rest) {
    for (const [start, value] of group.byStart) byStart.set(start, sum([byStart.get(start), value]));
  }
  return [...top, {label: `(${plural(rest.length, 'other')})`, byStart}];
}

/** Shows the periods that have data, newest first, and reports whether some did not fit. */
function showTable(step, periods, series, withTotal, places) {
  const headers = [
    {label: step === 'total' ? 'Range' : step[0].toUpperCase() + step.slice(1), className: ''},
    ...series.map(({label}) => ({label, className: 'number label'})),
    ...withTotal ? [{label: 'Total', className: 'number total'}] : [],
  ];
  setChildren($('periods').tHead.rows[0], headers, () => element('th', ''), (cell, {label, className}) => {
    cell.className = className;
    cell.title = label;
    setText(cell, label);
  });
  const indexes = periods.map((_, i) => i).filter(i => periods[i].start).reverse();
  setRows($('periods'), indexes.slice(0, MAX_TABLE_ROWS).map(i => {
    const values = series.map(s => s.exact[i]);
    return [periods[i].label, ...[...values, ...withTotal ? [sum(values)] : []].map(value => formatCell(value, places))];
  }));
  return indexes.length > MAX_TABLE_ROWS;
}
