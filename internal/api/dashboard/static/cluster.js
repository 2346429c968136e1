// The cluster view. Behind a load balancer, any node can serve a request, so all numbers come from the node counters
// in the store.

import {APIError, get} from './api.js';
import {Chart, swatchClass} from './chart.js';
import {$, setRows, setText} from './dom.js';
import {
  NONE, formatClock, formatCompact, formatDuration, formatInteger, formatLatency, formatRate, printable,
} from './format.js';
import {UNKNOWN_HEALTH, describeVersions, healthOf, lagOf} from './health.js';
import {now, poll} from './poll.js';
import {probe} from './probe.js';
import {NodeRates, nodeTotals} from './rates.js';

const HISTORY_MS = 300_000;
const MIN_HISTORY_MS = 60_000;
const CHART_GAP_MS = 12_000;

const STATES = {
  alive: {text: 'Alive', className: 'good'},
  dead: {text: 'Down', className: 'bad'},
  stopped: {text: 'Stopped', className: 'warning'},
  unknown: {text: 'Unknown', className: 'warning'},
};
const UPGRADES = {
  unfinished: 'An upgrade is unfinished, so you can still roll it back. ' +
    'Once every node runs the new release, run quipu upgrade finish.',
  'partly-finished': 'An upgrade is finished for only some shards, so you can no longer roll it back. ' +
    'Run quipu upgrade finish again.',
};

/** Returns the mean latency of a node's totals or rates. */
function meanMs({busyMicroseconds, roundTrips}) {
  return roundTrips ? Number(busyMicroseconds) / Number(roundTrips) / 1000 : null;
}

/** Each metric is computed from a result of NodeRates.get. */
const METRICS = [
  {id: 'requests', title: 'Requests per second', value: r => r.requests, format: formatRate, tick: formatCompact},
  {id: 'errors', title: 'Errors per second', value: r => r.errors, format: formatRate, tick: formatCompact},
  {id: 'latency', title: 'Mean latency', value: meanMs, format: formatLatency, tick: formatLatency},
];

const metricValue = (metric, rates) => rates ? metric.value(rates) : null;

export function mountCluster(_token, signal) {
  $('traffic').dataset.state = 'failed'; // hides the charts until the nodes are known
  const charts = METRICS.map(metric => new Chart($(`${metric.id}-chart`), signal));
  const traffic = new Map(); // by node name: {counters, rates}
  let history = []; // [{time, rates}], with a Map from node names to their rates
  let nodes = [];
  let leader = '';
  let situation; // the badge and the states of the nodes, as text

  const ratesOf = node => node.state === 'alive' ? traffic.get(node.name)?.rates.get(now()) : null;
  const showNodes = () => {
    showTotals(nodes, nodes.map(ratesOf));
    setRows($('nodes'), nodes.map((node, i) => nodeRow(node, i, leader, traffic.get(node.name)?.counters, ratesOf(node))));
  };

  function show(health, membership) {
    ({nodes, leader} = membership);
    // During an outage, nodes cannot commit their counters. Rates from before a change would pass for current ones.
    const before = situation;
    situation = JSON.stringify([health.text, nodes.map(node => [node.name, node.state, node.condition])]);
    if (situation !== before) for (const {rates} of traffic.values()) rates.reset();
    showHealth(health);
    setText($('versions'), health === UNKNOWN_HEALTH ? '' : printable(describeVersions(nodes)));
    setText($('upgrade'), UPGRADES[membership.upgrade] ?? '');
    showNodes();
  }

  async function refreshTraffic() {
    // A browser opens only six connections. Parallel reads that wait for a quorum would leave none for the probe.
    for (const {name} of nodes) {
      const counters = await readCounters(name, signal);
      const rates = traffic.get(name)?.rates ?? new NodeRates();
      rates.add(counters, now());
      traffic.set(name, {counters, rates});
    }
    history = extend(history, {time: Date.now(), rates: new Map(nodes.map(node => [node.name, ratesOf(node)]))});
    showNodes();
    for (const [i, metric] of METRICS.entries()) charts[i].draw(chartData(metric, nodes, history));
  }

  // Only a live node can report that the others are dead. Without an answer, the last states prove nothing.
  function onState(state) {
    if (state !== 'stale' && state !== 'failed') return;
    show(UNKNOWN_HEALTH, {leader: '', nodes: nodes.map(({name, http}) => ({name, http, state: 'unknown'}))});
  }

  // The node counters have their own loop. Reading them needs a quorum, and the health must stay current without one.
  poll(async () => {
    const {membership, status} = await probe(signal);
    const first = !nodes.length;
    show(healthOf(membership, status), membership);
    setText($('store-column'), nodes[0]?.role === 'member' ? 'Shards' : 'Lag (entries)');
    if (first && nodes.length) poll(refreshTraffic, {signal, regions: [$('traffic')]});
  }, {signal, regions: [$('totals'), $('node-list')], onState});
  return () => {};
}

