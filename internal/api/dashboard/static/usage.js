// The usage view: its controls, and the queries for a report.

import {curlCommand, get, getBlob, list, tenantPath} from './api.js';
import {Chart} from './chart.js';
import {$, element, setEmpty, setOptions} from './dom.js';
import {printable} from './format.js';
import {STEPS, addDays, dateOf} from './periods.js';
import {Picker, withTenant} from './picker.js';
import {poll, reportProblem} from './poll.js';
import {showReport} from './report.js';
import {navigate} from './state.js';

const REFRESH_MS = 15_000;
const RECENT_RANGES = ['7', '30', '365'];

// A name can have history both as a counter and as a set, so the picker's values include the kind.
const pickerValue = ({kind, name}) => `${kind}:${name}`;
const parsePickerValue = value => value.match(/^(?<kind>\w+):(?<name>.*)$/s).groups;

function pickerText(value) {
  const {kind, name} = parsePickerValue(value);
  return kind === 'set' ? `${name} (distinct items)` : name;
}

const listNames = (tenant, query, signal) => list(`${tenantPath(tenant)}/usage/names`, 'names', query, signal);

export function mountUsage(token, viewSignal) {
  const chart = new Chart($('usage-chart'), viewSignal);
  const picker = new Picker($('name'), 'Name', value => navigate({...parsePickerValue(value), by: ''}), pickerText);
  let tenantOfPicker;
  let labels = {metric: '', names: []};
  let shown = null; // the path and query of the report on the page

  for (const id of ['by', 'step']) $(id).addEventListener('change', () => navigate({[id]: $(id).value}));
  $('range').addEventListener('change', () => {
    const custom = $('range').value === 'custom';
    navigate({range: $('range').value, from: custom && $('from').value, through: custom && $('through').value});
  });
  for (const id of ['from', 'through']) {
    $(id).addEventListener('change', () => $(id).checkValidity() && navigate({[id]: $(id).value}, {replace: true}));
  }
  $('download').addEventListener('click', () => shown && download(shown, viewSignal));

  return withTenant(token, viewSignal, {name: '', kind: '', by: ''}, (parameters, signal) => {
    const selection = parseSelection(parameters), {tenant, name, kind, by} = selection;
    if (tenant !== tenantOfPicker) {
      tenantOfPicker = tenant;
      picker.watch(async (query, signal) => {
        const {entries, cursor} = await listNames(tenant, query, signal);
        return {entries: entries.map(pickerValue), cursor};
      }, viewSignal);
    }
    picker.select(name && kind ? pickerValue(selection) : '');
    const metric = JSON.stringify([tenant, name, kind]);
    if (labels.metric !== metric) labels = {metric, names: []};
    showControls(selection, labels.names);
    shown = null;
    if (!name || !kind) return poll(() => chooseName(selection, signal), {signal, regions: [$('results')]});

    const cache = {};
    poll(async () => {
      const path = `${tenantPath(tenant)}/usage`;
      const {query, report} = await loadReport(path, selection, cache, signal);
      $('report').hidden = !report.rows.length;
      setEmpty(report.rows.length ? null : noRowsMessage(selection));
      if (!report.rows.length) return;
      showReport(chart, report, {by, wholeRange: selection.range !== ''});
      shown = {path, query};
      if (selection.range !== 'custom') { // the initial dates of a custom range
        $('from').value = dateOf(selection.range ? report.from : report.rows[0].start);
        $('through').value = addDays(query.to, -1);
      }
      cache.labelSearch ??= poll(async () => {
        labels.names = [...new Set([...await findLabels(path, query, report, signal), ...labels.names])].sort();
        showLabels(labels.names, by);
      }, {signal, once: true});
    }, {signal, regions: [$('results')], intervalMs: REFRESH_MS});
  });
}

/** Applies the defaults to the parameters of the URL fragment. */
function parseSelection({tenant, name = '', kind, by = '', step, range, from = '', through = ''}) {
  const date = text => /^\d{4}-\d\d-\d\d$/.test(text) && Date.parse(text) < Date.UTC(3000) ? text : '';
  return {
    tenant, name,
    kind: ['counter', 'set'].includes(kind) ? kind : '',
    by: /^\w+$/.test(by) ? by : '',
    step: STEPS.has(step) && !(step === 'hour' && kind === 'set') ? step : 'day',
    range: range === 'custom' || RECENT_RANGES.includes(range) ? range : '',
    from: date(from), through: date(through),
  };
}

