// Uses the dashboard as the team `eng`, and compares the results with what the CLI reports. Called by
// tests/tests/services/teams.rs as `node team.mjs PROFFER`, in a directory with NAME.token and the package `toy`.
// SHOTS names a directory for pictures.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { chromium } from 'playwright-core';

const axe = readFileSync(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8');
const base = `https://${process.env.PROFFER_MASTER.split(',').at(-1)}`;
const token = account => readFileSync(`${account}.token`, 'utf8').trim();
const cli = (line, ...more) => execFileSync(process.argv[2], [...line.split(' '), ...more], {
  env: { ...process.env, PROFFER_TOKEN: token('eng') }, encoding: 'utf8', stdio: ['ignore', 'pipe', 'pipe'],
});
const json = line => JSON.parse(cli(`-o json ${line}`));
const until = async (what, holds) => {
  for (const end = Date.now() + 120_000; !await holds(); await new Promise(done => setTimeout(done, 200))) assert(Date.now() < end, what);
};

const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM || '/usr/bin/chromium',
  args: ['--disable-quic', '--disable-background-networking', '--disable-component-update', '--disable-sync'],
});

// The pages keep their content security policy, so that a violation is reported.
async function signIn(account) {
  const context = await browser.newContext({ ignoreHTTPSErrors: true, reducedMotion: 'reduce', viewport: { width: 1280, height: 900 } });
  context.setDefaultTimeout(90_000);
  const page = await context.newPage();
  page.on('pageerror', error => { throw error; });
  page.on('console', message => assert(!message.text().includes('Content Security Policy'), message.text()));
  await page.goto(`${base}/ui/services`);
  await page.fill('#token', token(account));
  await page.keyboard.press('Enter');
  await page.waitForSelector('.account', { state: 'attached' });
  return page;
}

