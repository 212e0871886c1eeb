//! Packages on a real cluster, with pods that are shell scripts.

use std::fs;

use proffer_client::AdminClient;
use proffer_client::credentials::Credentials;
use proffer_client::volumes::VolumeFilter;
use proffer_tests::cluster::{is_root, until};
use serde_json::{Value, json};

use super::{Api, Services};
use crate::access::Secured;
use crate::volumes::web::{form, page, submit};
use crate::{LIMIT, good, volumes};

const PACKAGES: &str = "/proffer/v1/packages";
const NOTES: &str = "/proffer/v1/packages/notes";

/// The pods and their hooks append to `log` in the volume. `after_ready` fails once in each task.
const PLAN: &str = r#"
phases = ["node:serial"]
generate = { cluster = "id", admin = "password" }

[pod.node]
count = "{{nodes}}"
cpus = 0.1
mem = "{{mem}}"
user = "{{user}}"
argv = ["sh", "run.sh", "{{motto}}"]
env = { PASSWORD = "{{secret.admin}}" }
ports = ["peer"]
volume = { path = "data", size = "{{disk}}" }
files = { "run.sh" = "files/run.sh" }
once = ["sh", "-c", "echo $POD_NAME >> data/log; printf %s \"$0\" > data/once", "{{motto}}"]
ready = { command = ["test", "-e", "up"], every = 0.1 }
after_ready = { command = ["sh", "-c", "test -e tried || { touch tried; exit 1; }; touch data/ready"] }
before_stop = { command = ["sh", "-c", "echo stop >> data/log"] }
stop = { grace = 1 }

[endpoints]
peer = { pod = "node", port = "peer", scheme = "tcp" }
"#;

const SCRIPT: &str = r#"
[ "$1" = broken ] && exit 3
printf %s "$1" > data/argument
printf %s '{{motto}}' > data/file
printf %s "$PASSWORD" > data/password
printf %s '{{#pods.node}}{{ports.peer}} {{/pods.node}}' > data/peers
echo start >> data/log
touch up
exec sleep 3600
"#;

fn install(options: Value) -> Value {
    let config = json!({"type": "object", "properties": {
        "nodes": {"type": "integer", "default": 1},
        "mem": {"type": "integer", "default": 32},
        "disk": {"type": "integer", "default": 8},
        "motto": {"type": "string", "default": "hello"},
        "user": {"type": "string", "default": ""},
    }});
    let package = json!({
        "package.json": json!({"name": "notes", "version": "1"}).to_string(),
        "config.json": config.to_string(),
        "plan.toml": PLAN,
        "files/run.sh": SCRIPT,
    });
    json!({"package": package, "options": options})
}

async fn detail(services: &Services, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    until(what, LIMIT, async || Some(services.api.get(NOTES).await).filter(&holds)).await
}

async fn settled(services: &Services) -> Value {
    detail(services, "a settled package", |detail| detail["settled"] == true).await
}

/// A file in the volume of a pod, whose name is the first line of its log.
fn read(services: &Services, pod: &str, file: &str) -> String {
    let cluster = &services.cluster;
    let mut all = (0..cluster.agents.len()).flat_map(|agent| volumes::directories(cluster, agent));
    let own = all.find(|dir| fs::read_to_string(dir.join("data/log")).is_ok_and(|log| log.starts_with(pod)));
    fs::read_to_string(own.expect("a volume").join("data").join(file)).expect(file)
}

/// Waits for the end of an uninstall with `delete_data`, and checks that nothing is left.
async fn gone(services: &Services) {
    until("no package", LIMIT, async || {
        (services.api.call("GET", NOTES, Value::Null).await.status == 404).then_some(())
    })
    .await;
    let (cluster, all) = (&services.cluster, VolumeFilter::default());
    assert_eq!(cluster.admin().volumes(&all).await.expect("a list"), []);
    assert_eq!(cluster.admin().reservations(&all).await.expect("a list"), []);
    assert!(cluster.agent_rows().await.iter().all(|agent| agent.live_tasks == 0));
    assert!((0..cluster.agents.len()).all(|agent| volumes::directories(cluster, agent).is_empty()));
}

