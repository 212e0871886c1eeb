"""Drives services with the unmodified Marathon client from PyPI, which fails on any key or event that it does not know."""

import collections
import collections.abc
import threading
from typing import Any

from common import CA, SMALL, URL, Account, until
from marathon import MarathonApp, MarathonClient
from marathon.exceptions import ConflictError, MarathonHttpError, NotFoundError
from marathon.models.group import MarathonGroup

# The client still uses a name that Python 3.10 has removed.
collections.Iterable = collections.abc.Iterable

admin = Account("ADMIN")
client = MarathonClient(URL, auth_token=admin.token, verify=CA, timeout=60)
client.sse_session.headers["Authorization"] = f"token={admin.token}"
events: list[Any] = []
threading.Thread(target=lambda: events.extend(client.event_stream()), daemon=True).start()
until("the stream's first event", lambda: events)


def fails(kind: type[Exception], call: Any, *args: Any) -> Any:
    try:
        call(*args)
    except kind as error:
        return error
    raise AssertionError(f"{call.__name__}{args} did not raise {kind.__name__}")


def task_ids(app: str) -> set[str]:
    admin.deployed()
    return {task.id for task in client.list_tasks(app)}


assert client.ping() == b'"pong"'
assert client.get_info().leader == client.get_leader()["leader"]

check = {"protocol": "COMMAND", "command": {"value": "true"}, "intervalSeconds": 2, "timeoutSeconds": 1, "delaySeconds": 0}
web = MarathonApp(**SMALL, instances=2, labels={"tier": "front"}, env={"A": "1"}, health_checks=[check])
created = client.create_app("/shop/web", web)
assert created.id == "/shop/web" and len(created.deployments) == 1
fails(ConflictError, client.create_app, "/shop/web", web)
first = task_ids("/shop/web")
app = client.get_app("/shop/web")
assert (app.tasks_running, app.tasks_healthy, app.env) == (2, 2, {"A": "1"})
assert all(task.health_check_results[0].alive and task.started_at and len(task.ports) == 1 for task in app.tasks)
assert [app.id for app in client.list_apps(label="tier==front", embed_tasks=True, embed_readiness=True)] == ["/shop/web"]
assert client.list_apps(label="tier==back") == []
assert {endpoint.task_id for endpoint in client.list_endpoints()} == first
line = admin.call(200, "GET", "/v2/tasks", Accept="text/plain").text.rstrip("\n").split("\t")
assert line[0] == "shop_web" and 10000 <= int(line[1]) <= 20000 and len(line) == 4, line

# What GET returns can be written back, and restarts nothing.
client.update_app("/shop/web", client.get_app("/shop/web"))
client.scale_app("/shop/web", delta=1)
scaled = task_ids("/shop/web")
assert first < scaled and len(scaled) == 3
victim = min(first)
client.kill_given_tasks([victim], scale=True)
assert task_ids("/shop/web") == scaled - {victim}

client.update_app("/shop/web", MarathonApp(env={"A": "2"}))
upgraded = task_ids("/shop/web")
assert len(upgraded) == 2 and not upgraded & scaled
versions = client.list_versions("/shop/web")
assert client.get_version("/shop/web", versions[-1]).env == {"A": "1"}
client.rollback_app("/shop/web", versions[-1])
rolled = task_ids("/shop/web")
assert client.get_app("/shop/web").env == {"A": "1"}
assert client.kill_task("/shop/web", min(rolled)).id == min(rolled)
until("a replacement", lambda: len(task_ids("/shop/web") - rolled) == 1)

# An app that cannot fit stays in the queue and locks its id.
big = admin.call(201, "POST", "/v2/apps", {**SMALL, "id": "big", "cpus": 9999})
assert "cpus" in big.headers["Proffer-Warning"]
[waiting] = until("a refused offer", lambda: [it for it in client.list_queue(True) if it.last_unused_offers])
assert (waiting.app.id, waiting.count, waiting.last_unused_offers[0]["reason"]) == ("/big", 1, ["InsufficientCpus"])
why = admin.get("/proffer/v1/services/big/explain")
assert (why["cause"], why["ever"]) == ("NO_AGENT_FITS", False) and "cpus" in why["agents"][0]["short"][0], why
[deployment] = client.list_deployments()
assert deployment.id == big.headers["Marathon-Deployment-Id"] and deployment.affected_apps == ["/big"]
assert admin.call(409, "PUT", "/v2/apps/big", {"mem": 17}).json()["deployments"] == [{"id": deployment.id}]
client.reset_delay("/big")
client.delete_deployment(deployment.id)
admin.deployed()
fails(NotFoundError, client.get_app, "/big")
assert fails(MarathonHttpError, client.create_app, "/bad", MarathonApp(cmd="true", cpus=-1)).status_code == 422

