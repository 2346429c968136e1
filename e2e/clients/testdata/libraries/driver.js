// Makes calls with the TypeScript library. See library_driver_test.go for the protocol.
const { createInterface } = require('node:readline');
const { inspect } = require('node:util');
const quipu = require('quipu-client');

// library_sharing_test.go slows the library's time down.
const slowdown = Number(process.env.SLOWDOWN ?? 1);
const [realTimeout, realNow] = [setTimeout, performance.now.bind(performance)];
globalThis.setTimeout = (callback, ms, ...args) => realTimeout(callback, ms * slowdown, ...args);
performance.now = () => realNow() / slowdown;

const clients = new Map();

function connect(config) {
  const key = JSON.stringify(config);
  if (!clients.has(key)) {
    const { servers, token, timeoutMs, attemptTimeoutMs } = config;
    const timeouts = { timeoutMs: timeoutMs || undefined, attemptTimeoutMs: attemptTimeoutMs || undefined };
    clients.set(key, new quipu.Client({ servers: servers.split(','), token, ...timeouts }));
  }
  return clients.get(key);
}

async function collect(listing, select) {
  const values = [];
  for await (const element of listing) values.push(select(element));
  return values;
}

const newEvent = ({ amount, ...event }) => ({ ...event, value: amount });
const describePeriod = ({ name, used, limit, final = false }) => `${name} ${used} of ${limit}, final: ${final}`;

async function run(client, { method, name, amount, item, limit, id, ttlMs, parts, plan, at, cancelAfterMs }) {
  const signal = cancelAfterMs ? AbortSignal.timeout(cancelAfterMs) : undefined;
  const quota = { name, step: 'total', limit };
  switch (method) {
    case 'add':
      return [await client.add(name, amount, { id, signal })];
    case 'get':
      return [await client.get(name)];
    case 'addItem':
      return [await client.addItems(name, [item], { id, signal })];
    case 'count':
      return [await client.count(name)];
    case 'batch':
    case 'atomic': {
      const operations = parts.map(({ name, amount, id }) => ({ op: 'add', name, delta: amount, id }));
      return (await client.batch(operations, { atomic: method === 'atomic', signal })).map((result) => result.value);
    }
    case 'events':
      await client.sendEvents(parts.map(newEvent), { signal });
      return [];
    case 'eventWithEmptySubject':
      return client.sendEvents([{ name, subject: '' }]);
    case 'timeZone':
      return [(await client.timeZone()).timeZone];
    case 'setTimeZone':
      return [(await client.setTimeZone(name)).timeZone];
    case 'close':
      await client.closeUsage(name);
      return [];
    case 'erase':
      return [await client.eraseSubject(name)];
    case 'setUsed':
      return [(await client.setQuotaUsage(name, 'total', amount, { id })).used];
    case 'deleteQuota':
      return [await client.deleteQuota(name, 'total', { id })];
    case 'usageWithMissingModel':
      return (await client.usage(name, { labels: { model: undefined } })).rows;
    case 'usage':
      return (await client.usage(name, { step: 'total' })).rows.map((row) => row.value);
    case 'subjects':
      return (await client.usage(name, { step: 'total', by: ['subject'] })).rows.map((row) => row.subject);
    case 'consume': {
      const others = (parts ?? []).map(({ name, amount }) => ({ ...quota, name, amount }));
      return (await client.consume([quota, ...others], amount, { id, signal })).quotas.map((status) => status.used);
    }
    case 'reserve':
      return [(await client.reserve([quota], amount, { id, signal, ttlMs: ttlMs || undefined })).id];
    case 'settle':
      return [(await client.settle(id, amount, { signal })).settled];
    case 'reservePlan':
      return [(await client.reserve(plan, amount, { id })).id];
    case 'settlePlan': {
      const { quotas } = await client.settle(id, amount, { quotas: plan, events: (parts ?? []).map(newEvent) });
      return quotas.map((status) => `${status.name} ${status.settled}`);
    }
    case 'consumePlan':
      return (await client.consume(plan, amount)).quotas.map((status) => status.available);
    case 'balance':
      return [await client.balance(plan ?? [])];
    case 'quotasContaining':
      return collect(client.quotas({ contains: name }), (status) => status.name);
    case 'checkAt':
      return [describePeriod(await client.checkQuota(plan[0], { at }))];
    case 'quotasAt':
      return collect(client.quotas({ step: plan[0].step, at: at && new Date(at) }), describePeriod);
    case 'used':
    case 'reserved':
      return [(await client.checkQuota(quota))[method]];
    case 'counters':
    case 'sets':
    case 'quotas':
      return collect(client[method](), (element) => element.name);
    case 'items':
      return collect(client.items(name), (item) => item);
    case 'reservations':
      return collect(client.reservations(), (reservation) => reservation.id);
  }
  throw new Error(`unknown method ${method}`);
}

function describe(error) {
  if (error === undefined) return { outcome: 'applied' };
  if (error instanceof quipu.QuotaExceededError) return { outcome: `denied with ${error.quota.remaining} remaining` };
  if (error instanceof quipu.EventRejectedError) return { outcome: `rejected: ${error.code}` };
  if (error instanceof quipu.NotAppliedError) return { outcome: `not applied: ${error.code}` };
  if (error instanceof quipu.UnknownOutcomeError) return { outcome: 'unknown', id: error.id };
  if (error instanceof quipu.BatchError) {
    const { outcome } = error.outcome === 'not_applied' ? describe(error.cause) : error;
    return { outcome, parts: error.results.map((result) => describe(result.error)) };
  }
  return { outcome: 'untyped error' };
}

createInterface({ input: process.stdin }).on('line', async (line) => {
  const { number, config, tenant, call } = JSON.parse(line, (_, value) => (value === '' ? undefined : value));
  let reply;
  try {
    const values = await run(connect(config).withTenant(tenant), call);
    reply = { outcome: 'applied', values: values.map(String) };
  } catch (error) {
    reply = { ...describe(error), message: inspect(error) };
  }
  console.log(JSON.stringify({ number, ...reply }));
});
