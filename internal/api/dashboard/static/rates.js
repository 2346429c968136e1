// Rates from successive samples of counters.

import {approximate} from './format.js';

const NODE_WINDOW_MS = 10_000;

/** OpenTelemetry's SDKs export once a minute by default. In a shorter window, their counters would mostly seem idle. */
const COUNTER_WINDOW_MS = 60_000;

/** Samples that are further apart, as after a lost connection, do not yield a current rate. */
const MAX_GAP_MS = 45_000;

/** Appends a sample with a time in milliseconds, and drops the samples that are not needed to span the window. */
function addSample(samples, sample, windowMs) {
  if (samples.length && sample.time - samples.at(-1).time > MAX_GAP_MS) samples.length = 0;
  samples.push(sample);
  while (samples.length > 1 && sample.time - samples[1].time >= windowMs) samples.shift();
}

/**
 * Returns the change of a series between two samples, or null if it is unknown. A rate limiter's counter may have
 * expired and started again. A listing does not tell a subtraction from a reset, or from a deletion and a new write.
 * The change is therefore unknown if the series has moved at least halfway to 0.
 */
function change(before, now, elapsedMs) {
  if (!before) return now.value;
  const expired = before.ttlMs && Number(before.ttlMs) <= elapsedMs && now.value < before.value;
  if (expired) return now.value;
  if (before.value > 0n && 2n * now.value <= before.value) return null;
  if (before.value < 0n && 2n * now.value >= before.value) return null;
  return now.value - before.value;
}

/** The rates of change of the rows on one page. A row is the sum of one or more series. */
export class CounterRates {
  #samples = [];
  #series = new Map(); // of the last sample, by row and then by name

  /**
   * Records a Map from each row to all of its series, as [{name, value, ttlMs}]. The server read them between the
   * times sent and received. A new series has grown from 0. One that is gone does not count as a decrease.
   * After an unknown change, the row's rate starts over.
   */
  add(rows, sent, received) {
    const changes = new Map();
    const elapsedMs = received - this.#samples.at(-1)?.sent;
    for (const [row, series] of rows) {
      const before = this.#series.get(row);
      if (!before) continue;
      const own = series.map(now => change(before.get(now.name), now, elapsedMs));
      if (!own.includes(null)) changes.set(row, own.reduce((sum, one) => sum + one, 0n));
    }
    this.#series = new Map([...rows].map(([row, series]) => [row, new Map(series.map(one => [one.name, one]))]));
    addSample(this.#samples, {changes, sent, time: received}, COUNTER_WINDOW_MS);
  }

  /** Returns the change per second, or null. It assumes the longest possible interval, so delays cause no spikes. */
  get(row) {
    const start = this.#samples.findLastIndex((sample, i) => i === 0 || !sample.changes.has(row));
    const [first, ...later] = this.#samples.slice(start);
    if (!later.length) return null;
    const total = later.reduce((sum, sample) => sum + sample.changes.get(row), 0n);
    return approximate(total) / ((later.at(-1).time - first.sent) / 1000);
  }
}

/** Returns the lifetime totals of a node, from its node counters. */
export function nodeTotals(counters) {
  const value = name => BigInt(counters[name] ?? 0);
  return {
    requests: value('requests'),
    errors: value('errors/http_client') + value('errors/http_server') + value('errors/resp'),
    roundTrips: value('round_trips'),
    busyMicroseconds: value('round_trip_microseconds'),
  };
}

/** A node's uptime has a resolution of one second, so a shorter interval would distort its rates. */
const MIN_UPTIME_MS = 5000;

/** An idle node commits its counters every 10 seconds. Much older counters do not describe the present. */
const MAX_SILENCE_MS = 25_000;

/**
 * The rates of one node, from its node counters. A node commits these at irregular intervals, together with its uptime.
 * The uptime therefore serves as the clock, and it does not matter when or through which node the counters are read.
 */
export class NodeRates {
  #samples = [];
  #time; // the uptime in the last counters, or null after a reset

  /** Starts over. The next counters may have been committed long before, so the first sample is the commit after them. */
  reset() {
    this.#samples = [];
    this.#time = null;
  }

  /** Records the node counters, which arrived at the time received. */
  add(counters, received) {
    const time = 1000 * Number(counters.uptime_seconds ?? 0);
    if (counters.starts !== this.#samples.at(-1)?.counters.starts) this.#samples = [];
    if (this.#time !== null && time !== this.#time) addSample(this.#samples, {time, counters, received}, NODE_WINDOW_MS);
    this.#time = time;
  }

  /** Returns the fields of nodeTotals, each per second, or null if they are not known at the time now. */
  get(now) {
    const first = this.#samples[0], last = this.#samples.at(-1);
    if (!last || last.time - first.time < MIN_UPTIME_MS || now - last.received > MAX_SILENCE_MS) return null;
    const before = nodeTotals(first.counters);
    const rate = (field, total) => Number(total - before[field]) * 1000 / (last.time - first.time);
    const totals = Object.entries(nodeTotals(last.counters));
    return Object.fromEntries(totals.map(([field, total]) => [field, rate(field, total)]));
  }
}
