import type { Amount } from './amount.js';
import { balanceOf } from './balance.js';
import {
  checkId,
  checkName,
  deriveId,
  encodeAmount,
  encodeAttachedEvents,
  encodeEvent,
  encodeJson,
  encodeLabelFilters,
  encodeSegment,
  newId,
  type Query,
  withField,
  withQuery,
} from './encode.js';
import { BatchError, invalid, UnknownOutcomeError } from './errors.js';
import type * as wire from './openapi.js';
import { Entry, Retrier, refuseOptions } from './retry.js';
import {
  batchRoute,
  type EventStatus,
  eventsRoute,
  explainEvent,
  explainQuota,
  quotaRoute,
  type Route,
  singleRoute,
} from './routes.js';
import type {
  AddOptions,
  BatchOptions,
  CallOptions,
  CheckQuotaOptions,
  ClientOptions,
  ConsumeOptions,
  ListOptions,
  ListQuotasOptions,
  Operation,
  ReserveOptions,
  SetOptions,
  SetQuotaUsageOptions,
  SettleOptions,
  UsageEvent,
  UsageOptions,
  UsageReport,
  WriteOptions,
} from './types.js';

const READS = new Set<Operation['op']>(['get', 'getField', 'hasItem', 'count']);
const NAMES_PER_PAGE = 1000;
const ROWS_PER_PAGE = 10_000;
/** The option with which withTenant passes on its retrier. */
const RETRIER = Symbol('retrier');

/**
 * A client for one tenant of a Quipu cluster. Create one and reuse it, so that concurrent calls can share requests.
 * It does not need to be closed.
 *
 * When the promise of a write resolves, the write is durable and was applied exactly once. Amounts are returned as
 * decimal strings, because a `number` cannot hold them all.
 */
export class Client {
  readonly tenant: string;
  readonly #retrier: Retrier;
  // The routes of frequent calls are kept. Each is built on first use, because withTenant may be called per request.
  #batchRoute: Route<wire.Result> | undefined;
  #eventsRoute: Route<EventStatus> | undefined;
  #quotaRoute: Route<wire.Consumption | wire.Reservation> | undefined;

  constructor(options: ClientOptions = {}) {
    if (typeof options !== 'object') throw invalid('options', 'must be an object, such as { servers: url }');
    const { tenant, ...rest } = { tenant: process.env.QUIPU_TENANT ?? 'default', ...options };
    this.tenant = checkName('tenant' in options ? 'tenant' : 'QUIPU_TENANT', tenant);
    this.#retrier = RETRIER in options ? (options[RETRIER] as Retrier) : new Retrier(rest);
  }

