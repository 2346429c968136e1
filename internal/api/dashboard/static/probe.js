// @ts-check
// Asks the cluster for its state.
//
// A load balancer can hold a request for many seconds at a node that hangs. Waiting for it would pair its answer with a
// much older one. Instead, both requests share a short time limit, and both are repeated if either misses it.

import {APIError, get} from './api.js';

/** @import {Membership, Status} from './health.js' */

/** The time limit of each attempt. */
const LIMITS_MS = [1000, 1000, 2500];

/**
 * Returns the responses of GET /v1/nodes and GET /v1/status, from one attempt. The status is null if only the nodes
 * arrive. That can happen on a table store, where the status waits for the shard of the node counters.
 * @param {AbortSignal} signal
 * @returns {Promise<{membership: Membership, status: ?Status}>}
 */
export async function probe(signal) {
  /** @type {[any?, Status?]} the node list or its error, and the status */
  let answers = [];
  for (const limitMs of LIMITS_MS) {
    const limited = AbortSignal.any([signal, AbortSignal.timeout(limitMs)]);
    // Of two requests in a row, a round-robin load balancer sends at most one to the node that hangs.
    const ask = (/** @type {string} */ path) => Promise.any([get(path, {}, limited), get(path, {}, limited)]);
    answers = await Promise.all([ask('v1/nodes').catch(({errors}) => errors[0]), ask('v1/status').catch(() => null)]);
    signal.throwIfAborted();
    if (answers[0].nodes && answers[1]) break;
  }
  const [membership, status = null] = answers;
  if (membership.nodes) return {membership, status};
  throw membership instanceof APIError ? membership : new APIError(0, 'The server does not answer');
}
