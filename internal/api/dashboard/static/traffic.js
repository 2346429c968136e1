// Reads the traffic of a tenant's services from usage reports. conventions.js defines tallies and readings.

import {APIError, get, list, tenantPath} from './api.js';
import {
  CONVENTIONS, agree, chooseReadings, findTransitions, groups, outcomeLabels, outcomeOf, parseServiceID, routeOf,
  serviceID, tallyOf, total,
} from './conventions.js';
import {formatInteger, parseValue} from './format.js';
import {SLOW_EXTRA_MS, bucketOf, isSlow, meanMs} from './latency.js';
import {CHART_MINUTES, MINUTE_MS, currentState, minuteOf} from './minutes.js';
import {addDays, dateOf, startOfLast} from './periods.js';

const MAX_NAMES = 1000;
const PAGE_ROWS = 10_000;
const MAX_ROWS = 100_000;

/** The hours of one day cost about as much as the days of a month, so only this many days are read by the hour. */
const MAX_SPLIT_DAYS = 3;

/** The usual latency of a service is that of this many hours before the current one. */
const USUAL_HOURS = 24;

const byService = readings => Map.groupBy(readings, reading => reading.service);

/** The queries of one refresh. */
export class Traffic {
  #tenantPath;
  #path; // of usage reports
  #signal;
  #clock; // the response of GET /time-zone

  /** The conventions for which the tenant has history. */
  conventions;

  static async open(tenant, signal) {
    const traffic = new Traffic();
    traffic.#tenantPath = tenantPath(tenant);
    traffic.#path = `${traffic.#tenantPath}/usage`;
    traffic.#signal = signal;
    const names = new Set();
    for (const prefix of ['http_request', 'http_server_', 'rpc_server_', 'grpc_server_']) {
      const {entries} = await list(`${traffic.#path}/names`, 'names', {prefix, limit: MAX_NAMES}, signal);
      for (const {name} of entries) names.add(name);
    }
    traffic.conventions = CONVENTIONS.filter(({metric, counter}) => names.has(`${metric}_count`) || names.has(counter));
    traffic.#clock = await get(`${traffic.#tenantPath}/time-zone`, {}, signal);
    return traffic;
  }

