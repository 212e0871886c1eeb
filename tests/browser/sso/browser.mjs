// A person at a browser, and at a terminal beside it.
import { chromium } from 'playwright-core';
import { addresses, freePort, masters, ok, start, until } from './cluster.mjs';

export const dashboard = `https://${addresses.at(-1)}`;
export const secret = 'a secret+with/special=characters&more';
const port = await freePort();
const redirects = [`${dashboard}/ui/sign-in/callback`, `http://127.0.0.1:${port}/callback`];
export const BROWSER = ` --browser=${port}`;

const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM,
  args: ['--disable-quic', '--disable-background-networking', '--disable-component-update', '--disable-sync'],
});

// Starts a provider, and adds it as `corp`.
export async function addProvider(kind, archive) {
  const provider = await (await import(`./${kind}.mjs`)).start({ secret, redirects, archive });
  await ok('admin', `auth provider add corp --issuer ${provider.issuer} --client-id proffer --client-secret-file - --recheck 3s`, `${secret}\r\n`);
  await ok('admin', 'auth provider grant corp operator:eng --group eng');
  return provider;
}

export async function newPage() {
  const context = await browser.newContext({ ignoreHTTPSErrors: true });
  context.setDefaultTimeout(90_000);
  // A provider's pages name fonts on the internet.
  await context.route(url => !['localhost', '127.0.0.1'].includes(url.hostname), route => route.abort());
  return context.newPage();
}

// Submits the provider's forms until none is left.
export async function approve(page, name) {
  const SUBMIT = ':is(button, input)[type=submit]:not([name=abort]):not([name=cancel]):visible';
  for (;;) {
    await page.waitForLoadState();
    if (new URL(page.url()).hostname !== 'localhost' || !await page.locator('form').count()) return;
    if (await page.locator('[name=password]').count()) {
      await page.fill('[name=login], [name=username]', name);
      await page.fill('[name=password]', 'password');
    }
    await Promise.all([page.waitForEvent('load'), page.locator(SUBMIT).first().click()]);
  }
}

// Opens the provider's form from the dashboard.
export async function begin(path = '/ui', origin = dashboard) {
  const page = await newPage();
  await page.goto(origin + path);
  await Promise.all([page.waitForEvent('load'), page.click('a:has-text("Sign in with corp")')]);
  return page;
}

export async function inDashboard(name, path, meanwhile) {
  const page = await begin(path);
  await meanwhile?.();
  await approve(page, name);
  await page.waitForSelector('.account, [role=alert]', { state: 'attached' });
  return page;
}

// Returns the ended command. `meanwhile` can return another URL to open.
export async function inTerminal(name, flags = '', meanwhile) {
  const command = start(name, `login ${masters} --sso${flags}`);
  const url = await until('a URL', () => command.stderr.match(/^ +(http\S+)\n/m)?.[1] ?? ('code' in command));
  if (url !== true) {
    const page = await newPage();
    await page.goto(await meanwhile?.(url) ?? url);
    // oidc-provider submits the code of a device by script.
    await page.waitForSelector('[type=submit]:visible');
    await approve(page, name);
    await page.context().close();
  }
  return command.ended;
}

export async function end() {
  await browser.close();
  process.exit(0);
}
