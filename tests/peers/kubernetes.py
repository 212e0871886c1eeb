"""Measures Kubernetes' control plane for `cargo xtask bench control-plane`: kubernetes.py NODES PODS.

etcd, kube-apiserver and kube-scheduler must be on PATH. Nodes are API objects only, and a pod counts when it is bound, which is
less work than proffer's path from Accept to an acknowledged RUNNING. The scheduler's rate limit is lifted. Everything listens on
loopback and is removed at the end. Prints one JSON object.
"""

import http.client
import json
import os
import secrets
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

CLIENTS = 16
LIMIT_S = 400
TOKEN = secrets.token_hex(16)


def free_ports(count: int) -> list[int]:
    probes = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [probe.getsockname()[1] for probe in probes]
    for probe in probes:
        probe.close()
    return ports


def connect(port: int) -> http.client.HTTPSConnection:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # The daemons have just created their own certificates.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=60)


def call(to: http.client.HTTPSConnection, path: str, body: object = None) -> str:
    headers = {"authorization": f"Bearer {TOKEN}", "content-type": "application/json"}
    to.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
    response = to.getresponse()
    text = response.read().decode()
    if response.status >= 300:
        raise OSError(f"{path}: {response.status} {text[:200]}")
    return text


class ControlPlane:
    def __init__(self, work: Path) -> None:
        self.work = work
        self.daemons: list[subprocess.Popen[bytes]] = []
        self.api, self.scheduler, self.etcd, self.etcd_peer = free_ports(4)

    def spawn(self, name: str, *flags: str) -> None:
        with open(self.work / f"{name}.log", "w") as log:
            self.daemons.append(subprocess.Popen([name, *flags], stdout=log, stderr=log))

    def start(self) -> None:
        work = self.work
        subprocess.run(["openssl", "genrsa", "-out", work / "key", "2048"], check=True, capture_output=True)
        (work / "tokens").write_text(f"{TOKEN},peer,1,system:masters\n")
        cluster = {"server": f"https://127.0.0.1:{self.api}", "insecure-skip-tls-verify": True}
        kubeconfig = {
            "apiVersion": "v1", "kind": "Config", "current-context": "peer",
            "clusters": [{"name": "peer", "cluster": cluster}],
            "users": [{"name": "peer", "user": {"token": TOKEN}}],
            "contexts": [{"name": "peer", "context": {"cluster": "peer", "user": "peer"}}],
        }
        (work / "kubeconfig").write_text(json.dumps(kubeconfig))
        scheduler = {
            "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
            "leaderElection": {"leaderElect": False},
            "clientConnection": {"kubeconfig": str(work / "kubeconfig"), "qps": 5000, "burst": 5000},
        }
        (work / "scheduler").write_text(json.dumps(scheduler))
        etcd, peer = f"http://127.0.0.1:{self.etcd}", f"http://127.0.0.1:{self.etcd_peer}"
        self.spawn(
            "etcd", f"--data-dir={work}/etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}",
        )
        self.spawn(
            "kube-apiserver", f"--etcd-servers={etcd}", f"--cert-dir={work}/certs", "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", f"--secure-port={self.api}",
            f"--token-auth-file={work}/tokens", "--service-account-issuer=peer", f"--service-account-key-file={work}/key",
            f"--service-account-signing-key-file={work}/key", "--service-cluster-ip-range=192.0.2.0/24",
            "--disable-admission-plugins=ServiceAccount,TaintNodesByCondition",
        )
        self.until("the API server", lambda: call(connect(self.api), "/api/v1/namespaces/default"))
        self.spawn(
            "kube-scheduler", f"--config={work}/scheduler", "--bind-address=127.0.0.1", f"--secure-port={self.scheduler}",
            "--authorization-always-allow-paths=/metrics", "--authentication-skip-lookup",
        )
        self.until("the scheduler", lambda: self.bound() == 0)

    def stop(self) -> None:
        for daemon in self.daemons:
            daemon.kill()
            daemon.wait()

    def until(self, what: str, is_done: Callable[[], object]) -> None:
        deadline = time.monotonic() + LIMIT_S
        while time.monotonic() < deadline and all(daemon.poll() is None for daemon in self.daemons):
            try:
                if is_done():
                    return
            except OSError:
                pass
            time.sleep(0.5)
        sys.exit(f"gave up waiting for {what}:\n" + "".join(log.read_text()[-400:] for log in self.work.glob("*.log")))

    def create(self, path: str, objects: list[object]) -> None:
        def share(first: int) -> None:
            to = connect(self.api)
            for body in objects[first::CLIENTS]:
                call(to, path, body)

        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(share, range(CLIENTS)))

    def bound(self) -> int:
        lines = call(connect(self.scheduler), "/metrics").splitlines()
        attempts = (line for line in lines if line.startswith("scheduler_schedule_attempts_total"))
        return sum(int(float(line.split()[-1])) for line in attempts if 'result="scheduled"' in line)

    def cpu_s(self) -> float:
        stats = (Path(f"/proc/{daemon.pid}/stat").read_text().rsplit(")", 1)[1].split() for daemon in self.daemons)
        return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")

    def rss_kib(self) -> int:
        pages = sum(int(Path(f"/proc/{daemon.pid}/statm").read_text().split()[1]) for daemon in self.daemons)
        return pages * os.sysconf("SC_PAGESIZE") >> 10


def measure(plane: ControlPlane, nodes: int, pods: int) -> dict[str, object]:
    room = {"cpu": "32", "memory": "128Gi", "pods": "110"}
    status = {"capacity": room, "allocatable": room}
    plane.create("/api/v1/nodes", [{"metadata": {"name": f"n{n}"}, "status": status} for n in range(nodes)])
    spec = {"containers": [{"name": "c", "image": "none", "resources": {"requests": {"cpu": "500m", "memory": "1Gi"}}}]}
    cpu_s, rss_kib, begun = plane.cpu_s(), plane.rss_kib(), time.monotonic()
    plane.create("/api/v1/namespaces/default/pods", [{"metadata": {"name": f"p{n}"}, "spec": spec} for n in range(pods)])
    plane.until("bound pods", lambda: plane.bound() >= pods)
    return {
        "version": json.loads(call(connect(plane.api), "/version"))["gitVersion"],
        "nodes": nodes,
        "pods": pods,
        "per_s": round(pods / (time.monotonic() - begun)),
        "per_cpu_s": round(pods / (plane.cpu_s() - cpu_s)),
        "mib": plane.rss_kib() >> 10,
        "kib_per_pod": round((plane.rss_kib() - rss_kib) / pods, 1),
    }


def main() -> None:
    nodes, pods = map(int, sys.argv[1:])
    with tempfile.TemporaryDirectory(prefix="proffer-peer-") as work:
        plane = ControlPlane(Path(work))
        try:
            plane.start()
            print(json.dumps(measure(plane, nodes, pods)))
        finally:
            plane.stop()


if __name__ == "__main__":
    main()
