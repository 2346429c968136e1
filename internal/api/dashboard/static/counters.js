// The counters view: one page of a tenant's metrics, or the series of one metric.

import {curlCommand, list, tenantPath} from './api.js';
import {$, element, linkCell, onTyping, setChildren, setEmpty, setField, setRows, setText} from './dom.js';
import {NONE, formatDuration, formatInteger, formatRate, formatRounded, formatValue, printable} from './format.js';
import {MAX_SERIES, findHistory, isBucket, listMetrics, listSeries, listUngrouped, searchSeries, totalOf} from './metrics.js';
import {Pager, emptyPageMessage} from './pager.js';
import {withTenant} from './picker.js';
import {now, poll} from './poll.js';
import {CounterRates} from './rates.js';
import {fragment, navigate} from './state.js';

const HISTORY_REFRESH_MS = 30_000;

/** The set that POST /items adds to. It must match quipu.DefaultItemSet. */
const ITEM_SET = 'items';

/** A search reads all series of a metric, so a slow one is repeated less often. */
const SEARCH_REFRESH = {pauseAfter: durationMs => Math.min(10 * durationMs, 60_000)};

const COUNTERS = {nouns: 'counters', noun: 'counter', column: 'Total', example: ['counters/hits/add', {delta: 1}]};
const SETS = {nouns: 'sets', noun: 'set', column: 'Items', example: ['sets/visitors/items', {items: ['ada']}]};
const HASHES = {nouns: 'hashes', noun: 'hash', column: 'Fields', example: ['hashes/views/fields/home/add', {delta: 1}]};

export function mountCounters(token, signal) {
  const pager = new Pager();
  let render = () => {};
  let shownMetric = '';
  $('kind').addEventListener('change', () => navigate({kind: $('kind').value, cursor: ''}));
  $('fractions').addEventListener('change', () => render());
  onTyping($('search'), () => navigate({search: $('search').value, cursor: ''}, {replace: true}));

  // defaultKind is the kind that the page has chosen for this tenant. The user's choice, kind, applies to all tenants.
  const reset = {defaultKind: '', cursor: '', metric: '', search: '', listCursor: ''};
  return withTenant(token, signal, reset, (parameters, signal) => {
    // While a metric is open, cursor selects the page of its series, and listCursor keeps the page of the list.
    const {tenant, prefix = '', cursor = '', metric = ''} = parameters;
    const listCursor = metric ? parameters.listCursor : cursor;
    const search = metric && (parameters.search ?? '');
    const kind = [SETS, HASHES].find(({nouns}) => nouns === (parameters.kind ?? parameters.defaultKind)) ?? COUNTERS;
    $('kind').value = kind.nouns;
    for (const id of ['kind', 'prefix']) $(id).parentElement.hidden = Boolean(metric);
    $('search').parentElement.hidden = !metric;
    setField($('search'), search);

    const place = {tenant, kind: parameters.kind, defaultKind: parameters.defaultKind, prefix};
    const view = {
      kind, rates: new CounterRates(), seriesRates: new CounterRates(), history: new Set(),
      search, listLink: fragment('counters', {...place, cursor: listCursor}),
      metricLink: metric => fragment('counters', {...place, metric, listCursor}),
      chartLink: name => view.history.has(name) && fragment('usage', {tenant, name, kind: kind.noun}),
    };
    let showProgress;
    const listing = listingOf(kind, {prefix, metric, search}, count => showProgress(`Searched ${formatInteger(count)} series…`));
    const load = pager.select(listing, {tenant, prefix, cursor, metric, search}, signal);
    const isOverview = kind === COUNTERS && !prefix && !cursor && !metric;
    render = () => {};
    let metrics;
    let pollsHistory = false;
    poll(async ({progress, reveal}) => {
      showProgress = progress;
      const sent = now();
      const page = await load();
      const received = now();
      const isEmpty = !page.entries.length && !cursor && !metric;
      const others = isEmpty && (prefix || isOverview && !parameters.kind) ? await findOtherKinds(kind, tenant, prefix, signal) : [];
      if (others.length && !prefix) return navigate({defaultKind: others[0].nouns}, {replace: true});
      showItemCount(isOverview ? await readItemCount(tenant, signal) : null);
      metrics = metric ? [page.metric] : page.entries;
      const withTotal = metrics.filter(one => !totalOf(one, kind.nouns).reason);
      view.rates.add(new Map(withTotal.map(({name, series}) => [name, series])), sent, received);
      if (metric) view.seriesRates.add(new Map(page.entries.map(series => [series.name, [series]])), sent, received);

      $('listing').hidden = Boolean(metric) || !page.entries.length;
      $('metric').hidden = !metric;
      $('series-list').hidden = !page.entries.length;
      setEmpty(page.entries.length ? null : emptyMessage(kind, {tenant, prefix, cursor, metric, search}, page, others));
      render = () => metric ? showMetric(page.metric, view) : showMetrics(page.entries, view);
      render();
      reveal(); // an invisible element cannot take the focus
      if (metric !== shownMetric) moveFocus(shownMetric, metric, view);
      shownMetric = metric;

      if (kind === HASHES || pollsHistory) return;
      pollsHistory = true;
      poll(async () => {
        const names = metrics.map(({name}) => name);
        view.history = await findHistory({tenant, kind: kind.noun, prefix: metric || prefix}, names, signal);
        render();
      }, {signal, intervalMs: HISTORY_REFRESH_MS});
    }, {signal, regions: [$('results')], ...search && SEARCH_REFRESH});
  });
}

