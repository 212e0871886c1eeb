// Responses that must not sign anybody in.
import assert from 'node:assert/strict';
import { addProvider, approve, begin, dashboard, end, inDashboard, inTerminal, newPage, secret } from './browser.mjs';
import { isRefused, json, ok, run } from './cluster.mjs';
import { newKey, now, token } from './tokens.mjs';

const provider = await addProvider('oidc-provider');
await provider.setGroups('ann', ['eng']);
const refuses = async (page, cause) => assert.match(await page.textContent('[role=alert]'), cause);

for (const [cause, changes, options] of [
  [/issuer/, { iss: 'https://id.example.com' }],
  [/audience/, { aud: 'another' }],
  [/several audiences/, { aud: ['proffer', 'another'], azp: 'another' }],
  [/another sign-in/, { nonce: 'another' }],
  [/another sign-in/, { nonce: undefined }],
  [/expired \d+ s ago.*clock/, { exp: now() - 600 }],
  [/valid only in \d+ s.*clock/, { iat: now() + 3600 }],
  [/token is refused/, {}, { alg: 'none' }],
  [/algorithm/, {}, { alg: 'HS256', secret }],
]) {
  provider.forge = claims => token({ ...claims, ...changes }, provider.key, options);
  await refuses(await inDashboard('ann'), cause);
}
// Made beforehand: on a busy machine, that takes longer than the masters wait for a token.
const otherKey = { ...newKey(), kid: provider.key.kid };
provider.forge = claims => token(claims, otherKey);
await refuses(await inDashboard('ann'), /ignature/);
provider.forge = claims => token(claims, provider.key);

// A real response, which the browser has not delivered because it lacks its cookie.
async function response() {
  const page = await begin(), context = page.context(), cookies = await context.cookies(dashboard);
  await context.clearCookies({ name: '__Host-proffer-attempt' });
  await approve(page, 'ann');
  await refuses(page, /begun in another browser/);
  await context.addCookies(cookies);
  return [page, new URL(page.url())];
}
const [page, url] = await response();
for (const [name, cause] of [['state', /state belongs to another/], ['iss', /another issuer/]]) {
  const changed = new URL(url);
  changed.searchParams.set(name, 'another');
  await page.goto(changed.href);
  await refuses(page, cause);
}
// Somebody else's code with the own state fails at PKCE.
const [other, mixed] = await response();
mixed.searchParams.set('code', (await response())[1].searchParams.get('code'));
await other.goto(mixed.href);
await refuses(other, /invalid_grant/);
assert.equal((await json('admin', 'auth provider list')).providers[0].sessions, 0);
await page.goto(url.href);
await page.waitForSelector('.account, [role=alert]', { state: 'attached' });
assert.match(await page.textContent('body'), /Signed in as corp:ann@example.com/);

// A foreign page is never the target, and a foreign origin gets no code.
for (const foreign of ['https://example.com/ui', '//example.com/ui', '/\\example.com']) {
  const page = await newPage();
  await page.goto(`${dashboard}/ui/sign-in/provider?name=corp&to=${encodeURIComponent(foreign)}`);
  await approve(page, 'ann');
  await page.waitForSelector('.account', { state: 'attached' });
  assert.equal(page.url(), `${dashboard}/ui`);
}
assert.match(await (await begin('/ui', dashboard.replace('127.0.0.1', 'localhost'))).textContent('body'), /redirect_uri/);

const add = `auth provider add other --client-id other --issuer`;
isRefused(await run('admin', `${add} ${provider.issuer.replace('localhost', '127.0.0.1')}`), /calls itself/);
isRefused(await run('admin', `${add} http://id.example.com`), /https/);
await ok('admin', `auth provider add corp --issuer ${provider.issuer} --client-id proffer --client-secret-file -`, 'a wrong secret');
isRefused(await inTerminal('ann'), /invalid_client/);
await end();
