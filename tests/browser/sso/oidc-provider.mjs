// npm's oidc-provider. Its issuer is `localhost`, so that browsers treat it as another site than the dashboard.
import { once } from 'node:events';
import { createServer } from 'node:http';
import Provider from 'oidc-provider';
import MemoryAdapter from 'oidc-provider/lib/adapters/memory_adapter.js';
import { freePort } from './cluster.mjs';
import { newKey } from './tokens.mjs';

export async function start({ secret, redirects }) {
  const port = await freePort(), issuer = `http://localhost:${port}`, people = new Map();
  let handler;
  const server = createServer((request, response) => handler(request, response));
  const provider = {
    issuer,
    // If set, replaces each identity token. It gets the token's claims.
    forge: undefined,
    async setGroups(name, groups) { people.set(name, groups); },
    async remove(name) { people.delete(name); },
    async resume() { await once(server.listen(port, 'localhost'), 'listening'); },
    async suspend() { server.close().closeAllConnections(); },
    async rotateKeys() { provider.key = newKey(); handler = build().callback(); },
  };
  const build = () => {
    const instance = new Provider(issuer, {
      clients: [{
        client_id: 'proffer', client_secret: secret, redirect_uris: redirects,
        grant_types: ['authorization_code', 'refresh_token', 'urn:ietf:params:oauth:grant-type:device_code'],
      }],
      // Unlike the default one, it keeps the sessions of earlier instances.
      adapter: name => new MemoryAdapter(name),
      jwks: { keys: [provider.key.secret] },
      cookies: { keys: ['test'] },
      claims: { email: ['email'], groups: ['groups'] },
      features: { deviceFlow: { enabled: true } },
      pkce: { required: () => true },
      rotateRefreshToken: () => !provider.keepsRefreshTokens,
      // A scenario keeps a code through several other sign-ins. On a busy machine that takes longer than the default minute.
      ttl: { AuthorizationCode: 15 * 60 },
      findAccount: (_, sub) => people.has(sub) ? { accountId: sub, claims: () => ({ sub, email: `${sub}@example.com`, groups: people.get(sub) }) } : undefined,
    });
    instance.use(async (context, next) => {
      await next();
      const real = context.body?.id_token;
      if (real && provider.forge) context.body.id_token = provider.forge(JSON.parse(Buffer.from(real.split('.')[1], 'base64url')));
    });
    return instance;
  };
  await provider.rotateKeys();
  await provider.resume();
  return provider;
}
