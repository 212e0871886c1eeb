"""Emulated machines, on a network that has only them and the test."""

import ctypes
import hashlib
import re
import shlex
import shutil
import socket
import subprocess
import time
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import TypeVar

HERE = Path(__file__).parent
ADDRESSES = {f"host-{number}": f"192.168.77.{number}" for number in (1, 2, 3)}
# The test's own addresses. Firewalls know the first as an administrator's.
WORKSTATION, VISITOR = "192.168.77.254", "192.168.77.253"
SHELL_PORT = 23
# Each machine forwards this to the workstation, because agents pull without TLS only from loopback.
REGISTRY = "127.0.0.1:5000"
LIMIT_SECONDS = 900
CLONE_NEWNET, CLONE_NEWNS = 0x40000000, 0x20000
# The Cortex-A72 has no pointer authentication, and Westmere has no AVX. Both are slow to emulate.
QEMU = {
    "amd64": ("qemu-system-x86_64 -M pc -cpu Westmere,+rdrand", "console=ttyS0 tsc=reliable no_timer_check"),
    "arm64": ("qemu-system-aarch64 -M virt -cpu cortex-a72", "console=ttyAMA0"),
}
# With random addresses, QEMU translates the libraries again for every process.
KERNEL_FLAGS = "quiet panic=-1 norandmaps mitigations=off init_on_alloc=0 cryptomgr.notests net.ifnames=0"
# The clocks of x86-64 machines run this much slower, or emulation alone would trip the daemons' timeouts.
SLOWDOWN = 3
DATA_DISK = "virtio-blk-pci,drive=data,serial=data,addr=9"
T = TypeVar("T")


class Failed(Exception):
    pass


def check(condition: object, message: object) -> None:
    if not condition:
        raise Failed(message)


def until(what: str, attempt: Callable[[], T]) -> T:
    """Repeats an attempt until it raises no error."""
    began = reported = time.monotonic()
    while True:
        try:
            return attempt()
        except (Failed, OSError) as error:
            check(time.monotonic() < began + LIMIT_SECONDS, f"timed out waiting for {what}: {error}")
            if time.monotonic() > reported + 120:
                reported = time.monotonic()
                print(f"         still waiting for {what}: {str(error).strip()[-300:]}")
        time.sleep(3)


def local(*words: object, stdin: str = "", env: dict[str, str] | None = None) -> str:
    """Runs a command outside the machines."""
    command = [str(word) for word in words]
    done = subprocess.run(command, input=stdin, env=env, capture_output=True, text=True, errors="replace")
    check(done.returncode == 0, f"{shlex.join(command)}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def hosts_file(addresses: dict[str, str]) -> str:
    return "127.0.0.1 localhost\n" + "".join(f"{address} {name}.example {name}\n" for name, address in addresses.items())


def enter_private_network(dir: Path) -> None:
    """Must precede all threads, because it moves only the calling one."""
    check(ctypes.CDLL(None).unshare(CLONE_NEWNET | CLONE_NEWNS) == 0, "cannot create namespaces: run this as root")
    # The client follows the masters' advertised names.
    (dir / "hosts").write_text(hosts_file(ADDRESSES))
    local("mount", "--make-rprivate", "/")
    local("mount", "--no-mtab", "--bind", dir / "hosts", "/etc/hosts")
    lines = ["link set lo up", "link add proffer-lan address 52:54:00:00:00:fe up type bridge"]
    lines += [f"address add {address}/24 dev proffer-lan" for address in (WORKSTATION, VISITOR)]
    for name in ADDRESSES:
        lines += [f"tuntap add proffer-{name} mode tap", f"link set proffer-{name} master proffer-lan up"]
    local("ip", "-batch", "-", stdin="\n".join(lines))


class Debian:
    """A clean system, which is created once."""

    def __init__(self, work: Path, architecture: str) -> None:
        script = HERE / "debian.sh"
        self.architecture = architecture
        self.dir = work / f"debian-{architecture}-{hashlib.sha256(script.read_bytes()).hexdigest()[:12]}"
        if (self.dir / "complete").exists():
            return
        print(f"creating a Debian 13 for {architecture}")
        shutil.rmtree(self.dir, ignore_errors=True)
        self.dir.mkdir()
        local("unshare", "--mount-proc", "--pid", "--fork", "--kill-child", "sh", script, architecture, self.dir)
        (self.dir / "complete").touch()

    def pack_initramfs(self, to: Path, files: dict[str, str]) -> None:
        tree = to / "tree"
        shutil.copytree(self.dir / "initramfs", tree)
        shutil.copy(HERE / "init.sh", tree / "init")
        for name, text in files.items():
            path = tree / "files/etc" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text + "\n")
        local("sh", "-ec", 'cd "$0"; chmod -R a+rX .; find . | busybox cpio -o -H newc >../initrd', tree)
        shutil.rmtree(tree)

    def qemu(self, dir: Path) -> list[str]:
        program, flags = QEMU[self.architecture]
        if self.architecture == "amd64":
            # The machine reads the host's time stamp counter, and is told a higher frequency.
            # Its tick must be periodic, because one-shot timers would keep firing early.
            khz = float(re.findall(r"bogomips\s*: (\S+)", Path("/proc/cpuinfo").read_text())[0]) * 500
            flags += f" tsc_early_khz={khz * SLOWDOWN:.0f} nohz=off highres=off systemd.clock_usec={slow_time() * 1e6:.0f}"
        return [
            *f"{program} -accel tcg -m 2048 -nodefaults -no-user-config -display none -no-reboot".split(),
            *("-kernel", f"{self.dir}/vmlinuz", "-initrd", f"{dir}/initrd"),
            *("-append", f"{flags} {KERNEL_FLAGS}"),
            *("-chardev", f"file,id=console,path={dir}/console.log,append=on", "-serial", "chardev:console"),
            *drive(dir, "root"),
            *("-device", "virtio-blk-pci,drive=root", "-device", "virtio-rng-pci"),
        ]


