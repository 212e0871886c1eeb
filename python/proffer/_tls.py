"""Tokens, and the TLS connections to the masters that a token's pin vouches for."""

import asyncio
import base64
import contextlib
import hashlib
import zlib

import grpc
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from OpenSSL import SSL

# Every master's certificate is valid for this name, whatever its address.
MASTER_NAME = "master.proffer"


def _base32(data: bytes) -> str:
    return base64.b32encode(data).decode().rstrip("=").lower()


class Token:
    """An account's token. Errors never contain its text."""

    def __init__(self, text: str) -> None:
        self._text = "".join(text.split()).strip("'\"`‘’“”").lower()
        body, _, checksum = self._text.rpartition("_")
        parts = body.split("_")
        if parts[0] != "pft":
            raise ValueError("the token is not an account token (pft_…); create one with `proffer auth token create`")
        if len(parts) != 4 or checksum != _base32(zlib.crc32(body.encode()).to_bytes(4, "big")):
            raise ValueError("the token is mistyped or incomplete; copy it again")
        self._pin = parts[3]

    async def credentials(self, address: str) -> grpc.ChannelCredentials:
        """Credentials that trust only the CA that this token pins. gRPC then verifies the master against that CA."""
        for certificate in await _certificates(address):
            key = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
            if _base32(hashlib.sha256(key).digest()[:16]) == self._pin:
                tls = grpc.ssl_channel_credentials(certificate.public_bytes(Encoding.PEM))
                return grpc.composite_channel_credentials(tls, grpc.access_token_call_credentials(self._text))
        raise ConnectionError("its certificate is not from the cluster that issued the token")


async def _certificates(address: str) -> list[x509.Certificate]:
    """The unverified chain that a server presents. Nothing but the handshake is sent."""
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host.strip("[]"), int(port))
    tls = SSL.Connection(SSL.Context(SSL.TLS_CLIENT_METHOD))
    tls.set_tlsext_host_name(MASTER_NAME.encode())
    tls.set_connect_state()
    try:
        while True:
            with contextlib.suppress(SSL.WantReadError):
                tls.do_handshake()
                return tls.get_peer_cert_chain(as_cryptography=True) or []
            with contextlib.suppress(SSL.WantReadError):
                writer.write(tls.bio_read(1 << 16))
            if not (data := await reader.read(1 << 16)):
                raise ConnectionResetError
            tls.bio_write(data)
    except (SSL.Error, ConnectionResetError) as error:
        raise ConnectionError("it does not speak TLS; unset PROFFER_TOKEN for a cluster that is not secured") from error
    finally:
        writer.close()
