import assert from 'node:assert/strict';
import { once as event } from 'node:events';
import { type AddressInfo, createConnection, createServer, type Socket } from 'node:net';
import { after, before, type TestContext, test } from 'node:test';
import { Redis, type RedisOptions } from 'ioredis';
import { BatchError, newId, UnknownOutcomeError } from 'quipu-client';
import { once } from 'quipu-client/ioredis';
import { failure, type Node, startNode } from './helpers.js';

let node: Node;
before(async () => {
  node = await startNode();
});
after(() => node.stop());

/** Handles a chunk of commands in place of the proxy. */
type Fault = (client: Socket, server: Socket, commands: Buffer) => void;

const loseRequest: Fault = (client) => client.destroy();
const loseReply: Fault = (client, server, commands) => {
  server.unpipe().resume().end(commands);
  server.once('close', () => client.destroy());
};
const reply =
  (text: string): Fault =>
  (client) =>
    client.write(`${text}\r\n`);

/** Connects through a proxy that applies the faults to the first chunks that contain an increment. */
async function connect(t: TestContext, faults: Fault[], options: Omit<RedisOptions, 'replyMapping'> = {}) {
  const sent: string[] = [];
  const proxy = createServer((client) => {
    const server = createConnection(node.redisPort, '127.0.0.1');
    server.on('error', () => client.destroy()).pipe(client);
    client.on('error', () => server.destroy()).on('close', () => server.destroy());
    client.on('data', (commands) => {
      sent.push(String(commands));
      const fault = /incr/i.test(String(commands)) && faults.shift();
      if (fault) fault(client, server, commands);
      else server.write(commands);
    });
  });
  await event(proxy.listen(0, '127.0.0.1'), 'listening');
  const { port } = proxy.address() as AddressInfo;
  const redis = once(
    new Redis({ host: '127.0.0.1', port, db: 1, keyPrefix: newId(), retryStrategy: () => 1, ...options }),
  );
  t.after(() => {
    redis.disconnect();
    proxy.close();
  });
  return { redis, sent };
}

const SCRIPT = "return redis.call('INCRBY', KEYS[1], 2)";
const addTwo: Record<string, (redis: Redis) => Promise<unknown>> = {
  command: (redis) => redis.incrby('n', 2),
  call: (redis) => redis.call('INCRBY', 'n', 2),
  callback: (redis) => new Promise((resolve) => redis.incrby('n', 2, (_, value) => resolve(value))),
  script: (redis) => redis.eval(SCRIPT, 1, 'n'),
  'defined command': (redis) => {
    redis.defineCommand('addTwo', { numberOfKeys: 1, lua: `${SCRIPT} -- ${newId()}` });
    return (redis as Redis & { addTwo(key: string): Promise<number> }).addTwo('n');
  },
  pipeline: async (redis) => (await redis.pipeline().incr('n').get('other').incr('n').exec())?.[2]?.[1],
  transaction: async (redis) => (await redis.multi().incr('n').incr('n').get('n').exec())?.[1]?.[1],
  duplicate: (redis) => {
    const duplicate = redis.duplicate({ enableAutoPipelining: true });
    return duplicate.incrby('n', 2).finally(() => duplicate.disconnect());
  },
};

for (const [name, add] of Object.entries(addTwo)) {
  test(`a ${name} counts once after lost requests and replies`, async (t) => {
    const faults = [loseRequest, loseReply, loseReply];
    const { redis } = await connect(t, faults);
    assert.equal(await add(redis), 2);
    assert.equal(await redis.get('n'), '2');
    assert.equal(faults.length, 0);
  });
}

test('temporary errors are retried with the same ID', async (t) => {
  const errors = ['UNKNOWN', 'TRYAGAIN', 'BUSY', 'RATELIMIT'].map((code) => reply(`-${code} injected`));
  const { redis } = await connect(t, [loseReply, ...errors]);
  assert.equal(await redis.incrbyfloat('n', '0.5'), '0.5');
});

test('a refusal is unknown only after an attempt that may have been applied', async (t) => {
  for (const fault of [loseReply, reply('-UNKNOWN injected')]) {
    const { redis } = await connect(t, [fault, reply('-NOSCRIPT injected')], { keyPrefix: '' });
    const key = newId();
    const { id, message } = await failure(UnknownOutcomeError, redis.incr(key));
    assert.doesNotMatch(message, /NOSCRIPT/);
    assert.equal(await redis.call('QUIPU.ONCE', id, 'INCR', key), 1);
  }
  const { redis } = await connect(t, [reply('-BUSY injected')]);
  await assert.rejects(redis.incrby('n', 'x'), { name: 'ReplyError' });
});

test('a write without a reply is unknown at its deadline', async (t) => {
  const { redis } = await connect(t, [() => {}]);
  await failure(UnknownOutcomeError, once(redis, { timeoutMs: 1 }).incr('n'));
});

test('a pipeline reports the outcome of each write, and does not reorder them', async (t) => {
  const { redis } = await connect(t, [(client) => client.end(':1\r\n-BUSY injected\r\n')]);
  const results = await redis.pipeline().incr('a').incr('b').incr('c').exec();
  assert.equal(results?.map(([error, value]) => error?.name ?? value).join(), '1,ReplyError,UnknownOutcomeError');
  assert.deepEqual(await redis.mget('b', 'c'), [null, null]);
});

