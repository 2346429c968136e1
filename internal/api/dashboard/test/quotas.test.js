import assert from 'node:assert/strict';
import {test} from 'node:test';

import {continueSearch, progressText, startSearch} from '../static/quotasearch.js';
import {cellsOf, earlierMonths, filterOf, isMonth} from '../static/quotatable.js';

const QUOTA = {name: 'a', step: 'month', used: '0', reserved: '0', limit: '1000', resetAt: '2030-02-01T00:00:00Z'};
const texts = (changes, earlier = false) => cellsOf({...QUOTA, ...changes}, earlier).map(cell => cell.text ?? cell);

test('the share includes reservations, and is 100% only if no room is left', () => {
  for (const [used, reserved, limit, want] of [
    ['0', '0', '1000', '0%'],
    ['1', '0', '1000', '<1%'],
    ['0', '1000', '1000', 'No room left · 100%'],
    ['0.1', '0.7', '0.8', 'No room left · 100%'],
    ['500', '499.999999999999999999', '1000', '99%'],
    ['25', '0', '1', 'No room left · 2,500%'],
    ['20', '0', '0', 'No room left'],
  ]) {
    assert.equal(texts({used, reserved, limit})[5], want);
  }
});

test('a reset has its date and the offset of that date', () => {
  assert.equal(texts({})[6], '2030-02-01 00:00 UTC');
  assert.equal(texts({resetAt: '2030-10-27T02:00:00+02:00'})[6], '2030-10-27 02:00 UTC+02:00');
  assert.equal(texts({resetAt: '2030-10-27T02:00:00+01:00'})[6], '2030-10-27 02:00 UTC+01:00');
  assert.equal(texts({resetAt: '2030-02-01T00:00:00-03:30'})[6], '2030-02-01 00:00 UTC-03:30');
  assert.equal(texts({resetAt: undefined})[6], 'never');
});

test('an earlier period has its first and last day, and says whether it is final', () => {
  const period = {used: '1000', period: '2030-01-01T00:00:00Z'};
  assert.deepEqual(texts(period, true).slice(5), ['100%', '2030-01-01 to 2030-01-31 · may change']);
  assert.equal(texts({...period, final: true}, true)[6], '2030-01-01 to 2030-01-31 · final');
});

test('the months follow the clock of the tenant', () => {
  const months = earlierMonths('2030-01-01T00:30:00+14:00');
  assert.deepEqual([months[0], months[1], months.at(-1)], ['2029-12', '2029-11', '2027-12']);
  assert.deepEqual(['2030-12', '2030-13', '2030-1', '2030-01-01', ''].filter(isMonth), ['2030-12']);
  assert.deepEqual(filterOf({contains: 'x', share: '', month: '2028-02'}), {
    contains: 'x',
    step: 'month',
    startedIn: '2028-02',
  });
});

test('a search passes empty responses, continues after a failure, and ends with a full page', async () => {
  const responses = [
    {quotas: [], cursor: 'b'},
    {quotas: [1], cursor: 'c'},
    {quotas: [2, 3], cursor: 'd'},
  ];
  const queries = [],
    progress = [];
  let search = startSearch('a');
  while (!search.ended) {
    await assert.rejects(continueSearch(search, 3, () => Promise.reject(new Error('lost'))));
    search = await continueSearch(search, 3, async query => responses[queries.push(query) - 1]);
    progress.push(progressText(search, true));
  }
  assert.deepEqual(queries, [
    {cursor: 'a', limit: 3},
    {cursor: 'b', limit: 3},
    {cursor: 'c', limit: 2},
  ]);
  assert.deepEqual([search.entries, search.cursor], [[1, 2, 3], 'd']);
  assert.deepEqual(progress, [
    'Searching… about 1,000 quotas read, 0 found so far',
    'Searching… about 2,000 quotas read, 1 found so far',
    '',
  ]);
});

test('a search ends with the last quota', async () => {
  assert.equal((await continueSearch(startSearch(''), 3, async () => ({quotas: []}))).ended, true);
});

/** Returns the names on each page of a search for text, and its number of requests. A response has two quotas. */
async function pagesOf(names, text) {
  const request = async ({cursor}) => {
    const end = Number(cursor) + 2;
    return {quotas: names.slice(end - 2, end).map(name => ({name})), cursor: end < names.length ? String(end) : ''};
  };
  const pages = [];
  let search = {cursor: ''};
  do {
    search = startSearch(search.cursor, text);
    while (!search.ended) search = await continueSearch(search, 3, request);
    pages.push([search.entries.map(quota => quota.name).join(' '), search.requests]);
  } while (search.cursor);
  return pages;
}

test('exact matches come first, and every match is on one page', async () => {
  const names = ['a/c-12', 'a/c-12-eu', 'a/c-120', 'a/c-12é', 'a/xc-12', 'b_c-12', 'c-12', 'c-120/c-12', 'd:c-12:e'];
  assert.deepEqual(await pagesOf(names, 'c-12'), [
    ['a/c-12 c-12 c-120/c-12', 4], // no later quota can precede these
    ['d:c-12:e a/c-12-eu b_c-12', 5],
    ['a/c-120 a/c-12é a/xc-12', 5],
  ]);
  assert.deepEqual(await pagesOf(['a(.x', 'b/(.'], '(.'), [['b/(. a(.x', 1]]);
});
