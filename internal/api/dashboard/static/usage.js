// The usage view: its controls, and the order in which it loads and shows a report.

import {curlCommand, list, tenantPath} from './api.js';
import {COLORS, Chart} from './chart.js';
import {$, onTyping, setEmpty, setField, setOptions, setText} from './dom.js';
import {Downloads} from './download.js';
import {formatInteger, formatValue, printable} from './format.js';
import {ExpiredError, findLabels, loadReport, loadSubjects} from './history.js';
import {dateOf} from './periods.js';
import {Picker, withTenant} from './picker.js';
import {poll} from './poll.js';
import {RANGES, coveredDates, formatDates, validDate} from './ranges.js';
import {showRanking, showReport, totalOf} from './report.js';
import {fragment, navigate} from './state.js';

const REFRESH_MS = 15_000;
const PAUSE_FACTOR = 20; // a ranking reads the history of every subject, so a slow one is repeated less often
const TOP_SUBJECTS = {top: 10, chartedCount: 0};
const BY_SUBJECT = {top: 1000, chartedCount: COLORS - 1};
const STEPS = ['hour', 'day', 'month', 'total'];
const KINDS = ['counter', 'set'];

// A name can have history both as a counter and as a set, so the picker's values include the kind.
const pickerValue = ({kind, name}) => `${kind}:${name}`;
const parsePickerValue = value => value.match(/^(?<kind>\w+):(?<name>.*)$/s).groups;

function pickerText(value) {
  const {kind, name} = parsePickerValue(value);
  return kind === 'set' ? `${name} (distinct items)` : name;
}

/** Lists the names that this page can show. A later release may add other kinds. */
async function listNames(tenant, query, signal) {
  const {entries, cursor} = await list(`${tenantPath(tenant)}/usage/names`, 'names', query, signal);
  return {entries: entries.filter(({kind}) => KINDS.includes(kind)), cursor};
}

export function mountUsage(token, viewSignal) {
  const chart = new Chart($('usage-chart'), viewSignal);
  const picker = new Picker($('name'), 'Name', value => navigate({...parsePickerValue(value), by: ''}), pickerText);
  const downloads = new Downloads();
  let tenantOfPicker;
  let labels = {metric: '', names: []};
  let shownDates = {}; // the initial dates of a custom range

  for (const id of ['by', 'step']) $(id).addEventListener('change', () => navigate({[id]: $(id).value}));
  onTyping($('subject'), () => navigate({subject: $('subject').value}, {replace: true}));
  $('range').addEventListener('change', () => {
    navigate({range: $('range').value, from: '', through: '', ...$('range').value === 'custom' && shownDates});
  });
  for (const id of ['from', 'through']) {
    $(id).addEventListener('change', () => $(id).checkValidity() && navigate({[id]: $(id).value}, {replace: true}));
  }

  return withTenant(token, viewSignal, {name: '', kind: '', subject: '', by: ''}, (parameters, signal) => {
    const selection = parseSelection(parameters), {tenant, name, kind, subject, by} = selection;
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
    downloads.select(selection);
    $('usage-present').href = fragment('usage', {...parameters, at: ''});
    if (!name || !kind) return poll(() => chooseName(selection, signal), {signal, regions: [$('results')]});

    const cache = {};
    const hrefOf = subject => fragment('usage', {...parameters, subject, by: by === 'subject' ? '' : parameters.by});
    let ranked = false;
    poll(async ({reveal}) => {
      const loaded = await loadReport(selection, cache, signal).catch(error => {
        if (!(error instanceof ExpiredError)) throw error;
        showMessage({title: 'Expired history', text: `${error.message}. Choose a later range.`});
      });
      showQuotasLink(selection, loaded);
      if (!loaded) return;
      shownDates = coveredDates(loaded.report);
      if (selection.at) setText($('usage-at'), `${loaded.time} (${loaded.report.timeZone})`);
      $('usage-permalink').href = fragment('usage', {...parameters, at: selection.at || loaded.now});
      if (!loaded.report.rows.length) {
        ranked = false;
        return showMessage(noRowsMessage(selection, loaded));
      }
      cache.labelSearch ??= poll(async () => {
        labels.names = [...new Set([...await findLabels(loaded, signal), ...labels.names])].sort();
        showLabels(labels.names, by);
      }, {signal, once: true});

      if (!ranked) { // the first total does not wait for the ranking, but later ones change together with it
        showMessage(null);
        showReport(chart, loaded, selection);
        showRanking({kind, message: subject ? '' : 'Ranking the subjects…'}, hrefOf);
        reveal();
      }
      if (subject) return;
      const counts = by === 'subject' ? BY_SUBJECT : TOP_SUBJECTS;
      const {report, ranking, refusal, charted} = await loadSubjects(loaded, counts, signal);
      if (!report.rows.length) return; // the tenant has just been deleted
      showReport(chart, {...loaded, report}, selection, charted);
      const message = refusal ? `Subjects could not be ranked: ${refusal}. "This month" and "Last month" are the fastest.` :
        rankingNote(ranking, counts, [loaded.report, report]);
      showRanking({kind, rows: ranking, message}, hrefOf);
      ranked = true;
    }, {signal, regions: [$('results')], intervalMs: REFRESH_MS, pauseAfter: ms => ms * PAUSE_FACTOR});
  });
}

