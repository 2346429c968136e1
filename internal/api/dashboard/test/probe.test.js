import assert from 'node:assert/strict';
import {test} from 'node:test';
import {probe} from '../static/probe.js';

globalThis.sessionStorage = {getItem: () => null};

/**
 * Probes a fake cluster. serve(path, attempt, turn) returns a request's HTTP status, or null if it hangs. Each response
 * names its attempt. An attempt times out once it has nothing left to do but wait.
 */
function probeWith(t, serve) {
  let attempt = 0;
  let turn = 0;
  t.mock.method(AbortSignal, 'timeout', limitMs => {
    const timeout = new AbortController();
    if (limitMs > 5000) return timeout.signal; // that of api.js
    attempt++;
    setImmediate(() => timeout.abort());
    return timeout.signal;
  });
  t.mock.method(globalThis, 'fetch', async (url, {signal}) => {
    const status = serve(url.split('?')[0], attempt, turn++);
    if (!status) await new Promise((_, reject) => signal.addEventListener('abort', reject));
    const body = {nodes: [], attempt, detail: `status ${status}`};
    return {status, ok: status === 200, json: async () => body};
  });
  return probe(new AbortController().signal);
}

const attemptsOf = ({membership, status}) => [membership.attempt, status?.attempt];

test('one node that hangs or is starting delays no answer', async t => {
  for (const size of [2, 3]) {
    for (const fault of [null, 503]) {
      const answers = await probeWith(t, (_path, _attempt, turn) => (turn % size ? 200 : fault));
      assert.deepEqual(attemptsOf(answers), [1, 1]);
    }
  }
});

test('if either answer is late, both are requested again', async t => {
  for (const late of ['v1/nodes', 'v1/status']) {
    const answers = await probeWith(t, (path, attempt) => (path === late && attempt === 1 ? null : 200));
    assert.deepEqual(attemptsOf(answers), [2, 2]);
  }
});

test('a status from an earlier attempt is not used', async t => {
  const answers = await probeWith(t, (path, attempt) => ((path === 'v1/status') === (attempt === 1) ? 200 : null));
  assert.deepEqual(attemptsOf(answers), [3, undefined]);
});

test('without a node list, the error says why', async t => {
  for (const [status, message, temporary] of [
    [null, 'The server does not answer', true],
    [503, 'status 503', true],
    [403, 'status 403', false],
  ]) {
    await assert.rejects(
      probeWith(t, () => status),
      {message, temporary},
    );
  }
});
