"""Offers, tasks and their descriptions."""

import enum
import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypeAlias

from proffer.common.v1 import common_pb2 as common
from proffer.scheduler.v1 import scheduler_pb2 as pb

TaskSpec: TypeAlias = common.TaskSpec
Membership: TypeAlias = common.NetworkMembership
HostAccess: TypeAlias = common.HostAccess
MIB = 1 << 20
# The masters' default.
_KILL_GRACE_MS = 5_000


@dataclass(frozen=True)
class Options:
    """How a framework subscribes. Times are seconds."""

    roles: Sequence[str] = ("*",)
    user: str = ""
    """The Unix user of tasks that name none; empty for `nobody`."""
    failover_timeout: float = 7 * 24 * 3600
    """How long tasks keep running while no instance is connected."""
    labels: Mapping[str, str] = field(default_factory=dict)
    suppressed: bool = False
    """Start without offers, as after `suppress()`."""
    token: str | None = field(default=None, repr=False)
    """Default: the variable PROFFER_TOKEN. With a token, connections use TLS."""
    framework_id: int | None = None
    """The framework that `connect` takes over."""
    connect_timeout: float = 10
    """How long `connect` searches for the leader."""


class TaskState(enum.Enum):
    """The state of a task."""

    STAGING = 1
    STARTING = 2
    RUNNING = 3
    KILLING = 4
    UNREACHABLE = 5
    FINISHED = 6
    FAILED = 7
    KILLED = 8
    ERROR = 9
    DROPPED = 10
    GONE_BY_OPERATOR = 11
    UNKNOWN = 12

    @property
    def is_terminal(self) -> bool:
        return TaskState.FINISHED.value <= self.value <= TaskState.GONE_BY_OPERATOR.value

    @property
    def is_active(self) -> bool:
        """Whether the task is starting or running, on an agent that is in contact."""
        return self.value <= TaskState.RUNNING.value


@dataclass(frozen=True)
class Task:
    """A task with its newest known status."""

    id: str
    launch_id: int
    """Never used again, and greater for later launches."""
    agent_id: int
    status: common.Status
    """Has `reason`, `message`, `exit_code`, `healthy`, `checks`, `network_address`, `devices` and more."""

    @property
    def state(self) -> TaskState:
        return TaskState(self.status.state)


