"""An account with a grant on `eng` can see, change and use nothing of `ads` through a service.

The variables ENG and ADS hold tokens with `framework:ROLE`; ADS may also run as the user `daemon`, and `ads/key` is a secret.
VIEWER has `viewer:ads`.
"""

import json

from common import SMALL, Account, until

admin, eng, ads, viewer = (Account(name) for name in ["ADMIN", "ENG", "ADS", "VIEWER"])
seen, watched = eng.events(), viewer.events()

uses_key = {"secrets": {"key": {"source": "ads/key"}}, "env": {"KEY": {"secret": "key"}, "PLAIN": "private"}}
ads.call(201, "POST", "/v2/apps", {**SMALL, **uses_key, "id": "/ads/web", "user": "daemon"})
container = {"name": "main", "exec": {"command": {"shell": SMALL["cmd"]}}, "resources": {"cpus": 0.01, "mem": 16}}
ads.call(201, "POST", "/v2/pods", {"id": "/ads/pod", "containers": [container]})
eng.call(201, "POST", "/v2/apps", {**SMALL, "id": "/eng/web"})
admin.deployed()
stuck = ads.call(201, "POST", "/v2/apps", {**SMALL, "id": "/ads/big", "cpus": 9999}).headers["Marathon-Deployment-Id"]
before = admin.get("/v2/groups/ads?embed=group.apps.tasks")
app = ads.get("/v2/apps/ads/web")["app"]
[task] = app["tasks"]
assert app["role"] == "ads" and app["env"]["PLAIN"] == "private"

for path in ["apps", "apps/*", "groups", "groups/apps", "pods", "pods/::status", "tasks", "queue", "deployments"]:
    assert "/ads" not in eng.call(200, "GET", f"/v2/{path}").text, path
for path in ["services", "deployments"]:
    assert "/ads" not in eng.call(200, "GET", f"/proffer/v1/{path}").text, path
assert "ads" not in eng.call(200, "GET", "/v2/tasks", Accept="text/plain").text

for status, method, path, body in [
    (404, "GET", "/v2/apps/ads/web", None),
    (404, "GET", "/v2/apps/ads/web/tasks", None),
    (404, "GET", "/v2/apps/ads/web/versions", None),
    (404, "GET", f"/v2/apps/ads/web/versions/{app['version']}", None),
    (404, "GET", "/v2/groups/ads", None),
    (404, "GET", "/v2/groups/ads/versions", None),
    (404, "GET", "/v2/pods/ads/pod::status", None),
    (404, "GET", "/proffer/v1/services/ads/web", None),
    (404, "GET", "/proffer/v1/services/ads/big::explain", None),
    (404, "GET", f"/proffer/v1/deployments/{stuck}", None),
    (403, "GET", "/proffer/v1/metrics", None),
    (403, "POST", "/v2/apps", {**SMALL, "id": "/ads/web"}),
    (403, "POST", "/v2/apps", {**SMALL, "id": "/ads/new"}),
    (403, "POST", "/v2/apps", {**SMALL, "id": "/top"}),
    (403, "PUT", "/v2/apps/ads/web", {"instances": 0}),
    (403, "PUT", "/v2/apps", [{"id": "/ads/web", "instances": 0}]),
    (404, "PATCH", "/v2/apps/ads/web", {"instances": 0}),
    (404, "POST", "/v2/apps/ads/web/restart", None),
    (404, "DELETE", "/v2/apps/ads/web", None),
    (404, "DELETE", f"/v2/apps/eng/web/tasks/{task['id']}", None),
    (200, "POST", "/v2/tasks/delete", {"ids": [task["id"]]}),
    (404, "DELETE", "/v2/pods/ads/pod", None),
    (404, "DELETE", f"/v2/deployments/{stuck}?force=true", None),
    (404, "DELETE", "/v2/queue/ads/big/delay", None),
    (404, "DELETE", "/v2/groups/ads?force=true", None),
    (403, "DELETE", "/v2/groups/?force=true", None),
    (403, "PUT", "/v2/groups?force=true", {"groups": []}),
    (403, "PUT", "/v2/groups?force=true", {"scaleBy": 0}),
    (403, "PUT", "/v2/groups?dryRun=true", {"groups": []}),
    (403, "PUT", "/v2/groups/eng", {"groups": [{"id": "sub", "dependencies": ["/ads"]}]}),
    (403, "PATCH", "/v2/groups/eng", {"enforceRole": False}),
    (403, "POST", "/proffer/v1/services", {"id": "/ads", "apps": [], "dependencies": ["/eng/web"]}),
    (403, "DELETE", "/v2/leader", None),
    (403, "PUT", "/v2/apps/eng/web", uses_key),
    (403, "PUT", "/v2/apps/eng/web", {"user": "daemon"}),
    (403, "PUT", "/v2/apps/eng/web", {"user": "root"}),
    (403, "PUT", "/v2/apps/eng/web", {"acceptedResourceRoles": ["slave_public"]}),
    (403, "PUT", "/v2/apps/eng/web", {"dependencies": ["/ads/web"]}),
    (422, "PUT", "/v2/apps/eng/web", {"role": "ads"}),
    (422, "PUT", "/v2/apps/eng/web", {"acceptedResourceRoles": ["ads"]}),
    (403, "POST", "/v2/pods", {"id": "/eng/pod", "containers": [{**container, "user": "daemon"}]}),
]:
    eng.call(status, method, path, body)
admin.call(422, "POST", "/v2/apps", {**SMALL, "id": "/web-ads"})

assert "env" not in viewer.get("/v2/apps/ads/web")["app"]
viewer.call(403, "POST", "/v2/apps/ads/web/restart")
viewer.call(403, "DELETE", "/v2/apps/ads/web/tasks")
viewer.call(403, "DELETE", f"/v2/deployments/{stuck}?force=true")
assert admin.get("/v2/groups/ads?embed=group.apps.tasks") == before

# Events arrive in order, so everything about `ads` would have come before this one.
eng.call(200, "DELETE", "/v2/apps/eng/web")
until("the end of /eng/web", lambda: any(event["eventType"] == "app_terminated_event" for event in seen))
assert "/ads" not in json.dumps(seen) and "ads_" not in json.dumps(seen)
until("the viewer's events", lambda: "/ads/big" in json.dumps(watched))
assert "private" not in json.dumps(watched)
admin.call(200, "DELETE", "/v2/groups/?force=true")
admin.deployed()