  /** Returns a client for another tenant, which shares this client's settings and requests. */
  withTenant(tenant: string): Client {
    return new Client({ tenant, [RETRIER]: this.#retrier } as ClientOptions);
  }

  /** Adds to a counter, and returns its new value. */
  async add(name: string, delta: Amount, options: AddOptions = {}): Promise<string> {
    return (await this.#operate({ op: 'add', name, delta }, options)).value;
  }

  /** Returns the value of a counter, or `'0'` if it does not exist. */
  async get(name: string, options: CallOptions = {}): Promise<string> {
    return (await this.#operate({ op: 'get', name }, options)).value;
  }

  /** Sets a counter, and returns its previous value. */
  async set(name: string, value: Amount, options: SetOptions = {}): Promise<string> {
    return (await this.#operate({ op: 'set', name, value }, options)).old;
  }

  /** Sets a counter to 0 if it exists, and returns its previous value. */
  async reset(name: string, options: SetOptions = {}): Promise<string> {
    return (await this.#operate({ op: 'reset', name }, options)).old;
  }

  /** Deletes a counter, set or hash, and reports whether it existed. */
  async delete(name: string, options: WriteOptions = {}): Promise<boolean> {
    return (await this.#operate({ op: 'delete', name }, options)).existed ?? false;
  }

  /** Adds up to 10,000 items to a set atomically, and returns how many were new. */
  async addItems(name: string, items: Iterable<string> & object, options: WriteOptions = {}): Promise<number> {
    return this.#changeItems('addItem', name, items, options);
  }

  /** Removes up to 10,000 items from a set atomically, and returns how many were present. */
  async removeItems(name: string, items: Iterable<string> & object, options: WriteOptions = {}): Promise<number> {
    return this.#changeItems('removeItem', name, items, options);
  }

  /** Reports whether a set contains an item. */
  async hasItem(name: string, item: string, options: CallOptions = {}): Promise<boolean> {
    return (await this.#operate({ op: 'hasItem', name, item }, options)).memberExisted ?? false;
  }

  /** Returns the number of items in a set. */
  async count(name: string, options: CallOptions = {}): Promise<number> {
    return Number((await this.#operate({ op: 'count', name }, options)).value);
  }

  /**
   * Runs up to 10,000 operations, and returns a result for each. If their order matters, make the batch atomic.
   * Otherwise, an operation that is retried can be applied after later ones. A batch must not read a name before it
   * writes it: use the field `old` of the write's result.
   *
   * @throws {BatchError} if any of several operations fails. A single operation throws its own error.
   */
  async batch(operations: readonly Operation[], options: BatchOptions = {}): Promise<wire.Result[]> {
    const { atomic = false, ...call } = options;
    if (typeof atomic !== 'boolean') throw invalid('atomic', 'must be true or false');
    checkReadsFollowWrites(operations);
    const entries = operations.map((operation) => this.#encodeOperation(operation));
    return this.#sendAll(batchRoute(this.tenant, atomic), entries, call);
  }

  /**
   * Counts up to 10,000 events.
   *
   * @throws {BatchError} if any of several events is rejected or fails. The others may have been counted. A single
   * event throws its own error.
   */
  async sendEvents(events: readonly UsageEvent[], options: CallOptions = {}): Promise<EventStatus[]> {
    const entries = events.map(({ id = newId(), ...fields }, index) => {
      const event = { id, ...fields };
      return new Entry<EventStatus>(encodeEvent(event), id, (refusal) => explainEvent(refusal, index, event));
    });
    this.#eventsRoute ??= eventsRoute(this.#path('events'));
    return this.#sendAll(this.#eventsRoute, entries, options);
  }

  /** Returns the history of the events with a name. It fetches all pages of the report. */
  async usage(name: string, options: UsageOptions = {}): Promise<UsageReport> {
    const { signal, timeoutMs, labels, by = [], ...rest } = { labels: {}, ...options };
    const query: Query = { label: encodeLabelFilters(labels), ...rest, name };
    const groups = [by].flat().map((group) => checkName('by', group));
    if (groups.length > 0) query.by = groups.join(',');
    if (rest.top === undefined) query.limit = ROWS_PER_PAGE;
    const readPage = () => this.#read<wire.Usage>('usage', 'rows', query, { signal, timeoutMs });

    let { cursor, ...report } = await readPage();
    while (cursor) {
      query.cursor = cursor;
      const page = await readPage();
      report.rows.push(...page.rows);
      cursor = page.cursor;
    }
    return report;
  }

  /**
   * Makes the history before a time final, and rejects the events that are dated earlier. It cannot be undone, and
   * needs an admin token. If a later time is already closed, it fails with `precondition-failed`.
   *
   * @param before A whole hour in the past, or a date in the tenant's time zone such as `'2026-04-01'`.
   */
  async closeUsage(before: Date | string, options: CallOptions = {}): Promise<wire.Calendar> {
    return this.#putCalendar('usage/closed', { before }, options);
  }

  /**
   * Deletes the history of a subject, also in closed periods. Totals, and reports that are not by subject, keep its
   * share. It needs an admin token. After an {@link UnknownOutcomeError}, repeat the call.
   *
   * @returns False if the subject had neither history nor an earlier erasure, and so may be misspelled.
   */
  async eraseSubject(subject: string, options: CallOptions = {}): Promise<boolean> {
    const target = withQuery(this.#path(`subjects/${encodeSegment('subject', subject)}`));
    const route = singleRoute<{ found: boolean }>('DELETE', target, 'found');
    const { found } = await this.#sendOne(route, new Entry('', ''), options);
    return found;
  }

  /** Returns the tenant's time zone, and the end of its closed history. */
  async timeZone(options: CallOptions = {}): Promise<wire.Calendar> {
    return this.#read<wire.Calendar>('time-zone', 'timeZone', {}, options);
  }

  /**
   * Fixes the tenant's time zone, such as `'Europe/Berlin'`. Call it before the first event or quota. If the tenant
   * already has another one, it fails with `precondition-failed`.
   */
  async setTimeZone(timeZone: string, options: CallOptions = {}): Promise<wire.Calendar> {
    return this.#putCalendar('time-zone', { timeZone }, options);
  }

  /**
   * Moves the clock of a node that was started with `quipu serve --test-clock`. Every later request sees the new time,
   * from which the clock keeps running. It is safe to repeat, and needs an admin token. A move backward fails with
   * `invalid`. Any other node refuses the call, and changes nothing.
   *
   * @param to A `Date`, or a time with a zone such as `'2026-04-01T00:00:00Z'`.
   */
  async advanceClock(to: Date | string, options: CallOptions = {}): Promise<void> {
    const route = singleRoute<{ logTime: string }>('POST', '/v1/clock/advance', 'logTime');
    await this.#sendOne(route, new Entry(encodeJson({ to }), ''), options);
  }

  /**
   * Uses an amount of each quota, or of none. The quotas with a tier share the amount, lowest tier first.
   *
   * @throws {QuotaExceededError} if a quota has no room for the amount.
   * @throws {EventRejectedError} if one of the events is rejected, or was counted earlier.
   */
  async consume(
    quotas: readonly wire.Quota[],
    amount: Amount,
    options: ConsumeOptions = {},
  ): Promise<wire.Consumption> {
    const { id = newId(), ...call } = options;
    return (await this.#sendQuota(id, 'consume', { quotas: [...quotas], amount }, call)) as wire.Consumption;
  }

  /**
   * Holds an amount of each quota, until the reservation is settled or expires.
   *
   * @throws {QuotaExceededError} if a quota has no room for the amount.
   */
  async reserve(
    quotas: readonly wire.Quota[],
    amount: Amount,
    options: ReserveOptions = {},
  ): Promise<wire.Reservation> {
    const { id = newId(), ttlMs, ...call } = options;
    const reserve = { quotas: [...quotas], amount, ttlMs };
    return (await this.#sendQuota(id, 'reserve', reserve, call)) as wire.Reservation;
  }

  /**
   * Counts the real amount of a reservation, even above the limit. Pass the current plan as `quotas`. Without a plan,
   * an amount of 0 cancels the reservation.
   *
   * The amount counts in the periods of the reservation. To bill the events in the same periods, set their time to the
   * start of the work. If the call fails with `no-reservation`, pass them to `sendEvents`.
   *
   * @throws {EventRejectedError} if one of the events is rejected, or was counted earlier. Settle again without it.
   */
  async settle(id: string, amount: Amount, options: SettleOptions = {}): Promise<wire.Reservation> {
    const { quotas, ...call } = options;
    const settle = { quotas: quotas && [...quotas], amount };
    return (await this.#sendQuota(id, 'settle', settle, call)) as wire.Reservation;
  }

  /**
   * Returns the largest amount that `consume` would admit with the same plan, after all reservations. It leaves out the
   * quotas that have their own `amount`, such as rate limits, so it neither counts nor checks those.
   *
   * It consumes 0 of the others. It therefore needs a write token, creates those quotas, and stores their limits.
   */
  async balance(quotas: readonly wire.Quota[], options: CallOptions = {}): Promise<string> {
    const { signal, timeoutMs, ...others } = options;
    refuseOptions(others); // an ID would return an old balance, and events would be billed
    // A quota with an empty amount, or with both an amount and a tier, stays, so that it is rejected.
    const plan = [...quotas].filter((quota) => quota?.amount == null || 'tier' in quota);
    if (plan.length === 0) throw invalid('quotas', 'must have a quota without its own amount');
    const tiers = plan.map((quota) => quota?.tier);
    return balanceOf(tiers, (await this.consume(plan, 0, { signal, timeoutMs })).quotas);
  }

  /**
   * Returns the current period of a quota, or the one that contains `at`. It changes nothing, and ignores the `tier`.
   *
   * @throws {QuotaExceededError} if the quota has an `amount`, and no room for it.
   */
  async checkQuota(quota: wire.Quota, options: CheckQuotaOptions = {}): Promise<wire.QuotaStatus> {
    const { at, ...call } = options;
    const { name, limit, amount, tier: _, ...rest } = quota;
    const query: Query = { at, ...rest, limit: encodeAmount('limit', limit) };
    if ('amount' in quota) query.amount = encodeAmount('amount', amount);
    return this.#read<wire.QuotaStatus>(`quotas/${encodeSegment('name', name)}`, 'remaining', query, call);
  }

  /** Sets the usage of a quota's current period, and leaves its reservations open. It needs an admin token. */
  async setQuotaUsage(
    name: string,
    step: wire.Quota['step'],
    used: Amount,
    options: SetQuotaUsageOptions = {},
  ): Promise<wire.QuotaStatus> {
    const { id = newId(), ifUsed, ...call } = options;
    const body = encodeJson('ifUsed' in options ? { used, ifUsed } : { used });
    const route = singleRoute<wire.QuotaStatus>('PUT', this.#quotaTarget(name, step), 'used');
    return this.#sendOne({ ...route, id }, new Entry(body, checkId(id)), call);
  }

  /**
   * Deletes a quota with the usage of all its periods, and reports whether it existed. It needs an admin token. While
   * the quota has an open reservation, it fails with `reservation-open`.
   */
  async deleteQuota(name: string, step: wire.Quota['step'], options: WriteOptions = {}): Promise<boolean> {
    const { id = newId(), ...call } = options;
    const route = singleRoute<{ deleted: boolean }>('DELETE', this.#quotaTarget(name, step), 'deleted');
    return (await this.#sendOne({ ...route, id }, new Entry('', checkId(id)), call)).deleted;
  }

  /** Lists the counters. Like all listings, it fetches pages as needed, so it is not a snapshot. */
  async *counters(options: ListOptions = {}): AsyncIterableIterator<wire.Counter> {
    for await (const page of this.#pages<wire.Counters>('counters', options)) yield* page.counters;
  }

  /** Lists the item sets. */
  async *sets(options: ListOptions = {}): AsyncIterableIterator<wire.ItemSet> {
    for await (const page of this.#pages<wire.Sets>('sets', options)) yield* page.sets;
  }

  /** Lists the items of a set. */
  async *items(name: string, options: ListOptions = {}): AsyncIterableIterator<string> {
    const path = `sets/${encodeSegment('name', name)}/items`;
    for await (const page of this.#pages<wire.Items>(path, options)) yield* page.items;
  }

  /** Lists the quotas that admitted a call in their current or previous period. */
  async *quotas(options: ListQuotasOptions = {}): AsyncIterableIterator<wire.QuotaStatus> {
    // Without this filter, the caller would get the quotas of all customers.
    if ('contains' in options && options.contains === undefined) throw invalid('contains', 'must not be undefined');
    for await (const page of this.#pages<wire.Quotas>('quotas', options)) yield* page.quotas;
  }

  /** Lists the open reservations. */
  async *reservations(options: ListOptions = {}): AsyncIterableIterator<wire.OpenReservation> {
    for await (const page of this.#pages<wire.Reservations>('reservations', options)) yield* page.reservations;
  }

  #path(suffix: string): string {
    return `/v1/tenants/${encodeSegment('tenant', this.tenant)}/${suffix}`;
  }

  #encodeOperation(operation: Operation & wire.Op): Entry<wire.Result> {
    const { id: givenId = newId(), tenant } = operation;
    refuseOptions({ tenant }); // the HTTP API has this field, but here it would be overwritten
    const id = READS.has(operation.op) ? undefined : checkId(givenId);
    // Object.assign is several times faster than a spread that is followed by fields.
    return new Entry(encodeJson(Object.assign({}, operation, { tenant: this.tenant, id })), id);
  }

  #operate(operation: Operation, { signal, timeoutMs, ...fields }: AddOptions): Promise<wire.Result> {
    const entry = this.#encodeOperation(Object.assign(fields, operation));
    this.#batchRoute ??= batchRoute(this.tenant, false);
    return this.#sendOne(this.#batchRoute, entry, { signal, timeoutMs });
  }

  async #changeItems(op: Operation['op'], name: string, items: Iterable<string>, options: WriteOptions) {
    const { id = newId(), ...call } = options;
    if (!items || typeof items !== 'object') throw invalid('items', 'must be a collection, such as an array');
    checkId(id);
    // Each item needs its own ID, which must not depend on the caller's order.
    const operations = [...new Set(items)]
      .map((item) => Buffer.from(checkName('item', item)))
      .sort(Buffer.compare)
      .map((item, i) => ({ op, name, item: item.toString(), id: i > 0 ? deriveId(id, i) : id }));
    try {
      const results = await this.batch(operations, { ...call, atomic: true });
      return results.filter((result) => result.changed).length;
    } catch (error) {
      if (!(error instanceof BatchError)) throw error;
      if (!(error.cause instanceof UnknownOutcomeError)) throw error.cause;
      // To the caller, this is one write with one ID.
      throw new UnknownOutcomeError(id, error.cause.cause, error.cause.status);
    }
  }

  #sendQuota<Action extends 'consume' | 'reserve' | 'settle'>(
    id: string,
    action: Action,
    fields: NonNullable<wire.QuotaRequest[Action]>,
    options: Omit<ConsumeOptions, 'id'>,
  ): Promise<wire.Consumption | wire.Reservation> {
    const { events, ...call } = options;
    let body = encodeJson(fields);
    if ('events' in options) {
      if (action === 'reserve') throw invalid('events', 'is not an option here: pass them to settle');
      body = withField(body, 'events', encodeAttachedEvents(events));
    }
    const json = withField(encodeJson({ id: checkName('id', id) }), action, body);
    this.#quotaRoute ??= quotaRoute(this.#path('quota-batch'));
    return this.#sendOne(this.#quotaRoute, new Entry(json, id, (refusal) => explainQuota(refusal, events ?? [])), call);
  }

  async *#pages<T extends { cursor: string }>(path: string, options: ListOptions): AsyncIterable<T> {
    const { signal, timeoutMs, ...filters } = options;
    const query: Query = { limit: NAMES_PER_PAGE, ...filters };
    do {
      const page = await this.#read<T>(path, 'cursor', query, { signal, timeoutMs });
      yield page;
      query.cursor = page.cursor;
    } while (query.cursor);
  }

  #read<T>(path: string, required: keyof T & string, query: Query, options: CallOptions): Promise<T> {
    return this.#sendOne(singleRoute<T>('GET', withQuery(this.#path(path), query), required), new Entry(''), options);
  }

  /** Makes a write that is safe to repeat without an ID. */
  #putCalendar(path: string, body: object, options: CallOptions): Promise<wire.Calendar> {
    const route = singleRoute<wire.Calendar>('PUT', withQuery(this.#path(path)), 'timeZone');
    return this.#sendOne(route, new Entry(encodeJson(body), ''), options);
  }

  #quotaTarget(name: string, step: wire.Quota['step']): string {
    return withQuery(this.#path(`quotas/${encodeSegment('name', name)}`), { step });
  }

  async #sendOne<T>(route: Route<T>, entry: Entry<T>, options: CallOptions): Promise<T> {
    await this.#retrier.run(this.tenant, route, [entry], options);
    const final = entry.outcome(options.signal);
    if (final.outcome !== 'applied') throw final.error;
    return final.result;
  }

  async #sendAll<T>(route: Route<T>, entries: Entry<T>[], options: CallOptions): Promise<T[]> {
    if (entries.length === 1) return [await this.#sendOne(route, entries[0] as Entry<T>, options)];
    await this.#retrier.run(this.tenant, route, entries, options);
    const outcomes = entries.map((entry) => entry.outcome(options.signal));
    if (!outcomes.every((each) => each.outcome === 'applied')) throw new BatchError(outcomes);
    return outcomes.map(({ result }) => result);
  }
}

/** A retry replays writes, but runs reads again. A get before a reset would then return 0, and lose the count. */
function checkReadsFollowWrites(operations: readonly Operation[]): void {
  const read = new Set<string>();
  for (const { op, name } of operations) {
    if (READS.has(op)) read.add(name);
    else if (read.has(name)) {
      throw invalid('the batch', `reads '${name}' before it writes it: use the field old of the write's result`);
    }
  }
}
