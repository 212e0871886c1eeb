"""The installed Python SDK, and the manual's schedulers in both languages, on a secured cluster of three masters.

usage: test_sdk.py PROFFER RUST_REPLICAS FIRST_PORT [unittest's arguments]
"""

import asyncio
import contextlib
import inspect
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import proffer
from proffer import aio, blocking
from proffer._tasks import Tasks
from proffer.common.v1 import common_pb2 as common
from proffer.scheduler.v1 import scheduler_pb2 as pb

PROFFER, RUST_REPLICAS, PORT = sys.argv[1:4]
PYTHON_REPLICAS = [sys.executable, str(Path(__file__).parents[2] / "examples/python/replicas.py")]
LIMIT = 120


def until(what: str, holds: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + LIMIT
    while not (result := holds()):
        assert time.monotonic() < deadline, f"timed out waiting for: {what}"
        time.sleep(0.05)
    return result


@contextlib.contextmanager
def running(*argv: str, stop: int = signal.SIGKILL, **options: Any) -> Iterator["subprocess.Popen[str]"]:
    with subprocess.Popen(argv, text=True, stdin=subprocess.DEVNULL, **options) as process:
        try:
            yield process
        finally:
            process.send_signal(stop)


def cli(*args: str) -> Any:
    done = subprocess.run([PROFFER, "-o", "json", *args], capture_output=True, text=True, timeout=LIMIT, check=False)
    assert done.returncode == 0, f"{args}: {done.stderr}"
    return json.loads(done.stdout or "null")


def replicas() -> set[str]:
    tasks = cli("ps")["tasks"]
    return {task["task_id"] for task in tasks if task["task_id"].startswith("replica-") and task["state"] == "RUNNING"}


class Tracking(unittest.TestCase):
    """Orders of messages that a cluster produces too rarely."""

    def task(self, launch: int, seq: int, state: int = common.TASK_STATE_RUNNING) -> proffer.Task:
        return proffer.Task("t", launch, 1, common.Status(task_seq=seq, state=state))

    def test_a_snapshot_from_before_a_launch_does_not_remove_it(self) -> None:
        tasks = Tasks()
        tasks.launched(self.task(5, 0), index=10)
        self.assertEqual(tasks.sync([], index=9).gone, [])
        self.assertEqual([task.launch_id for task in tasks.sync([], index=10).gone], [5])
        self.assertEqual(tasks.by_id, {})

    def test_repeated_statuses_are_hidden_and_unacknowledged_ones_are_not(self) -> None:
        tasks, end = Tasks(), self.task(5, 2, common.TASK_STATE_FINISHED)
        tasks.sync([pb.Task(launch_id=5, task_id="t", status=end.status, unacknowledged=True)], index=1)
        self.assertEqual([tasks.update(task) for task in (self.task(5, 1), self.task(5, 1))], [True, False])
        self.assertEqual(tasks.by_id["t"].state, proffer.TaskState.FINISHED)
        self.assertTrue(tasks.update(end))
        tasks.forget(end)
        tasks.launched(self.task(5, 0), index=1)
        self.assertEqual((tasks.update(end), tasks.by_id), (False, {}))

    def test_both_schedulers_have_the_same_calls(self) -> None:
        for name, method in inspect.getmembers(aio.Scheduler, inspect.iscoroutinefunction):
            if not name.startswith("_") and name != "next_event":
                twin = getattr(blocking.Scheduler, name)
                self.assertEqual(inspect.signature(method).parameters, inspect.signature(twin).parameters, name)


class Secured(unittest.TestCase):
    dir: Path
    masters: str

    @classmethod
    def setUpClass(cls) -> None:
        stack = contextlib.ExitStack()
        cls.addClassCleanup(stack.close)
        cls.dir = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cls.dir.chmod(0o755)
        flags = ["--secure", "--masters=3", "--no-services", "--containerizer=process", f"--port={PORT}"]
        argv = [PROFFER, "dev", "--quiet", f"--dir={cls.dir / 'dev'}", *flags]
        dev = stack.enter_context(running(*argv, stop=signal.SIGINT, stdout=subprocess.PIPE))
        assert dev.stdout and dev.stdout.readline().startswith("ready")
        os.environ.update(word.split("=", 1) for word in dev.stdout.readline().split()[1:])
        cls.masters = os.environ["PROFFER_MASTER"]

    def leader(self) -> int:
        """The leader's process, once every master is up."""

        def pid() -> int | None:
            daemons = json.loads((self.dir / "dev/cluster.json").read_text())["masters"]
            masters = cli("master", "list")["masters"]
            leaders = [master["id"] for master in masters if master["role"] == "leader"]
            is_whole = all(master["role"] in ("leader", "follower") for master in masters)
            return next((it["pid"] for it in daemons if is_whole and it["id"] in leaders), None)

        return int(until("a leader with two followers", pid))

    def test_the_schedulers_of_the_manual_keep_their_replicas(self) -> None:
        """One framework, whose first instance is the Rust program and whose second is the Python one, and back."""
        args = [self.masters, "3", "sleep", "3600"]

        def replace_one(before: set[str]) -> set[str]:
            victim = min(before)
            cli("kill", victim)
            after = until("a replacement", lambda: len(now := replicas()) == 3 and victim not in now and now)
            self.assertEqual(len(after & before), 2, "the others keep running")
            return set(after)

        with running(RUST_REPLICAS, *args) as rust:
            tasks = until("three replicas", lambda: len(now := replicas()) == 3 and now)
            with running(*PYTHON_REPLICAS, *args) as python:
                rust.kill()
                tasks = replace_one(tasks)
                os.kill(self.leader(), signal.SIGKILL)
                tasks = replace_one(tasks)
                with running(RUST_REPLICAS, *args):
                    python.send_signal(signal.SIGSTOP)
                    tasks = replace_one(tasks)
                    python.send_signal(signal.SIGCONT)
                    tasks = replace_one(tasks)
                    self.assertIsNone(python.poll(), "the fenced instance stands by")
        self.assertEqual([it["name"] for it in cli("framework", "list")["frameworks"]].count("replicas"), 1)

    def test_tasks_run_once_while_the_leader_is_stopped(self) -> None:
        marks = self.dir / "marks"
        marks.mkdir()
        marks.chmod(0o777)
        spec = proffer.command(f'echo x >> "{marks}/$PROFFER_TASK_ID"', cpus=0.1)

        async def run() -> int:
            waiting, finished, losses = {f"t{n}" for n in range(40)}, set(), 0
            is_stopped = False
            async with await aio.Scheduler.connect(self.masters, "batch") as scheduler:
                async for event in scheduler:
                    match event:
                        case proffer.Offers(offers):
                            for offer in offers:
                                ids = [waiting.pop() for _ in range(min(offer.fits(spec), len(waiting), 5))]
                                if len(waiting) <= 20 and not is_stopped:
                                    is_stopped = True
                                    os.kill(leader, signal.SIGSTOP)
                                if ids:
                                    waiting.update(await scheduler.launch(offer, dict.fromkeys(ids, spec), 0))
                                else:
                                    await scheduler.decline([offer], 0)
                        case proffer.Disconnected():
                            losses += 1
                        case proffer.Update(task) if task.state.is_terminal:
                            self.assertEqual(task.state, proffer.TaskState.FINISHED, task)
                            self.assertNotIn(task.id, finished)
                            finished.add(task.id)
                            if len(finished) == 40:
                                await scheduler.teardown()
            return losses

        leader = self.leader()
        try:
            self.assertGreater(asyncio.run(asyncio.wait_for(run(), LIMIT)), 0)
        finally:
            os.kill(leader, signal.SIGCONT)
        self.assertEqual([mark.read_text() for mark in marks.iterdir()], ["x\n"] * 40)

    def test_an_update_that_was_not_handled_comes_again(self) -> None:
        def until_end(scheduler: blocking.Scheduler, launch: bool) -> proffer.Task:
            while event := scheduler.next_event(LIMIT):
                if isinstance(event, proffer.Offers) and launch:
                    launch = bool(scheduler.launch(event.offers[0], {"once": proffer.command("exit 3")}))
                    scheduler.suppress()
                if isinstance(event, proffer.Update) and event.task.state.is_terminal:
                    return event.task
            raise AssertionError("no event")

        with self.assertRaises(KeyError), blocking.Scheduler.connect(None, "crash") as first:
            raise KeyError(until_end(first, launch=True))
        again = proffer.Options(framework_id=first.framework_id, suppressed=True)
        with blocking.Scheduler.connect(None, "crash", again) as second:
            self.assertEqual(until_end(second, launch=False).status.exit_code, 3)
        with blocking.Scheduler.connect(None, "crash", again) as third:
            self.assertEqual(next(event for event in third if isinstance(event, proffer.Synced)).changed, [])
            with blocking.Scheduler.connect(None, "crash", again) as fourth:
                self.assertRaises(proffer.Fenced, third.put_state, {"late": "x"})
                fourth.teardown()

    def test_each_entry_of_a_queue_gets_its_own_offers(self) -> None:
        spec = proffer.command("true", cpus=0.1)
        with blocking.Scheduler.connect(None, "queue", proffer.Options(suppressed=True)) as scheduler:
            scheduler.set_queue("*", [proffer.queue_entry(1, spec, 9_999, gang=True), proffer.queue_entry(2, spec)])
            self.assertRaises(proffer.Refused, scheduler.set_queue, "*", [proffer.queue_entry(0, spec)])
            scheduler.revive()
            offers = next(event.offers for event in scheduler if isinstance(event, proffer.Offers))
            self.assertEqual([(offer.tag, offer.cpus) for offer in offers], [(2, 0.1)])
            scheduler.teardown()

    def test_calls_that_start_while_the_stream_ends_report_its_cause(self) -> None:
        async def run() -> list[object]:
            async with await aio.Scheduler.connect(None, "late", proffer.Options(suppressed=True)) as first:
                await first.get_state()
                again = proffer.Options(framework_id=first.framework_id, suppressed=True)
                # This blocks the loop, so the end of the first stream is queued before the calls start.
                with blocking.Scheduler.connect(None, "late", again) as second:
                    second.get_state()
                    calls = []
                    # One in every iteration of the loop, including the one that closes the channel.
                    for _ in range(50):
                        calls.append(asyncio.create_task(first.get_state()))
                        await asyncio.sleep(0)
                    results = await asyncio.gather(*calls, return_exceptions=True)
                    second.teardown()
                    return list(results)

        self.assertEqual({type(it) for it in asyncio.run(asyncio.wait_for(run(), LIMIT))}, {proffer.Fenced})

    def test_the_state_store_compares_and_pages(self) -> None:
        with blocking.Scheduler.connect(None, "store", proffer.Options(suppressed=True)) as scheduler:
            values = {f"big/{n}": bytes([n]) * 200_000 for n in range(8)}
            revision = scheduler.put_state({**values, "ü": "ß"}, expect={"ü": 0})
            self.assertEqual({key: it.value for key, it in scheduler.get_state("big/").items()}, values)
            with self.assertRaises(proffer.Refused) as caught:
                scheduler.put_state({"ü": None, "other": ""}, expect={"ü": revision + 1})
            self.assertEqual(caught.exception.reason, "STATE_CONFLICT")
            self.assertEqual(scheduler.get_state("ü"), {"ü": proffer.StateEntry("ß".encode(), revision)})
            self.assertRaisesRegex(proffer.Refused, "3 MiB", scheduler.put_state, {"k": bytes(5 << 20)})
            scheduler.teardown()

    def test_wrong_settings_name_their_cause(self) -> None:
        def connect(masters: str = self.masters, **options: Any) -> None:
            blocking.Scheduler.connect(masters, "wrong", proffer.Options(**options)).teardown()

        token = os.environ["PROFFER_TOKEN"]
        connect(f"https://{self.masters.replace(',', '/, ')}", token=f' "{token.upper()}"\n', roles="web")
        self.assertRaisesRegex(ValueError, "mistyped", connect, token=token[:-1])
        self.assertRaisesRegex(ValueError, "not a master's address", connect, "host:port")
        self.assertRaisesRegex(proffer.Refused, "roles", connect, roles=["a b"])
        self.assertRaisesRegex(proffer.Refused, "TLS_REQUIRED", connect, token="")
        parts = token.split("_")[:3] + ["a" * 26]
        checksum = proffer._tls._base32(proffer._tls.zlib.crc32("_".join(parts).encode()).to_bytes(4, "big"))
        self.assertRaisesRegex(proffer.NoLeader, "not from the cluster", connect, token="_".join([*parts, checksum]))


class Volumes(unittest.TestCase):
    def test_plans_reserve_and_keep_data(self) -> None:
        if os.geteuid() != 0:
            self.skipTest("volumes need the linux containerizer")
        for variable in ("PROFFER_TOKEN", "PROFFER_MASTER"):
            os.environ.pop(variable, None)
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="proffer-test")))
        place.chmod(0o755)
        flags = ["--agents=1", "--no-services", "--containerizer=linux", f"--port={PORT}", f"--dir={place / 'dev'}"]
        dev = stack.enter_context(running(PROFFER, "dev", "--quiet", *flags, stop=signal.SIGINT, stdout=subprocess.PIPE))
        assert dev.stdout and dev.stdout.readline().startswith("ready")
        os.environ["PROFFER_MASTER"] = masters = f"127.0.0.1:{PORT}"

        def example(verb: str, *command: str) -> str:
            argv = [sys.executable, str(Path(PYTHON_REPLICAS[1]).with_name("stateful.py")), masters, verb, "db/notes"]
            done = subprocess.run([*argv, *command], capture_output=True, text=True, timeout=LIMIT, check=False)
            return done.stderr if done.returncode else ""

        self.assertEqual(example("create", "sh", "-c", "date > data/created"), "")
        self.assertEqual(example("run", "test", "-s", "data/created"), "")
        self.assertRegex(example("create", "true"), "^the atomic call .* exists")
        with blocking.Scheduler.connect(masters, "grow", proffer.Options(roles=["db"])) as scheduler:
            offers = (offer for event in scheduler if isinstance(event, proffer.Offers) for offer in event.offers)
            while "db/notes" not in (offer := next(offers)).volumes:
                scheduler.decline([offer], refuse_for=0)
            plan = proffer.Plan(offer)
            plan.grow_volume("db/notes", 32)
            plan.launch("t", proffer.command("true"))
            self.assertIsNone(scheduler.accept(plan))
            self.assertIn("t", scheduler.tasks)
            self.assertEqual(getattr(scheduler.accept(plan), "reason", None), "INVALID_OFFER")
            self.check_typed_fields(scheduler)
            scheduler.teardown()
        self.assertEqual(example("destroy"), "")
        self.assertEqual(cli("reservation", "list")["reservations"], [])
        until("the volume is gone", lambda: cli("volume", "list")["volumes"] == [])

    def check_typed_fields(self, scheduler: blocking.Scheduler) -> None:
        offers = (offer for event in scheduler if isinstance(event, proffer.Offers) for offer in event.offers)
        plan = proffer.Plan(next(offers))
        plan.launch("lost", proffer.command("true", network="nowhere"))
        self.assertIn("network", str(scheduler.accept(plan)))
        plan = proffer.Plan(next(offers))
        plan.launch("device", proffer.command("true", host_access=proffer.HostAccess(devices=["/dev/fuse"])))
        self.assertIsNone(scheduler.accept(plan))
        tasks = (event.task for event in scheduler if isinstance(event, proffer.Update))
        ended = next(task for task in tasks if task.id == "device" and task.state.is_terminal)
        self.assertIn("does not share the device /dev/fuse", ended.status.message)


