"""Finds the leader, and interprets the errors of calls."""

import asyncio
import contextlib
import os
import random
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass

import grpc
from google.rpc import error_details_pb2, status_pb2

from proffer.admin.v1 import admin_pb2, admin_pb2_grpc

from ._tls import MASTER_NAME, Token
from .errors import Completed, Fenced, ProfferError, Refused

DEFAULT_PORT = 5050
# How long a master has for a handshake or a first message. A stopped process still accepts connections.
PATIENCE = 3.0
PAUSE_MIN, PAUSE_MAX = 0.05, 1.0
CHANNEL = [
    # A shared connection would bring the reconnect backoff of an earlier channel with it.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.keepalive_time_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.http2.ping_timeout_ms", 3_000),
]
Code = grpc.StatusCode
# Nobody responds with these codes after a call was executed.
DEFINITE = {
    Code.INVALID_ARGUMENT,
    Code.NOT_FOUND,
    Code.ALREADY_EXISTS,
    Code.FAILED_PRECONDITION,
    Code.PERMISSION_DENIED,
    Code.UNAUTHENTICATED,
    Code.UNIMPLEMENTED,
}
# Libraries and proxies also use these, for a response that got lost. They are definite only from a master.
DEFINITE_FROM_MASTER = {Code.ABORTED, Code.OUT_OF_RANGE, Code.RESOURCE_EXHAUSTED}


@dataclass(frozen=True)
class Retry:
    """A failure after which the call may have been executed."""

    text: str
    leader: str | None = None
    delay: float | None = None
    """Set if the master is only busy, and the connection is fine."""


def ending(reason: str, message: str) -> ProfferError | None:
    """The exception for a reason that ends a subscription."""
    if reason == "SESSION_FENCED":
        return Fenced("another instance of this framework has taken over")
    return Completed(message) if reason == "FRAMEWORK_COMPLETED" else None


def interpret(error: grpc.aio.AioRpcError) -> Retry | ProfferError:
    trailers = dict(iter(error.trailing_metadata() or ()))
    info, retry = error_details_pb2.ErrorInfo(), error_details_pb2.RetryInfo()
    details = status_pb2.Status.FromString(trailers.get("grpc-status-details-bin", b"")).details
    for packed in details:
        packed.Unpack(info)
    ours, message = info.domain == "proffer", error.details() or error.code().name
    if any(packed.Unpack(retry) for packed in details):
        return Retry(message, delay=retry.retry_delay.ToMilliseconds() / 1000)
    if ours and (end := ending(info.reason, message)):
        return end
    if error.code() in DEFINITE or (ours and error.code() in DEFINITE_FROM_MASTER and info.reason != "RESYNC"):
        return Refused(info.reason if ours else error.code().name, message)
    return Retry(message, leader=trailers.get("proffer-leader") or None)


def _address(text: str) -> str:
    address = text.strip().split("://")[-1].rstrip("/")
    host, colon, port = address.rpartition(":")
    if address and (not colon or address.endswith("]")):
        return f"{address}:{DEFAULT_PORT}"
    if not host or not port.isdecimal() or not 0 < int(port) < 65_536:
        raise ValueError(f"{text!r} is not a master's address, such as 127.0.0.1:{DEFAULT_PORT}")
    return address


class Masters:
    """The known masters, and which one to try next."""

    def __init__(self, addresses: str | Sequence[str] | None, token: str | None) -> None:
        if addresses is None:
            addresses = os.environ.get("PROFFER_MASTER") or f"127.0.0.1:{DEFAULT_PORT}"
        listed = addresses.split(",") if isinstance(addresses, str) else addresses
        self.addresses = [_address(text) for text in listed if text.strip()]
        if not self.addresses:
            raise ValueError("no master address was specified")
        token = os.environ.get("PROFFER_TOKEN") if token is None else token
        self._token = Token(token) if token else None
        self.current = self.addresses[0]
        self.problems: dict[str, str] = {}
        self._pause = PAUSE_MIN

    @contextlib.asynccontextmanager
    async def channel(self, address: str) -> AsyncIterator[grpc.aio.Channel]:
        if self._token is None:
            channel = grpc.aio.insecure_channel(address, options=CHANNEL)
        else:
            credentials = await asyncio.wait_for(self._token.credentials(address), PATIENCE)
            options = [*CHANNEL, ("grpc.ssl_target_name_override", MASTER_NAME)]
            channel = grpc.aio.secure_channel(address, credentials, options=options)
        async with channel:
            yield channel

    def connected(self) -> None:
        self._pause = PAUSE_MIN

    async def advance(self, failure: Retry) -> None:
        """Backs off, and chooses the next master."""
        self.problems[self.current] = failure.text
        # Masters may redirect to each other during an election, so a redirect pauses too.
        await asyncio.sleep(failure.delay or random.uniform(0, self._pause))
        if failure.delay is None:
            self._pause = min(2 * self._pause, PAUSE_MAX)
            self.current = failure.leader or self._after(self.current)

    def _after(self, address: str) -> str:
        at = self.addresses.index(address) if address in self.addresses else -1
        return self.addresses[(at + 1) % len(self.addresses)]

    async def watch(self, elected: Callable[[str, tuple[int, int]], None]) -> None:
        """Listens to a follower, because a leader that is stopped or cut off does not close its connections."""
        address = random.choice(self.addresses)
        while True:
            with contextlib.suppress(grpc.aio.AioRpcError, OSError):
                async with self.channel(address) as channel:
                    stream = admin_pb2_grpc.AdminServiceStub(channel).WatchLeader(admin_pb2.WatchLeaderRequest())
                    news = await asyncio.wait_for(stream.read(), PATIENCE)
                    while news is not grpc.aio.EOF:
                        self.addresses += [master for master in news.masters if master not in self.addresses]
                        if news.leader:
                            elected(news.leader, (news.epoch.generation, news.epoch.term))
                        if news.is_self and len(news.masters) > 1:
                            break
                        news = await stream.read()
            address = self._after(address)
            await asyncio.sleep(random.uniform(0, PAUSE_MAX))
