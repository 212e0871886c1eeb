"""A framework's session, whichever master leads: the event stream, the lease, and calls that execute at most once."""

import asyncio
import contextlib
import os
from collections import deque
from collections.abc import Coroutine
from typing import Any

import grpc

from proffer.scheduler.v1 import scheduler_pb2 as pb
from proffer.scheduler.v1 import scheduler_pb2_grpc

from ._masters import PATIENCE, Masters, Retry, ending, interpret
from .errors import Closed, Ended, OutcomeUnknown, ProfferError, Refused

CALL_TIMEOUT = 20.0
KEEP_ALIVE_PERIOD = 1.0
STANDBY_PERIOD = 0.25
# With more events waiting, the stream is not read. The master then ends it, and a new snapshot follows.
BACKLOG_MAX = 1_024
# Calls without a sequence number: the masters store no response for them.
UNNUMBERED = {"Acknowledge", "Decline", "GetState", "KeepAlive", "Reconcile", "SendMessage"}


class _Link:
    """One connection to a master."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.stub = scheduler_pb2_grpc.SchedulerServiceStub(channel)
        self.lost: asyncio.Future[Retry] = asyncio.get_running_loop().create_future()

    def lose(self, why: Retry) -> None:
        if not self.lost.done():
            self.lost.set_result(why)

    async def unless_lost[T](self, work: Coroutine[Any, Any, T]) -> T | Retry | ProfferError:
        task = asyncio.create_task(work)
        try:
            either: list[asyncio.Future[Any]] = [task, self.lost]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if task.done() and not task.cancelled():
                return task.result()
            self.lose(Retry("the call was cancelled"))
            return self.lost.result()
        except grpc.aio.AioRpcError as error:
            return interpret(error)
        finally:
            task.cancel()


class Session:
    def __init__(self, masters: Masters, subscribe: pb.SubscribeRequest, by_name: bool) -> None:
        self.masters = masters
        self.subscribe = subscribe
        """What the next subscription sends."""
        # If the first response is lost, a retry with the same origin finds the same framework.
        subscribe.origin = os.urandom(16)
        self.ended: ProfferError | None = None
        self._by_name = by_name
        self._events: deque[pb.Event | None] = deque()
        self._link: _Link | None = None
        self._epoch = (0, 0)
        self._open: set[int] = set()
        self._change = asyncio.Event()
        self._workers: set[asyncio.Task[Any]] = set()
        self._background = [self.spawn(self._stay_subscribed()), self.spawn(masters.watch(self._on_election))]
        if by_name:
            self._background.append(self.spawn(self._renew_lease()))

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(work)
        self._workers.add(task)
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        self._workers.discard(task)
        error = None if task.cancelled() else task.exception()
        if error is not None and task in self._background:
            self.end(error if isinstance(error, ProfferError) else Ended(f"internal error: {error!r}"))

    def end(self, why: ProfferError) -> None:
        self.ended = self.ended or why
        for task in self._background:
            task.cancel()
        self._wake()

    async def close(self) -> None:
        self.end(Closed("the scheduler was closed by this process"))
        await asyncio.gather(*self._workers, return_exceptions=True)

    def _wake(self) -> None:
        self._change.set()
        self._change = asyncio.Event()

    async def connected(self) -> _Link:
        while not self.ended and (self._link is None or self._link.lost.done()):
            await self._change.wait()
        if self.ended:
            raise self.ended
        assert self._link
        return self._link

    async def next_event(self) -> pb.Event | None:
        """The next event; None for the loss of a subscription."""
        while not self._events and not self.ended:
            await self._change.wait()
        if self.ended:
            raise self.ended
        if len(self._events) == BACKLOG_MAX:
            self._wake()
        return self._events.popleft()

    def _on_election(self, leader: str, epoch: tuple[int, int]) -> None:
        if self._link and epoch > self._epoch:
            self._link.lose(Retry("another master was elected", leader=leader))

    async def _stay_subscribed(self) -> None:
        while True:
            try:
                async with self.masters.channel(self.masters.current) as channel:
                    failure = await self._follow(_Link(channel))
            except OSError as error:
                failure = Retry(str(error) or "no response")
            await self.masters.advance(failure)

    async def _follow(self, link: _Link) -> Retry:
        """Reads a master's stream until it ends, waiting as a standby if need be."""
        try:
            while True:
                failure = await link.unless_lost(self._read(link))
                if isinstance(failure, Retry):
                    return failure
                if not isinstance(failure, Refused) or failure.reason != "FRAMEWORK_ACTIVE":
                    raise failure
                self.masters.connected()
                await asyncio.sleep(STANDBY_PERIOD)
        finally:
            link.lose(Retry("the subscription has ended"))
            if self._link is link:
                self._link = None
                self._events.append(None)
                self._wake()

    async def _read(self, link: _Link) -> Retry | ProfferError:
        by_name = self._by_name and not self.subscribe.HasField("session")
        stream = (link.stub.SubscribeByName if by_name else link.stub.Subscribe)(self.subscribe)
        silence = PATIENCE
        while (batch := await asyncio.wait_for(stream.read(), silence)) is not grpc.aio.EOF:
            for event in batch.events:
                if event.HasField("error"):
                    return ending(event.error.code, event.error.message) or Retry(event.error.message)
                if event.HasField("subscribed"):
                    if not self._adopt(link, event.subscribed):
                        return Retry("is a stale leader")
                    silence = 2.5 * event.subscribed.heartbeat_ms / 1000
                if not event.HasField("heartbeat"):
                    self._events.append(event)
            self._wake()
            while len(self._events) >= BACKLOG_MAX:
                await self._change.wait()
        return Retry("the stream ended")

    def _adopt(self, link: _Link, subscribed: pb.Subscribed) -> bool:
        epoch = (subscribed.epoch.generation, subscribed.epoch.term)
        if epoch < self._epoch:
            return False
        self._epoch, self._link = epoch, link
        self.subscribe.framework_id, self.subscribe.session = subscribed.framework_id, subscribed.session
        self.subscribe.last_seq = max(self.subscribe.last_seq, subscribed.last_seq)
        self.masters.connected()
        return True

    async def _renew_lease(self) -> None:
        while True:
            await self.connected()
            with contextlib.suppress(Refused):
                await self.call("KeepAlive", pb.KeepAliveRequest())
            await asyncio.sleep(KEEP_ALIVE_PERIOD)

    def call(self, name: str, request: Any) -> asyncio.Future[Any]:
        """Starts a call. Cancelling the result ends only the waiting, as the call may have been executed already."""
        request = type(request).FromString(request.SerializeToString())
        request.call.seq = 0
        if name not in UNNUMBERED:
            self.subscribe.last_seq += 1
            request.call.seq = self.subscribe.last_seq
            self._open.add(request.call.seq)
        return asyncio.shield(self.spawn(self._retry(name, request)))

    async def _retry(self, name: str, request: Any) -> Any:
        async def send(link: _Link) -> Any:
            # This runs as a task, so the channel may have been closed since `connected` returned. Nothing was sent yet.
            if link.lost.done():
                return Retry("the connection was lost", delay=0)
            return await getattr(link.stub, name)(request, timeout=CALL_TIMEOUT)

        try:
            while True:
                link = await self.connected()
                request.call.framework_id, request.call.session = self.subscribe.framework_id, self.subscribe.session
                request.call.done_below = min(self._open, default=self.subscribe.last_seq + 1)
                result = await link.unless_lost(send(link))
                if isinstance(result, Ended):
                    self.end(result)
                if isinstance(result, ProfferError):
                    raise result
                if not isinstance(result, Retry):
                    return result
                if result.delay is not None:
                    await asyncio.sleep(result.delay)
                    continue
                link.lose(result)
                if name == "SendMessage":
                    raise OutcomeUnknown("the leader was lost before it responded")
        finally:
            self._open.discard(request.call.seq)