function showControls(selection, labels) {
  showLabels(labels, selection.by);
  $('step').value = selection.step;
  $('step').querySelector('[value=hour]').disabled = selection.kind === 'set';
  $('range').value = selection.range;
  for (const id of ['from', 'through']) {
    $(id).parentElement.hidden = selection.range !== 'custom';
    if ($(id) !== document.activeElement) $(id).value = selection[id];
  }
}

function showLabels(labels, by) {
  setOptions($('by'), [...new Set(['', ...labels, by])].map(label => [label, printable(label) || 'None']), by);
}

/** Completes the fragment with the first name that has history, or with the kind of its name. */
async function chooseName({tenant, name}, signal) {
  const {entries} = await listNames(tenant, {prefix: name, limit: 100}, signal);
  const choice = name ? entries.find(entry => entry.name === name) ?? {name, kind: 'counter'} : entries[0];
  if (choice) return navigate(choice, {replace: true});
  const event = {id: 'order-1', name: 'orders', labels: {plan: 'pro'}, value: 1};
  $('report').hidden = true;
  setEmpty({
    title: 'No usage yet',
    text: 'Usage comes from events, OpenTelemetry sums and imported access logs. Plain increments keep no history.',
    command: tenant.startsWith('_') ? null : curlCommand(tenant, 'events', {events: [event]}),
  });
}

function noRowsMessage({range, step}) {
  const hint = step === 'hour' ? ' Hours can expire before days do.' : '';
  return range ?
    {title: 'No data in this range', text: `The range "Latest data" shows the most recent history.${hint}`} :
    {title: 'No history', text: `This name has no history, or its history has expired.${hint}`};
}

/** Returns the report for a selection, and the query that produced it. */
async function loadReport(path, {tenant, name, kind, by, step, range, from, through}, cache, signal) {
  const load = async (from, through) => {
    const query = {name, kind, by, step, from, to: through && addDays(through, 1)};
    return {query, report: await get(path, query, signal)};
  };
  if (range === 'custom') return load(from, through);

  const days = Number(range) || STEPS.get(step).defaultDays;
  const loadDays = last => load(addDays(last, 1 - days), last);
  const recent = await loadDays(dateOf((await get(`${tenantPath(tenant)}/time-zone`, {}, signal)).now));
  if (range || recent.report.rows.length) return recent;

  // Imported history can be years old. Finding its end reads all of it, so the result is kept.
  cache.lastStart ??= (await get(path, {name, kind, step: 'day'}, signal)).rows.at(-1)?.start;
  return cache.lastStart ? loadDays(dateOf(cache.lastStart)) : recent;
}

/** Returns the names of the labels in a report's range. If that range has too many series, it tries the last period. */
async function findLabels(path, query, report, signal) {
  for (const narrowing of [{step: 'month'}, {from: report.rows.at(-1).start}]) {
    try {
      const {rows} = await get(path, {...query, ...narrowing, by: '*'}, signal);
      return [...new Set(rows.flatMap(row => Object.keys(row.labels)))];
    } catch (error) {
      if (error.status !== 413 && error.status !== 409) throw error; // too large, or a monthly sum overflows
    }
  }
  return [];
}

async function download({path, query}, signal) {
  reportProblem(download, null);
  try {
    const url = URL.createObjectURL(await getBlob(path, {...query, format: 'csv'}, signal));
    const name = `${query.name.replace(/[^\w-]+/g, '_').slice(0, 100)}-per-${query.step}.csv`;
    Object.assign(element('a', ''), {href: url, download: name}).click();
    setTimeout(() => URL.revokeObjectURL(url), 60_000);
  } catch (error) {
    if (signal.aborted) return;
    reportProblem(download, {message: `The download failed: ${error.message}`});
    signal.addEventListener('abort', () => reportProblem(download, null));
  }
}