@cache
def first_boot() -> float:
    return time.time()


def slow_time() -> float:
    return first_boot() + (time.time() - first_boot()) / SLOWDOWN


def drive(dir: Path, name: str) -> list[str]:
    # The host's page cache stands for the medium: it survives QEMU, so the host need not flush.
    return ["-drive", f"id={name},file={dir}/{name}.img,format=raw,if=none,cache=unsafe"]


def configuration(name: str, firewall: str) -> dict[str, str]:
    """The machine's files in /etc."""

    def socat(listen: str, to: str) -> str:
        return f"[Service]\nExecStart=socat TCP-LISTEN:{listen},fork,reuseaddr {to}\n[Install]\nWantedBy=multi-user.target"

    return {
        "hostname": name,
        # As Debian's installer writes it.
        "hosts": hosts_file({**ADDRESSES, name: "127.0.1.1"}),
        "resolv.conf": f"nameserver {WORKSTATION}",
        "fstab": "/dev/vda / ext4 defaults 0 0\n"
        "/dev/disk/by-id/virtio-data /var/lib/proffer ext4 nofail,x-systemd.device-timeout=30min 0 2",
        "nftables.conf": firewall,
        "apt/sources.list": "deb [trusted=yes] copy:/srv/mirror ./",
        "systemd/network/eth0.network": f"[Match]\nName=eth0\n[Network]\nAddress={ADDRESSES[name]}/24\nGateway={WORKSTATION}",
        "systemd/system/test-shell.service": socat(f"{SHELL_PORT},range={WORKSTATION}/32", "EXEC:bash,nofork,stderr"),
        "systemd/system/test-registry.service": socat("5000,bind=127.0.0.1", f"TCP:{WORKSTATION}:80"),
    }


class Machine:
    def __init__(self, name: str, debian: Debian, dir: Path, firewall: str) -> None:
        self.name, self.address, self.debian, self.dir = name, ADDRESSES[name], debian, dir / name
        self.process: subprocess.Popen[bytes] | None = None
        self.dir.mkdir()
        debian.pack_initramfs(self.dir, configuration(name, firewall))
        local("cp", "--sparse=always", debian.dir / "root.img", self.dir)
        local("mke2fs", "-q", "-t", "ext4", self.dir / "data.img", "16G")

    def power_on(self, with_data_disk: bool = True) -> None:
        command = [*self.debian.qemu(self.dir), *drive(self.dir, "data"), "-monitor", "stdio"]
        command += ["-netdev", f"tap,id=lan,ifname=proffer-{self.name},script=no,downscript=no"]
        command += ["-device", f"virtio-net-pci,netdev=lan,romfile=,mac=52:54:00:00:00:0{self.name[-1]}"]
        command += ["-device", DATA_DISK] if with_data_disk else []
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, bufsize=0)

    def attach_data_disk(self) -> None:
        assert self.process and self.process.stdin
        self.process.stdin.write(f"device_add {DATA_DISK}\n".encode())

    def is_on(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def await_shell(self) -> None:
        until(f"{self.name} to boot", lambda: self.is_on() and self.run("true"))
        check(self.is_on(), f"{self.name} did not boot: see {self.dir}/console.log")
        if self.debian.architecture == "amd64":
            # In place of NTP.
            self.run(f"date --set @{slow_time():.2f}")

    def shut_down(self) -> None:
        """Runs `reboot`. QEMU exits at the reset, so that the disks can be examined before `power_on`."""
        self.run("(sleep 1; reboot) >/dev/null 2>&1 3>&- &")
        until(f"{self.name} to shut down", lambda: check(not self.is_on(), "it still runs"))

    def run(self, script: str) -> str:
        """Returns the standard output of a script that must succeed. It runs as root."""
        line = f"export HOME=/root; cd; {{ errors=$(bash -ec {shlex.quote(script)} 2>&1 >&3 3>&- </dev/null); }} 3>&1"
        with socket.create_connection((self.address, SHELL_PORT), timeout=10) as shell:
            shell.settimeout(LIMIT_SECONDS)
            shell.sendall(f'{line}; printf "\\0%s\\0%s" $? "$errors"; exit\n'.encode())
            output, *rest = shell.makefile(errors="replace").read().rsplit("\0", 2)
        check(rest[:1] == ["0"], f"{self.name}# {script}\n{output}exit code {': '.join(rest)}")
        return output

    def write(self, path: str, text: str) -> None:
        self.run(f"printf %s {shlex.quote(text)} >{path}")


def cut_power(machines: list[Machine]) -> None:
    """Whatever their kernels have not written to the disks is lost."""
    processes = [machine.process for machine in machines if machine.process]
    for process in processes:
        process.kill()
    for process in processes:
        process.wait()