class Simulated(unittest.TestCase):
    def test_dev_simulates_faults_and_reports_orphans(self) -> None:
        for variable in ("PROFFER_TOKEN", "PROFFER_MASTER"):
            os.environ.pop(variable, None)
        argv = [PROFFER, "dev", "--simulate", "5", "--chaos", "--seed", "1", "--port", PORT]
        with running(*argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as dev:
            assert dev.stdout and dev.stderr
            os.environ["PROFFER_MASTER"] = masters = dev.stdout.readline().strip().removeprefix("ready master=")
            with running(*PYTHON_REPLICAS, masters, "3", "nginx"):
                faults = (line for line in dev.stderr if " fault: " in line)
                self.assertTrue(next(faults) and next(faults))
                dev.send_signal(signal.SIGUSR1)
                until("three replicas", lambda: len(replicas()) == 3)
            until("a disconnect", lambda: cli("framework", "list")["frameworks"][0]["state"] == "DISCONNECTED")
            dev.send_signal(signal.SIGINT)
            self.assertGreaterEqual(dev.stdout.read().count("orphaned task: replica-"), 3)
            self.assertEqual(dev.wait(LIMIT), 1)


if __name__ == "__main__":
    unittest.main(argv=[sys.argv[0], *sys.argv[4:]])
