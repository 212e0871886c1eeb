//! The settings in labels: who reads them, what a change restarts, and how they are shown.

use proffer_client::AdminClient;
use proffer_client::credentials::Credentials;
use proffer_tests::cluster::Options;
use serde_json::{Value, json};

use super::{Api, Services};
use crate::access::Secured;
use crate::{LIMIT, good};

#[tokio::test]
async fn viewers_read_no_file_and_editors_need_the_tasks_permissions() {
    let secured = Secured::start().await;
    let caller = async |account: &str, grant: &str| {
        let token = secured.token(account, &[grant], 3_600_000).await;
        let credentials = Credentials::token(&token.text()).expect("a token");
        Api::new(AdminClient::new(&secured.addresses()).with_credentials(credentials))
    };
    let (team, viewer) = (caller("eng", "framework:eng").await, caller("viewer", "viewer:/").await);
    let Services { cluster, api } = Services::secured(secured, 1).await;
    // Both services are too large, so they stay in the queue.
    let labels = json!({"PROFFER_FILE:a": "hunter2"});
    let resources = json!({"cpus": 4000, "mem": 32});
    let member =
        json!({"name": "a", "labels": labels, "resources": resources, "exec": {"command": {"shell": "a"}}});
    let first = team.ok("POST", "/v2/apps", json!({"id": "/eng/app", "cmd": "a", "cpus": 4000})).await;
    let app = team.ok("PUT", "/v2/apps/eng/app?force=true", json!({"labels": labels})).await;
    let pod = team
        .ok("POST", "/v2/pods", json!({"id": "/eng/pod", "labels": labels, "containers": [member]}))
        .await;
    team.ok("POST", "/v1/jobs", json!({"id": "eng.job", "labels": labels, "run": {"cmd": "a"}})).await;
    let [first, app, pod] = [&first, &app, &pod].map(|it| it["version"].as_str().expect("a version"));

    let selector = "/v2/apps?label=PROFFER_FILE:a==hunter2";
    for route in [
        selector,
        "/v2/apps",
        "/v2/apps/eng/*",
        "/v2/apps/eng/app",
        &format!("/v2/apps/eng/app/versions/{app}"),
        "/v2/pods",
        "/v2/pods/eng/pod::status",
        &format!("/v2/pods/eng/pod::versions/{pod}"),
        "/v2/groups",
        &format!("/v2/groups/eng/versions/{pod}"),
        "/v2/queue",
        "/v1/jobs",
        "/v1/jobs/eng.job",
        "/proffer/v1/jobs/eng.job",
        "/proffer/v1/services/eng/app",
        "/proffer/v1/services/eng/pod",
        &format!("/proffer/v1/services/eng/app::diff/{first}/{app}"),
        "/proffer/v1/dry-run/POST/services/eng/app::rollback",
    ] {
        assert!(team.get(route).await.to_string().contains("hunter2"), "{route}");
        let reply = viewer.call("GET", route, Value::Null).await;
        assert_eq!(reply.status, if route.contains("dry-run") { 403 } else { 200 }, "{route}");
        assert!(!reply.body.to_string().contains("hunter2"), "{route}: {}", reply.body);
    }
    assert_eq!(viewer.get(selector).await["apps"], json!([]));
    for route in ["/v2/apps/eng/app", "/v2/pods/eng/pod", "/v1/jobs/eng.job"] {
        let reply = team.call("PUT", route, viewer.get(route).await).await;
        assert!(reply.status == 422 && reply.body.to_string().contains("placeholder"), "{route}: {reply:?}");
    }

    api.ok("POST", "/v2/apps", json!({"id": "/eng/root", "cmd": "a", "cpus": 4000, "user": "root"})).await;
    let growth = json!({"labels": {"PROFFER_AUTOSCALE": "max=9,cpu=1%"}});
    assert_eq!(team.call("PUT", "/v2/apps/eng/root?force=true", growth).await.status, 403);
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_new_maximum_and_its_rollback_keep_the_instance() {
    let Services { cluster, api } =
        Services::start(Options { masters: 1, agents: 1, ..Options::default() }, 1).await;
    let change = async |route: &str, body: Value| {
        api.ok("POST", &format!("/proffer/v1/services{route}"), body).await;
        api.deployed().await;
        api.get("/proffer/v1/services/web").await
    };
    let app = |max: u32| {
        let labels = json!({"PROFFER_AUTOSCALE": format!("max={max},cpu=1")});
        json!({"id": "web", "cmd": "exec sleep 3600", "labels": labels})
    };
    let (first, raised) = (change("", app(2)).await, change("", app(5)).await);
    assert_eq!((&raised["tasks"][0]["id"], &raised["labels"]), (&first["tasks"][0]["id"], &app(5)["labels"]));
    let restarted = change("/web::restart", Value::Null).await;
    let last = change("/web::rollback", Value::Null).await;
    assert_eq!((&last["tasks"][0]["id"], &last["labels"]), (&restarted["tasks"][0]["id"], &first["labels"]));
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn show_presents_files_networks_and_gpus() {
    let Services { cluster, api } =
        Services::start(Options { masters: 1, agents: 0, ..Options::default() }, 1).await;
    good(
        cluster
            .run(LIMIT, &["network", "create", "backend", "--role", "*", "--subnet", "10.64.0.0/16"])
            .await,
    );
    let labels = json!({"PROFFER_FILE:a.conf": "hunter2", "PROFFER_ALIASES": "sql"});
    let mut run = json!({"cmd": "a", "gpus": 2, "networks": [{"mode": "container", "name": "backend"}]});
    api.ok("POST", "/v1/jobs", json!({"id": "db", "labels": labels, "run": run})).await;
    run["labels"] = labels;
    api.ok("PUT", "/v2/apps/db", run).await;
    for (noun, aliases) in [("service", "sql, db"), ("job", "sql")] {
        let shown = good(cluster.run(LIMIT, &[noun, "show", "db"]).await);
        let words = Vec::from_iter(shown.split_whitespace()).join(" ");
        assert!(
            words.contains(&format!("gpus 2 network backend aliases {aliases} file a.conf (7")),
            "{shown}"
        );
        let shown = good(cluster.run(LIMIT, &["-o", "json", noun, "show", "db"]).await);
        let shown: Value = serde_json::from_str(&shown).expect("JSON");
        assert_eq!(
            json!([shown["gpus"], shown["network"], shown["files"][0]["path"]]),
            json!([2, "backend", "a.conf"])
        );
    }
    assert_eq!(cluster.end(), Vec::<String>::new());
}
