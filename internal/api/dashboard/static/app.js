// The entry point: signs the user in, and shows the view that the URL fragment names.
//
// A view is a template in index.html and a function mount(token, signal). That function connects the controls, and
// returns show(parameters, signal), which is called for each change of the fragment. The signals abort when the user
// leaves the view or changes the parameters.

import {get, secret} from './api.js';
import {mountCluster} from './cluster.js';
import {mountCounters} from './counters.js';
import {$, setText} from './dom.js';
import {poll} from './poll.js';
import {mountQuotas} from './quotas.js';
import {mountServices} from './services.js';
import {fragment, readState} from './state.js';
import {mountUsage} from './usage.js';

const VIEWS = new Map([
  ['cluster', mountCluster],
  ['counters', mountCounters],
  ['services', mountServices],
  ['usage', mountUsage],
  ['quotas', mountQuotas],
]);

const main = document.querySelector('main');
const nav = document.querySelector('nav');

let token = null; // the response of GET /v1/token, or null while signed out
let view = null; // {name, show}
let viewLifetime = new AbortController();
let parametersLifetime = new AbortController();

/** Stops the current view, removes its data from the page, and inserts a template. */
function replaceView(template) {
  view = null;
  viewLifetime.abort();
  parametersLifetime.abort();
  viewLifetime = new AbortController();
  main.replaceChildren($(template).content.cloneNode(true));
}

const mayRead = tenant => token.allTenants || token.tenants.includes(tenant);

/** Removes the view and its parameters from the URL. */
const clearFragment = () => history.replaceState(null, '', location.pathname);

/**
 * Records in the current entry of the browser's history which token has visited it. The entries outlive a sign-out, so
 * this clears one that an earlier user has left with a tenant that the token cannot read.
 */
function claimHistoryEntry() {
  const user = JSON.stringify(token);
  if (history.state?.user === user) return;
  const {tenant} = readState().parameters;
  if (history.state?.user && tenant && !mayRead(tenant)) clearFragment();
  else history.replaceState({user}, '');
}

function route() {
  if (!token) return;
  claimHistoryEntry();
  const allowed = name => VIEWS.has(name) && (name !== 'cluster' || mayRead('_node'));
  const {view: name, parameters} = readState();
  if (!allowed(name)) return location.replace(fragment([...VIEWS.keys()].find(allowed), {}));
  for (const link of nav.children) {
    link.hidden = !allowed(link.dataset.view);
    link.href = fragment(link.dataset.view, {tenant: parameters.tenant});
    link.ariaCurrent = link.dataset.view === name ? 'page' : null;
    if (link.ariaCurrent) document.title = `${link.textContent} · Quipu`;
  }
  if (view?.name !== name) {
    replaceView(`${name}-view`);
    view = {name, show: VIEWS.get(name)(token, viewLifetime.signal)};
    // On Back, the browser would otherwise restore values of its own, which need not match the fragment.
    for (const field of main.querySelectorAll('input, select')) field.autocomplete = 'off';
  }
  parametersLifetime.abort();
  parametersLifetime = new AbortController();
  view.show(parameters, parametersLifetime.signal);
}

function setToken(value) {
  token = value;
  nav.hidden = !token;
  $('account').hidden = !token?.name;
  setText($('token-name'), token?.name ?? '');
}

/** Asks the server about the stored secret, if any. A rejection raises the event "unauthenticated". */
function signIn() {
  parametersLifetime.abort();
  parametersLifetime = new AbortController();
  const {signal} = parametersLifetime;
  poll(async () => {
    setToken(await get('v1/token', {}, signal));
    route();
  }, {signal, once: true});
}

function signOut(message) {
  sessionStorage.clear(); // the secret, and the names in the pager's trail
  setToken(null);
  replaceView('sign-in-view');
  document.title = 'Sign in · Quipu';
  setText($('sign-in-error'), message);
  $('secret').focus();
  $('sign-in').addEventListener('submit', event => {
    event.preventDefault();
    const value = $('secret').value.trim();
    if (!/^[!-~]{1,256}$/.test(value)) return signOut('This is not a token. A token starts with "quipu_".');
    secret.set(value);
    signIn();
  });
}

addEventListener('unauthenticated', () => signOut(secret.get() ? 'The token is unknown, revoked or expired.' : ''));
addEventListener('beforehashchange', () => parametersLifetime.abort());
addEventListener('hashchange', route);
// Back can revive a whole page from the browser's cache, with the data of a user who has signed out since.
addEventListener('pageshow', event => event.persisted && location.reload());
$('sign-out').addEventListener('click', () => {
  clearFragment();
  signOut('');
});
signIn();
