// @ts-check
// The reasons why the numbers of the services view may be wrong or incomplete.

import {formatCount} from './figures.js';
import {plural} from './format.js';
import {serviceLabel} from './servicerows.js';

/** @import {Service} from './traffic.js' */

/** The number of services for which each kind of warning is spelled out. */
const MAX_SERVICES = 3;

const DOCS = 'https://github.com/quipudb/quipu/blob/main/docs/';

/**
 * The kinds of warnings. Each has a few words for the summary, and a link to its remedy.
 * @type {{topic: string, remedy: string, describe: (service: Service, label: string) => string | false | undefined}[]}
 */
export const KINDS = [
  {
    topic: 'unknown outcomes',
    remedy: `${DOCS}use/dashboard.md#unknown-outcomes`,
    describe: ({unknown}, label) =>
      unknown &&
      `The outcome of ${formatCount(unknown)} of the requests of ${label} is unknown. They have no status and no ` +
        'error, or an error despite a successful status. They may have failed: some libraries report an unhandled ' +
        'exception like this.',
  },
  {
    topic: 'metrics that disagree',
    remedy: `${DOCS}reference/dashboard.md#several-metrics-for-one-service`,
    describe: ({omitted}, label) =>
      omitted &&
      `The metrics of ${label} disagree. The page omits ${formatCount(omitted.requests)} requests ` +
        `(${formatCount(omitted.errors)} failed) from ${omitted.metrics.join(' and ')}, which another may include.`,
  },
  {
    topic: 'a series limit',
    remedy: `${DOCS}operate/recovery-requests.md#a-tenant-has-too-many-series`,
    describe: ({job, overflowed}, label) =>
      overflowed &&
      (job
        ? `A series limit removed the routes and nodes from ${formatCount(overflowed)} of the requests of ${label}. ` +
          'They still count. The limit is Quipu’s or the SDK’s.'
        : `A series limit left ${formatCount(overflowed)} of the tenant’s requests without a service name, ` +
          'so the requests and errors of any service can be too low.'),
  },
  {
    topic: 'too large values',
    remedy: `${DOCS}reference/dashboard.md#figures`,
    describe: ({tooLarge}, label) => tooLarge && `The figures of ${label} are missing, because their sums overflow.`,
  },
];

/** @type {(services: Service[]) => {text: string, topic: string, remedy: string}[]} */
export function warningsOf(services) {
  return KINDS.flatMap(({topic, remedy, describe}) => {
    const texts = services.flatMap(service => describe(service, serviceLabel(service)) || []);
    const others = texts.splice(MAX_SERVICES).length;
    if (others) texts.push(`The same applies to ${plural(others, 'other service')}.`);
    return texts.map(text => ({text, topic, remedy}));
  });
}

/** @type {(warnings: {topic: string}[]) => string} one line for all warnings, or none */
export function summarize(warnings) {
  const topics = new Intl.ListFormat('en').format(new Set(warnings.map(({topic}) => topic)));
  return topics && `Some figures may be incomplete, because of ${topics}`;
}
