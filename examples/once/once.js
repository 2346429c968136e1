// Exactly-once writes to Quipu with ioredis.
//
// Every attempt carries the same request ID, so the client's own retries are safe too. If a function throws, the write
// was applied at most once.
'use strict';

const { createHash, randomUUID } = require('node:crypto');
const { setTimeout: sleep } = require('node:timers/promises');

const RETRY_MS = 60_000;
const RETRYABLE = /^(UNKNOWN|TRYAGAIN|BUSY|RATELIMIT) /;

// once runs a write command exactly once, for example once(client, 'INCRBY', 'orders', 2).
function once(client, ...command) {
  return send(client, randomUUID(), ...command);
}

// evalOnce runs a Lua script exactly once.
async function evalOnce(client, script, keys, args) {
  const requestId = randomUUID();
  const sha = createHash('sha1').update(script).digest('hex');
  try {
    return await send(client, requestId, 'EVALSHA', sha, keys.length, ...keys, ...args);
  } catch (error) {
    if (!error.message.startsWith('NOSCRIPT ')) throw error;
    // Keep the request ID, because an earlier attempt may still be applied.
    return send(client, requestId, 'EVAL', script, keys.length, ...keys, ...args);
  }
}

async function send(client, requestId, ...command) {
  const deadline = performance.now() + RETRY_MS;
  for (let delay = 10; ; delay = Math.min(2 * delay, 1000)) {
    try {
      return await client.call('QUIPU.ONCE', requestId, ...command);
    } catch (error) {
      const retryable = error.name !== 'ReplyError' || RETRYABLE.test(error.message);
      if (!retryable || performance.now() > deadline) throw error;
    }
    await sleep(delay);
  }
}

module.exports = { once, evalOnce };
