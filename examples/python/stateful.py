"""Runs a command on a reservation and a persistent volume, which `create` makes, `run` reuses and `destroy` removes."""

import sys

import proffer
from proffer.blocking import Scheduler

VOLUME_MIB = 16


def plan_for(offer: proffer.Offer, verb: str, volume: str, argv: list[str]) -> proffer.Plan | None:
    spec = proffer.command(argv, cpus=0.1, mem=32, volumes={"data": volume})
    plan, labels = proffer.Plan(offer), {"volume": volume}
    if verb == "create" and offer.fits(proffer.command(argv, cpus=0.1, mem=32, disk=VOLUME_MIB)):
        reserved = plan.reserve(spec.resources, labels)
        plan.create_volume(volume, VOLUME_MIB)
        plan.launch("task", spec, reserved)
    elif verb == "create" or volume not in offer.volumes or not offer.reserved(labels):
        return None
    elif verb == "run":
        plan.launch("task", spec, offer.reserved(labels))
    else:
        plan.destroy_volume(volume)
        plan.unreserve(offer.reserved(labels))
    return plan


def run(scheduler: Scheduler, verb: str, volume: str, argv: list[str]) -> str | None:
    """Returns what went wrong."""
    for event in scheduler:
        if isinstance(event, proffer.Offers):
            for offer in event.offers:
                plan = None if scheduler.tasks else plan_for(offer, verb, volume, argv)
                if plan is None:
                    scheduler.decline([offer])
                elif refused := scheduler.accept(plan):
                    if refused.reason != "INVALID_OFFER":
                        return str(refused)
                elif verb == "destroy":
                    return None
        elif isinstance(event, proffer.Update) and event.task.state.is_terminal:
            state = event.task.state
            return None if state is proffer.TaskState.FINISHED else f"{state.name} {event.task.status.message}"
    return "the scheduler was closed"


if __name__ == "__main__":
    if len(sys.argv) < 4 or sys.argv[2] not in ("create", "run", "destroy"):
        sys.exit("usage: stateful.py MASTER[,MASTER…] create|run|destroy ROLE/NAME [COMMAND…]")
    options = proffer.Options(roles=[sys.argv[3].rpartition("/")[0]])
    with Scheduler.connect(sys.argv[1], "stateful", options) as connected:
        try:
            sys.exit(run(connected, sys.argv[2], sys.argv[3], sys.argv[4:]))
        finally:
            connected.teardown()