  /**
   * Returns {services, step, from, to, now, timeZone, shortened} for the last count hours or days.
   * shortened is true if the range starts later, because earlier periods have expired.
   *
   * A service is {id, history, current, slow}, with the results of chooseReadings, currentState and isSlow.
   */
  async report({count, step}) {
    const {now, timeZone} = this.#clock;
    const minutes = byService(await this.#readMinutes()); // first, so that the totals include them
    const {readings, from, shortened} = await this.#readLast({count, step});
    const confirmed = await this.#confirmDisputes(readings, step);
    const periods = byService(step === 'day' ? await this.#splitTransitions(confirmed) : confirmed);
    const activity = await this.#readActivity();
    const services = [...new Set([...periods.keys(), ...minutes.keys()])].map(id => {
      const own = periods.get(id) ?? [];
      const current = currentState(minutes.get(id) ?? [], own, now, activity.get(parseServiceID(id).job));
      return {id, history: chooseReadings(own), current, slow: false};
    });
    const mayBeSlow = services.filter(({current}) => current.byConvention.some(own => meanMs(own) >= SLOW_EXTRA_MS));
    if (mayBeSlow.length) {
      const usual = byService(await this.#readUsual(step === 'hour' ? {readings, from} : {readings: [], from: now}));
      for (const service of mayBeSlow) {
        service.slow = service.current.byConvention.some(own => isSlow(own, total(usual.get(service.id) ?? [])));
      }
    }
    const to = step === 'day' ? addDays(dateOf(now), 1) : now;
    return {services, step, from, to, now, timeZone, shortened};
  }

  /** Divides the history of one service into {routes, nodes}. Both are arrays of tallies with {name, status, outcome}. */
  async breakdown(history) {
    const breakdown = {routes: [], nodes: []};
    for (const {job, convention, start, end, hasDurations, fromCounter} of mergeReadings(history)) {
      const {methods, routes, metric, counter} = convention;
      const by = [...methods, ...routes, ...outcomeLabels(convention), 'instance', 'host_name', 'otel_metric_overflow'];
      const query = {step: 'total', from: start, to: end, label: `job=${job}`, by: by.join()};
      const observed = await this.#counts(convention, `${metric}_count`, query);
      const counts = fromCounter ? await this.#counts(convention, counter, query) : observed;
      const sums = hasDurations ? await this.#sums(convention, query, [job]) : [];
      const durations = sums.length ? [...observed.map(timedRow), ...sums] : [];
      const hasRoutes = rows => rows.some(({labels}) => routes.some(name => labels[name]));
      const routeCounts = !hasRoutes(counts) && hasRoutes(observed) ? observed : counts;
      for (const {labels, ...tally} of [...routeCounts, ...durations]) {
        breakdown.routes.push({...tally, ...outcomeOf(convention, labels), name: routeOf(convention, labels)});
      }
      for (const {labels, ...tally} of [...counts, ...durations]) {
        breakdown.nodes.push({...tally, ...outcomeOf(convention, labels), name: labels.instance ?? labels.host_name ?? ''});
      }
    }
    return breakdown;
  }

  /** Returns the entries of GET /services by job. */
  async #readActivity() {
    const query = {limit: MAX_ROWS, pageSize: MAX_NAMES};
    const {entries} = await list(`${this.#tenantPath}/services`, 'services', query, this.#signal);
    return new Map(entries.map(entry => [entry.job, entry]));
  }

  /** Returns readings that cover the USUAL_HOURS before this one. It reuses the hours that have been read since from. */
  async #readUsual({readings, from}) {
    const [start, end] = [USUAL_HOURS + 1, 1].map(count => startOfLast(count, 'hour', this.#clock));
    const known = readings.filter(reading => Date.parse(reading.start) < Date.parse(end));
    const to = Date.parse(from) < Date.parse(end) ? from : end;
    try {
      return [...known, ...await this.#read(this.conventions, {step: 'total', from: start, to})];
    } catch (error) {
      if (error.field !== 'from' && error.field !== 'to') throw error;
      return known; // the earlier hours have expired
    }
  }

  /** Returns the readings of the last hour by minute. */
  #readMinutes() {
    const first = minuteOf(this.#clock.now) + 1 - CHART_MINUTES;
    return this.#read(this.conventions, {step: 'minute', from: new Date(first * MINUTE_MS).toISOString()});
  }

  /** Returns {readings, from, shortened} for those of the last count hours or days that have not expired. */
  async #readLast({count, step}) {
    const to = addDays(dateOf(this.#clock.now), 2); // a sender's clock can be ahead
    const read = async from => ({from, readings: await this.#read(this.conventions, {step, from, to})});
    try {
      return await read(startOfLast(count, step, this.#clock));
    } catch (error) {
      if (error.field !== 'from') throw error;
      // Without from, a report of any name starts at the first period that has not expired.
      const {from} = await get(this.#path, {name: 'http_server', kind: 'counter', step, to, limit: 1}, this.#signal);
      return {...await read(from), shortened: true};
    }
  }

  /** Replaces the days on which a service changed its convention by their hours, so that both parts of such a day count. */
  async #splitTransitions(readings) {
    const transitions = groups(readings, reading => reading.service).flatMap(findTransitions);
    transitions.sort((a, b) => Date.parse(b.start) - Date.parse(a.start));
    for (const day of groups(transitions, reading => reading.start).slice(0, MAX_SPLIT_DAYS)) {
      try {
        readings = await this.#readAgain(readings, day, 'hour');
      } catch (error) {
        if (error.field !== 'from') throw error; // otherwise, the hours have expired, and the day stays whole
      }
    }
    return readings;
  }

  /** Reads the current period again where conventions disagree, because an export may have arrived between their reports. */
  async #confirmDisputes(readings, step) {
    const now = Date.parse(this.#clock.now);
    const current = readings.filter(({start, end}) => Date.parse(start) <= now && now < Date.parse(end));
    const disputed = groups(current, reading => reading.service).filter(own => !own.every(reading => agree(reading, own[0])));
    return disputed.length ? this.#readAgain(readings, disputed.flat(), step) : readings;
  }

  /** Returns readings with new ones in place of old, which holds all readings of some services in one period. */
  async #readAgain(readings, old, step) {
    const {start, end} = old[0];
    const conventions = new Set(old.map(reading => reading.convention));
    const services = new Set(old.map(reading => reading.service));
    const fresh = await this.#read(conventions, {step, from: start, to: end});
    return [
      ...readings.filter(reading => reading.start !== start || !services.has(reading.service)),
      ...fresh.filter(reading => services.has(reading.service)),
    ];
  }

  /** Returns the readings in a range that have requests. */
  async #read(conventions, range) {
    const readings = [];
    for (const convention of conventions) {
      const by = ['job', ...outcomeLabels(convention)];
      if (range.step !== 'minute') by.push('otel_metric_overflow');
      const query = {...range, by: by.join()};
      const observed = await this.#counts(convention, `${convention.metric}_count`, query);
      const jobs = [...new Set(observed.map(row => row.labels.job ?? ''))];
      const sums = jobs.length ? await this.#sums(convention, {...range, by: 'job'}, jobs) : [];
      const buckets = jobs.length ? await this.#buckets(convention, range, jobs) : [];
      const counted = convention.counter ? await this.#counts(convention, convention.counter, query) : [];
      const all = [...observed, ...sums, ...buckets, ...counted.map(row => ({...row, fromCounter: true}))];
      for (const rows of groups(all, row => `${row.start} ${row.labels.job ?? ''}`)) {
        const {start, end, labels: {job = ''}} = rows[0];
        const service = serviceID(convention.protocol.id, job);
        const tally = combine(total(rows.filter(row => row.fromCounter)), total(rows.filter(row => !row.fromCounter)));
        if (tally.requests) readings.push({service, job, convention, start, end, ...tally});
      }
    }
    return readings;
  }

  async #counts(convention, metric, query) {
    const rows = await this.#rows(metric, query);
    return rows.map(row => ({...row, ...tallyOf(convention, row.labels, parseValue(row.value))}));
  }

  async #sums(convention, query, jobs) {
    const rows = await this.#rowsWithoutOverflow(`${convention.metric}_sum`, query, jobs);
    return rows.map(row => ({...row, ms: parseValue(row.value) * convention.unitMs}));
  }

  async #buckets(convention, range, jobs) {
    if (range.step !== 'minute' && range.step !== 'hour') return []; // they have no other rollups
    try {
      const rows = await this.#rowsWithoutOverflow(`${convention.metric}_bucket`, {...range, by: 'job,le,above'}, jobs);
      return rows.map(row => ({...row, buckets: [bucketOf(convention, row.labels, parseValue(row.value))]}));
    } catch (error) {
      if (error.status !== 413) throw error;
      return []; // too many buckets must not hide the counts
    }
  }

  /**
   * Returns the rows of the jobs whose sums do not overflow. One such sum fails the whole report, so it then
   * reads each job separately. The latency of an omitted job is shown as unknown.
   */
  async #rowsWithoutOverflow(name, query, jobs) {
    try {
      return await this.#rows(name, query);
    } catch (error) {
      if (error.status !== 409) throw error;
    }
    if (jobs.length === 1) return [];
    const rows = [];
    for (const job of jobs) rows.push(await this.#rowsWithoutOverflow(name, {...query, label: `job=${job}`}, [job]));
    return rows.flat();
  }

  async #rows(name, query) {
    const parameters = {...query, name, kind: 'counter', limit: MAX_ROWS, pageSize: PAGE_ROWS};
    const {entries, cursor} = await list(this.#path, 'rows', parameters, this.#signal);
    if (cursor) throw new APIError(413, `The range has more than ${formatInteger(MAX_ROWS)} rows. Choose a shorter range`);
    return entries;
  }
}

/** Returns the tally of a period, with fromCounter, from the tallies of a convention's counter and histogram. */
function combine(counter, histogram) {
  const fromCounter = counter.requests > 0n;
  const timed = histogram.ms ? histogram.requests : 0n; // a histogram need not have a sum
  const {requests: observed, ms, buckets} = histogram;
  return {...fromCounter ? counter : histogram, timed, ms, observed, buckets, fromCounter};
}

const timedRow = ({labels, requests}) => ({labels, timed: requests});

/** Merges successive readings that one query can cover. The result has their fields and hasDurations, but no tally. */
function mergeReadings(readings) {
  const spans = [];
  for (const {job, convention, start, end, timed, fromCounter} of readings) {
    const last = spans.at(-1);
    const hasDurations = timed > 0n;
    if (last?.convention === convention && last.hasDurations === hasDurations && last.fromCounter === fromCounter) {
      last.end = end;
    } else {
      spans.push({job, convention, start, end, hasDurations, fromCounter});
    }
  }
  return spans;
}