members = [MarathonApp(id="db", **SMALL), MarathonApp(id="api", **SMALL, dependencies=["/crm/db"])]
steps = admin.call(200, "PUT", "/v2/groups/crm?dryRun=true", MarathonGroup(apps=members).to_json().encode()).json()["steps"]
assert [[action["app"] for action in step["actions"]] for step in steps[-2:]] == [["/crm/db"], ["/crm/api"]]
fails(NotFoundError, client.get_group, "crm")
version = client.create_group(MarathonGroup(id="crm", apps=members))["version"]
admin.deployed()
client.scale_group("crm", 1.5)
assert len(task_ids("/crm/db")) == 2
client.rollback_group("crm", version)
assert len(task_ids("/crm/db")) == 1
assert {"/crm", "/shop"} <= {group.id for group in client.list_groups()}

container = {"name": "main", "exec": {"command": {"shell": SMALL["cmd"]}}, "resources": {"cpus": 0.01, "mem": 16}}
pod = {"id": "/crm/pair", "containers": [{**container, "endpoints": [{"name": "http", "hostPort": 0}]}, {**container, "name": "side"}]}
admin.call(200, "HEAD", "/v2/pods")
admin.call(201, "POST", "/v2/pods", pod)
admin.call(400, "PUT", "/v2/pods/other", pod)
admin.deployed()
status = admin.get("/v2/pods/crm/pair::status")
[instance] = status["instances"]
assert status["status"] == "STABLE" and [it["name"] for it in instance["containers"]] == ["main", "side"], status
assert instance["containers"][0]["endpoints"][0]["allocatedHostPort"] > 0
admin.call(404, "GET", "/v2/apps/crm/pair")

# A dump restores everything.
dump = admin.call(200, "GET", "/v2/groups").content
before = admin.get("/proffer/v1/services")["services"]
admin.call(202, "DELETE", "/v2/pods/crm/pair")
admin.deployed()
client.delete_group("crm")
client.delete_app("/shop/web")
admin.deployed()
assert client.list_apps() == [] and client.list_tasks() == []
assert admin.call(200, "POST", "/proffer/v1/services", dump).json()["created"] == [service["id"] for service in before]
admin.deployed()
kept = task_ids("/shop/web")

for status_code, body, path in [
    (400, b'{"id": "x",', None),
    (422, {**SMALL, "id": "<b>x</b>"}, "/id"),
    (422, {**SMALL, "id": "x", "instances": 1_000_000}, "/instances"),
    (422, {**SMALL, "id": "x", "dependencies": ["/x"]}, "/dependencies"),
    (422, {**SMALL, "id": "x", "healthChecks": [{"portIndex": 7}]}, "/healthChecks(0)/portIndex"),
]:
    details = admin.call(status_code, "POST", "/v2/apps", body).json()["details"]
    assert path is None or details[0]["path"].startswith(path), details
saved = b'\xef\xbb\xbf{\r\n// as saved by an editor\r\n"id": "typo", "cmd": "true", "instances": "0", "memory": 32}\r\n'
assert "memory" in admin.call(201, "POST", "/v2/apps", saved).headers["Proffer-Warning"]
labels = {"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "a.example\nbackend evil"}
warning = admin.call(201, "POST", "/v2/apps", {**SMALL, "id": "evil", "instances": 0, "labels": labels}).headers["Proffer-Warning"]
assert "/labels/HAPROXY_0_VHOST" in warning
assert task_ids("/shop/web") == kept

admin.call(200, "DELETE", "/v2/groups/?force=true")
admin.deployed()
expected = {
    "api_post_event", "status_update_event", "instance_changed_event", "health_status_changed_event", "add_health_check_event",
    "deployment_info", "deployment_step_success", "deployment_success", "deployment_failed", "group_change_success",
    "app_terminated_event", "pod_created_event", "pod_deleted_event",
}
until(f"the events {expected}", lambda: expected <= {event.event_type for event in events})
