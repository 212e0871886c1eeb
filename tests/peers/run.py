"""Measures proffer beside Docker Swarm and Patroni, with the same machines, images, clients and faults. Requires root.

Each measurement gets a new cluster, and prints one JSON object. The last line has the medians and their ratios.
`cargo xtask bench peers` installs what it needs.
"""

import argparse
import json
import sys
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "compose"))

import database  # noqa: E402
import services  # noqa: E402
import sides  # noqa: E402
from harness import isolate, run, serve_dns, serve_images  # noqa: E402
from machines import SWITCH, create_switch  # noqa: E402

# Each side's way to start a cluster.
Sides = dict[str, Callable[[sides.Setup], Any]]
SERVICES: Sides = {"proffer": sides.proffer, "swarm": sides.swarm}


def databases(with_leader: bool) -> Sides:
    return {
        "proffer": partial(database.proffer, with_leader=with_leader),
        "patroni": partial(database.patroni, with_leader=with_leader, timing={}),
        "patroni-ttl-20": partial(database.patroni, with_leader=with_leader, timing=database.SHORTEST_TTL),
    }


PARTS: dict[str, tuple[Sides, Callable[[Any], services.Results]]] = {
    "deploy": (SERVICES, services.deploy),
    "update": (SERVICES, services.update),
    "power-cut": (SERVICES, partial(services.power_cut, of_leader=False)),
    "power-cut-leader": (SERVICES, partial(services.power_cut, of_leader=True)),
    "idle": (SERVICES, services.idle),
    "disturbance": (SERVICES, services.disturbance),
    "database": (databases(with_leader=False), database.power_cut),
    "database-leader": (databases(with_leader=True), database.power_cut),
    "database-disturbance": (databases(with_leader=True), database.disturbance),
}


def summary(by_side: dict[str, list[float]]) -> dict[str, object]:
    own = by_side.get("proffer")
    rows: dict[str, object] = {}
    for side, values in by_side.items():
        row = {"median": median(values), "min": min(values), "max": max(values)}
        if own and side != "proffer" and median(values):
            row["ratio"] = median(own) / median(values)
        rows[side] = {name: round(value, 3) for name, value in row.items()}
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask bench peers --", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS), metavar="PART", help=f"some of: {', '.join(PARTS)}")
    parser.add_argument("--sides", nargs="+", choices=SERVICES | databases(False), help="only these sides")
    parser.add_argument("--rounds", type=int, default=3, help="how often each part runs, in turn with the others (default: 3)")
    parser.add_argument("--programs", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not (sides.ENGINE / "usr/sbin/dockerd").exists():
        print("unpacking Docker", flush=True)
        run("sh", HERE.parent / "compose/conformance/engine.sh", sides.ENGINE)
    work = isolate(args.isolated, sides.IMAGES.values())
    create_switch()
    serve_dns(SWITCH, work)
    setup = sides.Setup(work, args.programs.resolve(), serve_images(SWITCH, work, sides.IMAGES))
    measured: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for number in range(args.rounds):
        for part in args.only:
            starts, measure = PARTS[part]
            # No side is always the first.
            for side in [it for it in starts if it in (args.sides or starts)][:: (-1) ** number]:
                with starts[side](setup) as cluster:
                    results = measure(cluster)
                print(json.dumps({"round": number + 1, "part": part, "side": side} | {name: round(value, 3) for name, value in results.items()}))
                for name, value in results.items():
                    measured[f"{part}: {name}"][side].append(value)
    print(json.dumps({"kernel": run("uname", "-r").strip(), "rounds": args.rounds, "summary": {name: summary(it) for name, it in measured.items()}}))


if __name__ == "__main__":
    main()
