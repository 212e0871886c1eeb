"""The scheduler for asyncio programs."""

import asyncio
import contextlib
import copy
import socket
from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any

from proffer.common.v1 import common_pb2 as common
from proffer.scheduler.v1 import scheduler_pb2 as pb

from ._masters import Masters
from ._session import Session
from ._tasks import Position, Tasks, position
from .errors import Closed, Completed, NoLeader, ProfferError, Refused
from .events import Disconnected, Event, Notice, Offers, Rescinded, Subscribed, Update
from .model import Offer, Options, StateEntry, Task, TaskSpec
from .plan import Plan

ACKS_PER_CALL = 4_096
# How long `close` waits for the last acknowledgements.
CLOSE_TIMEOUT = 1.0
# A master cannot say what is wrong with a request that is too large for it to read.
STATE_BYTES_MAX = 3 << 20


def _ms(seconds: float | None) -> int | None:
    return None if seconds is None else round(seconds * 1000)


class Scheduler:
    """A connected framework. Create it with `connect` or `standby`, and iterate over it for its events.

    A call is retried, across leader changes, until its outcome is known, and is executed at most once. Times are seconds.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._tasks = Tasks()
        self._snapshot: list[pb.Task] = []
        self._in_hand: Task | None = None
        self._queues: dict[str, pb.SetDemandRequest] = {}
        self._acks: dict[int, Position] = {}
        self._acknowledging: asyncio.Task[None] | None = None

    @classmethod
    async def connect(
        cls, masters: str | Sequence[str] | None, name: str, options: Options = Options()
    ) -> Scheduler:
        """Registers a new framework, or takes over `options.framework_id`. `masters` defaults to PROFFER_MASTER."""
        return await cls._start(masters, name, options, by_name=False)

    @classmethod
    async def standby(
        cls, masters: str | Sequence[str] | None, name: str, options: Options = Options()
    ) -> Scheduler:
        """Waits, without a time limit, until this process is the active instance of the framework with this name."""
        if options.framework_id is not None:
            raise ValueError("a standby finds its framework by name: do not set framework_id")
        return await cls._start(masters, name, options, by_name=True)

    @classmethod
    async def _start(
        cls, masters: str | Sequence[str] | None, name: str, options: Options, by_name: bool
    ) -> Scheduler:
        roles = _roles(options.roles)
        info = common.FrameworkInfo(
            name=name,
            user=options.user,
            roles=roles,
            failover_timeout_ms=_ms(options.failover_timeout),
            hostname=socket.gethostname(),
            labels=options.labels,
        )
        suppressed = roles if options.suppressed else []
        request = pb.SubscribeRequest(info=info, framework_id=options.framework_id, suppressed_roles=suppressed)
        session = Session(Masters(masters, options.token), request, by_name)
        try:
            await asyncio.wait_for(session.connected(), None if by_name else options.connect_timeout)
        except BaseException as error:
            await session.close()
            if not isinstance(error, TimeoutError):
                raise
            causes = "; ".join(f"{master}: {why}" for master, why in session.masters.problems.items())
            raise NoLeader(f"no leader found within {options.connect_timeout} s: {causes or 'no response'}") from None
        return cls(session)

    @property
    def framework_id(self) -> int:
        """Store it to take the framework over after a restart, unless you use `standby`."""
        return self._session.subscribe.framework_id

    @property
    def tasks(self) -> Mapping[str, Task]:
        """The tasks by id, from the return of their launch until their terminal update was handled."""
        return MappingProxyType(self._tasks.by_id)

    async def __aenter__(self) -> Scheduler:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None:
            # The last update was not handled to its end, so the next instance must get it again.
            self._in_hand = None
        await self.close()

    def __aiter__(self) -> Scheduler:
        return self

    async def __anext__(self) -> Event:
        try:
            return await self.next_event()
        except Closed:
            raise StopAsyncIteration from None

    async def next_event(self) -> Event:
        """Waits for the next event, and acknowledges the previous one. Can be cancelled without losing an event."""
        self._settle()
        while True:
            if event := self._translate(await self._session.next_event()):
                return event

    def _translate(self, event: pb.Event | None) -> Event | None:
        if event is None:
            return Disconnected()
        match event.WhichOneof("event"):
            case "subscribed":
                self._snapshot = []
                for role in self._queues:
                    self._session.spawn(self._restate(role))
                return Subscribed(event.subscribed.framework_id)
            case "snapshot":
                self._snapshot.extend(event.snapshot.tasks)
            case "snapshot_end":
                rows, self._snapshot = self._snapshot, []
                return self._tasks.sync(rows, event.snapshot_end.index)
            case "offers":
                return Offers([Offer(offer) for offer in event.offers.offers])
            case "rescind":
                return Rescinded(list(event.rescind.offer_ids))
            case "update" if not event.update.no_acknowledgement:
                update = event.update
                task = Task(update.task_id, update.launch_id, update.agent_id, update.status)
                if self._tasks.update(task):
                    self._in_hand = task
                    return Update(task)
                self._acknowledge(task)
            case _:
                return Notice(event)
        return None

    def _settle(self) -> None:
        task, self._in_hand = self._in_hand, None
        if task is not None:
            self._acknowledge(task)
            if task.state.is_terminal:
                self._tasks.forget(task)

    def _acknowledge(self, task: Task) -> None:
        self._acks[task.launch_id] = max(position(task.status), self._acks.get(task.launch_id, (0, 0)))
        if self._acknowledging is None or self._acknowledging.done():
            self._acknowledging = self._session.spawn(self._send_acks())

    async def _send_acks(self) -> None:
        """One call at a time: what is handled meanwhile goes into the next one."""
        while self._acks:
            request = pb.AcknowledgeRequest()
            for _ in range(min(len(self._acks), ACKS_PER_CALL)):
                launch, (master_seq, task_seq) = self._acks.popitem()
                request.acks.add(launch_id=launch, master_seq=master_seq, task_seq=task_seq)
            await self._session.call("Acknowledge", request)

    async def call(self, name: str, request: Any) -> Any:
        """Makes any unary call of `SchedulerService`, such as "SendMessage". Its header is filled in."""
        return await self._session.call(name, request)

    async def launch(
        self, offer: Offer, tasks: Mapping[str, TaskSpec], refuse_for: float | None = None
    ) -> dict[str, Refused]:
        """Launches tasks by id, and declines the rest of the offer for `refuse_for` (default 5 s).

        Returns the tasks that were not launched, each with the cause. That is all of them if the offer was rescinded.
        """
        request = pb.AcceptRequest(filter_ms=_ms(refuse_for))
        part = request.parts.add(offer_ids=[offer.id])
        previous = None
        for task_id, spec in tasks.items():
            if spec is not previous:
                part.operations.add(launch=pb.Launch(spec=spec))
            part.operations[-1].launch.tasks.add(task_id=task_id)
            previous = spec
        refusals = await self._accept(request, offer)
        return {task_id: refused for task_id, refused in zip(tasks, refusals) if refused}

    async def accept(self, plan: Plan, refuse_for: float | None = None) -> Refused | None:
        """Carries out all steps of a plan or none, and declines the rest of its offer for `refuse_for` (default 5 s).

        Returns None, or why nothing was done: `INVALID_OFFER` if the offer was rescinded, or `ATOMIC` if a step was refused.
        """
        request = pb.AcceptRequest(atomic=True, filter_ms=_ms(refuse_for))
        request.parts.add(offer_ids=[plan.offer.id], operations=plan.operations)
        return next((refused for refused in await self._accept(request, plan.offer) if refused), None)

    async def _accept(self, request: pb.AcceptRequest, offer: Offer) -> list[Refused | None]:
        """Returns the outcome of each task and each conversion, in order."""
        # A cancelled caller must still find the tasks in `tasks`.
        return await asyncio.shield(self._session.spawn(self._send_accept(request, offer.agent_id)))

    async def _send_accept(self, request: pb.AcceptRequest, agent: int) -> list[Refused | None]:
        operations = request.parts[0].operations
        try:
            response = await self._session.call("Accept", request)
        except Refused as refused:
            if refused.reason not in ("INVALID_OFFER", "ATOMIC"):
                raise
            return [refused] * sum(len(operation.launch.tasks) or 1 for operation in operations)
        refusals: list[Refused | None] = []
        for operation, done in zip(operations, (done for part in response.parts for done in part.operations)):
            for outcome in done.tasks or [done]:
                refusals.append(Refused(outcome.refused, outcome.message) if outcome.refused else None)
            for task, outcome in zip(operation.launch.tasks, done.tasks):
                if not outcome.refused:
                    staging = common.Status(state=common.TASK_STATE_STAGING)
                    self._tasks.launched(Task(task.task_id, outcome.launch_id, agent, staging), response.index)
        return refusals

    async def decline(self, offers: Iterable[Offer], refuse_for: float | None = None) -> None:
        """Returns offers. Their resources are not offered to this framework for `refuse_for` (default 5 s)."""
        if ids := [offer.id for offer in offers]:
            await self.call("Decline", pb.DeclineRequest(offer_ids=ids, filter_ms=_ms(refuse_for)))

    async def suppress(self, roles: Sequence[str] = ()) -> None:
        """Stops offers in these roles (default: all) until `revive`."""
        self._set_suppressed(_roles(roles), True)
        await self.call("Suppress", pb.SuppressRequest(roles=_roles(roles)))

    async def revive(self, roles: Sequence[str] = ()) -> None:
        """Resumes offers in these roles (default: all), including those that were declined."""
        self._set_suppressed(_roles(roles), False)
        await self.call("Revive", pb.ReviveRequest(roles=_roles(roles)))

    async def set_queue(self, role: str, entries: Iterable[pb.QueueEntry] | None) -> None:
        """Asks only for the offers that these entries need, in order. Room is held for one that does not fit yet.

        Call it again after each launch. None restores ordinary offers, of which some can also arrive after a reconnect.
        """
        demand = None if entries is None else common.Demand()
        request = pb.SetDemandRequest(role=role, demand=demand, queue=entries)
        earlier, self._queues[role] = self._queues.get(role, pb.SetDemandRequest(role=role)), request
        try:
            await self._restate(role)
        except Refused:
            if self._queues[role] is request:
                self._queues[role] = earlier
            raise

    async def _restate(self, role: str) -> None:
        """Only the leader knows the queues. A call writes its header into the request, so each gets a copy."""
        await self.call("SetDemand", copy.deepcopy(self._queues[role]))

    def _set_suppressed(self, roles: list[str], suppressed: bool) -> None:
        """Only the leader knows what is suppressed, so each subscription states it again."""
        request = self._session.subscribe
        before, own = set(request.suppressed_roles), set(request.info.roles)
        named = own.intersection(roles or own)
        request.suppressed_roles[:] = sorted(before | named if suppressed else before - named)

    async def kill(self, task_id: str, grace: float | None = None) -> None:
        """Returns when the order is committed. The task's end follows as an update."""
        await self.call("Kill", pb.KillRequest(task_id=task_id, grace_ms=_ms(grace)))

    async def reconcile(self, task_ids: Sequence[str] = ()) -> None:
        """Requests the newest statuses, which follow as `Notice`. Rarely needed: `Synced` follows each reconnect."""
        await self.call("Reconcile", pb.ReconcileRequest(task_ids=task_ids))

    async def put_state(
        self, writes: Mapping[str, bytes | str | None], expect: Mapping[str, int] | None = None
    ) -> int:
        """Writes keys, or deletes those with None, all or none. Returns their new revision.

        `expect` has the revisions that written keys must have, with 0 for none. Otherwise the call is refused with
        `STATE_CONFLICT`.
        """
        expect = expect or {}
        if unwritten := expect.keys() - writes.keys():
            raise ValueError(f"expect names keys that are not written: {sorted(unwritten)}")
        request, size = pb.PutStateRequest(), 0
        for key, value in writes.items():
            data = value.encode() if isinstance(value, str) else value
            request.writes.add(key=key, value=data, expected_revision=expect.get(key))
            size += len(key.encode()) + len(data or b"")
        if size > STATE_BYTES_MAX:
            raise Refused("INVALID_FIELD", f"writes: {size} bytes, but one call takes at most 3 MiB")
        return int((await self.call("PutState", request)).revision)

    async def get_state(self, prefix: str = "") -> dict[str, StateEntry]:
        """The keys that start with `prefix`, sorted. It includes every write that has returned."""
        entries: dict[str, StateEntry] = {}
        while True:
            page = await self.call("GetState", pb.GetStateRequest(prefix=prefix, after=next(reversed(entries), "")))
            entries.update((entry.key, StateEntry(entry.value, entry.revision)) for entry in page.entries)
            if not page.more:
                return entries

    async def teardown(self) -> None:
        """Ends the framework, kills its tasks and deletes its state. The iteration over events then ends."""
        # The end of the stream can arrive before the response.
        with contextlib.suppress(Completed):
            await self.call("Teardown", pb.TeardownRequest())
        self._session.ended = Closed("the framework was torn down by this process")
        await self._session.close()

    async def close(self) -> None:
        """Acknowledges the last event and disconnects. Tasks keep running, and a standby takes over at once."""
        self._settle()
        if self._acknowledging:
            with contextlib.suppress(ProfferError, TimeoutError):
                await asyncio.wait_for(asyncio.shield(self._acknowledging), CLOSE_TIMEOUT)
        await self._session.close()


def _roles(roles: Sequence[str]) -> list[str]:
    """A single role is a common slip, and would be read as its letters."""
    return [roles] if isinstance(roles, str) else list(roles)
