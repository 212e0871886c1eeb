"""Calls every route of the REST interface with a client that was generated from its description.

    every_route.py MASTER DIRECTORY_OF_THE_CLIENT FRAMEWORK TASK AGENT

The task must have a file `note` in its sandbox and print something. It is ended, and then its framework.
"""

import importlib
import inspect
import pkgutil
import sys
import time
from typing import Any

# The routes of roles, volumes, reservations and networks in the order of their calls, with their bodies.
STORAGE: dict[str, dict[str, Any]] = {
    "set_role": {"weight": 2.5, "limit": "gpus:0"},
    "add_reservation": {"role": "db", "resources": "cpus:0.5"},
    "list_reservations": {},
    "remove_reservation": {"role": "db"},
    "create_volume": {"name": "db/one", "size_bytes": 1 << 20},
    "grow_volume": {"size_bytes": 2 << 20},
    "get_volume": {},
    "list_volumes": {},
    "adopt_volume": {},
    "cancel_volume_move": {},
    "destroy_volume": {},
    "set_setting": {"name": "network-encryption", "value": "true"},
    "create_network": {"name": "shop", "roles": "db", "subnet": "10.64.0.0/24"},
    "allow_network": {"from_": "nodes", "ports": "80"},
    "get_network": {},
    "check_network": {},
    "deny_network": {"from_": "nodes"},
    "remove_network": {},
    "rotate_network_keys": {},
}


def call(name: str, client: Any, **given: Any) -> Any:
    route = importlib.import_module(f"proffer_rest.api.default.{name}").sync_detailed
    # A master is busy while the agent reconnects, as it may after a change of the networks.
    while (answer := route(client=client, **given)).status_code == 429:
        time.sleep(0.1)
    return answer


def main() -> None:
    master, directory, framework, task, agent = sys.argv[1:]
    sys.path.insert(0, directory)
    client = importlib.import_module("proffer_rest.client").Client(base_url=f"http://{master}")
    routes = importlib.import_module("proffer_rest.api.default")
    names = [module.name for module in pkgutil.iter_modules(routes.__path__)]
    # What ends something comes last.
    # A volume and a reservation come first, while the agent is in service.
    order = list(STORAGE)
    names.sort(key=lambda name: (name.startswith("teardown"), name.startswith("kill"), name))
    names.sort(key=lambda name: order.index(name) if name in order else len(order))
    # Networks and their encryption make the agent reconnect, which would disturb the other routes.
    names.sort(key=lambda name: name in order[order.index("set_setting") :])
    known = {"framework": framework, "task": task, "agent": agent, "volume": "db/one", "role": "eng/web"}
    known["network"] = "shop"
    has_volumes = "persistent_volumes" in call("get_agent", client, agent=agent).parsed.features
    for name in names:
        module = importlib.import_module(f"proffer_rest.api.default.{name}")
        wanted = inspect.signature(module.sync_detailed).parameters
        given: dict[str, Any] = {key: value for key, value in known.items() if key in wanted}
        if name.startswith("list_"):
            # As filters these are optional: not every list takes them.
            given = {key: value for key, value in given.items() if name in ("list_tasks", "list_files")}
        if name == "read_file":
            given["path"] = "note"
        if name == "run_task":
            models = importlib.import_module("proffer_rest.models")
            given["body"] = models.NewTask(command=["true"], name="ran")
        elif name == "scale_cluster":
            given["body"] = module.ScaleClusterBody(agents=2)
        elif "body" in wanted:
            kind = [part for part in dir(module) if part.endswith("Body")][0]
            given["body"] = getattr(module, kind)(**STORAGE.get(name, {}))
        answer = call(name, client, **given)
        if name in ("adopt_volume", "cancel_volume_move") or (name.endswith("_volume") and not has_volumes):
            # The volume is neither unclaimed nor moving, or the agent has none.
            assert answer.status_code in (404, 409) and answer.parsed.reason, answer
            continue
        if name == "scale_cluster":
            assert answer.status_code == 409 and b"NO_PROVIDER" in answer.content, answer
            continue
        if name == "remove_agent":
            # It is there, so it is not gone.
            assert answer.status_code == 409 and b"AGENT_CONNECTED" in answer.content, answer
            continue
        if answer.status_code != 200 or answer.parsed is None:
            raise SystemExit(f"{name}: {answer.status_code} {answer.content[:500]!r}")
        check(name, answer.parsed, task)
    print(len(names))


def check(name: str, parsed: Any, task: str) -> None:
    """Looks at a few answers more closely."""
    if name == "run_task":
        assert parsed.task_id == "ran", parsed
    elif name == "get_task":
        assert parsed.task_id == task and parsed.state == "RUNNING", parsed
    elif name == "list_tasks":
        assert [one.task_id for one in parsed.tasks] == [task], parsed
    elif name == "list_files":
        assert "note" in [one.name for one in parsed.files], parsed
    elif name == "read_file":
        assert parsed.payload.read() == b"written\n", parsed
    elif name == "read_output":
        assert parsed.payload.read() == b"printed\n", parsed
    elif name == "get_role":
        assert (parsed.name, parsed.weight, parsed.limit.gpus) == ("eng/web", 2.5, 0), parsed
    elif name == "get_volume":
        assert parsed.name == "db/one" and parsed.size_bytes == 2 << 20, parsed
    elif name == "get_network":
        assert [(rule.from_, rule.ports) for rule in parsed.allow] == [("nodes", "80/tcp")], parsed
    elif name == "list_reservations":
        assert [(one.role, one.reserved.cpus) for one in parsed.reservations] == [("db", 0.5)], parsed
    elif name == "list_events":
        assert parsed.events[0].kind == "CLUSTER_FORMED", parsed


if __name__ == "__main__":
    main()