async function firstEntry(tenant, {nouns}, prefix, signal) {
  return (await list(`${tenantPath(tenant)}/${nouns}`, nouns, {prefix, limit: 1}, signal)).entries[0];
}

/** Returns the kinds, apart from shown, of which the tenant has a name that starts with prefix. */
async function findOtherKinds(shown, tenant, prefix, signal) {
  const kinds = [COUNTERS, SETS, HASHES].filter(kind => kind !== shown);
  const entries = await Promise.all(kinds.map(kind => firstEntry(tenant, kind, prefix, signal)));
  return kinds.filter((_, i) => entries[i]);
}

/** Returns the number of items that POST /items has added, or null if there are none. */
async function readItemCount(tenant, signal) {
  const set = await firstEntry(tenant, SETS, ITEM_SET, signal);
  return set?.name === ITEM_SET ? set.count : null;
}

function showItemCount(count) {
  $('items').hidden = count === null;
  setText($('item-count'), count === null ? '' : formatInteger(count));
}

/** Returns the listing for Pager.select. */
function listingOf({noun, nouns}, {prefix, metric, search}, onProgress) {
  if (metric) {
    const listPage = search ? (path, field, query, signal) => searchSeries(path, field, query, signal, onProgress) : listSeries;
    return {route: nouns, noun: 'series', nouns: 'series', listPage};
  }
  // A search that extends into the labels matches only some series of a metric, so their sum would be partial.
  if (nouns === 'hashes' || prefix.includes('{')) return {noun, nouns, listPage: listUngrouped};
  return {route: nouns, noun: 'metric', nouns: 'metrics', listPage: listMetrics};
}

function emptyMessage(kind, {tenant, prefix, cursor, metric, search}, page, otherKinds) {
  const others = otherKinds.map(({nouns}) => nouns).join(' and ');
  if (others) return {title: `No matching ${kind.nouns}`, text: `The search matches only ${others}. Change the type to see them.`};
  if (search && page.cursor) return {title: 'No matching series so far', text: 'Select Next to search further.'};
  if (search && !cursor) return {title: 'No matching series', text: 'The search matches any part of a label or its value.'};
  if (metric && !cursor) return {title: 'No series', text: 'They may have expired or been deleted.'};
  return emptyPageMessage(kind.nouns, {tenant, prefix, cursor}) ?? {
    title: `No ${kind.nouns} yet`,
    text: `A ${kind.noun} appears here after its first write. Try this command:`,
    command: curlCommand(tenant, ...kind.example),
  };
}