test('an interrupted transaction is unknown, and no part of it is resent', async (t) => {
  const { redis, sent } = await connect(t, [(client) => client.end('+OK\r\n+QUEUED\r\n')]);
  const error = await failure(BatchError, redis.multi().incr('a').incr('b').get('a').exec());
  assert.equal(error.outcome, 'unknown');
  assert.equal(error.results.filter(({ id }) => sent.join().includes(`\n${id}\r`)).length, 2);
  assert.equal(await redis.get('b'), null);
});

test('a refusal in a resent transaction is unknown', async (t) => {
  const { redis } = await connect(t, [loseRequest]);
  await redis.hset('h', { field: 1 });
  for (const name of ['UnknownOutcomeError', 'ReplyError']) {
    const results = await redis.multi().incr('h').hget('h', 'field').exec();
    assert.deepEqual(results?.[1], [null, '1']);
    assert.equal(results?.[0]?.[0]?.name, name);
  }
});

test('a transaction that lists and writes is refused', async (t) => {
  const { redis } = await connect(t, []);
  await assert.rejects(redis.multi().incr('n').hgetall('h').exec(), /EXECABORT.*lists a set or a hash/);
});

test('commands whose state a reconnection would lose are refused', async (t) => {
  const { redis } = await connect(t, []);
  assert.throws(() => redis.watch('n'), /use a script/);
  assert.throws(() => redis.multi({ pipeline: false }), /chain the commands/);
  assert.throws(() => redis.select(2), /option db/);
  const results = await redis.pipeline().select(2).incr('n').exec();
  assert.equal(results?.filter(([error]) => /option db/.test(String(error))).length, 2);
  assert.equal(await redis.get('n'), null);
});

/** Runs commands such as 'GET k, DEL k' after an increment of n, which triggers the proxy's faults. */
function runAll(redis: Redis, kind: 'multi' | 'pipeline', commands: string) {
  const calls = `INCR n, ${commands}`.split(', ').map((command) => ['call', ...command.split(' ')]);
  return redis[kind](calls).exec();
}

for (const commands of [
  'GET k, DEL k',
  'MGET a k, MSET b 1 k 1',
  'GETEX k, INCR k',
  'SET k 0 xx, INCRBY k 5',
  'SET k 0 NX GET, INCR k',
  'SETNX k 1, GETDEL k',
  'SETNX k 1, EXPIRE k 0',
  'HSETNX k f 1, HDEL k f',
  'INCREX k UBOUND 0, DECR k',
  'GET k, QUIPU.ONCE id DEL k',
  'QUIPU.ONCE id REPLAYED SET k 0 XX, INCR k',
  'GET k, EVAL return 1 k',
  'RENAMENX n k, DEL k',
  'EVAL return 1 k, DEL k',
  'GET k, FLUSHDB',
  'DBSIZE, INCR k',
]) {
  test(`refused as a whole: ${commands}`, async (t) => {
    const { redis, sent } = await connect(t, [], { keyPrefix: '', enableAutoPipelining: true });
    await assert.rejects(runAll(redis, 'multi', commands), /must not precede/);
    const results = await runAll(redis, 'pipeline', commands);
    assert.ok(results?.every(([error]) => /must not precede/.test(String(error))));
    assert.doesNotMatch(sent.join(), /QUIPU.ONCE/);
  });
}

for (const commands of [
  'GET old, INCR k, TTL k',
  'SET k 0 EX 600 NX, INCRBY k 2, GET k',
  'SET old 0 NX, INCR old, EXPIRE old 600',
  'EXPIRE k 600 NX, INCR k, TTL k',
  'GETDEL k, INCR k',
]) {
  test(`unchanged by a lost reply: ${commands}`, async (t) => {
    for (const kind of ['multi', 'pipeline'] as const) {
      const observe = async (faults: Fault[]) => {
        const { redis } = await connect(t, faults);
        await redis.set('old', 5);
        return [await runAll(redis, kind, commands), await redis.mget('n', 'k', 'old'), faults.length];
      };
      assert.deepEqual(await observe([loseReply]), await observe([]));
    }
  });
}

test('the commands of an automatic pipeline are independent', async (t) => {
  const { redis } = await connect(t, [], { enableAutoPipelining: true });
  assert.deepEqual(await Promise.all([redis.get('n'), redis.incr('n')]), [null, 1]);
});

test('a silent connection is replaced', async (t) => {
  const { redis } = await connect(t, [() => t.mock.timers.tick(7000)]);
  redis.on('error', () => t.mock.timers.reset());
  await redis.ping();
  t.mock.timers.enable({ apis: ['setTimeout'] });
  assert.equal(redis.options.socketTimeout, 7000);
  assert.equal(await redis.incr('n'), 1);
});

test('every write command of the server gets an ID', async (t) => {
  const { redis, sent } = await connect(t, []);
  const commands = (await redis.call('COMMAND')) as [name: string, arity: number, flags: string[]][];
  const writes = commands.filter(([, , flags]) => flags.includes('write'));
  assert.ok(writes.length > 30);
  for (const [name] of writes) {
    await redis.call(name).catch((error) => assert.match(error.message, /wrong number of arguments/));
    assert.match(sent.at(-1) ?? '', /QUIPU.ONCE/);
  }
});
