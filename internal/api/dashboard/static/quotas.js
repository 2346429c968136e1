// The quotas view: one page of a tenant's quotas, with the use of their current periods.

import {curlCommand} from './api.js';
import {$, setEmpty, setRows} from './dom.js';
import {NONE, formatDuration, formatValue, parseValue, printable} from './format.js';
import {Pager, emptyPageMessage} from './pager.js';
import {withTenant} from './picker.js';
import {poll} from './poll.js';
import {navigate} from './state.js';

const FILTERED_REFRESH_MS = 30_000; // filling one page can read all of the tenant's quotas
const NONE_NEAR_LIMIT = {title: 'No matching quotas', text: 'No quota in this search has used that share of its limit.'};

export function mountQuotas(token, signal) {
  const pager = new Pager();
  $('share').addEventListener('change', () => navigate({share: $('share').value, cursor: ''}));
  return withTenant(token, signal, {cursor: ''}, ({tenant, prefix = '', cursor = '', share = ''}, signal) => {
    $('share').value = share;
    if ($('share').value !== share) return navigate({share: ''}, {replace: true}); // not one of the options
    const load = pager.select({noun: 'quota', nouns: 'quotas'}, {tenant, prefix, cursor, minShare: share}, signal);
    const emptyMessage = share && !cursor ? NONE_NEAR_LIMIT : emptyPageMessage('quotas', {tenant, prefix, cursor});
    poll(async () => {
      const {entries: quotas} = await load();
      $('listing').hidden = !quotas.length;
      setRows($('quotas'), quotas.map(cellsOf));
      setEmpty(quotas.length ? null : emptyMessage ?? {
        title: 'No quotas in use',
        text: 'A quota appears here after it has admitted a request. Try this command:',
        command: curlCommand(tenant, 'consume', {quotas: [{name: 'exports', step: 'month', limit: 100}], amount: 1}),
      });
    }, {signal, regions: [$('results')], intervalMs: share ? FILTERED_REFRESH_MS : undefined});
  });
}

function cellsOf(quota) {
  const [used, reserved, limit] = [quota.used, quota.reserved, quota.limit].map(parseValue);
  const percent = limit > 0n ? 100n * used / limit : null; // rounds down, so that 100% means that nothing is left
  return [
    printable(quota.name),
    quota.step,
    formatValue(used),
    formatValue(limit),
    percent === null ? NONE : `${percent}%`, // never a warning, because another tier of the plan may have room
    {text: formatValue(reserved), className: reserved ? '' : 'muted'},
    {text: quota.step === 'total' ? 'never' : formatDuration(Number(quota.resetInMs)), className: 'muted'},
  ];
}
