//! Dry runs, preconditions and group actions, and what the dashboard says about services.

use std::fs;

use proffer_client::AdminClient;
use proffer_client::credentials::Credentials;
use proffer_tests::cluster::{Options, until};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::{Api, Services};
use crate::access::Secured;
use crate::volumes::web::{form, page, submit};
use crate::{LIMIT, good};

fn app(id: &str, release: &str) -> Value {
    json!({"id": id, "cmd": "exec sleep 3600", "cpus": 0.01, "mem": 16, "env": {"RELEASE": release}})
}

fn too_large(id: &str) -> Value {
    json!({"id": id, "cmd": "true", "cpus": 4000})
}

async fn add(api: &Api, definition: Value) {
    api.ok("POST", "/proffer/v1/services", definition).await;
}

async fn deploy(api: &Api, definition: Value) {
    add(api, definition).await;
    api.deployed().await;
}

async fn definition(api: &Api, id: &str) -> Value {
    api.get(&format!("/proffer/v1/services{id}")).await["definition"].take()
}

fn json_field(definition: &Value) -> String {
    definition.to_string().bytes().fold("json=".into(), |text, byte| format!("{text}%{byte:02X}"))
}

#[tokio::test]
async fn a_dry_run_lists_each_field_and_changes_nothing() {
    let Services { cluster, api } = Services::start(Options::default(), 1).await;
    deploy(&api, json!([app("/web", "1"), app("/same", "1")])).await;
    add(&api, too_large("/stuck")).await;
    let before = api.get("/v2/groups").await;
    let file = cluster.dir().join("services.json");
    let all = json!([app("/web", "2"), app("/same", "1"), app("/shop/new", "1"), app("/stuck", "1")]);
    fs::write(&file, all.to_string()).expect("a file of ours");
    let out = good(cluster.run(LIMIT, &["service", "add", file.to_str().expect("text"), "--dry-run"]).await);
    for part in [
        "/web is updated, and its instances are replaced\n  ~ env.RELEASE: \"1\" -> \"2\"\n",
        "/same is unchanged\n",
        "/shop/new is created\n",
        "  + cmd: \"exec sleep 3600\"\n",
        "is replaced\n",
    ] {
        assert!(out.contains(part), "{part}: {out}");
    }
    for route in ["DELETE/services/web", "POST/services/web::restart"] {
        api.get(&format!("/proffer/v1/dry-run/{route}")).await;
    }
    // A write without a dry run is not performed instead.
    for route in
        ["POST/services/web::wipe", "POST/deployments/stuck/pause", "DELETE/deployments/stuck?force=true"]
    {
        assert_eq!(api.call("POST", &format!("/proffer/v1/dry-run/{route}"), json!({})).await.status, 404);
    }
    assert_eq!(api.get("/v2/groups").await, before);
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_form_is_refused_once_its_service_has_changed() {
    let Services { cluster, api } = Services::start(Options::default(), 1).await;
    let master = &cluster.masters[0].address.clone();
    deploy(&api, app("/shop/web", "0")).await;
    deploy(&api, app("/shop/web", "1")).await;
    let (service, group) =
        (page(master, "/ui/services/shop/web").await, page(master, "/ui/services/shop").await);
    let (editor, new) = (
        page(master, "/ui/service-editor?service=/shop/web").await,
        page(master, "/ui/service-editor").await,
    );
    deploy(&api, app("/shop/web", "2")).await;
    let released = definition(&api, "/shop/web").await;
    for (html, action) in
        [(&service, "restart"), (&service, "rollback"), (&service, "remove"), (&group, "remove")]
    {
        assert_eq!(submit(master, html, action, "").await.0, 412, "{action}");
    }
    let (status, again) = submit(master, &service, "scale", "instances=7").await;
    assert!(status == 412 && form(&again, "scale").contains("value=\"7\""), "{status} {again}");
    let typed = json_field(&app("/shop/web", "typed"));
    assert_eq!(submit(master, &new, "save", &typed).await.0, 412);
    let (status, again) = submit(master, &editor, "save", &typed).await;
    assert!(status == 412 && again.contains("<del>&#34;2&#34;</del>"), "{status} {again}");
    assert_eq!(definition(&api, "/shop/web").await, released);
    // The reader has now seen what it would undo.
    assert_eq!(submit(master, &again, "save", &typed).await.0, 303);
    assert_eq!(definition(&api, "/shop/web").await["env"]["RELEASE"], "typed");

    // A rollback reverts a running deployment, and does something else once that has ended.
    api.deployed().await;
    let mut alone = app("/shop/web", "alone");
    alone["constraints"] = json!([["hostname", "UNIQUE"]]);
    api.ok("POST", "/proffer/v1/services/shop/web::scale", json!({"instances": 0})).await;
    api.deployed().await;
    deploy(&api, alone).await;
    let scaled = api.ok("POST", "/proffer/v1/services/shop/web::scale", json!({"instances": 9})).await;
    let id = scaled["deployment"].as_str().expect("a deployment");
    let during = page(master, "/ui/services/shop/web").await;
    api.ok("DELETE", &format!("/proffer/v1/deployments/{id}?force=true"), Value::Null).await;
    assert_eq!(submit(master, &during, "rollback", "").await.0, 412);
    api.ok("DELETE", "/proffer/v1/services/shop/web", Value::Null).await;
    api.deployed().await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn pages_name_what_is_wrong_and_what_is_affected() {
    let Services { cluster, api } = Services::start(Options::default(), 1).await;
    let master = &cluster.masters[0].address.clone();
    let mut sick = app("/sick", "1");
    sick["healthChecks"] = json!([{"protocol": "COMMAND", "command": {"value": "false"}, "intervalSeconds": 2,
        "timeoutSeconds": 1, "gracePeriodSeconds": 0, "maxConsecutiveFailures": 0}]);
    add(&api, sick).await;
    add(&api, json!([app("/shop/ledger", "1"), too_large("/trainer")])).await;
    add(&api, json!({"id": "/shop/mailer", "cmd": "true", "instances": 0})).await;
    until("both problems on the overview", LIMIT, async || {
        let html = page(master, "/ui").await;
        (html.contains("/sick is unhealthy") && html.contains("/trainer can never fit")).then_some(())
    })
    .await;
    until("the cause of the lock", LIMIT, async || {
        let explained = good(cluster.run(LIMIT, &["service", "explain", "shop/ledger"]).await);
        explained.contains("waits for /trainer").then_some(())
    })
    .await;
    let cancel = "<b>/shop/ledger</b> is removed";
    assert!(form(&page(master, "/ui/services/trainer").await, "cancel").contains(cancel));
    assert!(page(master, "/ui/tasks?q=MAILER").await.contains("href=\"/ui/services/shop/mailer\""));

    let roles = page(master, "/ui/roles?view=edit").await;
    let (status, again) = submit(master, &roles, "set", "role=ml&weight=2.5&limit=mem:2GB").await;
    assert!(
        status == 400 && ["\"ml\"", "\"2.5\"", "\"mem:2GB\""].iter().all(|it| again.contains(it)),
        "{again}"
    );
    // As after a change of leaders.
    let outdated = roles.replace("name=\"token\" value=\"", "name=\"token\" value=\"0");
    let (status, again) = submit(master, &outdated, "set", "role=ml&weight=2.5").await;
    assert!(status == 403 && again.contains("value=\"2.5\""), "{again}");
    assert_eq!(submit(master, &again, "set", "role=ml&weight=2.5").await.0, 303);
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn an_open_page_reports_the_end_of_the_task_that_it_shows() {
    let Services { cluster, api } = Services::start(Options::default(), 1).await;
    let master = &cluster.masters[0].address.clone();
    deploy(&api, app("/web", "1")).await;
    let html = page(master, "/ui/services/web").await;
    assert!(!html.contains("This task has ended"));
    let path = html.split("data-stream=\"").nth(1).and_then(|rest| rest.split('"').next()).expect("a stream");
    let mut stream = TcpStream::connect(master).await.expect("the port is open");
    let request = format!("GET {} HTTP/1.1\r\nhost: {master}\r\n\r\n", path.replace("&#38;", "&"));
    stream.write_all(request.as_bytes()).await.expect("it listens");
    deploy(&api, app("/web", "2")).await;
    let mut lines = BufReader::new(stream).lines();
    let told = async {
        while !lines.next_line().await.expect("text").expect("more").contains("This task has ended") {}
    };
    tokio::time::timeout(LIMIT, told).await.expect("the page is told");
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn dry_runs_and_group_actions_need_the_callers_permissions() {
    let secured = Secured::start().await;
    let caller = async |account: &str, grant: &str| {
        let token = secured.token(account, &[grant], 3_600_000).await;
        let credentials = Credentials::token(&token.text()).expect("a token");
        Api::new(AdminClient::new(&secured.addresses()).with_credentials(credentials))
    };
    let (team, viewer) = (caller("eng", "framework:eng").await, caller("viewer", "viewer:/").await);
    let Services { cluster, api } = Services::secured(secured, 1).await;
    let idle = |id, role, release| json!({"id": id, "role": role, "cmd": "true", "instances": 0, "env": {"RELEASE": release}});
    let apps = [idle("/eng/own", "eng", "1"), idle("/eng/other", "services", "1")];
    deploy(&api, json!({"id": "/eng", "enforceRole": false, "apps": apps})).await;
    let first = definition(&api, "/eng/own").await["version"].take();
    deploy(&api, idle("/eng/own", "eng", "2")).await;
    let other = definition(&api, "/eng/other").await;

    let preview = team.get("/proffer/v1/dry-run/POST/services/eng::restart").await;
    assert!(preview.to_string().contains("/eng/own") && !preview.to_string().contains("other"), "{preview}");
    team.ok("POST", "/proffer/v1/services/eng::restart", Value::Null).await;
    assert_eq!(definition(&api, "/eng/other").await, other);
    for (caller, route, status) in [
        (&team, "DELETE/services/eng?recursive=true", 403),
        (&team, "POST/services/eng/other::restart", 404),
        (&viewer, "POST/services/eng/own::rollback", 403),
        (&viewer, "POST/services/eng::restart", 403),
    ] {
        let reply = caller.call("GET", &format!("/proffer/v1/dry-run/{route}"), Value::Null).await;
        assert_eq!(reply.status, status, "{route}: {}", reply.body);
    }
    let last = definition(&api, "/eng/own").await["version"].take();
    let diff = format!("/proffer/v1/services/eng/own::diff/{first}/{last}").replace('"', "");
    assert_eq!(team.get(&diff).await["fields"], json!([{"path": "env.RELEASE", "old": "1", "new": "2"}]));
    assert_eq!(viewer.get(&diff).await["fields"], json!([]));
    assert_eq!(cluster.end(), Vec::<String>::new());
}
