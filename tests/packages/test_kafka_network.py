"""Kafka in a team's network serves that team's tasks, and is closed to another team's until a rule opens it."""

from cluster import Cluster, until

CONNECT = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2])), 3)"

with Cluster() as cluster:
    admin = cluster.env["PROFFER_TOKEN"]
    tokens = {team: cluster.json("auth", "token", "create", team, f"--grant=operator:{team}")["token"] for team in ("eng", "ops")}
    agents = [agent["hostname"] for agent in cluster.json("agent", "list")["agents"]]
    for team, token in tokens.items():
        cluster.env["PROFFER_TOKEN"] = token
        cluster.run("network", "create", "data", f"--role={team}")

    def reaches(team: str, network: str, agent: str, host: str, port: int) -> bool:
        cluster.env["PROFFER_TOKEN"] = tokens[team]
        place = (f"--role={team}", f"--network={network}", f"--constraint=hostname={agent}")
        done = cluster.call("run", *place, "--", "python3", "-c", CONNECT, host, str(port))
        assert done.returncode == 0 or "Traceback" in done.stderr, done.stderr
        return done.returncode == 0

    cluster.env["PROFFER_TOKEN"] = tokens["eng"]
    cluster.run("package", "install", "kafka", "--role=eng", "--network=data", "--yes", "--timeout=15m")
    name = cluster.json("package", "list")["packages"][0]["name"]
    cluster.run(name, "broker", "add", "0")
    cluster.run(name, "broker", "start", "0")
    cluster.run(name, "topic", "create", "orders")
    cluster.run(name, "topic", "produce", "orders", text="one\n")
    assert cluster.run(name, "topic", "consume", "orders", "--group=readers", "--count=1") == "one\n"
    host, number = cluster.addresses(name, "broker")[0].split(":")
    port = int(number)
    address = next(task["address"] for task in cluster.json("network", "show", "data")["tasks"] if "broker-0" in task["task_id"])

    for agent in agents:
        assert reaches("eng", "data", agent, host, port) and reaches("eng", "data", agent, address, port)
        for network in ("data", "bridge", "host"):
            for target in (host, address, "127.0.0.1"):
                assert not reaches("ops", network, agent, target, port), (agent, network, target)
    assert cluster.call("network", "allow", "eng/data", "--from=network:ops/data").returncode != 0
    assert cluster.call("run", "--role=eng", "--network=data", "--", "true").returncode != 0

    cluster.env["PROFFER_TOKEN"] = tokens["eng"]
    cluster.run("network", "allow", "data", "--from=network:ops/data", f"--ports={port}")
    until("the rule", lambda: all(reaches("ops", "data", agent, address, port) for agent in agents))
    assert not reaches("ops", "host", agents[0], address, port)
    cluster.env["PROFFER_TOKEN"] = admin
    cluster.run("package", "uninstall", "kafka.eng", "--yes", "--delete-data")
