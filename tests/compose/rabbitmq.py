"""RabbitMQ must keep a durable queue through a crash, an update and a power cut, on a secured cluster of three machines. Requires root.

Its file has neither a host name nor a volume. It needs a restart policy, because the start script exits with 0 when the broker is killed.
"""

import argparse
import json
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from harness import TARGET, isolate, serve_dns, serve_images, within
from machines import SWITCH, create_switch, reboot, site

# Without a message it only counts. With one, the queue must exist unless that is the first.
CLIENT = """
import pika, sys
channel = pika.BlockingConnection().channel()
channel.confirm_delivery()
print(channel.queue_declare("orders", durable=True, passive=sys.argv[1:] != ["first"]).method.message_count)
for body in sys.argv[1:]:
    channel.basic_publish("", "orders", body, pika.BasicProperties(delivery_mode=2))
"""
KILL = 'for it in /proc/[0-9]*; do [ "$(cat $it/comm)" != beam.smp ] || kill -KILL "${it#/proc/}"; done'


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--proffer", type=os.path.abspath, default=str(TARGET / "debug/proffer"), help="the CLI, beside the other programs")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    work = isolate(args.isolated, ["rabbitmq"])
    create_switch()
    serve_dns(SWITCH, work)
    with site(work, Path(args.proffer).parent, serve_images(SWITCH, work, {"docker.io/library/rabbitmq": "rabbitmq"})) as machines:

        def service(*words: object) -> str:
            return machines[0].run("proffer", "service", *words)

        def add(version: int) -> None:
            (work / "compose.yaml").write_text(f"services: {{broker: {{image: rabbitmq, restart: unless-stopped, environment: [VERSION={version}]}}}}")
            service("add", work / "compose.yaml", "--project=mq", "--wait", "--timeout=5m")

        def client(*messages: str) -> int:
            return int(service("exec", "mq/broker", "--", "python3", "-c", CLIENT, *messages))

        def task() -> str:
            return " ".join(it["id"] for it in json.loads(service("show", "--json", "mq/broker"))["tasks"])

        def crash() -> None:
            # The command ends with its container.
            with suppress(AssertionError):
                service("exec", "mq/broker", "--", "sh", "-c", KILL)

        def count_after(former: str) -> int:
            assert task() != former, "the instance was not replaced"
            return client()

        add(1)
        within(240, client, "first")
        events: dict[str, Callable[[], None]] = {"crash": crash, "update": lambda: add(2), "power cut": lambda: reboot(machines)}
        for sent, (name, event) in enumerate(events.items(), start=1):
            former = task()
            event()
            kept = within(240, count_after, former)
            assert kept == sent, f"{name}: {kept} of {sent} confirmed messages are left"
            print(f"{name}: the queue has its {sent} messages")
            client(name)


if __name__ == "__main__":
    main()
