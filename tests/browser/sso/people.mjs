// node people.mjs PROVIDER [ARCHIVE]
import assert from 'node:assert/strict';
import { BROWSER, addProvider, begin, dashboard, end, inDashboard, inTerminal } from './browser.mjs';
import { audit, isRefused, json, killLeader, masters, may, ok, run, until } from './cluster.mjs';

const provider = await addProvider(...process.argv.slice(2));
await ok('admin', 'auth provider grant corp viewer:ads --group ads');
await provider.setGroups('ann', ['eng', 'ads']);
await provider.setGroups('bob', ['eng']);
await provider.setGroups('cyd', [...Array.from({ length: 500 }, (_, number) => `group-${number}`), 'eng']);
await provider.setGroups('dee', ['group-1']);
const shows = async (page, text) => assert.match(await page.textContent('body'), text);
const signsIn = async (name, ...more) => {
  const { stdout, stderr } = await inTerminal(name, ...more);
  assert.match(stdout, new RegExp(`logged in as corp:${name}@example.com`), stderr);
};
const isSignedIn = async page => (await page.context().request.get(`${dashboard}/api/v1/status`)).ok();
const sessions = async name => (await json('admin', 'auth status')).accounts.find(it => it.name === `corp:${name}@example.com`).tokens;

console.log('Each way in works although the leader changes and the provider replaces its keys.');
// A leader that is killed during a recheck would take a single-use refresh token with it, which ends that session.
provider.keepsRefreshTokens = true;
const disturb = async () => { await killLeader(); await provider.rotateKeys(); };
const page = await inDashboard('ann', '/ui/services', disturb);
assert.equal(page.url(), `${dashboard}/ui/services`);
await shows(page, /Signed in as corp:ann@example.com/);
await signsIn('ann', '', killLeader);
await signsIn('bob', BROWSER, killLeader);
provider.keepsRefreshTokens = false;
await signsIn('cyd');
await shows(await inDashboard('cyd'), /Signed in as corp:cyd@example.com/);
isRefused(await inTerminal('dee'), /matches no rule .* groups=group-1/);
await shows(await inDashboard('dee'), /matches no rule/);

console.log('Groups decide, and records name the person.');
assert(await may('ann', 'task.view ads') && !await may('bob', 'task.view ads') && !await may('bob', 'task.kill ops'));
await ok('bob', 'service run eng/web --cpus 0.1 --mem 32MiB --wait -- sleep 3600');
const tasks = async () => (await json('admin', 'ps')).tasks.map(task => [task.task_id, task.state]);
const running = await tasks();
assert.equal(running.length, 1);
assert.match(await ok('admin', 'history eng/web'), /corp:bob@example.com/);
assert.match(audit(), /sign in corp:bob@example.com/);
isRefused(await run('admin', 'auth token create corp:bob@example.com'), /from signing in/);

console.log('Rights end with a membership, an account, a rule, or at once.');
await provider.setGroups('ann', ['eng']);
await until('the loss of a group', async () => !await may('ann', 'task.view ads'));
assert(await may('ann', 'task.kill eng'));
await provider.remove('bob');
await until('the end of a removed person', async () => !await may('bob', 'task.kill eng'));
const { id } = (await sessions('cyd')).find(token => !token.browser);
await ok('admin', `auth revoke ${id}`);
assert(!await may('cyd', 'task.kill eng'));
assert.equal((await sessions('cyd')).length, 1, "the browser's session stays");

console.log('While the provider is down, the cause is shown, and sessions and tokens work.');
await provider.suspend();
const isReported = async () => (await run('admin', '-o json problems')).stdout.includes('provider_failing');
await until('the problem', isReported);
assert.match(await ok('admin', 'auth provider list'), /corp fails: cannot reach/);
isRefused(await run('eve', `login ${masters} --sso`), /cannot reach http:..localhost/);
await shows(await begin(), /annot reach http:..localhost/);
assert(await may('ann', 'task.kill eng'));
await page.reload();
await shows(page, /Signed in as corp:ann@example.com/);
await provider.resume();
await until('the end of the problem', async () => !await isReported());

await signsIn('cyd');
await ok('admin', 'auth provider withdraw corp operator:eng --group eng');
assert(!await may('cyd', 'task.kill eng') && !await isSignedIn(page));
await ok('admin', 'auth provider remove corp --yes');
assert.doesNotMatch(await ok('admin', 'auth status'), /corp:/);
assert.deepEqual(await tasks(), running);
await end();
