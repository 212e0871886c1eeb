// The cluster that tests/tests/sso.rs has started, with its directory in `cluster`.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, readdirSync } from 'node:fs';
import { createServer } from 'node:net';
import { resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

export const masters = process.env.MASTERS;
const daemons = () => JSON.parse(readFileSync('cluster/cluster.json', 'utf8')).masters;
export const addresses = daemons().map(master => master.addr);

export async function until(what, holds, seconds = 120) {
  for (const end = Date.now() + seconds * 1000; ; await sleep(200)) {
    const value = await holds();
    if (value) return value;
    assert(Date.now() < end, `timed out waiting for ${what}`);
  }
}

export async function freePort() {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address();
  await once(server.close(), 'close');
  return port;
}

// Starts `proffer` with the contexts of `user`, or with the token of `admin`.
export function start(user, line, input = '') {
  const own = user === 'admin' ? { PROFFER_MASTER: masters, PROFFER_TOKEN: process.env.ADMIN_TOKEN } : {};
  const child = spawn(process.env.PROFFER, line.split(' '), { env: { HOME: resolve(user), ...own } });
  const command = { stdout: '', stderr: '' };
  for (const stream of ['stdout', 'stderr']) child[stream].on('data', data => { command[stream] += data; });
  child.stdin.on('error', () => {}).end(input);
  command.ended = once(child, 'close').then(([code]) => Object.assign(command, { code }));
  process.on('exit', () => child.kill());
  return command;
}
process.setMaxListeners(0);

export const run = (...args) => start(...args).ended;

export async function ok(user, line, input) {
  const { code, stdout, stderr } = await run(user, line, input);
  assert.equal(code, 0, `${line}: ${stderr}`);
  return stdout;
}

export const json = async (user, line, input) => JSON.parse(await ok(user, `-o json ${line}`, input));
export const may = async (user, what) => (await run(user, `auth can-i ${what}`)).code === 0;

export function isRefused({ code, stderr }, cause) {
  assert.notEqual(code, 0, `accepted despite ${cause}`);
  assert.match(stderr, cause);
}

// `proffer dev` starts it again.
export async function killLeader() {
  const all = await until('all masters', async () => {
    const { masters } = await json('admin', 'master list');
    return masters.every(master => /^(leader|follower)$/i.test(master.role)) && masters;
  });
  const { addr } = all.find(master => /leader/i.test(master.role));
  const pid = () => daemons().find(master => master.addr === addr).pid;
  const old = pid();
  process.kill(old, 'SIGKILL');
  await until('its restart', async () => pid() !== old && (await run('admin', `--master ${addr} service list`)).code === 0);
}

export const audit = () => readdirSync('cluster/master-1', { recursive: true })
  .filter(file => file.endsWith('audit.jsonl')).map(file => readFileSync(`cluster/master-1/${file}`, 'utf8')).join('');
