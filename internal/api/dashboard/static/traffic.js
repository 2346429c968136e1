// Reads the traffic of a tenant's services. conventions.js defines tallies and readings.

import {APIError, get, list, tenantPath} from './api.js';
import {readBreakdown} from './breakdown.js';
import {
  CONVENTIONS, agree, chooseReadings, findTransitions, groups, lacksStatus, parseServiceID, serviceID, unrate,
} from './conventions.js';
import {SLOW_EXTRA_MS, isSlow, meanMs, usualMs} from './latency.js';
import {RATE_MINUTES, currentState, hourlyState, minuteOf} from './minutes.js';
import {endOf, momentOf, startOfMinute} from './moment.js';
import {addDays, dateOf, startOfLast} from './periods.js';
import {Reader, jobOf} from './readings.js';

const MAX_NAMES = 1000;
const MAX_SERVICES = 100_000;

/** The hours of one day cost about as much as the days of a month, so only this many days are read by the hour. */
const MAX_SPLIT_DAYS = 3;

/** The usual latency of a service comes from this many hours before the current one. */
const USUAL_HOURS = 24;

const byService = readings => Map.groupBy(readings, reading => reading.service);
const jobOfService = ({id}) => parseServiceID(id).job;

/** The queries of one refresh. */
export class Traffic {
  #path; // of usage reports
  #signal;
  #reader;
  #moment;
  #activity; // the entries of GET /services, by job
  #jobs; // the jobs to read, or undefined for all

  /** The conventions for which the tenant has history. */
  conventions;

  /** If job is given, the reports cover only that job and the unnamed one. at is the time in a permalink. */
  static async open(tenant, signal, {job, at} = {}) {
    const path = tenantPath(tenant);
    const [clock, services, ...pages] = await Promise.all([
      get(`${path}/time-zone`, {}, signal),
      list(`${path}/services`, 'services', {limit: MAX_SERVICES, pageSize: MAX_NAMES}, signal),
      ...['http_request', 'http_server_', 'rpc_server_', 'grpc_server_', 'flask_http_', 'django_http_']
        .map(prefix => list(`${path}/usage/names`, 'names', {prefix, limit: MAX_NAMES}, signal)),
    ]);
    const names = new Set(pages.flatMap(({entries}) => entries.map(({name}) => name)));
    const traffic = new Traffic();
    const sent = CONVENTIONS.filter(({metric, counter}) => names.has(`${metric}_count`) || names.has(counter));
    const kept = await Promise.all(sent.map(convention => hasMinutes(path, convention, signal)));
    traffic.conventions = sent.filter((_, i) => kept[i]);
    traffic.#path = `${path}/usage`;
    traffic.#signal = signal;
    traffic.#moment = momentOf(clock, at);
    traffic.#activity = new Map(services.entries.map(entry => [entry.job, entry]));
    traffic.#reader = new Reader(traffic.#path, [...traffic.#activity.keys()], signal);
    traffic.#jobs = job === undefined ? undefined : [...new Set([job, ''])];
    return traffic;
  }

