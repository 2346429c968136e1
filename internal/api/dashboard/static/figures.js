// @ts-check
// The cells that show the figures of the services view. See SortableTable.

import {formatLatency, formatPercent, formatRate, formatValue, latencyFormat, NONE, parseValue} from './format.js';

/** @import {Figures} from './traffic.js' */

/** @typedef {{text: string, sortKey: ?(string | number | bigint), className?: string, render?: () => (Node | string)[]}} Cell */

/** @type {Cell} */
export const UNKNOWN_CELL = {text: NONE, sortKey: null, className: 'muted'};

/** A rate usually covers this many minutes. */
const RATE_MINUTES = 5;

/** Smaller changes of the latency are not marked. */
const NOTABLE_CHANGE = 1.3;

/** @type {(figures: Figures) => boolean} the mean of few requests depends too much on any one of them */
const isComparable = ({requests, meanMs}) => Number(requests) >= 20 && meanMs !== undefined;

/** @type {(text?: string) => ?number} */
export const numberOf = text => (text === undefined ? null : Number(text));

/** @type {(text?: string) => string} */
export const formatCount = (text = '0') => formatValue(parseValue(text));

/** @type {(figures: Figures) => ?number} */
export const p95Of = ({p95AtMostMs, p95AboveMs}) => numberOf(p95AtMostMs ?? p95AboveMs);

/** @type {(figures: Figures) => bigint} the requests that have a status */
const ratedOf = ({requests, unrated = '0', tooLarge}) => (tooLarge ? 0n : parseValue(requests) - parseValue(unrated));

/**
 * Returns the share of the requests that the fields count together, as a number and as text. The text is "0%" only for
 * none, and "100%" only for all.
 * @param {Figures} figures
 * @param {...('errors' | 'unknown')} fields
 */
export function shareOf(figures, ...fields) {
  const whole = ratedOf(figures);
  const part = fields.reduce((sum, field) => sum + parseValue(figures[field] ?? '0'), 0n);
  if (!whole) return {value: null, text: NONE};
  const value = Number(part) / Number(whole);
  const text = formatPercent(value);
  if (part > 0n && part * 100_000n < whole) return {value, text: '<0.001%'};
  return {value, text: text === '100%' && part < whole ? `${Number((part * 10_000n) / whole) / 100}%` : text};
}

/**
 * Requests with an unknown outcome may have failed, so they turn the rate into a range, such as "2–12%".
 * @type {(figures: Figures & {failing?: boolean}) => Cell}
 */
export function errorRateCell(figures) {
  const [low, high] = [shareOf(figures, 'errors'), shareOf(figures, 'errors', 'unknown')];
  const isRange = low.value !== high.value;
  const className = figures.failing ? 'failing' : isRange ? 'warning' : low.value ? '' : 'muted';
  return {text: isRange ? `${low.text.replace('%', '')}–${high.text}` : low.text, sortKey: high.value, className};
}

/** @type {(figures: Figures) => Cell} */
export const meanCell = ({meanMs}) => ({text: formatLatency(numberOf(meanMs)), sortKey: numberOf(meanMs)});

const [roundUp, roundDown] = [latencyFormat('ceil'), latencyFormat('floor')];

/**
 * It rounds in the direction in which the text stays true.
 * @type {(figures: Figures) => Cell}
 */
export function p95Cell(figures) {
  const ms = p95Of(figures);
  if (ms === null) return UNKNOWN_CELL;
  return {text: figures.p95AtMostMs ? `≤ ${roundUp(ms)}` : `> ${roundDown(ms)}`, sortKey: ms};
}

/** @type {(figures: Figures & {failing?: boolean}) => Cell[]} the requests, errors, error rate and mean latency */
export function countCells(figures) {
  /** @type {(text: string) => Cell} */
  const cell = text => ({text: formatCount(text), sortKey: parseValue(text)});
  const requests = figures.tooLarge ? UNKNOWN_CELL : cell(figures.requests);
  const errors = {...cell(figures.errors), className: figures.errors === '0' ? 'muted' : ''};
  const isUnknown = figures.tooLarge || figures.unrated === figures.requests;
  return [requests, isUnknown ? UNKNOWN_CELL : errors, errorRateCell(figures), meanCell(figures)];
}

/** @type {(figures: Figures) => Cell} */
export function rateCell({rate, tooLarge}) {
  if (!rate || tooLarge) return UNKNOWN_CELL;
  const [value, minutes] = [Number(rate.requests), Number(rate.minutes)];
  const text = formatRate(value) + (minutes < RATE_MINUTES ? ` (${minutes} min)` : '');
  return {text, sortKey: value, className: value ? '' : 'muted'};
}

/**
 * Compares the mean and p95 with earlier ones, as in "×3.1 ×2.5". The sort key is the factor of the mean. A mean above
 * p95 comes from a few slow requests, so it then has the factor of p95.
 * @type {(now: Figures, baselines: Figures[]) => Cell & {sortKey: ?number}}
 */
export function changeCell(now, baselines) {
  const before = baselines.find(isComparable);
  if (!before || !isComparable(now)) return {...UNKNOWN_CELL, sortKey: null};
  /** @type {(a: ?number, b: ?number) => ?number} */
  const ratio = (a, b) => (a && b ? Number((a / b).toPrecision(2)) : null);
  const [mean, p95] = [ratio(numberOf(now.meanMs), numberOf(before.meanMs)), ratio(p95Of(now), p95Of(before))];
  const sortKey = Number(now.meanMs) > Number(now.p95AtMostMs) ? Math.min(mean ?? 1, p95 ?? 1) : mean;
  const text = [mean, p95].map(factor =>
    factor ? `×${factor < 10 && factor >= 1 ? factor.toFixed(1) : factor}` : NONE,
  );
  return {text: text.join(' '), sortKey, className: Number(sortKey) >= NOTABLE_CHANGE ? 'slow' : 'muted'};
}
