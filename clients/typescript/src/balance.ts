// Computes a balance from the result of a consume. Amounts are exact, so the sum uses bigints, in units of 10^-18.
import type { ConsumedQuota, Quota } from './openapi.js';

const PLACES = 18;
const ONE = 10n ** BigInt(PLACES);
const LARGEST = 2n ** 63n * ONE - 1n;

function toUnits(amount: string): bigint {
  const [whole, fraction = ''] = amount.split('.');
  return BigInt(whole + fraction.padEnd(PLACES, '0'));
}

function fromUnits(units: bigint): string {
  const fraction = String(units % ONE).padStart(PLACES, '0');
  return `${units / ONE}.${fraction}`.replace(/\.?0*$/, '');
}

/** Adds up the tiers. Each quota without a tier counts the whole amount, so it caps the result. */
export function balanceOf(tiers: readonly Quota['tier'][], quotas: readonly ConsumedQuota[]): string {
  const caps = [LARGEST];
  const rooms = new Map<number, bigint>();
  for (const [i, { available }] of quotas.entries()) {
    const tier = tiers[i];
    if (tier === undefined) caps.push(toUnits(available));
    else rooms.set(Number(tier), toUnits(available));
  }
  if (rooms.size > 0) caps.push([...rooms.values()].reduce((sum, room) => sum + room));
  // biome-ignore lint/complexity/useMathMinMax: Math.min does not accept bigints
  return fromUnits(caps.reduce((least, cap) => (cap < least ? cap : least)));
}