#[tokio::test]
async fn a_package_keeps_its_data_until_that_is_deleted() {
    if !is_root("a_package_keeps_its_data_until_that_is_deleted") {
        return;
    }
    let services = Services::start(volumes::options(1), 1).await;
    let api = &services.api;
    let large = api.call("POST", PACKAGES, install(json!({"mem": 5120}))).await;
    assert!(
        large.status == 422 && large.body["message"].to_string().contains("lacks 1GiB of memory"),
        "{large:?}"
    );
    let preview = api.ok("POST", &format!("{PACKAGES}?dry_run=true"), install(json!({"nodes": 2}))).await;
    assert_eq!((&preview["fits"], &preview["mem_bytes"]), (&json!(true), &json!(64 << 20)));
    assert_eq!(api.get(PACKAGES).await, json!({"packages": []}));

    let motto = "it's \"$(id)\" <a>\n{{mem}} \\";
    assert_eq!(api.call("POST", PACKAGES, install(json!({"motto": motto}))).await.status, 201);
    assert_eq!(api.call("POST", PACKAGES, install(json!({}))).await.status, 409);
    assert_eq!(api.call("POST", "/v2/apps", json!({"id": "/notes/node", "cmd": "true"})).await.status, 409);
    let first = settled(&services).await;
    assert_eq!(["once", "argument", "file"].map(|file| read(&services, "node-0", file)), [motto; 3]);
    assert_eq!(read(&services, "node-0", "password"), first["secrets"]["admin"]);
    assert_eq!(read(&services, "node-0", "ready"), "");
    let endpoint = &api.get(&format!("{NOTES}/endpoints")).await["endpoints"][0];
    assert_eq!(read(&services, "node-0", "peers"), format!("{} ", endpoint["port"]));
    assert_eq!(
        (&endpoint["dns"], &endpoint["healthy"]),
        (&json!("node-0.notes.marathon.mesos"), &json!(true))
    );
    let list = good(volumes::cli(&services.cluster, "service list").await);
    assert!(list.lines().any(|row| row.contains("notes") && row.contains("RUNNING")), "{list}");
    assert!(good(volumes::cli(&services.cluster, "service show notes").await).contains("node-0"));

    api.ok("DELETE", NOTES, Value::Null).await;
    let kept = detail(&services, "the end of the uninstall", |detail| detail["state"] == "UNINSTALLED").await;
    assert_eq!((&kept["left"][0]["name"], &kept["left"][1]), (&json!("services/notes/node-0"), &Value::Null));
    assert_eq!(api.get("/proffer/v1/services").await, json!({"services": []}));
    api.ok("POST", PACKAGES, install(json!({"disk": 16}))).await;
    assert_eq!(settled(&services).await["secrets"], first["secrets"]);
    assert_eq!(read(&services, "node-0", "log"), "node-0\nstart\nstop\nstart\n");
    assert_eq!(volumes::show(&services.cluster, "services/notes/node-0").await["size_bytes"], 16 << 20);
    api.ok("DELETE", &format!("{NOTES}?delete_data=true"), Value::Null).await;
    gone(&services).await;
}

#[tokio::test]
async fn a_pod_is_replaced_only_if_the_new_one_has_room() {
    if !is_root("a_pod_is_replaced_only_if_the_new_one_has_room") {
        return;
    }
    let services = Services::start(volumes::options(1), 1).await;
    // The agent has the memory and the disk for one such pod.
    services.api.ok("POST", PACKAGES, install(json!({"mem": 3000, "disk": 600}))).await;
    let first = settled(&services).await;
    let refused = volumes::cli(&services.cluster, "package pod notes replace node 0 --yes").await;
    assert!(refused.stderr.contains("has the only copy of its data"), "{refused:?}");
    let replace = "package pod notes replace node 0 --yes --accept-data-loss --timeout 100s";
    let refused = volumes::cli(&services.cluster, replace).await;
    assert!(refused.stderr.contains("of disk") && refused.stderr.contains("--force"), "{refused:?}");
    assert_eq!(settled(&services).await["pods"][0]["task"], first["pods"][0]["task"]);
    good(volumes::cli(&services.cluster, &format!("{replace} --delete-data")).await);
    services
        .api
        .ok("POST", &format!("{NOTES}/pods/node/0/replace?force=true&accept_data_loss=true"), Value::Null)
        .await;
}

