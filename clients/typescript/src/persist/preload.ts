// Child processes inherit NODE_OPTIONS, and those of fork() also inherit the flags of Node.js. A child that starts in
// another directory would not find this module by its name, and would fail. So the name is replaced with a path.
import { createRequire } from 'node:module';
import { resolve } from 'node:path';
import { pathToFileURL } from 'node:url';

const NAME = 'quipu-client/persist';
/** Matches a flag in NODE_OPTIONS that loads this module. */
const OPTION = /(?<=^| )(--require|-r|--import)(?:=| +)("?)quipu-client\/persist\2(?= |$)/g;

export function makePreloadAbsolute(): void {
  const { env, execArgv } = process;
  if (env.NODE_OPTIONS) {
    env.NODE_OPTIONS = env.NODE_OPTIONS.replace(OPTION, (_, flag) => `${flag} ${quote(locate(flag))}`);
  }
  for (const flag of ['--require', '-r', '--import']) {
    for (const [i, argument] of execArgv.entries()) {
      if (argument === NAME && execArgv[i - 1] === flag) execArgv[i] = locate(flag);
      if (argument === `${flag}=${NAME}`) execArgv[i] = `${flag}=${locate(flag)}`;
    }
  }
}

/** Finds the module as Node.js did, from the working directory. In a bundle, __filename would be the whole service. */
function locate(flag: string): string {
  try {
    const path = createRequire(resolve('index.js')).resolve(NAME);
    return flag === '--import' ? pathToFileURL(path).href : path;
  } catch {
    return NAME; // The service has changed its directory, and then loaded another copy of this module.
  }
}

function quote(value: string): string {
  return `"${value.replace(/["\\]/g, '\\$&')}"`;
}
