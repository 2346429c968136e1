// Decides whether a Redis pipeline or transaction is safe to resend.
//
// The server replays the writes that it applied. It runs reads, and writes whose condition failed, again. They then see
// the effect of later writes: GET and DEL would return no value, and SET XX would overwrite a later INCR.
import { Command } from 'ioredis';
import { invalid } from './errors.js';

const names = (list: string) => new Set(list.split(/\s+/));

// A test compares this list with the server's.
export const WRITES = names(
  `decr decrby del eval evalsha expire expireat flushall flushdb getdel getex getset hdel hincrby hincrbyfloat hmset
  hset hsetnx incr incrby incrbyfloat increx mset msetnx persist pexpire pexpireat psetex quipu.once rename renamenx
  sadd set setex setnx srem unlink`,
);
const INCREMENTS = names('decr decrby hincrby hincrbyfloat incr incrby incrbyfloat');
const CONDITIONAL = names('eval evalsha renamenx'); // a script that fails does not use up its ID
const WHOLE_DATABASE = names('dbsize flushall flushdb keys randomkey scan');
const UNKNOWN_TO_IOREDIS = names('increx quipu.age');
const ALL_KEYS = Symbol();

type Key = string | typeof ALL_KEYS;

/** Returns an error if a command that could run again precedes a write of its key. */
export function checkOrder(commands: readonly Command[]): Error | undefined {
  // The keys that later commands write, and those that they may also remove.
  const written = new Set<Key>();
  const removed = new Set<Key>();
  for (const command of commands.toReversed()) {
    const { name, args, keys } = parse(command);
    const kind = classify(name, args);
    // A creation that failed will fail again while its key exists.
    if (kind !== 'replayed' && overlaps(keys, kind === 'creation' ? removed : written)) {
      return invalid(
        name.toUpperCase(),
        'must not precede a write of its key, because a retry would run it after that write: use GETDEL or a script',
      );
    }
    if (kind === 'read') continue;
    for (const key of keys) {
      written.add(key);
      if (!keepsKey(name, args)) removed.add(key);
    }
  }
  return undefined;
}

function parse(command: Command): { name: string; args: string[]; keys: Key[] } {
  const words = [command.name, ...command.args.map(String)];
  if (command.name.toLowerCase() === 'quipu.once') words.splice(0, words[2]?.toLowerCase() === 'replayed' ? 3 : 2);
  const name = words[0]?.toLowerCase() ?? '';
  const args = words.slice(1);
  if (WHOLE_DATABASE.has(name)) return { name, args, keys: [ALL_KEYS] };
  const keys = UNKNOWN_TO_IOREDIS.has(name) ? args.slice(0, 1) : new Command(name, args).getKeys().map(String);
  return { name, args, keys };
}

/** The server also replays deletions and expiries that changed nothing, so they do not count as conditional. */
function classify(name: string, args: string[]): 'read' | 'creation' | 'conditional' | 'replayed' {
  const has = (option: string) => args.slice(1).some((arg) => arg.toUpperCase() === option);
  if (!WRITES.has(name) || (name === 'getex' && args.length === 1)) return 'read';
  if (name === 'setnx' || name === 'hsetnx' || name === 'msetnx') return 'creation';
  if (name === 'set' && has('NX')) return has('GET') ? 'conditional' : 'creation';
  if (CONDITIONAL.has(name) || (name === 'set' && has('XX'))) return 'conditional';
  if (name === 'increx' && (has('LBOUND') || has('UBOUND'))) return 'conditional';
  return 'replayed';
}

function keepsKey(name: string, args: string[]): boolean {
  const time = Number(args[1]);
  if (name === 'expire' || name === 'pexpire') return time > 0;
  if (name === 'expireat') return time * 1000 > Date.now();
  if (name === 'pexpireat') return time > Date.now();
  return INCREMENTS.has(name);
}

function overlaps(keys: Key[], others: Set<Key>): boolean {
  return keys.some((key) => (key === ALL_KEYS ? others.size > 0 : others.has(key) || others.has(ALL_KEYS)));
}
