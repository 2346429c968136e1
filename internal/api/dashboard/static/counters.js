// The counters view: one page of a tenant's counters, sets or hashes. The server filters by prefix and divides the pages.

import {curlCommand, list, tenantPath} from './api.js';
import {$, element, onTyping, setEmpty, setRows, setText} from './dom.js';
import {NONE, formatDuration, formatRate, formatValue, parseValue, plural, printable} from './format.js';
import {withTenant} from './picker.js';
import {now, poll} from './poll.js';
import {CounterRates} from './rates.js';
import {navigate} from './state.js';

const PAGE_SIZE = 50;

const COUNTERS = {path: 'counters', noun: 'counter', field: 'value', column: 'Value', example: ['counters/hits/add', {delta: 1}]};
const SETS = {path: 'sets', noun: 'set', field: 'count', column: 'Items', example: ['sets/visitors/items', {items: ['ada']}]};
const HASHES = {path: 'hashes', noun: 'hash', field: 'count', column: 'Fields', example: ['hashes/views/fields/home/add', {delta: 1}]};

export function mountCounters(token, signal) {
  // The server lists only forward, so this maps the cursor of each visited page to the cursor of the page before it.
  const previousCursors = new Map();
  let targets = {}; // by button ID, the cursor that the button leads to
  let listing = ''; // identifies the list that previousCursors belongs to

  function setTargets(value) {
    targets = value;
    // Unlike a disabled button, an aria-disabled button keeps the focus.
    for (const id of ['first', 'previous', 'next']) $(id).ariaDisabled = targets[id] === undefined;
  }

  for (const id of ['first', 'previous', 'next']) {
    $(id).addEventListener('click', () => targets[id] !== undefined && navigate({cursor: targets[id]}));
  }
  $('kind').addEventListener('change', () => navigate({kind: $('kind').value, cursor: ''}));
  let typed = null; // the prefix that the search field last put into the fragment
  onTyping($('prefix'), () => navigate({prefix: typed = $('prefix').value, cursor: ''}, {replace: true}));

  return withTenant(token, signal, {cursor: ''}, ({tenant, kind: kindName, prefix = '', cursor = ''}, signal) => {
    const kind = [SETS, HASHES].find(({path}) => path === kindName) ?? COUNTERS;
    $('kind').value = kind.path;
    if (prefix !== typed) $('prefix').value = prefix; // otherwise, the user may have typed more since
    typed = null;
    if (listing !== (listing = JSON.stringify([tenant, kind.path, prefix]))) previousCursors.clear();
    setTargets({});

    const rates = new CounterRates();
    poll(async () => {
      const sent = now();
      const page = await list(`${tenantPath(tenant)}/${kind.path}`, kind.path, {prefix, cursor, limit: PAGE_SIZE}, signal);
      rates.add(new Map(page.entries.map(entry => [entry.name, parseValue(entry[kind.field])])), sent, now());
      showEntries(kind, page.entries, rates);
      setEmpty(page.entries.length ? null : emptyMessage(tenant, kind, prefix, cursor));
      if (page.cursor) previousCursors.set(page.cursor, cursor);
      setTargets({first: cursor ? '' : undefined, previous: previousCursors.get(cursor), next: page.cursor || undefined});
      $('pager').hidden = !page.entries.length && !cursor;
      for (const button of $('pager').querySelectorAll('button')) button.hidden = !cursor && !page.cursor;
      setText($('page-summary'), plural(page.entries.length, kind.noun, kind.path) + (cursor || page.cursor ? ' on this page' : ''));
    }, {signal, regions: [$('results')]});
  });
}

function showEntries(kind, entries, rates) {
  $('listing').hidden = !entries.length;
  setText($('value-column'), kind.column);
  setRows($('names'), entries.map(entry => {
    const rate = rates.get(entry.name);
    return [
      {text: printable(entry.name), render: renderName},
      formatValue(parseValue(entry[kind.field])),
      {text: (rate > 0 ? '+' : '') + formatRate(rate), className: rate ? '' : 'muted'},
      {text: entry.ttlMs ? formatDuration(Number(entry.ttlMs)) : NONE, className: 'muted'},
    ];
  }));
}

/** Shows the labels of a series in gray, and lets a long name wrap between them. */
function renderName(name) {
  const [, metric, labels] = name.match(/^([^{]*)(.*)$/s);
  return [metric, ...labels.split(/(?<=",)/).flatMap(label => [element('wbr', ''), element('span', 'muted', label)])];
}

function emptyMessage(tenant, kind, prefix, cursor) {
  if (cursor) return {title: `No more ${kind.path}`, text: 'This is the end of the list.'};
  if (prefix) return {title: `No matching ${kind.path}`, text: 'The search matches the start of a name, and is case-sensitive.'};
  if (tenant.startsWith('_')) return {title: `No ${kind.path}`, text: 'This tenant is reserved for Quipu.'};
  return {
    title: `No ${kind.path} yet`,
    text: `A ${kind.noun} appears here after its first write. Try this command:`,
    command: curlCommand(tenant, ...kind.example),
  };
}
