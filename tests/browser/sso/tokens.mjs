// Keys, and identity tokens that may be wrong on purpose.
import { createHmac, generateKeyPairSync, randomUUID, sign } from 'node:crypto';

export const now = () => Math.floor(Date.now() / 1000);

export function newKey() {
  const pair = generateKeyPairSync('rsa', { modulusLength: 2048 }), kid = randomUUID();
  const jwk = key => ({ ...key.export({ format: 'jwk' }), kid, use: 'sig' });
  return { ...pair, kid, secret: jwk(pair.privateKey), public: jwk(pair.publicKey) };
}

// For HS256 the secret is the public key, unless another is given.
export function token(claims, key, { alg = 'RS256', secret = key.publicKey.export({ format: 'pem', type: 'spki' }) } = {}) {
  const body = [{ alg, kid: key.kid, typ: 'JWT' }, claims].map(part => Buffer.from(JSON.stringify(part)).toString('base64url')).join('.');
  const signature = {
    RS256: () => sign('sha256', Buffer.from(body), key.privateKey),
    HS256: () => createHmac('sha256', secret).update(body).digest(),
    none: () => Buffer.alloc(0),
  }[alg]();
  return `${body}.${signature.toString('base64url')}`;
}
