// Keycloak, with the client that docs/sign-in.md describes.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { mkdirSync, openSync } from 'node:fs';
import { freePort, until } from './cluster.mjs';

export async function start({ secret, redirects, archive }) {
  mkdirSync('keycloak');
  execFileSync('tar', ['-xf', archive, '-C', 'keycloak', '--strip-components=1']);
  const port = await freePort(), base = `http://localhost:${port}`, log = openSync('keycloak.log', 'w');
  const server = spawn('keycloak/bin/kc.sh', ['start-dev', '--http-host=127.0.0.1', `--http-port=${port}`], {
    env: { ...process.env, KC_BOOTSTRAP_ADMIN_USERNAME: 'admin', KC_BOOTSTRAP_ADMIN_PASSWORD: 'admin', JAVA_OPTS_APPEND: '-XX:TieredStopAtLevel=1' },
    stdio: ['ignore', log, log], detached: true,
  });
  process.on('exit', () => process.kill(-server.pid, 'SIGKILL'));
  const adminToken = async () => {
    const body = new URLSearchParams({ grant_type: 'password', client_id: 'admin-cli', username: 'admin', password: 'admin' });
    return (await (await fetch(`${base}/realms/master/protocol/openid-connect/token`, { method: 'POST', body })).json()).access_token;
  };
  await until('Keycloak', () => adminToken().catch(() => false), 900);
  const call = async (method, path, body) => {
    const headers = { authorization: `Bearer ${await adminToken()}`, 'content-type': 'application/json' };
    const response = await fetch(`${base}/admin/realms${path}`, { method, headers, body: JSON.stringify(body) });
    const text = await response.text();
    assert(response.ok, `${method} ${path}: ${text}`);
    return text && JSON.parse(text);
  };
  await call('POST', '', {
    realm: 'main', enabled: true,
    groups: ['eng', 'ads', ...Array.from({ length: 500 }, (_, number) => `group-${number}`)].map(name => ({ name })),
    clients: [{
      clientId: 'proffer', secret, redirectUris: redirects,
      attributes: { 'oauth2.device.authorization.grant.enabled': 'true' },
      protocolMappers: [{
        name: 'groups', protocol: 'openid-connect', protocolMapper: 'oidc-group-membership-mapper',
        config: { 'claim.name': 'groups', 'full.path': 'false', 'id.token.claim': 'true', 'userinfo.token.claim': 'true' },
      }],
    }],
  });
  const user = async name => (await call('GET', `/main/users?exact=true&username=${name}`))[0];
  return {
    issuer: `${base}/realms/main`,
    async setGroups(name, groups) {
      const known = await user(name);
      if (!known) {
        const person = { username: name, email: `${name}@example.com`, emailVerified: true, firstName: name, lastName: name };
        return call('POST', '/main/users', { ...person, enabled: true, groups, credentials: [{ type: 'password', value: 'password' }] });
      }
      const all = await call('GET', '/main/groups?max=1000'), old = await call('GET', `/main/users/${known.id}/groups`);
      for (const { id } of all.filter(group => groups.includes(group.name))) await call('PUT', `/main/users/${known.id}/groups/${id}`);
      for (const { id } of old.filter(group => !groups.includes(group.name))) await call('DELETE', `/main/users/${known.id}/groups/${id}`);
    },
    async remove(name) { await call('DELETE', `/main/users/${(await user(name)).id}`); },
    async suspend() { process.kill(-server.pid, 'SIGSTOP'); },
    async resume() { process.kill(-server.pid, 'SIGCONT'); },
    async rotateKeys() {
      const old = (await call('GET', '/main/components?type=org.keycloak.keys.KeyProvider')).filter(key => key.providerId === 'rsa-generated');
      await call('POST', '/main/components', { ...old[0], id: undefined, name: 'next', config: { priority: ['200'] } });
      for (const { id } of old) await call('DELETE', `/main/components/${id}`);
    },
  };
}