const [page, other] = [await signIn('eng'), await signIn('ads')];
const shows = (where, text) => page.waitForSelector(`${where}:has-text(${JSON.stringify(text)})`);
// The same words can also stand in a heading or a note.
const control = selector => selector.replace(/text=([^"]+)$/, ':is(a, button):has-text("$1")');
// The current page must have loaded, or its event would be taken for that of the next.
const submit = async (selector, on = page) => {
  await on.waitForLoadState();
  await Promise.all([on.waitForEvent('load'), on.click(control(selector))]);
};
const post = (from, path, fields) => from.evaluate(async ([path, fields]) => {
  const body = new URLSearchParams({ token: document.querySelector('[name=token]').value, ...fields });
  return (await fetch(path, { method: 'POST', body })).status;
}, [path, fields]);

async function judge(name) {
  await page.evaluate(axe);
  for (const [width, colorScheme] of [[360, 'dark'], [1280, 'light']]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 900 });
    await page.waitForFunction(() => document.documentElement.scrollWidth <= innerWidth);
    const { violations } = await page.evaluate(() => axe.run(document, { resultTypes: ['violations'] }));
    const grave = violations.filter(rule => ['serious', 'critical'].includes(rule.impact));
    assert.deepEqual(grave.map(rule => `${name} ${width}: ${rule.id}: ${rule.nodes[0].html}`), []);
    if (process.env.SHOTS) await page.screenshot({ path: `${process.env.SHOTS}/${name}-${width}.png`, fullPage: true });
  }
}

async function secrets() {
  const put = async (name, value) => {
    await page.fill('#name', name);
    await page.fill('#value', value);
    await submit('text=Store secret');
  };
  await submit('nav >> text=Secrets');
  await put('eng/key', ' two\nlines');
  await put('eng/key', 'overwritten');
  await shows('[role=alert]', 'exists');
  assert(!(await page.content()).includes('overwritten'));
  await judge('secrets');
  await put('ads/key', 'x');
  await page.waitForSelector('[role=alert]');
  await put('eng/old', 'x');
  await page.click('tr:has-text("eng/old") button');
  await submit(':popover-open >> text=Delete secret');
  assert.deepEqual(json('secret list').secrets.map(it => [it.name, it.version]), [['key', 1]]);
  assert.equal(cli('-q run --role eng --cpus 0.1 --mem 32MiB --secret eng/key -- cat /run/secrets/key'), ' two\nlines');
  await other.goto(`${base}/ui/secrets`);
  assert(!(await other.content()).includes('eng/key'));
  assert.equal(await post(other, '/ui/secrets/delete', { name: 'eng/key' }), 403);
}

async function volumes() {
  await page.goto(`${base}/ui/volumes`);
  await submit('text=New volume');
  await page.fill('#name', 'eng/data');
  await page.fill('#size', 'large');
  await submit('text=Create volume');
  assert.equal(await page.inputValue('#name'), 'eng/data');
  await judge('new-volume');
  await page.fill('#size', '8MiB');
  await submit('text=Create volume');
  await shows('h1', 'data');
  assert.equal(json('volume show eng/data').size_bytes, 8 << 20);
  assert.equal(await post(other, '/ui/new-volume/create', { name: 'eng/theirs', size: '8MiB' }), 403);
}

async function jobs() {
  await page.goto(`${base}/ui/jobs`);
  await submit('text=New job');
  await page.fill('#id', 'ads.report');
  await page.fill('#cmd', 'true');
  await page.fill('#cron', '30 2 * * * 2090');
  await shows('.changes', '2090');
  await judge('job-editor');
  await submit('text=Save job');
  await shows('[role=alert]', 'ads');
  await page.fill('#id', 'eng.report');
  await submit('text=Save job');
  await submit('a:text-is("Edit")');
  await page.fill('#timezone', 'Asia/Tokyo');
  await submit('text=Continue in JSON');
  await submit('text=Save job');
  assert.equal(json('job show eng.report').schedules[0].timezone, 'Asia/Tokyo');
  // A double click submits twice. A real one could land on the next page, whose button there holds the run.
  await page.$eval('form#run', async form => {
    const response = await fetch(form.action, { method: 'POST', body: new URLSearchParams(new FormData(form)) });
    if (!response.url.includes('/runs/')) throw new Error(`the first submission started no run: ${response.status}`);
  });
  await page.click('button[form=run]');
  await page.waitForURL('**/runs/*');
  // The page reloads itself to show the first task's output, which must not race with the next navigation.
  await page.waitForSelector('#log', { state: 'attached' });
  await page.waitForLoadState();
  assert.equal(json('job runs eng.report').runs.length, 1);
  assert.equal((await other.goto(`${base}/ui/job-editor?job=eng.report`)).status(), 404);
  assert.equal(await post(other, '/ui/job-editor/save', { id: 'eng.report', cmd: 'false' }), 403);
  // The page of a removed run reloads itself, which would interrupt the next navigation.
  await page.goto(`${base}/ui/jobs`);
  cli('job remove --stop eng.report');
}

async function networks() {
  await page.goto(`${base}/ui/networks`);
  await submit('text=New network');
  await page.fill('#name', 'backend');
  await page.fill('#roles', 'ads');
  await submit('text=Create network');
  await shows('[role=alert]', 'ads');
  await page.fill('#roles', 'eng');
  await submit('text=Create network');
  await page.goto(`${base}/ui/tasks?q=backend`);
  await submit('.found >> text=eng/backend');
  await submit('text=New rule');
  await page.fill('#from', 'nodes');
  await page.fill('#ports', '8080');
  await submit('text=Add rule');
  cli('network allow backend --from nodes --ports 53/udp');
  await shows('#rules', '53/udp');
  await judge('network');
  await submit('tr:has-text("8080") button');
  await other.goto(`${base}/ui/tasks?q=backend`);
  assert(!(await other.content()).includes('eng/backend'));
  for (const action of ['allow', 'deny', 'remove']) {
    assert.equal(await post(other, `/ui/networks/eng/backend/${action}`, { from: 'nodes', rule: 'nodes' }), 404);
  }
  assert.deepEqual(json('network show backend').allow.map(it => it.ports), ['53/udp']);
  await page.click('#head [popovertarget=remove]');
  await submit('text=Remove network');
  await shows('#list', 'No networks');
}

async function projects() {
  // Nothing is pulled: there are no instances, and the registry is this cluster's own port.
  const file = `services: {web: {image: "${new URL(base).host}/none", scale: 0}}`;
  assert.equal(await post(other, '/ui/compose/deploy', { project: 'eng/shop', file, preview: 'on' }), 403);
  await page.goto(`${base}/ui/services`);
  await submit('text=Compose project');
  await page.fill('#project', 'eng/shop');
  await page.fill('#file', file);
  await page.check('#force');
  await submit('text=Preview changes');
  await shows('.changes', 'The network shop is created');
  await judge('compose');
  await submit('button:text-is("Deploy")');
  await shows('h1', '/eng/shop');
  assert.deepEqual(json('network show shop').roles, ['eng']);
  await submit('text=Update the project');
  await page.fill('#file', file.replace('scale: 0', 'scale: 0, environment: {V: second}'));
  await page.check('#force');
  await submit('text=Preview changes');
  await submit('button:text-is("Deploy")');
  assert(cli('service show eng/shop/web --definition').includes('second'));
  await page.goto(`${base}/ui/services/eng/shop`);
  await submit('text=Roll back…');
  await shows('.changes', 'env.V');
  await judge('project-rollback');
  await submit('button:text-is("Roll back")');
  assert(!cli('service show eng/shop/web --definition').includes('second'));
  cli('service remove --recursive eng/shop');
}

async function output() {
  await page.goto(`${base}/ui/services/eng/api`);
  await shows('#instances', 'eng/api #2');
  await submit('text=All instances');
  await shows('#log', '#1 <b>hello');
  await shows('#log', '#2 <b>hello');
  cli('service exec eng/api --instance 2 -- touch go');
  await shows('#log', '#2 later');
  cli('service scale eng/api 3 --wait');
  await shows('#log', '#3 <b>hello');
  assert.equal((await page.textContent('#log')).match(/hello/g).length, 3);
  await judge('logs');
  assert.equal((await other.goto(`${base}/ui/service-logs?service=/eng/api`)).status(), 404);
  await page.goto(`${base}/ui/events`);
  assert(!/api #. (is|was) (running|starting|launched)/.test(await page.textContent('#events')));
  await page.goto(`${base}/ui/events?kind=all`);
  await shows('#events', 'eng/api #3 is running');
  await judge('events');
}

async function terminal() {
  await page.goto(`${base}/ui/services/eng/api`);
  await submit('#instances >> text=eng/api #1');
  await judge('task');
  const opened = page.waitForRequest('**/terminal/input');
  await submit('a:text-is("Terminal")');
  await shows('#status', 'Connected');
  const [path, session] = [new URL(page.url()).pathname, (await opened).postDataJSON().session];
  await page.keyboard.type('echo $((6*7))ö | tee typed; stty size\n');
  await shows('#terminal', '42ö');
  assert.equal(cli('service exec eng/api --instance 1 -- cat typed'), '42ö\n');
  await other.goto(`${base}/ui/tasks`);
  assert([403, 404].includes(await post(other, `${path}/open`, { rows: 24, cols: 80 })));
  assert.equal(await post(other, `${path}/input`, { rows: 24, cols: 80, session, data: 'exit\n' }), 410);
  await judge('terminal');
  await page.focus('#terminal textarea');
  await page.keyboard.type('exit 3\n');
  await shows('#status', 'code 3');
  await submit('text=New shell');
  await shows('#status', 'Connected');
  await page.keyboard.type('exec sleep 4321\n');
  const sleeps = () => cli('service exec eng/api --instance 1 -- sh -c', 'cat /proc/[0-9]*/cmdline 2>/dev/null; true').includes('4321');
  await until('the program runs', sleeps);
  await page.goto(`${base}/ui/cli`);
  await until('the program ends with its page', () => !sleeps());
  await shows('#export', 'PROFFER_TOKEN');
  await judge('cli');
}

async function packages() {
  const shown = () => json('package show toy');
  const settles = (what, holds) => until(what, () => { const now = shown(); return now.settled && holds(now); });
  const apply = () => submit('[value=apply]');
  const manage = async (pod, verb) => {
    await submit(`[aria-label="Manage ${pod}"]`);
    await submit(`.picks >> text="${verb}"`);
  };
  // An administrator knows it by its qualified name.
  const admin = await signIn('admin');
  await submit('a:has-text("toy.eng")', admin);
  await submit('text=Options…', admin);
  await admin.fill('[name="option.n"]', '2');
  await submit('[value=preview]', admin);
  await admin.waitForSelector('#preview:has-text("main-1")');
  assert.equal((await other.goto(`${base}/ui/packages/toy.eng/options`)).status(), 404);

  await page.goto(`${base}/ui/services/toy`);
  await submit('text=Options…');
  await page.fill('[name="option.cpus"]', '0.2');
  await apply();
  await shows('[role=alert]', 'othing was changed');
  await shows('#preview', 'resources');
  assert.equal(shown().revision, 1);
  await judge('options');
  await apply();
  await settles('more CPUs', now => now.cpus_milli === 200);

  // The form that was open meanwhile is refused once, and then keeps the other change.
  await submit('[value=apply]', admin);
  await admin.waitForSelector('[role=alert]');
  await submit('[value=apply]', admin);
  await settles('two pods', now => now.cpus_milli === 400);
  await page.reload();
  await submit('text=Roll back…');
  await apply();
  await settles('one pod', now => now.cpus_milli === 200);

  await submit('text=Add a pod…');
  await page.check('[name=start]');
  await submit('[value=preview]');
  await apply();
  await settles('an added pod', now => now.healthy === 2);
  await manage('main-1', 'Stop');
  await apply();
  await settles('a stopped pod', now => now.pods[1].state === 'STOPPED');
  await judge('package');
  const { volume } = shown().pods[1];
  const exists = () => json('volume list').volumes.some(it => it.name === volume);
  await manage('main-1', 'Remove');
  await page.check('[name=delete_data]');
  await apply();
  await shows('#preview', volume);
  await apply();
  await shows('[role=alert]', 'ype toy');
  assert(exists() && shown().pods.length === 2);
  await judge('remove-pod');
  await page.fill('#sure', 'toy');
  await apply();
  await until('a destroyed volume', () => !exists());
}

async function graphs() {
  for (const [id, allocated] of [['toy', ''], ['eng/api', 'of 96\u00a0MiB']]) {
    await page.goto(`${base}/ui/services/${id}`);
    await page.waitForFunction(text => [...document.querySelectorAll('#usage figure')].some(it => it.textContent.includes(text)), allocated);
  }
  await page.waitForFunction(() => /^[1-9]/.test(document.querySelector('#usage figure:last-child .big')?.textContent));
  await judge('service');
}

writeFileSync('api.sh', '#!/bin/sh\necho "<b>hello"; until [ -e go ]; do sleep 0.2; done; echo later >&2; exec sleep 3600\n');
cli('service run eng/api --instances 2 --cpus 0.1 --mem 32MiB --file /opt/api=api.sh --wait -- /opt/api');
cli('package install ./toy --yes');
for (const part of [secrets, volumes, output, terminal, packages, graphs, jobs, networks, projects]) await part();
await browser.close();
