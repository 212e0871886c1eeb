"""Measures how long 5 and 50 projects with a migration take to deploy at once, while another project's migration hangs. Requires root."""

import argparse
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))

import images  # noqa: E402
import sides  # noqa: E402
from harness import TARGET, isolate, run, serve_dns, serve_images, within  # noqa: E402

PROJECT = """
services:
  db: {image: probe, entrypoint: [sleep, "3600"], stop_grace_period: 0s}
  migrate: {image: probe, entrypoint: [sleep, "SECONDS"], depends_on: [db]}
  web: {image: probe, entrypoint: [sleep, "3600"], stop_grace_period: 0s, depends_on: {migrate: {condition: service_completed_successfully}}}
"""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--proffer", type=os.path.abspath, default=str(TARGET / "debug/proffer"), help="the CLI, beside the other programs")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    work = isolate(args.isolated, [])
    serve_dns("127.0.0.2", work)
    (mirror,) = serve_images("127.0.0.2", work, {"docker.io/library/probe": images.create(work, has_debian=False)["probe"]})
    for name, seconds in (("quick", "0"), ("hanging", "3600")):
        (work / f"{name}.yaml").write_text(PROJECT.replace("SECONDS", seconds))

    def for_each(names: list[str], *command: object) -> float:
        started = time.monotonic()
        with ThreadPoolExecutor(len(names)) as pool:
            list(pool.map(lambda name: run(args.proffer, "service", *command, name), names))
        return time.monotonic() - started

    with sides.proffer(args.proffer, work, mirror):
        # That of `proffer dev` has room for 16 networks.
        run(args.proffer, "cluster", "set", "network-pool", "10.64.0.0/10")
        command = [args.proffer, "service", "add", str(work / "hanging.yaml"), "--project=hanging"]
        hanging = subprocess.Popen(command, stderr=subprocess.DEVNULL)
        within(60, run, args.proffer, "job", "show", "hanging.migrate")
        for turn, count in enumerate([5, 50, 5, 50, 5]):
            names = [f"p{turn}-{number}" for number in range(count)]
            print(f"{count} projects: {for_each(names, 'add', work / 'quick.yaml', '--wait', '--project'):.1f} s")
            for_each(names, "remove", "--wait", "--recursive")
        assert hanging.poll() is None, "the migration has ended"
        hanging.kill()


if __name__ == "__main__":
    main()