@dataclass(frozen=True)
class Offer:
    """Free resources of one agent, in one role."""

    raw: pb.Offer

    @property
    def id(self) -> pb.OfferId:
        return self.raw.id

    @property
    def agent_id(self) -> int:
        return self.raw.agent_id

    @property
    def hostname(self) -> str:
        return self.raw.hostname

    @property
    def role(self) -> str:
        return self.raw.role

    @property
    def tag(self) -> int:
        """The entry of the queue that it is for; 0 for an ordinary offer."""
        return self.raw.tag

    @property
    def attributes(self) -> dict[str, str | float]:
        return {it.name: it.milli / 1000 if it.HasField("milli") else it.text for it in self.raw.attributes}

    @property
    def cpus(self) -> float:
        return _amounts(self.raw.resources)["cpus"] / 1000

    @property
    def mem(self) -> float:
        """Memory in MiB."""
        return _amounts(self.raw.resources)["mem"] / MIB

    @property
    def ports(self) -> list[int]:
        return _ports(self.raw.resources)

    @property
    def volumes(self) -> dict[str, float]:
        """The sizes in MiB of the offered persistent volumes, by ROLE/NAME."""
        found = (it for it in self.raw.claimed if it.attribution.HasField("volume"))
        return {f"{it.attribution.reservation[-1]}/{it.attribution.volume.id}": it.amount / MIB for it in found}

    def reserved(self, labels: Mapping[str, str] | None = None) -> list[common.Resource]:
        """The offered resources, except volumes, that are dynamically reserved for the role with exactly these labels."""
        return [
            it
            for it in (*self.raw.resources, *self.raw.claimed)
            if it.attribution.dynamic
            and it.attribution.reservation[-1] == self.role
            and dict(it.attribution.dynamic[-1].labels) == dict(labels or {})
            and not it.attribution.HasField("volume")
        ]

    def fits(self, spec: TaskSpec) -> int:
        """How many tasks of this spec the offer has room for."""
        free = _amounts(self.raw.resources)
        counts = [free[kind] // amount for kind, amount in _amounts(spec.resources).items()]
        if ports := _ports(spec.resources):
            counts.append(int(set(ports) <= set(self.ports)))
        return min(counts, default=0)


@dataclass(frozen=True)
class StateEntry:
    """A value in the state store."""

    value: bytes
    revision: int


def command(
    argv: Sequence[str] | str,
    *,
    cpus: float = 0.1,
    mem: float = 32,
    disk: float = 0,
    gpus: float = 0,
    ports: Iterable[int] = (),
    env: Mapping[str, str] | None = None,
    image: str = "",
    volumes: Mapping[str, str] | None = None,
    network: Membership | str | None = None,
    host_access: HostAccess | None = None,
) -> TaskSpec:
    """Describes a task. A string is run by `sh -c`. `mem` and `disk` are MiB; `ports` come from `Offer.ports`.

    `volumes` maps paths to the persistent volumes (ROLE/NAME) that are mounted there, writable.
    `network` is a named network. `host_access` has shared devices, capabilities and privileges.
    The result is a protocol message, so its other fields can be set afterwards.
    """
    spec = common.TaskSpec(argv=["sh", "-c", argv] if isinstance(argv, str) else argv, env=env)
    for kind, amount, unit in (("cpus", cpus, 1000), ("mem", mem, MIB), ("disk", disk, MIB), ("gpus", gpus, 1000)):
        if not math.isfinite(amount) or amount < 0:
            raise ValueError(f"{kind} must be a number that is not negative, but is {amount}")
        if amount:
            spec.resources.add(kind=kind, amount=max(1, round(amount * unit)))
    if ranges := [common.Range(first=port, last=port) for port in sorted(set(ports))]:
        spec.resources.add(kind="ports", ranges=common.Ranges(ranges=ranges))
    if image:
        spec.container.image = image
    for path, volume in (volumes or {}).items():
        spec.container.persistent.add(volume=volume, path=path, writable=True)
    if network:
        spec.membership.CopyFrom(Membership(network=network) if isinstance(network, str) else network)
    if host_access:
        spec.host_access.CopyFrom(host_access)
    if network or host_access:
        # Masters before 0.5 would ignore the fields. This makes them refuse the task.
        spec.needs.append("spec_fields")
    return spec


def queue_entry(
    tag: int, spec: TaskSpec, count: int = 1, *, gang: bool = False, constraints: Sequence[str] = ()
) -> pb.QueueEntry:
    """Asks for room for `count` tasks, for `set_queue`. `tag` is any number above 0, and comes back as `Offer.tag`.

    With `gang`, all of them are offered in one event, or none. A spec with `max_completion_ms` can use room that is held for later.
    """
    entry = pb.QueueEntry(tag=tag, demand=common.Demand(gang=gang))
    entry.demand.shapes.add(resources=spec.resources, count=count, constraints=constraints)
    if spec.max_completion_ms:
        grace = spec.kill_grace_ms if spec.HasField("kill_grace_ms") else _KILL_GRACE_MS
        entry.time_limit_ms = spec.max_completion_ms + grace
    return entry


def _amounts(resources: Iterable[common.Resource]) -> Counter[str]:
    amounts: Counter[str] = Counter()
    for resource in resources:
        if resource.amount:
            amounts[resource.kind] += resource.amount
    return amounts


def _ports(resources: Iterable[common.Resource]) -> list[int]:
    ranges = (span for resource in resources if resource.kind == "ports" for span in resource.ranges.ranges)
    return [port for span in ranges for port in range(span.first, span.last + 1)]
