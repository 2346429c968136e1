// The quotas view: one page of a tenant's quotas, with the use of their current periods.

import {curlCommand} from './api.js';
import {$, setEmpty, setRows} from './dom.js';
import {NONE, formatDuration, formatValue, parseValue, printable} from './format.js';
import {Pager, emptyPageMessage} from './pager.js';
import {withTenant} from './picker.js';
import {poll} from './poll.js';

const WARNING_PERCENT = 80n;

export function mountQuotas(token, signal) {
  const pager = new Pager();
  return withTenant(token, signal, {cursor: ''}, ({tenant, prefix = '', cursor = ''}, signal) => {
    const load = pager.select({noun: 'quota', nouns: 'quotas'}, {tenant, prefix, cursor}, signal);
    poll(async () => {
      const quotas = await load();
      $('listing').hidden = !quotas.length;
      setRows($('quotas'), quotas.map(cellsOf));
      setEmpty(quotas.length ? null : emptyPageMessage('quotas', {tenant, prefix, cursor}) ?? {
        title: 'No quotas in use',
        text: 'A quota appears here after it has admitted a request. Try this command:',
        command: curlCommand(tenant, 'consume', {quotas: [{name: 'exports', step: 'month', limit: 100}], amount: 1}),
      });
    }, {signal, regions: [$('results')]});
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
    {text: percent === null ? NONE : `${percent}%`, className: percent >= 100n ? 'bad' : percent >= WARNING_PERCENT ? 'warning' : ''},
    {text: formatValue(reserved), className: reserved ? '' : 'muted'},
    {text: quota.step === 'total' ? 'never' : formatDuration(Number(quota.resetInMs)), className: 'muted'},
  ];
}
