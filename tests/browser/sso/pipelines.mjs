// A CI service with the discovery document and the claims of GitHub Actions, behind HTTPS with a CA of its own.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:https';
import { audit, isRefused, json, masters, may, ok, run, start, until } from './cluster.mjs';
import { newKey, now, token } from './tokens.mjs';

const openssl = line => execFileSync('openssl', `req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 ${line}`.split(' '), { stdio: 'pipe' });
openssl('-subj /CN=ca -keyout ca.key -out ca.pem');
openssl('-subj /CN=ci -keyout ci.key -out ci.pem -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:false');
let key = newKey();
const server = createServer({ key: readFileSync('ci.key'), cert: readFileSync('ci.pem') }, (request, response) => {
  const discovery = { issuer, jwks_uri: `${issuer}/.well-known/jwks`, response_types_supported: ['id_token'], scopes_supported: ['openid'] };
  response.end(JSON.stringify(request.url.endsWith('jwks') ? { keys: [key.public] } : discovery));
});
await once(server.listen(0, '127.0.0.1'), 'listening');
const issuer = `https://127.0.0.1:${server.address().port}`;

const add = `auth provider add ci --issuer ${issuer} --audience cluster`;
isRefused(await run('admin', add), /unknown CA/);
const { pin } = await json('admin', `${add} --ca ca.pem`);
isRefused(await run('admin', 'auth provider grant ci admin:/ --claim ref=refs/heads/main'), /anybody's pipeline/);
await ok('admin', 'auth provider grant ci viewer:eng --claim repository_id=4711');
await ok('admin', 'auth provider grant ci framework:eng --claim repository_id=4711 --claim ref=refs/heads/main');
const team = (await ok('admin', 'auth token create team --grant admin:eng')).trim();
await ok('team', `login ${masters}`, team);
assert.equal((await run('team', 'auth provider grant ci viewer:eng --claim repository_id=1')).code, 4);

const claims = changes => ({
  iss: issuer, aud: 'cluster', sub: 'repo:shop/web:ref:refs/heads/main', iat: now(), nbf: now() - 300, exp: now() + 300,
  repository: 'shop/web', repository_id: '4711', ref: 'refs/heads/main', run_id: '99', ...changes,
});
const login = (user, text, known = pin) => run(user, `login ${masters} --id-token --pin ${known}`, `${text}\n`);
const signsIn = async (user, changes) => {
  const { stdout, stderr } = await login(user, token(claims(changes), key));
  assert.match(stdout, /logged in as ci:shop.web/, stderr);
};

await signsIn('main');
await signsIn('branch', { ref: 'refs/heads/fix', iat: now() + 30 });
await ok('main', 'service run eng/web --cpus 0.1 --mem 32MiB --wait -- sleep 3600');
assert.equal((await run('branch', 'service remove eng/web')).code, 4);
assert.match(audit(), /sign in ci:shop.web .*run_id=99/);

for (const [cause, text] of [
  [/no provider for pipelines has the issuer/, token(claims({ iss: 'https://ci.example.com' }), key)],
  [/audience/, token(claims({ aud: 'another' }), key)],
  [/matches no rule.*repository_id=4712/, token(claims({ repository_id: '4712' }), key)],
  [/expired/, token(claims({ exp: now() - 120 }), key)],
  [/clock/, token(claims({ nbf: now() + 3600 }), key)],
  [/token is refused/, token(claims(), key, { alg: 'none' })],
  [/algorithm/, token(claims(), key, { alg: 'HS256' })],
  [/ignature/, token(claims(), newKey())],
  [/not a JWT/, 'null'],
]) isRefused(await login('wrong', text), cause);
isRefused(await login('wrong', token(claims(), key), 'a'.repeat(26)), /CA|cluster/);

console.log('A new rule takes no task away, and gives none to a run that meets fewer conditions.');
await ok('admin', 'auth provider grant ci framework:ads --claim repository_id=4711');
await signsIn('main');
await ok('main', 'run -d --name preview --role ads --cpus 0.1 --mem 32MiB -- sleep 3600');
await ok('admin', 'auth provider grant ci logs:ads --claim repository_id=4711 --claim event_name=push');
await signsIn('push', { event_name: 'push' });
await signsIn('branch', { ref: 'refs/heads/fix', event_name: 'push' });
assert.equal((await run('branch', 'kill preview')).code, 4);
await ok('push', 'kill preview');

console.log("A task outlives the session of its `proffer run`, and signing in replaces no token.");
const attached = start('push', 'run --name long --role ads --cpus 0.1 --mem 32MiB -- sleep 3600');
const long = async () => (await json('admin', 'ps')).tasks.find(it => it.name === 'long' && it.state === 'RUNNING');
const { framework_id } = await until('the task', long);
const copy = readFileSync('push/.config/proffer/contexts.toml', 'utf8').match(/pft_\w+/)[0];
await ok('push', 'logout');
isRefused(await attached.ended, /keep running for up to 7d/);
assert((await json('admin', `framework show ${framework_id}`)).failover_timeout_ms > 24 * 3600 * 1000 && await long());
isRefused(await run('other', `login ${masters}`, copy), /not known/);
isRefused(await run('team', 'logout'), /no session/);
isRefused(await login('team', token(claims(), key)), /has a token, which would be lost/);

const withdrawn = token(claims(), key);
key = newKey();
await ok('admin', `${add} --ca ca.pem --session 5s`);
await signsIn('brief');
isRefused(await login('wrong', withdrawn), /ignature/);
await until('the end of the session', async () => !await may('brief', 'task.view eng'));
assert(await may('main', 'task.view eng'));

console.log('A replaced CA is named, with its pin.');
const newPin = (await ok('admin', 'auth rotate-ca')).match(/--pin (\w+)/)[1];
await signsIn('before');
await until('the end of the old CA', async () => (await run('admin', 'auth retire-ca')).code === 0);
await until('the refusal', async () => (await login('after', token(claims(), key))).stderr.includes(`has the pin ${newPin}, not ${pin}`));
assert.equal((await login('after', token(claims(), key), newPin)).code, 0);
process.exit(0);
