"""Tracks a framework's tasks through snapshots, updates and launches, which overlap and repeat. No I/O."""

from collections import OrderedDict
from dataclasses import dataclass

from proffer.common.v1 import common_pb2 as common
from proffer.scheduler.v1 import scheduler_pb2 as pb

from .events import Synced
from .model import Task

# Terminated launches that are remembered, so that a late repetition of a status is hidden.
ENDED_MAX = 65_536
Position = tuple[int, int]


def position(status: common.Status) -> Position:
    return (status.master_seq, status.task_seq)


@dataclass
class _Launch:
    shown: Position = (-1, -1)
    index: int = 0
    """The log index of its Accept. An older snapshot says nothing about it."""


class Tasks:
    def __init__(self) -> None:
        self.by_id: dict[str, Task] = {}
        self._launches: dict[int, _Launch] = {}
        self._ended: OrderedDict[int, None] = OrderedDict()

    def launched(self, task: Task, index: int) -> None:
        if task.launch_id not in self._ended:
            self._launches.setdefault(task.launch_id, _Launch()).index = index
            self._learn(task)

    def update(self, task: Task) -> bool:
        """Returns whether the status is news to the framework."""
        if task.launch_id in self._ended:
            return False
        launch = self._launches.setdefault(task.launch_id, _Launch())
        if position(task.status) <= launch.shown:
            return False
        launch.shown = position(task.status)
        self._learn(task)
        return True

    def sync(self, rows: list[pb.Task], index: int) -> Synced:
        changed = []
        for row in rows:
            if row.launch_id in self._ended:
                continue
            launch = self._launches.setdefault(row.launch_id, _Launch())
            if not row.unacknowledged:
                launch.shown = max(launch.shown, position(row.status))
            task = Task(row.task_id, row.launch_id, row.agent_id, row.status)
            if self._learn(task):
                changed.append(task)
        listed = {row.launch_id for row in rows}
        missing = (task for task in self.by_id.values() if task.launch_id not in listed)
        gone = [task for task in missing if self._launches[task.launch_id].index <= index]
        for task in gone:
            self.forget(task)
        return Synced(changed, gone)

    def forget(self, task: Task) -> None:
        self._launches.pop(task.launch_id, None)
        self._ended[task.launch_id] = None
        if len(self._ended) > ENDED_MAX:
            self._ended.popitem(last=False)
        if (known := self.by_id.get(task.id)) and known.launch_id == task.launch_id:
            del self.by_id[task.id]

    def _learn(self, task: Task) -> bool:
        known = self.by_id.get(task.id)
        is_newer = not known or (known.launch_id, position(known.status)) < (task.launch_id, position(task.status))
        if is_newer:
            self.by_id[task.id] = task
        return is_newer
