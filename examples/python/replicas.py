"""A highly available scheduler: keeps N copies of a command running. Start it on several machines."""

import itertools
import sys

import proffer
from proffer.blocking import Scheduler


def run(masters: str, wanted: int, argv: list[str]) -> None:
    spec = proffer.command(argv, cpus=0.1, mem=32)
    with Scheduler.standby(masters, "replicas") as scheduler:
        # No two writes have the same revision, so task ids differ from those of all earlier instances.
        term = scheduler.put_state({"term": ""})
        ids = (f"replica-{term}-{n}" for n in itertools.count(1))
        suppressed = False

        def replicas() -> list[proffer.Task]:
            # An unreachable task is replaced too. If it returns, there is one too many.
            return sorted((t for t in scheduler.tasks.values() if t.state.is_active), key=lambda t: t.launch_id)

        for event in scheduler:
            if isinstance(event, proffer.Offers):
                for offer in event.offers:
                    count = min(offer.fits(spec), wanted - len(replicas()))
                    if count > 0:
                        scheduler.launch(offer, {next(ids): spec for _ in range(count)})
                    else:
                        scheduler.decline([offer])
            for surplus in replicas()[wanted:]:
                scheduler.kill(surplus.id)
            if suppressed != (len(replicas()) >= wanted):
                suppressed = not suppressed
                if suppressed:
                    scheduler.suppress()
                else:
                    scheduler.revive()


if __name__ == "__main__":
    if len(sys.argv) < 4:
        sys.exit("usage: replicas.py MASTER[,MASTER…] N COMMAND…")
    while True:
        try:
            run(sys.argv[1], int(sys.argv[2]), sys.argv[3:])
        except proffer.Fenced:
            print("another instance has taken over; standing by", file=sys.stderr)
