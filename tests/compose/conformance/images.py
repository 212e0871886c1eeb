"""The images that both sides get. Their entrypoint is probe.sh."""

import json
import shutil
import tarfile
from io import BytesIO
from pathlib import Path

from harness import IMAGES, run

HERE = Path(__file__).resolve().parent
PASSWD = "root::0:0::/root:/bin/sh\napp:x:999:999::/home/app:/bin/sh\n"
GROUP = "root:x:0:\napp:x:999:\nextra:x:555:\nmember:x:556:app\n"
ENTRYPOINT = {"Entrypoint": ["/probe"]}
CONFIGURED = {
    "User": "app",
    "Env": ["FROM_IMAGE=image"],
    "Cmd": ["arguments", "ids"],
    "WorkingDir": "/owned",
    "StopSignal": "SIGQUIT",
    "Volumes": {"/tmp": {}, "/owned": {}},
}


def add(layer: tarfile.TarFile, path: str, mode: int, content: bytes | None = None, owner: int = 0, link: str = "") -> None:
    entry = tarfile.TarInfo(path)
    entry.mode, entry.uid, entry.gid, entry.size, entry.linkname = mode, owner, owner, len(content or b""), link
    entry.type = tarfile.SYMTYPE if link else tarfile.DIRTYPE if content is None else tarfile.REGTYPE
    layer.addfile(entry, BytesIO(content or b""))


def write_busybox(path: Path) -> None:
    program = shutil.which("busybox")
    assert program, "the images need a static BusyBox: apt-get install busybox-static"
    with tarfile.open(path, "w") as layer:
        for directory in ("bin", "etc", "mnt", "opt", "root", "run", "setuid", "srv"):
            add(layer, directory, 0o755)
        add(layer, "tmp", 0o1777)
        add(layer, "owned", 0o750, owner=999)
        for seed in ("owned", "opt", "srv"):
            add(layer, f"{seed}/seed", 0o640, b"seed", owner=999)
        add(layer, "etc/passwd", 0o644, PASSWD.encode())
        add(layer, "etc/group", 0o644, GROUP.encode())
        # Root has no password, and BusyBox accepts that only on these terminals.
        add(layer, "etc/securetty", 0o644, b"none\n")
        add(layer, "bin/busybox", 0o755, Path(program).read_bytes())
        add(layer, "setuid/busybox", 0o4755, Path(program).read_bytes())
        for applet in sorted(set(run(program, "--list").split()) - {"busybox"}):
            add(layer, f"bin/{applet}", 0o777, link="busybox")
        add(layer, "bin/printenv", 0o755, b'#!/bin/sh\nenv | sed -n "s/^$1=/set:/p"\n')


def create(work: Path, has_debian: bool) -> dict[str, str]:
    """Returns the directory of each image."""
    configs = {"probe": ENTRYPOINT, "configured": ENTRYPOINT | CONFIGURED} | ({"sudo": ENTRYPOINT} if has_debian else {})
    for name, config in configs.items():
        directory = work / "images" / name
        directory.mkdir(parents=True)
        (directory / "config.json").write_text(json.dumps(config))
        if name == "sudo":
            for layer in (IMAGES / name).glob("*.tar"):
                shutil.copy(layer, directory)
        else:
            write_busybox(directory / "base.tar")
        with tarfile.open(directory / "probe.tar", "w") as layer:
            add(layer, "probe", 0o755, (HERE / "probe.sh").read_bytes())
    return {name: str(work / "images" / name) for name in configs}