#[tokio::test]
async fn a_replaced_volume_does_not_pass_for_the_live_one() {
    if !is_root("a_replaced_volume_does_not_pass_for_the_live_one") {
        return;
    }
    let services = Services::start(volumes::options(1), 1).await;
    services.api.ok("POST", PACKAGES, install(json!({}))).await;
    settled(&services).await;
    let cli = async |line: &str| volumes::cli(&services.cluster, line).await;
    good(cli("package pod notes replace node 0 --yes --accept-data-loss --timeout 100s").await);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("old.tar");
    let [backup, restore] =
        ["backup", "restore"].map(|verb| format!("volume {verb} services/notes/node-0 {}", file.display()));
    for line in [&backup, &restore, "volume show services/notes/node-0", "volume list"] {
        let ran = cli(line).await;
        assert!(ran.stderr.contains("its pod uses services/notes/node-0.1"), "{ran:?}");
    }
    assert!(!file.exists());
    good(cli(&format!("{backup} --unused")).await);
}

#[tokio::test]
async fn an_outdated_form_destroys_nothing() {
    if !is_root("an_outdated_form_destroys_nothing") {
        return;
    }
    let services = Services::start(volumes::options(1), 1).await;
    let (api, master) = (&services.api, &services.cluster.masters[0].address);
    let load = async || {
        let fingerprint = settled(&services).await["fingerprint"].as_str().unwrap_or_default().to_owned();
        (page(master, "/ui/services/notes").await, fingerprint)
    };
    let uninstall = async |html: &str| submit(master, html, "uninstall", "name=notes&delete_data=on").await.0;
    api.ok("POST", PACKAGES, install(json!({}))).await;
    let (first, fingerprint) = load().await;
    assert_eq!(uninstall(&first).await, 303);
    gone(&services).await;

    // The new installation's volume has the same name.
    api.ok("POST", PACKAGES, install(json!({}))).await;
    let (second, _) = load().await;
    // An identical form would count as a double click.
    assert_eq!(submit(master, &first, "uninstall", "name=notes&delete_data=on&again=1").await.0, 412);
    assert_eq!(submit(master, &first, "uninstall", "name=notes").await.0, 412);
    assert_eq!(uninstall(&second.replace("name=\"expect\"", "name=\"other\"")).await, 412);
    let replace = format!("{NOTES}/pods/node/0/replace?delete_data=true&expect={fingerprint}");
    assert_eq!(api.call("POST", &replace, Value::Null).await.status, 412);

    api.ok("PATCH", NOTES, json!({"options": {"nodes": 2}})).await;
    let (third, _) = load().await;
    assert_eq!(uninstall(&second).await, 412);
    assert_eq!(api.get(NOTES).await["volumes"], json!(["services/notes/node-0", "services/notes/node-1"]));
    assert_eq!(uninstall(&third).await, 303);
    gone(&services).await;
}

#[tokio::test]
async fn the_options_form_keeps_line_breaks() {
    if !is_root("the_options_form_keeps_line_breaks") {
        return;
    }
    let services = Services::start(volumes::options(1), 1).await;
    let (api, master) = (&services.api, &services.cluster.masters[0].address);
    api.ok("POST", PACKAGES, install(json!({"motto": "a\nb"}))).await;
    settled(&services).await;
    let html = page(master, "/ui/packages/notes/options").await;
    assert_eq!(form(&html, "submit").matches(">\na\nb</textarea>").count(), 2, "{html}");
    let typed = "was.motto=a%0D%0Ab&option.motto=a%0D%0Ac";
    let (_, preview) = submit(master, &html, "submit", typed).await;
    assert_eq!(submit(master, &preview, "submit", &format!("{typed}&action=apply")).await.0, 303);
    assert_eq!(settled(&services).await["given"], json!({"motto": "a\nc"}));
    api.ok("DELETE", &format!("{NOTES}?delete_data=true"), Value::Null).await;
    gone(&services).await;
}

