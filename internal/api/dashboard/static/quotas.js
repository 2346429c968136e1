// The quotas view: one page of a tenant's quotas, with the use of their current periods or of an earlier month.

import {curlCommand, get, tenantPath} from './api.js';
import {$, setEmpty, setOptions, setRows, setText} from './dom.js';
import {PAGE_SIZE, Pager, emptyPageMessage} from './pager.js';
import {clockOf} from './periods.js';
import {withTenant} from './picker.js';
import {poll} from './poll.js';
import {continueSearch, progressText, startSearch} from './quotasearch.js';
import {cellsOf, earlierMonths, filterOf, isMonth, monthName} from './quotatable.js';
import {navigate} from './state.js';

const REFRESH_MS = 2000;
const LONG_SEARCH_REFRESH_MS = 30_000; // filling one page can read all of the tenant's quotas

export function mountQuotas(token, signal) {
  const pager = new Pager('contains');
  for (const id of ['share', 'month']) {
    $(id).addEventListener('change', () => navigate({[id]: $(id).value, cursor: ''}));
  }
  return withTenant(token, signal, {cursor: ''}, (parameters, signal) => {
    const {tenant, contains = '', cursor = '', share = '', month = ''} = parameters;
    $('share').value = share;
    if ($('share').value !== share) return navigate({share: ''}, {replace: true}); // not one of the options
    if (month && !isMonth(month)) return navigate({month: ''}, {replace: true});
    setMonths([...$('month').options].map(option => option.value).filter(isMonth), month);
    watchQuotas(pager, {tenant, contains, cursor, share, month}, signal);
  });
}

/** Offers the current periods and the given months, and selects a month, which need not be one of them. */
function setMonths(months, selected) {
  const all = !selected || months.includes(selected) ? months : [...months, selected];
  setOptions($('month'), [['', 'Current'], ...all.map(month => [month, monthName(month)])], selected);
}

/**
 * Searches for the page's quotas again and again. Each refresh sends one request of a search, so a long search does not
 * look like a slow server, and continues after a failure. The first search shows its rows as they arrive, and a later
 * one replaces them when it ends.
 */
function watchQuotas(pager, parameters, signal) {
  const {tenant, contains, cursor, share, month} = parameters;
  let search, calendar;
  let hasResult = false;
  const filter = filterOf(parameters);
  const request = query => get(`${tenantPath(tenant)}/quotas`, {...filter, ...query}, signal);
  const listing = {noun: 'quota', nouns: 'quotas', listPage: () => search};
  const showPager = pager.select(listing, {tenant, cursor, ...filter}, signal);
  setText($('page-summary'), '');

  poll(async () => {
    if (!search || search.ended) {
      calendar = await get(`${tenantPath(tenant)}/time-zone`, {}, signal);
      if (month >= calendar.now.slice(0, 7)) return navigate({month: '', cursor: ''}, {replace: true});
      setMonths(earlierMonths(calendar.now), month);
      search = startSearch(cursor, contains);
    }
    let expired = null;
    try {
      search = await continueSearch(search, PAGE_SIZE, request);
    } catch (error) {
      if (error.field !== 'startedIn') throw error;
      search = {...startSearch(), ended: true};
      expired = expiredMessage(month);
    }
    setText($('quota-progress'), progressText(search, Boolean(contains || share || month)));
    if (hasResult && !search.ended) return;
    hasResult = search.ended;
    showQuotas(search.entries, month, calendar);
    setEmpty(search.ended && !search.entries.length ? expired ?? emptyMessage(parameters) : null);
    if (search.ended) await showPager();
  }, {signal, regions: [$('results')], intervalMs: 0, pauseAfter: () => pauseAfter(search)});
}

function pauseAfter(search) {
  if (search && !search.ended) return 0;
  return search?.requests > 1 ? LONG_SEARCH_REFRESH_MS : REFRESH_MS;
}

function showQuotas(quotas, month, {now, timeZone}) {
  const periods = month ? `Monthly periods that began in ${monthName(month)}` : 'Current periods';
  setText($('quota-periods'), `${periods} · ${timeZone}`);
  setText($('quota-read'), `Read at ${clockOf(now)}`);
  setText($('quota-time'), month ? 'Period' : 'Resets');
  $('listing').hidden = !quotas.length;
  setRows($('quotas'), quotas.map(quota => cellsOf(quota, Boolean(month))));
}

const expiredMessage = month => ({
  title: `${monthName(month)} is no longer stored`,
  text: 'Quipu keeps a month for 800 days. A cluster that ran 0.2.0 keeps only the months since its upgrade.',
});

function emptyMessage({tenant, contains, cursor, share, month}) {
  if (cursor || !(contains || share || month)) {
    return emptyPageMessage('quotas', {tenant, cursor}) ?? {
      title: 'No quotas in use',
      text: 'A quota appears here after it has admitted a request. Try this command:',
      command: curlCommand(tenant, 'consume', {quotas: [{name: 'exports', step: 'month', limit: 100}], amount: 1}),
    };
  }
  const reasons = [
    share && 'No quota in this search has used or reserved that share of its limit.',
    contains && 'The search matches any part of a name, including its capitals and spaces.',
    month ? 'Only monthly quotas that admitted a request in that period are listed.' :
      'Only quotas that admitted a request in their current or previous period are listed.',
  ];
  return {title: 'No matching quotas', text: reasons.filter(Boolean).join(' ')};
}