async function readCounters(name, signal) {
  try {
    return (await get(`v1/nodes/${encodeURIComponent(name)}/counters`, {}, signal)).counters;
  } catch (error) {
    if (error.status === 404) return {}; // a new node has not committed any counters yet
    throw error.status === 503 ? new APIError(503, 'The nodes’ request figures cannot be read') : error;
  }
}

function showHealth({text, className, detail, step}) {
  setText($('health'), text);
  $('health').className = `badge ${className}`;
  setText($('health-detail'), printable(detail));
  const [works, action] = $('next-step').children;
  setText(works, printable(step.works));
  setText(action, printable(step.action));
  action.href = step.guide;
  $('next-step').hidden = false;
}

function showTotals(nodes, rates) {
  const alive = nodes.filter(node => node.state === 'alive').length;
  setText($('total-nodes'), nodes.length ? `${alive || NONE} of ${nodes.length}` : NONE);
  // A sum that lacks a node would understate the traffic. Even a node that seems down may be answering with errors.
  const total = rates.length && rates.every(Boolean) &&
    Object.fromEntries(Object.keys(rates[0]).map(key => [key, rates.reduce((sum, r) => sum + r[key], 0)]));
  for (const metric of METRICS) setText($(`total-${metric.id}`), metric.format(metricValue(metric, total)));
}

function nodeRow(node, index, leader, counters, rates) {
  const lastSeenMs = Number(node.lastSeenMs);
  const state = STATES[node.state] ?? STATES.unknown;
  const lag = lagOf(node, leader);
  return [
    {text: printable(node.name), className: swatchClass(index)},
    node.state === 'dead' && lastSeenMs >= 0 ? {...state, text: `Down ${formatDuration(lastSeenMs)}`} : state,
    node.role ? node.role[0].toUpperCase() + node.role.slice(1) : NONE,
    {text: printable(node.http ?? NONE), className: 'muted'},
    node.role === 'member' ? formatInteger(node.shards?.length ?? 0) : lag === null ? NONE : formatInteger(lag),
    ...METRICS.map(metric => metric.format(metricValue(metric, rates))),
    counters?.starts ? formatInteger(BigInt(counters.starts) - 1n) : NONE,
    ...lifetimeCells(counters),
    {text: printable(node.version ?? NONE), className: 'muted'},
  ];
}

function lifetimeCells(counters) {
  if (!counters) return [NONE, NONE, NONE];
  const totals = nodeTotals(counters);
  return [formatInteger(totals.requests), formatInteger(totals.errors), formatLatency(meanMs(totals))];
}

/** Returns the recent history with a new point. An empty point breaks the lines across a time without samples. */
function extend(history, point) {
  const recent = history.filter(p => p.time > point.time - HISTORY_MS && p.time < point.time);
  const last = recent.at(-1);
  if (last && point.time - last.time > CHART_GAP_MS) recent.push({time: last.time + 1, rates: new Map()});
  return [...recent, point];
}

function chartData(metric, nodes, history) {
  const x = history.map(point => point.time);
  const series = nodes.map((node, color) => ({
    label: printable(node.name), color, values: history.map(point => metricValue(metric, point.rates.get(node.name))),
  }));
  return {
    description: `${metric.title} of each node over time. The table of nodes has the current values.`,
    x, series, bars: false,
    xRange: [Math.min(x[0], x.at(-1) - MIN_HISTORY_MS), x.at(-1)],
    xSteps: [15_000, 30_000, 60_000, 120_000, 300_000],
    formatX: formatClock,
    formatY: metric.tick,
    describe: i => ({title: formatClock(x[i]), values: series.map(s => metric.format(s.values[i]))}),
  };
}