#[tokio::test]
async fn an_install_survives_kills_and_a_broken_update_stops_at_its_first_pod() {
    if !is_root("an_install_survives_kills_and_a_broken_update_stops_at_its_first_pod") {
        return;
    }
    let mut services = Services::start(volumes::options(2), 1).await;
    services.api.ok("POST", PACKAGES, install(json!({"nodes": 2}))).await;
    services.cluster.services[0].kill();
    services.cluster.services[0].start();
    detail(&services, "the first task", |detail| detail["running"] != 0).await;
    services.cluster.masters[0].kill();
    services.cluster.masters[0].start();
    services.cluster.ready(LIMIT).await;
    until("a response", LIMIT, async || {
        let request = proffer_client::api::Request::new("GET", NOTES);
        services.cluster.admin().call_framework("marathon", request).await.ok()
    })
    .await;
    let first = settled(&services).await;
    let pods = &first["pods"];
    assert_ne!(pods[0]["agent"], pods[1]["agent"]);
    assert_eq!(
        read(&services, "node-0", "peers"),
        format!("{} {} ", pods[0]["ports"]["peer"], pods[1]["ports"]["peer"])
    );
    assert_eq!(
        ["node-0", "node-1"].map(|pod| read(&services, pod, "log")),
        ["node-0\nstart\n", "node-1\nstart\n"]
    );

    let api = &services.api;
    api.ok("PATCH", NOTES, json!({"options": {"motto": "broken", "mem": 64}})).await;
    let broken = detail(&services, "a failing pod", |detail| detail["status"] == "DELAYED").await;
    assert!(
        broken["waiting"].as_str().is_some_and(|it| it.starts_with("node-0") && it.contains("code 3")),
        "{broken}"
    );
    assert_eq!(
        (&broken["pods"][1]["task"], &broken["pods"][1]["state"]),
        (&pods[1]["task"], &json!("READY"))
    );
    api.ok("POST", &format!("{NOTES}/rollback"), Value::Null).await;
    let back = settled(&services).await;
    assert_eq!((&back["pods"][1], &back["pods"][0]["ports"]), (&pods[1], &pods[0]["ports"]));
    assert_eq!(read(&services, "node-0", "log"), "node-0\nstart\nstop\nstart\n");

    for (verb, pods) in [("add", 3), ("start", 3), ("stop", 3), ("remove?delete_data=true", 2)] {
        api.ok("POST", &format!("{NOTES}/pods/node/2/{verb}"), Value::Null).await;
        let detail = settled(&services).await;
        assert_eq!(detail["pods"].as_array().map(Vec::len), Some(pods));
        assert_eq!(
            (&detail["healthy"], &detail["left"]),
            (&json!(2 + u8::from(verb == "start")), &json!([]))
        );
    }

    services.cluster.agents[1].kill();
    services.api.ok("DELETE", &format!("{NOTES}?delete_data=true"), Value::Null).await;
    let waits = |detail: &Value| {
        detail["left"].as_array().is_some_and(|left| {
            left.len() == 3 && left.iter().all(|it| it["note"].to_string().contains("to return"))
        })
    };
    assert_eq!(detail(&services, "what is left on the agent", waits).await["state"], "UNINSTALLING");
    services.cluster.agents[1].start();
    gone(&services).await;
}

#[tokio::test]
async fn a_package_needs_the_grants_of_its_tasks() {
    let secured = Secured::start().await;
    let mut apis = Vec::new();
    for (account, grant) in [("ann", "framework:eng"), ("vic", "viewer:/"), ("oli", "framework:ops")] {
        let token = secured.token(account, &[grant], 3_600_000).await;
        let credentials = Credentials::token(&token.text()).expect("a token");
        apis.push(Api::new(AdminClient::new(&secured.addresses()).with_credentials(credentials)));
    }
    let [ann, vic, oli] = &apis[..] else { unreachable!() };
    let _services = Services::secured(secured, 1).await;
    let request = |role: &str, user: &str| {
        let mut request = install(json!({"nodes": 0, "user": user}));
        request["role"] = role.into();
        request
    };
    for (api, role, user) in [(ann, "services", ""), (ann, "eng", "root"), (vic, "eng", "")] {
        assert_eq!(api.call("POST", PACKAGES, request(role, user)).await.status, 403, "{role} {user}");
    }
    let own = ann.ok("POST", PACKAGES, request("eng", "")).await;
    assert_eq!(
        (&own["role"], &own["status"], own["secrets"]["admin"].is_string()),
        (&json!("eng/notes"), &json!("IDLE"), true)
    );
    assert_eq!(ann.call("PATCH", NOTES, json!({"options": {"user": "root"}})).await.status, 403);

    let seen = vic.get(NOTES).await;
    assert_eq!([&seen["secrets"], &seen["options"], &seen["context"]], [&Value::Null; 3]);
    assert_eq!(vic.call("DELETE", NOTES, Value::Null).await.status, 403);
    assert_eq!(oli.call("DELETE", NOTES, Value::Null).await.status, 404);
    assert_eq!(oli.get(PACKAGES).await, json!({"packages": []}));
    assert_eq!(oli.get("/proffer/v1/services").await, json!({"services": []}));
}

