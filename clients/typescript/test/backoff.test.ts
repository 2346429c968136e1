// This test has a process of its own, because its fake clock would disturb real connections.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { Client, UnknownOutcomeError } from 'quipu-client';
import { failure, hang } from './helpers.js';

test('retries rotate through the addresses and back off until the deadline', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout', 'Date'] });
  t.mock.method(performance, 'now', () => Date.now());
  t.mock.method(Math, 'random', () => 0);
  const attempts: string[] = [];
  const quipu = new Client({
    servers: ['http://a', 'http://b'],
    timeoutMs: 100,
    attemptTimeoutMs: 20,
    async fetch(url, init) {
      attempts.push(`${new URL(url).host}@${Date.now()}`);
      return url.startsWith('http://a') ? hang(url, init) : new Response('', { status: 429 });
    },
  });
  const ended = failure(UnknownOutcomeError, quipu.add('n', 1)).then(() => Date.now());
  while (Date.now() < 200) {
    await setImmediate();
    t.mock.timers.tick(1);
  }
  assert.equal(attempts.join(' '), 'a@0 b@20 a@25 b@45 a@55 b@75 a@95');
  assert.equal(await ended, 100);
});