  /**
   * Returns {services, step, from, to, shortened, overflowing}, and the fields of a Moment, for the last count hours or
   * days. shortened is true if the range starts later, because earlier periods have expired. Reader defines overflowing.
   *
   * A service is {id, history, current, slow}, with the results of chooseReadings, currentState and isSlow.
   */
  async report({count, step}) {
    const {now, minutes, hours} = this.#moment;
    // These come first, so that the totals include them.
    const latest = await this.#read(minutes ? {step: 'minute', ...minutes} : {step: 'hour', ...hours});
    const {readings, from, shortened} = await this.#readLast({count, step});
    const confirmed = await this.#confirmDisputes(readings, step);
    const periods = step === 'day' ? await this.#splitTransitions(confirmed) : confirmed;
    const [latestOf, periodsOf] = [byService(latest), byService(periods)];
    const active = [...new Set([...periodsOf.keys(), ...latestOf.keys()])];
    const services = [...active, ...await this.#withoutRequests(active)].map(id =>
      this.#describe(id, latestOf.get(id) ?? [], periodsOf.get(id) ?? []));
    await this.#markSlow(services, step === 'hour' ? {readings, from} : {readings: [], from: now});
    const to = step === 'day' ? addDays(dateOf(now), 1) : now;
    return {...this.#moment, services, step, from, to, shortened, overflowing: this.#reader.overflowing};
  }

  /**
   * Adds the buckets to some services of a report. They are most of its rows, so the page can show the rest first.
   * It returns {byMinute, incomplete}: the buckets of all of these services as tallies with a start, and whether any
   * report had too many rows.
   */
  async addBuckets(report, services) {
    const result = {byMinute: [], incomplete: false};
    const read = (convention, query, jobs) => this.#reader.buckets(convention, query, jobs).catch(error => {
      if (error.status !== 413) throw error;
      result.incomplete = true;
      return [];
    });
    const addToHours = async (convention, readings, range) => {
      const own = readings.filter(reading => reading.convention === convention);
      if (!own.length) return;
      const rows = await read(convention, {step: 'hour', ...range, by: 'job,le,above'}, this.#jobs);
      const byPeriod = Map.groupBy(rows, row => `${row.start} ${jobOf(row)}`);
      for (const reading of own) reading.buckets = byPeriod.get(`${reading.start} ${reading.job}`)?.map(row => row.bucket) ?? [];
    };
    const addToCurrent = async convention => {
      const own = services.filter(({current}) => current.convention === convention);
      if (!own.length) return;
      const range = report.minutes ?
        {...report.minutes, step: 'minute', from: startOfMinute(minuteOf(report.now) - RATE_MINUTES)} :
        {...report.hours, step: 'hour'};
      const byJob = Map.groupBy(await read(convention, {...range, by: 'job,le,above'}, this.#jobs), jobOf);
      for (const service of own) service.current.recent.buckets = byJob.get(jobOfService(service))?.map(row => row.bucket) ?? [];
      if (!report.minutes) return;
      // The chart needs only the sum of the services, which has far fewer rows.
      const everyJob = !this.#jobs && !services.some(({current}) => current.others.includes(convention));
      const query = {...report.minutes, step: 'minute', by: 'le,above'};
      const rows = await read(convention, query, everyJob ? undefined : own.map(jobOfService));
      result.byMinute = result.byMinute.concat(rows.map(({start, bucket}) => ({start, buckets: [bucket]})));
    };
    const history = report.step === 'hour' ? services.flatMap(service => service.history) : []; // days have no buckets
    await Promise.all(this.conventions.flatMap(convention =>
      [addToHours(convention, history, {from: report.from, to: endOf(report, 'hour')}), addToCurrent(convention)]));
    return result;
  }

  /** Returns {range, hours}: the Breakdown of a service in the report's range, and a Sample's hours (breakdown.js). */
  async breakdown({id, history}) {
    const readings = await this.#read({step: 'hour', ...this.#moment.hours});
    const hours = await Promise.all(chooseReadings(byService(readings).get(id) ?? []).map(async reading => ({
      start: reading.start,
      source: [reading.convention.metric, reading.fromCounter, reading.timed > 0n].join(),
      ...await readBreakdown(this.#reader, [reading]),
    })));
    return {range: await readBreakdown(this.#reader, history), hours};
  }

  #read(range, conventions = this.conventions) {
    return this.#reader.readings(conventions, range, this.#jobs);
  }

  #describe(id, latest, periods) {
    if (lacksStatus([...latest, ...periods])) [latest, periods] = [latest.map(unrate), periods.map(unrate)];
    const {now, minutes, hours} = this.#moment;
    const activity = {...this.#activity.get(parseServiceID(id).job)};
    if (this.#moment.pinned && Date.parse(activity.lastCatchUp) > Date.parse(now)) activity.lastCatchUp = undefined;
    const current = minutes ? currentState(latest, periods, now, activity) : hourlyState(latest, hours, now, activity);
    return {id, history: chooseReadings(periods), current, slow: false};
  }

  /** Returns the IDs of the services that the server knows, but whose job is not among the given services. */
  async #withoutRequests(ids) {
    const active = new Set(ids.map(id => parseServiceID(id).job));
    const jobs = [...this.#activity.keys()].filter(job => !active.has(job) && (this.#jobs?.includes(job) ?? true));
    if (!jobs.length) return [];
    // The server's list lacks the protocol. Most tenants have no gRPC, and need no further report.
    const grpc = this.conventions.filter(({protocol}) => protocol.id === 'grpc');
    const months = await this.#reader.readings(grpc, {step: 'month'}, jobs);
    const hasGRPC = new Set(months.map(({job}) => job));
    return jobs.map(job => serviceID(hasGRPC.has(job) ? 'grpc' : 'http', job));
  }

  /** Sets the field slow of the services. known has the hours that have been read, as {readings, from}. */
  async #markSlow(services, known) {
    const candidates = services.filter(({current}) => current.byConvention.some(own => meanMs(own) >= SLOW_EXTRA_MS));
    if (!candidates.length) return;
    const hours = byService(await this.#readUsual(known));
    const since = minuteOf(this.#moment.now) - RATE_MINUTES;
    for (const service of candidates) {
      const minutes = service.current.minutes.filter(({start}) => minuteOf(start) < since);
      const usual = usualMs(chooseReadings(hours.get(service.id) ?? []), minutes);
      service.slow = service.current.byConvention.some(own => isSlow(own, usual));
    }
  }

  /** Returns the readings of the USUAL_HOURS before this one. It reuses the hours that have been read since from. */
  async #readUsual({readings, from}) {
    const [start, end] = [USUAL_HOURS + 1, 1].map(count => startOfLast(count, 'hour', this.#moment));
    const known = readings.filter(reading => Date.parse(reading.start) < Date.parse(end));
    const to = Date.parse(from) < Date.parse(end) ? from : end;
    try {
      return [...known, ...await this.#read({step: 'hour', from: start, to})];
    } catch (error) {
      if (error.field !== 'from' && error.field !== 'to') throw error;
      return known; // the earlier hours have expired
    }
  }

  /** Returns {readings, from, shortened} for those of the last count hours or days that have not expired. */
  async #readLast({count, step}) {
    const to = endOf(this.#moment, step);
    const read = async from => ({from, readings: await this.#read({step, from, to})});
    try {
      return await read(startOfLast(count, step, this.#moment));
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
    const now = Date.parse(this.#moment.now);
    const current = readings.filter(({start, end}) => Date.parse(start) <= now && now < Date.parse(end));
    const disputed = groups(current, reading => reading.service).filter(own => !own.every(reading => agree(reading, own[0])));
    return disputed.length ? this.#readAgain(readings, disputed.flat(), step) : readings;
  }

  /** Returns readings with new ones in place of old, which holds all readings of some services in one period. */
  async #readAgain(readings, old, step) {
    const {start, end} = old[0];
    const conventions = new Set(old.map(reading => reading.convention));
    const services = new Set(old.map(reading => reading.service));
    const fresh = await this.#read({step, from: start, to: end}, conventions);
    return [
      ...readings.filter(reading => reading.start !== start || !services.has(reading.service)),
      ...fresh.filter(reading => services.has(reading.service)),
    ];
  }
}

/** Reports whether the server keeps the minutes of a convention. Without them, a busy service would look idle. */
async function hasMinutes(path, {metric, needsUpgrade}, signal) {
  try {
    if (needsUpgrade) await get(`${path}/usage`, {name: `${metric}_count`, step: 'minute', limit: 1}, signal);
    return true;
  } catch (error) {
    // 409 is an unfinished upgrade, and 400 a node of the previous release.
    if (error instanceof APIError && [400, 409].includes(error.status)) return false;
    throw error;
  }
}
