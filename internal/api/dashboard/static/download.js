// @ts-check
// The download buttons of the usage view.

import {APIError, get} from './api.js';
import {csvFileName, csvHeader, csvLines} from './csv.js';
import {$, element} from './dom.js';
import {formatInteger, plural, printable} from './format.js';
import {ExpiredError, loadReport} from './history.js';
import {addRows, remainderRows} from './remainder.js';

/** @import {Contents} from './csv.js' */
/** @import {Selection} from './history.js' */

const PAGE_ROWS = 10_000;
const MAX_ROWS = 1_000_000; // about what a spreadsheet can open

/**
 * The running downloads, by what they contain, so that a double click saves one file.
 * @type {Map<string, AbortController>}
 */
const running = new Map();

/** @param {string} text */
function showStatus(text, className = '') {
  Object.assign(/** @type {HTMLElement} */ ($('download-status')), {className, textContent: text});
}

function cancelAll() {
  showStatus(running.size ? 'The download was canceled, because you were signed out.' : '', 'bad');
  for (const download of running.values()) download.abort();
}

addEventListener('unauthenticated', cancelAll);
$('sign-out')?.addEventListener('click', cancelAll);
addEventListener('hashchange', () => running.size || showStatus(''));
addEventListener('beforeunload', event => running.size && event.preventDefault());

/** A download makes its own queries. It can start before the report is shown, and goes on in any other view. */
export class Downloads {
  /** @type {?Selection} */
  #selection = null;
  #button = /** @type {HTMLElement} */ ($('download'));
  #totalsButton = /** @type {HTMLElement} */ ($('download-totals'));

  constructor() {
    this.#button.addEventListener('click', () => this.#start(true));
    this.#totalsButton.addEventListener('click', () => this.#start(false));
  }

  /** @param {Selection} selection */
  select(selection) {
    this.#selection = selection.name && selection.kind ? selection : null;
    this.#button.hidden = !this.#selection;
    this.#totalsButton.hidden = !this.#selection || selection.subject !== '';
  }

  /** @param {boolean} eachSubject */
  async #start(eachSubject) {
    const selection = this.#selection,
      key = JSON.stringify([selection, eachSubject]);
    if (!selection || running.has(key)) return;
    const download = new AbortController();
    running.set(key, download);
    const what = printable(selection.subject ? `${selection.name} of ${selection.subject}` : selection.name);
    /** @param {number} rows */
    const progress = rows => showStatus(`Downloading ${what}…${rows ? ` ${plural(rows, 'row')}` : ''}`);
    try {
      progress(0);
      const {name, parts, note} = await buildFile(
        selection,
        eachSubject && !selection.subject,
        progress,
        download.signal,
      );
      save(name, parts);
      showStatus(`Saved ${name}.${note}`);
    } catch (error) {
      if (download.signal.aborted) return;
      const message = printable(error instanceof Error ? error.message : String(error));
      showStatus(`The download of ${what} failed. ${message}.`, 'bad');
      if (!(error instanceof APIError || error instanceof ExpiredError)) throw error;
    } finally {
      running.delete(key);
    }
  }
}

/**
 * With eachSubject, the file has the rows of each subject, unless the range has no subjects at all. A counter's file
 * then ends with the usage that has no subject, so that it adds up to the total.
 * @param {Selection} selection
 * @param {boolean} eachSubject
 * @param {(rows: number) => void} progress
 * @param {AbortSignal} signal
 */
async function buildFile(selection, eachSubject, progress, signal) {
  const {path, query, report} = await loadReport(selection, {}, signal);
  const totals = {report, subject: selection.subject, eachSubject: false, label: query.by.replace('label:', '')};
  /**
   * @param {Contents} contents
   * @param {string[]} lines
   * @param {string} note
   */
  const file = (contents, lines, note) => ({name: csvFileName(contents), parts: [csvHeader(contents), ...lines], note});
  if (eachSubject) {
    const contents = {...totals, eachSubject},
      lines = [],
      sums = new Map();
    const by = ['subject', query.by].filter(Boolean).join();
    let cursor = '',
      count = 0;
    do {
      const page = await get(path, {...query, by, limit: PAGE_ROWS, cursor}, signal);
      count += page.rows.length;
      if (count > MAX_ROWS) {
        throw new APIError(
          413,
          `It has more than ${formatInteger(MAX_ROWS)} rows. Choose a longer step or a shorter range`,
        );
      }
      lines.push(csvLines(contents, page.rows));
      addRows(sums, page.rows);
      progress(count);
      cursor = page.cursor;
    } while (cursor);
    if (count && report.kind === 'set') {
      return file(
        contents,
        lines,
        ' Its rows do not add up to the totals if subjects share items, or items have no subject.',
      );
    }
    if (count) {
      const rest = remainderRows(sums, report.rows, (await get(path, query, signal)).rows);
      const note = rest.length ? ' Rows with an empty subject have the usage with no subject, or an erased one.' : '';
      return file(contents, [...lines, csvLines(contents, rest)], note);
    }
  }
  return file(totals, [csvLines(totals, report.rows)], report.rows.length ? '' : ' It has no rows.');
}

/**
 * @param {string} name
 * @param {string[]} parts
 */
function save(name, parts) {
  const url = URL.createObjectURL(new Blob(parts, {type: 'text/csv'}));
  Object.assign(element('a', ''), {href: url, download: name}).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}