#[tokio::test]
async fn a_vip_follows_the_lead_and_no_service_can_take_it() {
    if !is_root("a_vip_follows_the_lead_and_no_service_can_take_it") {
        return;
    }
    let serve = "echo ${POD_NAME:-service} >index.html; exec python3 -m http.server -b 127.0.0.1 $PORT0";
    let services = Services::start(volumes::options(1), 1).await;
    let ports = json!([{"port": 0, "labels": {"VIP_0": "main.notes:80"}}]);
    let app = json!({"id": "/other", "cmd": serve, "cpus": 0.1, "mem": 64, "portDefinitions": ports});
    services.api.ok("POST", "/v2/apps", app).await;
    let reaches = async |name: &str| {
        let get = "run -- curl -s --noproxy * main.notes.marathon.l4lb.thisdcos.directory";
        until(name, LIMIT, async || {
            (volumes::cli(&services.cluster, get).await.stdout.trim() == name).then_some(())
        })
        .await;
    };
    reaches("service").await;

    let mut request = install(json!({}));
    request["package"]["plan.toml"] = format!(
        "endpoints.web = {{ pod = 'node', port = 'web', leader_vip = 'main:80' }}\n[pod.node]\ncount = 2\ncpus = 0.1\nmem = 64\n\
         ports = ['web']\nargv = ['sh', '-c', '{serve}']\nready = {{ tcp = 'web' }}\nlead = {{ command = ['true'] }}"
    )
    .into();
    services.api.ok("POST", PACKAGES, request).await;
    settled(&services).await;
    reaches("node-0").await;
    services.api.ok("POST", &format!("{NOTES}/pods/node/1/promote"), Value::Null).await;
    reaches("node-1").await;
    services.api.ok("DELETE", NOTES, Value::Null).await;
    reaches("service").await;
}

#[tokio::test]
async fn a_second_drain_waits_until_the_first_agent_is_replaced() {
    if !is_root("a_second_drain_waits_until_the_first_agent_is_replaced") {
        return;
    }
    let services = Services::start(volumes::options(4), 1).await;
    let run = async |line: String| volumes::cli(&services.cluster, &line).await;
    let mut body = install(json!({"nodes": 3}));
    body["package"]["plan.toml"] =
        PLAN.replace("[pod.node]", "[pod.node]\ncaught_up = { command = ['true'] }").into();
    services.api.ok("POST", PACKAGES, body).await;
    let (pods, all) = (settled(&services).await["pods"].take(), good(run("agent list -q".into()).await));
    let used = [0, 1, 2].map(|index| pods[index]["agent"].as_str().expect("an agent"));
    let spare = all.lines().find(|it| !used.contains(it)).expect("a fourth agent");

    good(run(format!("agent drain {} --wait", used[0])).await);
    good(run(format!("agent drain {}", used[1])).await);
    until("the cause", LIMIT, async || {
        run(format!("agent show {}", used[1])).await.stderr.contains("waits for node-0").then_some(())
    })
    .await;
    good(run(format!("volume move --from {} --to {spare}", used[0])).await);
    let moved = detail(&services, "the second drain", |it| it["pods"][1]["task"].is_null()).await;
    assert_eq!((&moved["pods"][0]["agent"], &moved["pods"][0]["data"]), (&json!(spare), &json!("current")));

    good(run(format!("agent drain {}", used[2])).await);
    let forced = run(format!("agent drain {} --force --wait", used[2])).await;
    assert!(forced.code == Some(0) && forced.stderr.contains("notes may stop"), "{forced:?}");
}
