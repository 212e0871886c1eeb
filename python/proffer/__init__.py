"""Write frameworks for proffer. `proffer.aio.Scheduler` is for asyncio, and `proffer.blocking.Scheduler` for threads.

The guide is docs/python.md. The generated protocol messages are in `proffer.common.v1`, `proffer.scheduler.v1` and so on.
"""

from . import aio, blocking
from .errors import Closed, Completed, Ended, Fenced, NoLeader, OutcomeUnknown, ProfferError, Refused
from .events import Disconnected, Event, Notice, Offers, Rescinded, Subscribed, Synced, Update
from .model import HostAccess, Membership, Offer, Options, StateEntry, Task, TaskSpec, TaskState, command, queue_entry
from .plan import Plan

__all__ = [
    "Closed",
    "Completed",
    "Disconnected",
    "Ended",
    "Event",
    "Fenced",
    "HostAccess",
    "Membership",
    "NoLeader",
    "Notice",
    "Offer",
    "Offers",
    "Options",
    "OutcomeUnknown",
    "Plan",
    "ProfferError",
    "Refused",
    "Rescinded",
    "StateEntry",
    "Subscribed",
    "Synced",
    "Task",
    "TaskSpec",
    "TaskState",
    "Update",
    "aio",
    "blocking",
    "command",
    "queue_entry",
]
