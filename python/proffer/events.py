"""What a scheduler is told. Later versions may add kinds of events, so ignore those that you do not know."""

from dataclasses import dataclass

from proffer.scheduler.v1 import scheduler_pb2 as pb

from .model import Offer, Task


class Event:
    """The base class of events."""


@dataclass(frozen=True)
class Subscribed(Event):
    """The scheduler is connected, for the first time or again. `Synced` follows."""

    framework_id: int


@dataclass(frozen=True)
class Synced(Event):
    """`Scheduler.tasks` now matches the leader's list. Statuses that are not acknowledged follow as updates."""

    changed: list[Task]
    gone: list[Task]
    """Tasks that the leader no longer has, as they were last known. They have terminated."""


@dataclass(frozen=True)
class Offers(Event):
    """New offers. Launch tasks on each, or decline it."""

    offers: list[Offer]


@dataclass(frozen=True)
class Rescinded(Event):
    """Offers that are no longer valid."""

    offer_ids: list[pb.OfferId]


@dataclass(frozen=True)
class Update(Event):
    """A task has a new status. It is acknowledged when the next event is requested."""

    task: Task


@dataclass(frozen=True)
class Disconnected(Event):
    """The leader was lost, and all offers are invalid. The SDK reconnects, and calls wait until it has."""


@dataclass(frozen=True)
class Notice(Event):
    """Any other event of the protocol: a lost or draining agent, an executor's message, a response to `reconcile`."""

    raw: pb.Event