/** Opening or closing a metric hides the link that had the focus. This moves it to the metric's heading or row. */
function moveFocus(closed, opened, view) {
  if (opened) return $('metric-name').focus();
  if (document.activeElement.closest('.controls')) return;
  [...$('names').querySelectorAll('a')].find(link => link.hash === view.metricLink(closed))?.focus();
}

function showMetrics(metrics, view) {
  const isPlain = ({series}) => series.length === 1 && !series[0].labels.size;
  setText($('value-column'), view.kind.column);
  $('expiry-column').classList.toggle('unused', !metrics.some(metric => isPlain(metric) && metric.series[0].ttlMs));
  setRows($('names'), metrics.map(metric => {
    const {total, reason} = totalOf(metric, view.kind.nouns);
    const chart = view.chartLink(metric.name);
    return [
      isPlain(metric) ? printable(metric.series[0].name) : linkCell(printable(metric.name), view.metricLink(metric.name)),
      reason ? {text: reason, className: 'muted'} : formatAmount(total),
      reason ? '' : rateCell(view.rates.get(metric.name)),
      {text: isPlain(metric) ? '' : countSeries(metric), className: 'muted'},
      isPlain(metric) ? expiryCell(metric.series[0]) : '',
      chart ? linkCell('Chart', chart) : '',
    ];
  }));
}

function countSeries({series, complete}) {
  if (series.some(isBucket)) return '';
  return complete ? formatInteger(series.length) : `Over ${formatInteger(MAX_SERIES)}`;
}

function showMetric(metric, view) {
  const {total, reason} = totalOf(metric, view.kind.nouns);
  const chart = view.chartLink(metric.name);
  $('all-metrics').href = view.listLink;
  setText($('metric-name'), printable(metric.name));
  $('metric-chart').hidden = !chart;
  if (chart) $('metric-chart').href = chart;
  setText($('metric-total-label'), view.search ? 'Total of the matches' : 'Total');
  $('metric-totals').hidden = Boolean(reason) || !metric.series.length;
  setText($('metric-note'), reason ? `No total: ${reason.toLowerCase()}.` : '');
  if (!reason) {
    setText($('metric-total'), formatAmount(total));
    setText($('metric-rate'), rateCell(view.rates.get(metric.name)).text);
  }

  const labels = [...new Set(metric.series.flatMap(series => [...series.labels.keys()]))].sort();
  const byName = !labels.length || metric.series.some(series => series.isKey);
  const columns = [
    ...(byName ? ['Name'] : labels).map(label => [label, 'label']),
    [view.kind === SETS ? 'Items' : 'Value', 'number value'],
    ['Change/s', 'number rate'],
    ['Expires in', metric.series.some(series => series.ttlMs) ? 'number' : 'unused'],
  ];
  setChildren($('series').tHead.rows[0], columns, () => element('th', ''), (header, [text, className]) => {
    setText(header, text);
    header.className = className;
  });
  setRows($('series'), sortBuckets(metric.series).map(series => [
    ...byName ? [printable(series.name)] : labels.map(label => labelCell(series.labels.get(label))),
    formatAmount(series.value),
    rateCell(view.seriesRates.get(series.name)),
    expiryCell(series),
  ]));
}

/** Puts the buckets of each histogram together, in the order of their bounds. Other series keep their order. */
function sortBuckets(series) {
  if (!series.every(isBucket)) return series;
  const histogram = ({labels}) => JSON.stringify([...labels].filter(([label]) => label !== 'le'));
  const bound = ({labels}) => Number(labels.get('le').replace('Inf', 'Infinity'));
  const histograms = [...Map.groupBy(series, histogram).values()];
  return histograms.flatMap(buckets => buckets.sort((a, b) => bound(a) - bound(b)));
}

const formatAmount = value => $('fractions').value === 'exact' ? formatValue(value) : formatRounded(value);
const labelCell = value => value ? printable(value) : {text: NONE, className: 'muted'};
const rateCell = rate => ({text: (rate > 0 ? '+' : '') + formatRate(rate), className: rate ? '' : 'muted'});
const expiryCell = ({ttlMs}) => ({text: ttlMs ? formatDuration(Number(ttlMs)) : NONE, className: 'muted'});
