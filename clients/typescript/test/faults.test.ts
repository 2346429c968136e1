// Tests retries and shared requests, by injecting faults between the client and a real node.
import assert from 'node:assert/strict';
import { getEventListeners, once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { after, before, test } from 'node:test';
import {
  BatchError,
  Client,
  type Fetch,
  NotAppliedError,
  newId,
  QuotaExceededError,
  UnknownOutcomeError,
} from 'quipu-client';
import { CLOSED, failure, hang, type Node, run, startNode, times } from './helpers.js';

let node: Node;
before(async () => {
  node = await startNode();
});
after(() => node.stop());

/** Returns a client whose first requests go to the given functions, and a log of all its requests. */
function connect(...faults: Fetch[]) {
  const requests: Parameters<Fetch>[1][] = [];
  const quipu = new Client({
    servers: node.url,
    tenant: newId(),
    attemptTimeoutMs: 30_000,
    fetch(url, init) {
      requests.push(init);
      return (faults.shift() ?? fetch)(url, init);
    },
  });
  const sizes = () => requests.map(({ body }) => body?.match(/"name"/g)?.length);
  return { quipu, requests, sizes };
}

function problem(code: string, outcome = 'not_applied') {
  return { type: `urn:quipu:problem:${code}`, title: code, outcome, retryable: true };
}

function afterApplying(fault: Fetch): Fetch {
  return async (url, init) => {
    await (await fetch(url, init)).text();
    return fault(url, init);
  };
}

/** Occupies the requests that may be in flight, so that further adds wait. */
function occupy(quipu: Client) {
  return Promise.all([quipu.add('other', 1), quipu.add('other', 1)]);
}

const busy: Fetch = async () => Response.json(problem('busy'), { status: 429 });
const retriedByProxy: Fetch = async (url, init) => {
  const { body, status } = await fetch(url, init);
  return new Response(body, { status, headers: { 'Quipu-Retried': 'true' } });
};
const quota = { name: 'q', step: 'total', limit: 1000 } as const;
const writes: Record<string, (quipu: Client) => Promise<unknown>> = {
  add: (quipu) => quipu.add('n', 1),
  event: (quipu) => quipu.sendEvents([{ name: 'n' }]),
  consume: (quipu) => quipu.consume([quota], 1),
};
const total = async (quipu: Client) => Number(await quipu.get('n')) + Number((await quipu.checkQuota(quota)).used);
const ambiguous: Record<string, Fetch> = {
  'no response': () => Promise.reject(new Error('reset')),
  'a truncated response': async () => new Response('[{"outcome":"app'),
  'too few results': async (url) => new Response(url.includes('/v1/batch') ? '[]' : '{"results":[]}'),
  'empty results': async (url) => new Response(url.includes('/v1/batch') ? '[{}]' : '{"results":[{}]}'),
  "a proxy's 503": async () => new Response('down', { status: 503 }),
  'the outcome unknown': async () => Response.json(problem('unknown', 'unknown'), { status: 504 }),
};

for (const [name, fault] of Object.entries(ambiguous)) {
  test(`after ${name}, a write counts once`, async () => {
    for (const write of Object.values(writes)) {
      for (const { quipu, requests } of [connect(fault), connect(afterApplying(fault))]) {
        await write(quipu);
        assert.equal(new Set(requests.map(({ headers }) => headers['Idempotency-Key'])).size, 2);
        assert.equal(await total(quipu), 1);
      }
    }
  });
}

for (const [name, fault] of Object.entries({ ...ambiguous, "a proxy's retry": retriedByProxy })) {
  test(`after ${name}, a refusal is unknown`, async () => {
    const { quipu, requests } = connect(fault, busy);
    const error = await failure(UnknownOutcomeError, quipu.consume([quota], 1001));
    assert.ok(requests[0]?.body?.includes(`"${error.id}"`));
    assert.ok(error.cause instanceof QuotaExceededError);
  });
}

test('a refusal is certain after overload, after a failure to connect, and for a read', async () => {
  await failure(QuotaExceededError, connect(busy).quipu.consume([quota], 1001));
  const quipu = new Client({ servers: [CLOSED, node.url], attemptTimeoutMs: 30_000 });
  await failure(QuotaExceededError, quipu.consume([quota], 1001));
  await failure(QuotaExceededError, connect(retriedByProxy).quipu.checkQuota({ ...quota, amount: 1001 }));
});

test('each write of a batch keeps its outcome, and applied writes are not resent', async () => {
  const results = [
    { outcome: 'applied', value: '1' },
    { error: problem('unknown', 'unknown') },
    { error: problem('busy') },
  ];
  const { quipu, sizes } = connect(
    async () => Response.json(results),
    async () => new Response('', { status: 403 }),
  );
  const error = await failure(BatchError, quipu.batch(times(3, () => ({ op: 'add', name: 'n' }))));
  assert.equal(error.outcome, 'unknown');
  assert.equal(error.results.map(({ outcome }) => outcome).join(), 'applied,unknown,not_applied');
  assert.deepEqual(sizes(), [3, 2]);
});

test('a change of items that is unknown can be repeated with its ID', async () => {
  const { quipu } = connect(
    afterApplying(async () => new Response()),
    async () => new Response('', { status: 403 }),
  );
  const { id } = await failure(UnknownOutcomeError, quipu.addItems('s', ['a', 'b']));
  assert.equal(await quipu.addItems('s', ['a', 'b'], { id }), 2);
});

test('a call with one element throws the error of that element', async () => {
  const event = { id: 'e', name: 'n', time: new Date(1e12) };
  await assert.rejects(connect().quipu.sendEvents([event]), { name: 'EventRejectedError', code: 'too-old' });
  assert.equal((await failure(UnknownOutcomeError, connect(retriedByProxy).quipu.sendEvents([event]))).id, 'e');
  await failure(NotAppliedError, connect().quipu.batch([{ op: 'add', name: 'n', upper: 0 }]));
});

test('items get the same IDs as in the other libraries', async () => {
  const { quipu, requests } = connect();
  await quipu.addItems('s', ['😀', '\uffff', '😀'], { id: 'abc' }); // UTF-16 has the opposite order
  const [first, second] = JSON.parse(requests[0]?.body ?? '');
  assert.deepEqual([first.item, first.id], ['\uffff', 'abc']);
  assert.deepEqual([second.item, second.id], ['😀', 'ba7816bf8f01cfea414140de5dae2223/1']);
  assert.equal(await quipu.addItems('s', ['a', 'b'], { id: 'x'.repeat(128) }), 2);
});

test('a closed connection is unknown, and a redirect is not followed', async (t) => {
  let requests = 0;
  const server = createServer((request, response) => {
    requests++;
    if (requests === 1) request.socket.destroy();
    else response.writeHead(307, { Location: node.url + request.url }).end();
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close());
  const quipu = new Client({ servers: `http://127.0.0.1:${(server.address() as AddressInfo).port}` });
  const error = await failure(UnknownOutcomeError, quipu.add('n', 1));
  assert.match(String(error.cause), /status 307/);
});

for (const [name, write] of Object.entries(writes)) {
  test(`concurrent calls share requests: ${name}`, async () => {
    const { quipu, sizes } = connect();
    const calls = times(152, () => write(quipu.withTenant(quipu.tenant)));
    assert.deepEqual(sizes(), [1, 1, 100]);
    await Promise.all(calls);
    assert.deepEqual(sizes(), [1, 1, 100, 50]);
    assert.equal(await total(quipu), 152);
  });
}

test('shared requests are small, and each call gets its own result after a lost response', async () => {
  const { quipu, requests } = connect(
    fetch,
    fetch,
    afterApplying(async () => new Response()),
  );
  const values = await Promise.all(times(100, (i) => quipu.add('é'.repeat(250) + i, i)));
  assert.deepEqual(values, times(100, String));
  assert.ok(requests.every(({ body = '' }) => Buffer.byteLength(body) <= 32 * 1024));
});

test('other tenants, atomic batches, large batches and reads do not wait', async () => {
  const { quipu, sizes } = connect();
  const calls = [
    occupy(quipu),
    quipu.withTenant(newId()).add('n', 1),
    ...times(3, () => quipu.batch([{ op: 'add', name: 'n' }], { atomic: true })),
    quipu.batch(times(101, () => ({ op: 'add', name: 'n' }))),
    quipu.get('n'),
  ];
  assert.deepEqual(sizes(), [1, 1, 1, 1, 1, 1, 101, 1]);
  await Promise.all(calls);
});

test('hung requests do not hold up other calls', async () => {
  const { quipu } = connect(hang, hang);
  const controller = new AbortController();
  const hung = times(2, () => failure(UnknownOutcomeError, quipu.add('other', 1, { signal: controller.signal })));
  assert.equal(await quipu.add('n', 1, { timeoutMs: 25_000 }), '1');
  controller.abort();
  await Promise.all(hung);
});

test('a batch must not read a name before it writes it', async () => {
  const { quipu, requests } = connect();
  const get = { op: 'get', name: 'n' } as const;
  await assert.rejects(quipu.batch([get, { op: 'reset', name: 'n' }], { atomic: true }), /before it writes it/);
  assert.equal(requests.length, 0);
  assert.equal((await quipu.batch([{ op: 'add', name: 'n' }, get]))[1]?.value, '1');
});

test('a malformed call does not affect the others in its request', async () => {
  for (const shared of [fetch, retriedByProxy]) {
    const { quipu, sizes } = connect(fetch, fetch, shared);
    const outcome = shared === fetch ? 'not_applied' : 'unknown';
    await Promise.all([
      occupy(quipu),
      assert.rejects(quipu.add('n', 1, { overflow: 'wrap' as never }), { outcome }),
      quipu.add('n', 1),
    ]);
    assert.deepEqual(sizes(), [1, 1, 2, 1, 1]);
    assert.equal(await quipu.get('n'), '1');
  }
});

test('a call that is canceled before sending is never sent', async () => {
  const { quipu, sizes } = connect();
  await failure(NotAppliedError, quipu.add('n', 1, { signal: AbortSignal.abort() }));
  const others = occupy(quipu);
  const controller = new AbortController();
  const call = quipu.add('n', 1, { signal: controller.signal });
  controller.abort('reason');
  await assert.rejects(call, { outcome: 'not_applied', code: 'canceled', cause: 'reason' });
  await others;
  assert.deepEqual(sizes(), [1, 1]);
});

test('a call that is canceled after sending is unknown, and only the last one aborts the request', async () => {
  const { quipu, requests } = connect(fetch, fetch, hang);
  const others = occupy(quipu);
  const controllers = times(2, () => new AbortController());
  const calls = controllers.map(({ signal }) => failure(UnknownOutcomeError, quipu.add('n', 1, { signal })));
  await others;
  for (const [i, controller] of controllers.entries()) {
    assert.equal(requests[2]?.signal.aborted, false);
    controller.abort();
    await calls[i];
  }
  assert.equal(requests[2]?.signal.aborted, true);
});

test('calls put one listener on a signal, and remove it', async () => {
  const { quipu } = connect(busy);
  const { signal } = new AbortController();
  const calls = times(50, () => quipu.add('n', 1, { signal }));
  assert.equal(getEventListeners(signal, 'abort').length, 1);
  await Promise.all(calls);
  assert.equal(getEventListeners(signal, 'abort').length, 0);
});

test('a process stays alive during a backoff, and has no timer after the call', async () => {
  const program = `
    const faults = [async () => new Response('', { status: 429 })];
    const options = { servers: '${node.url}', fetch: (...args) => (faults.pop() ?? fetch)(...args) };
    const quipu = new (require('quipu-client').Client)(options);
    quipu.add('exit', 1).then((value) => console.log(value, process.getActiveResourcesInfo().includes('Timeout')));`;
  assert.deepEqual(await run(process.execPath, ['-e', program], { env: {} }), { stdout: '1 false\n', stderr: '' });
});