/**
 * Applies the defaults to the parameters of the URL fragment. There, a label needs its prefix only if it is "subject".
 * @returns {import('./history.js').Selection}
 */
function parseSelection({tenant, name = '', kind, subject = '', by = '', step, range, from = '', through = '', at = ''}) {
  const label = by.match(/^(?:label:)?(\w+)$/)?.[1];
  return {
    tenant, name, subject, at,
    kind: KINDS.includes(kind) ? kind : '',
    by: by === 'subject' ? by : label ? `label:${label}` : '',
    step: STEPS.includes(step) && !(step === 'hour' && kind === 'set') ? step : 'day',
    range: RANGES.includes(range) ? range : '',
    from: validDate(from), through: validDate(through),
  };
}

function showControls(selection, labels) {
  showLabels(labels, selection.by);
  setField($('subject'), selection.subject);
  $('step').value = selection.step;
  $('step').querySelector('[value=hour]').disabled = selection.kind === 'set';
  $('range').value = selection.range;
  for (const id of ['from', 'through']) {
    $(id).parentElement.hidden = selection.range !== 'custom';
    setField($(id), selection[id]);
  }
  $('usage-time').hidden = !selection.at;
  setText($('usage-at'), printable(selection.at));
  $('subject-quotas').hidden = true; // until its month is known
}

/** If the range has ended, the link leads to the month in which it began. */
function showQuotasLink({tenant, subject}, loaded) {
  const hasEnded = loaded && dateOf(loaded.report.to) <= dateOf(loaded.now);
  $('subject-quotas').hidden = !subject;
  $('subject-quotas').href = fragment('quotas', {tenant, contains: subject, month: hasEnded && loaded.report.from.slice(0, 7)});
  setText($('subject-quotas'), `Quotas with "${printable(subject)}" in their name`);
}

function showLabels(labels, by) {
  const selected = by.startsWith('label:') ? by.replace('label:', '') : '';
  const option = label => label === 'subject' ? ['label:subject', 'subject (label)'] : [label, printable(label)];
  const options = [...new Set([...labels, selected])].filter(Boolean).map(option);
  setOptions($('by'), [['', 'None'], ['subject', 'Subject'], ...options], selected ? option(selected)[0] : by);
}

/** Shows a message instead of the report, or the report if message is null. */
function showMessage(message) {
  $('report').hidden = Boolean(message);
  setEmpty(message);
}

/** Completes the fragment with the first name that has history, or with the kind of its name. */
async function chooseName({tenant, name}, signal) {
  const {entries} = await listNames(tenant, {prefix: name, limit: 100}, signal);
  const choice = name ? entries.find(entry => entry.name === name) ?? {name, kind: 'counter'} : entries[0];
  if (choice) return navigate({name: choice.name, kind: choice.kind}, {replace: true});
  const event = {id: 'order-1', name: 'orders', labels: {plan: 'pro'}, value: 1};
  showMessage({
    title: 'No usage yet',
    text: 'Usage comes from events, OpenTelemetry metrics and imported access logs. Plain increments keep no history.',
    command: tenant.startsWith('_') ? null : curlCommand(tenant, 'events', {events: [event]}),
  });
}

function noRowsMessage({range, subject, at}, {report, shortened}) {
  const text = [
    range || subject || at ? `There is no usage in ${formatDates(coveredDates(report))}.` : 'There is no history, or it has expired.',
    shortened && 'Earlier days have expired.',
    subject && `The subject "${printable(subject)}" must match exactly, including capitals and spaces.`,
    subject !== subject.trim() && 'It starts or ends with a space.',
    range && 'The range "Latest data" shows the most recent history.',
  ].filter(Boolean).join(' ');
  return {title: subject ? 'No data for this subject' : range || at ? 'No data in this range' : 'No history', text};
}

/** Says what a ranking omits. before and after are the reports that were read around it. */
function rankingNote(ranking, {top}, [before, after]) {
  if (!ranking.length) return top === BY_SUBJECT.top ? 'No usage in this range has a subject.' : '';
  if (ranking.length === top) {
    const more = top === BY_SUBJECT.top ? '' : ' Group by subject to list more.';
    return `These are the ${formatInteger(top)} largest.${more} "Download CSV" has every subject.`;
  }
  const rest = totalOf(after.rows) - totalOf(ranking);
  // If events arrived in the meantime, they would look like usage without a subject.
  if (after.kind === 'set' || !rest || totalOf(before.rows) !== totalOf(after.rows)) return '';
  return `Of the total, ${formatValue(rest)} has no subject, or an erased one.`;
}
