// @ts-check
// The search for one page of quotas. The server reads a limited number of quotas per request, so a search can take
// hundreds of requests, most of which find nothing.
//
// The server lists by name, so the quotas of "cust-12" can be far apart, with those of "cust-120" between them. A
// search for a text therefore always starts at the first quota and ranks what it finds. Its cursor is a number of rows.

import {formatInteger} from './format.js';

const QUOTAS_PER_REQUEST = 1000; // what the server reads at most for a filtered listing

/**
 * @typedef {object} Search
 * @property {{name: string}[]} entries the page's quotas so far
 * @property {string} [cursor] where the next page starts
 * @property {number} requests the number of requests that have succeeded
 * @property {boolean} ended whether no further quota can change the page
 * @property {string} text what the names contain
 * @property {number} offset the number of matches that precede the page
 * @property {{name: string}[]} found those matches, the entries, and the next match
 * @property {string} [after] where the next request starts
 */

/**
 * @param {string} cursor
 * @param {string} text
 * @returns {Search} a search for the page at cursor
 */
export function startSearch(cursor = '', text = '') {
  const offset = text && /^\d+$/.test(cursor) ? Number(cursor) : 0;
  return {entries: [], requests: 0, ended: false, text, offset, found: [], after: text ? '' : cursor};
}

/**
 * Returns a function that ranks a name: for "cust-12", "tokens/cust-12" gets 0, "cust-12-eu" 1, and "cust-120" 2.
 * @param {string} text
 * @returns {(quota: {name: string}) => number}
 */
function rankerOf(text) {
  const patterns = ['[\\p{L}\\p{N}_.@-]', '[\\p{L}\\p{N}]'].map(
    inWord => new RegExp(`(?<!${inWord})${RegExp.escape(text)}(?!${inWord})`, 'u'),
  );
  return ({name}) => patterns.filter(pattern => !pattern.test(name)).length;
}

/**
 * Sends the next request of a search, and returns its new state. After a failure, the old state can be continued.
 *
 * @param {Search} search
 * @param {number} pageSize
 * @param {(query: {cursor?: string, limit: number}) => Promise<{quotas: {name: string}[], cursor?: string}>} request
 * @returns {Promise<Search>}
 */
export async function continueSearch(search, pageSize, request) {
  const {text, offset} = search;
  const limit = text ? QUOTAS_PER_REQUEST : pageSize - search.found.length;
  const {quotas, cursor: after} = await request({cursor: search.after, limit});
  const found = [...search.found, ...quotas];
  const next = {...search, found, after, requests: search.requests + 1};
  if (!text) return {...next, entries: found, cursor: after, ended: !after || found.length >= pageSize};

  const rank = rankerOf(text);
  const end = offset + pageSize;
  found.sort((a, b) => rank(a) - rank(b)).splice(end + 1);
  const hasMore = found.length > end;
  const ended = !after || (hasMore && rank(found[end - 1]) === 0);
  return {...next, entries: found.slice(offset, end), cursor: hasMore ? String(end) : '', ended};
}

/**
 * Returns the progress of a search, or '' if it has ended.
 *
 * @param {Search} search
 * @param {boolean} filtered without a filter, a request reads only as many quotas as it may return
 */
export function progressText({found, requests, ended, cursor, text}, filtered) {
  if (ended) return '';
  const read = filtered ? `about ${formatInteger(requests * QUOTAS_PER_REQUEST)} quotas read, ` : '';
  return `Searching… ${read}${text && cursor ? 'looking for exact matches' : `${found.length} found so far`}`;
}
