"""The scheduler for programs without asyncio. A thread of its own keeps the session alive while yours works."""

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Any

from proffer.scheduler.v1 import scheduler_pb2 as pb

from . import aio
from .errors import Closed, Refused
from .events import Event
from .model import Offer, Options, StateEntry, Task, TaskSpec
from .plan import Plan

_lock = threading.Lock()
_loop: asyncio.AbstractEventLoop | None = None


def _wait[T](work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine on the SDK's thread. All schedulers share it, because gRPC polls on one event loop."""
    global _loop
    with _lock:
        if _loop is None:
            _loop = asyncio.new_event_loop()
            threading.Thread(target=_loop.run_forever, name="proffer", daemon=True).start()
    future = asyncio.run_coroutine_threadsafe(work, _loop)
    try:
        return future.result()
    finally:
        future.cancel()


async def _value[T](read: Callable[[], T]) -> T:
    return read()


class Scheduler:
    """Has the methods of `proffer.aio.Scheduler`, which documents them. Any thread may make calls."""

    def __init__(self, inner: aio.Scheduler) -> None:
        self._inner = inner

    @classmethod
    def connect(cls, masters: str | Sequence[str] | None, name: str, options: Options = Options()) -> Scheduler:
        return cls(_wait(aio.Scheduler.connect(masters, name, options)))

    @classmethod
    def standby(cls, masters: str | Sequence[str] | None, name: str, options: Options = Options()) -> Scheduler:
        return cls(_wait(aio.Scheduler.standby(masters, name, options)))

    @property
    def framework_id(self) -> int:
        return self._inner.framework_id

    @property
    def tasks(self) -> Mapping[str, Task]:
        """A copy."""
        return _wait(_value(lambda: dict(self._inner.tasks)))

    def __enter__(self) -> Scheduler:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        _wait(self._inner.__aexit__(kind))

    def __iter__(self) -> Scheduler:
        return self

    def __next__(self) -> Event:
        try:
            return _wait(self._inner.next_event())
        except Closed:
            raise StopIteration from None

    def next_event(self, timeout: float | None = None) -> Event | None:
        """Returns None if there was no event within `timeout`."""

        async def wait() -> Event | None:
            # Unlike wait_for, this returns a queued event even if the timeout is 0.
            task = asyncio.create_task(self._inner.next_event())
            try:
                await asyncio.wait([task], timeout=timeout)
                return task.result() if task.done() else None
            finally:
                task.cancel()

        return _wait(wait())

    def call(self, name: str, request: Any) -> Any:
        return _wait(self._inner.call(name, request))

    def launch(
        self, offer: Offer, tasks: Mapping[str, TaskSpec], refuse_for: float | None = None
    ) -> dict[str, Refused]:
        return _wait(self._inner.launch(offer, tasks, refuse_for))

    def accept(self, plan: Plan, refuse_for: float | None = None) -> Refused | None:
        return _wait(self._inner.accept(plan, refuse_for))

    def decline(self, offers: Iterable[Offer], refuse_for: float | None = None) -> None:
        _wait(self._inner.decline(list(offers), refuse_for))

    def suppress(self, roles: Sequence[str] = ()) -> None:
        _wait(self._inner.suppress(roles))

    def revive(self, roles: Sequence[str] = ()) -> None:
        _wait(self._inner.revive(roles))

    def set_queue(self, role: str, entries: Iterable[pb.QueueEntry] | None) -> None:
        _wait(self._inner.set_queue(role, entries))

    def kill(self, task_id: str, grace: float | None = None) -> None:
        _wait(self._inner.kill(task_id, grace))

    def reconcile(self, task_ids: Sequence[str] = ()) -> None:
        _wait(self._inner.reconcile(task_ids))

    def put_state(self, writes: Mapping[str, bytes | str | None], expect: Mapping[str, int] | None = None) -> int:
        return _wait(self._inner.put_state(writes, expect))

    def get_state(self, prefix: str = "") -> dict[str, StateEntry]:
        return _wait(self._inner.get_state(prefix))

    def teardown(self) -> None:
        _wait(self._inner.teardown())

    def close(self) -> None:
        _wait(self._inner.close())
