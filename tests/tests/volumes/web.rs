//! Volumes and reservations through REST and the dashboard's forms.

use proffer_tests::cluster::{Cluster, Options, is_root, until};
use serde_json::{Value, json};

use super::{cli, cluster, create, directories, hold, options, sh, until_volume};
use crate::rest::raw;
use crate::services::Services;
use crate::{LIMIT, good};

const FORM: &str = "application/x-www-form-urlencoded";

/// The status of a response, and its body.
pub(crate) async fn send(master: &str, line: &str, kind: &str, body: &str) -> (u16, String) {
    let head = format!("{line} HTTP/1.1\r\nhost: {master}\r\ncontent-type: {kind}\r\nconnection: close\r\n");
    let response = raw(master, &format!("{head}content-length: {}\r\n\r\n{body}", body.len())).await;
    let (head, body) = response.split_once("\r\n\r\n").expect("a response");
    (head[9..12].parse().expect("a status"), body.to_owned())
}

async fn rest(master: &str, line: &str, body: Value) -> (u16, Value) {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let (status, text) =
        send(master, &format!("{method} /api/v1/{path}"), "application/json", &body.to_string()).await;
    (status, serde_json::from_str(&text).expect(&text))
}

async fn get(master: &str, path: &str) -> Value {
    let (status, found) = rest(master, &format!("GET {path}"), Value::Null).await;
    assert_eq!(status, 200, "{path}: {found}");
    found
}

pub(crate) async fn page(master: &str, path: &str) -> String {
    let (status, html) = send(master, &format!("GET {path}"), FORM, "").await;
    assert_eq!(status, 200, "{path}: {html}");
    html.replace('\u{a0}', " ")
}

/// The form of a page whose action ends with `action`.
pub(crate) fn form<'a>(page: &'a str, action: &str) -> &'a str {
    let is_it =
        |form: &&str| form.split_once('>').is_some_and(|(tag, _)| tag.ends_with(&format!("/{action}\"")));
    page.split("<form ").find(is_it).and_then(|form| form.split("</form>").next()).expect(action)
}

/// Submits a form with its hidden fields and those in `typed`.
pub(crate) async fn submit(master: &str, page: &str, action: &str, typed: &str) -> (u16, String) {
    let form = form(page, action);
    let target = form.split("action=\"").nth(1).and_then(|rest| rest.split('"').next()).expect("its action");
    let hidden = form.split("type=\"hidden\" name=\"").skip(1).map(|rest| {
        let parts: Vec<&str> = rest.split('"').collect();
        format!("{}={}&", parts[0], parts[2])
    });
    send(master, &format!("POST {target}"), FORM, &(hidden.collect::<String>() + typed)).await
}

#[tokio::test]
async fn a_follower_serves_the_rest_routes_of_volumes_and_reservations() {
    if !is_root("a_follower_serves_the_rest_routes_of_volumes_and_reservations") {
        return;
    }
    let cluster = Cluster::start(Options { masters: 3, ..options(1) }).await;
    let master = &cluster.masters[cluster.follower().await].address.clone();
    let agent = good(cli(&cluster, "agent list -q").await).trim().to_owned();
    for name in ["eng/db/pg", "web/cache"] {
        let new = json!({ "name": name, "size_bytes": 16 << 20, "agent": agent, "labels": { "a": "b" } });
        assert_eq!(rest(master, "POST volumes", new).await, (200, json!({})));
        until_volume(&cluster, name, "state", "READY").await;
    }
    let path = "volumes/eng%2Fdb%2Fpg";
    assert_eq!(rest(master, &format!("POST {path}/grow"), json!({ "size_bytes": 32 << 20 })).await.0, 200);
    hold(&cluster, "eng/db/pg", "user").await;
    let volume = get(master, path).await;
    assert_eq!((&volume["size_bytes"], &volume["labels"]), (&json!(32 << 20), &json!({ "a": "b" })));
    assert_eq!((&volume["users"][0]["task_id"], &volume["agent_id"]), (&json!("user"), &json!(agent)));
    let names = async |query: &str| {
        let found = get(master, &format!("volumes?{query}")).await;
        found["volumes"].as_array().expect("a list").iter().map(|one| one["name"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(names(&format!("agent={agent}")).await, ["eng/db/pg", "web/cache"]);
    assert_eq!(names("role=eng").await, ["eng/db/pg"]);

    let (reserve, unreserve) =
        (format!("POST agents/{agent}/reserve"), format!("POST agents/{agent}/unreserve"));
    assert_eq!(rest(master, &reserve, json!({ "role": "ci", "resources": "cpus:1" })).await.0, 200);
    let reserved = &get(master, "reservations?role=ci").await["reservations"][0];
    assert_eq!((&reserved["reserved"]["cpus"], &reserved["idle"]), (&json!(1.0), &json!(true)));

    for (line, body, status, part) in [
        (&*format!("POST {path}/destroy"), json!({}), 409, "IN_USE"),
        ("POST volumes", json!({ "name": "web/cache", "size_bytes": 1 << 20 }), 409, "VOLUME_EXISTS"),
        ("POST volumes", json!({ "name": "web/..", "size_bytes": 1 << 20 }), 400, "name"),
        ("POST volumes", json!({ "name": "web/big", "size_bytes": 1_u64 << 40 }), 409, "NO_ROOM"),
        ("POST volumes", json!({ "name": "web/big", "size_bytes": 1e30 }), 400, "size_bytes"),
        ("POST volumes", json!({ "name": "web/a" }), 400, "size_bytes: is required"),
        ("POST volumes", json!({ "name": "web/a", "size_bytes": 1 << 20, "labels": [1] }), 400, "labels"),
        ("GET volumes/web%2Fnone", Value::Null, 404, "UNKNOWN_VOLUME"),
        ("GET volumes?agent=none", Value::Null, 404, "UNKNOWN_AGENT"),
        (&reserve, json!({ "role": "ci", "resources": "cpus:" }), 400, "resources"),
    ] {
        let (found, problem) = rest(master, line, body).await;
        assert!(found == status && problem.to_string().contains(part), "{line}: {problem}");
    }

    assert_eq!(rest(master, &unreserve, json!({ "role": "ci" })).await.0, 200);
    assert_eq!(get(master, "reservations?role=ci").await["reservations"], json!([]));
    assert_eq!(rest(master, "POST volumes/web%2Fcache/destroy", json!({})).await.0, 200);
    until("its deletion", LIMIT, async || (names("").await == ["eng/db/pg"]).then_some(())).await;
    assert_eq!(directories(&cluster, 0).len(), 1);
    good(cli(&cluster, "task kill user").await);
    until_volume(&cluster, "eng/db/pg", "in_use", false).await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn the_dashboard_confirms_and_changes_volumes_and_reservations() {
    let Some(mut cluster) = cluster("the_dashboard_confirms_and_changes_volumes_and_reservations", 1).await
    else {
        return;
    };
    let master = &cluster.masters[0].address.clone();
    let agent = create(&cluster, "db/pg", "").await["agent_id"].as_str().expect("its agent").to_owned();

    // Both reservations are removed from one rendering of the page.
    for labels in [json!({}), json!({ "for": "a&b c" })] {
        let new = json!({ "role": "ci", "resources": "cpus:1", "labels": labels });
        assert_eq!(rest(master, &format!("POST agents/{agent}/reserve"), new).await.0, 200);
    }
    let list = page(master, "/ui/volumes?group=idle").await;
    assert!(list.contains(">db/pg</a>") && !page(master, "/ui/volumes?role=d").await.contains(">db/pg</a>"));
    for button in list.split("name=\"reservation\" value=\"").skip(1) {
        let key = button.split('"').next().expect("its value").replace('%', "%25").replace("&#38;", "%26");
        assert_eq!(submit(master, &list, "unreserve", &format!("reservation={key}")).await.0, 303);
    }
    assert_eq!(get(master, "reservations").await["reservations"], json!([]));

    // A page of an earlier volume with the same name changes nothing.
    let earlier = page(master, "/ui/volumes/db/pg").await;
    let (status, why) = submit(master, &earlier, "destroy", "name=db%2Fother").await;
    assert!(status == 400 && why.contains("nothing was destroyed"), "{why}");
    assert_eq!(submit(master, &earlier, "destroy", "name=db%2Fpg").await.0, 303);
    until("its deletion", LIMIT, async || {
        (get(master, "volumes").await["volumes"] == json!([])).then_some(())
    })
    .await;
    create(&cluster, "db/pg", "").await;
    good(sh(&cluster, "db/pg", "echo kept > data/note").await);
    assert_eq!(submit(master, &earlier, "destroy", "name=db%2Fpg&again=1").await.0, 409);
    assert_eq!(submit(master, &page(master, "/ui/volumes/db/pg").await, "grow", "size=32MiB").await.0, 303);
    assert!(page(master, "/ui/roles").await.contains(">1 (32 MiB)</a>"));

    cluster.agents[0].stop().await;
    let host = until_volume(&cluster, "db/pg", "agent_connected", false).await["hostname"].clone();
    let node = page(master, &format!("/ui/agents/{agent}")).await;
    assert!(
        form(&node, "drain").contains("<li>db/pg (") && form(&node, "gone").contains("<li>db/pg ("),
        "{node}"
    );
    assert_eq!(submit(master, &node, "gone", "name=other").await.0, 400);
    assert_eq!(
        submit(master, &node, "gone", &format!("name={}", host.as_str().expect("a name"))).await.0,
        303
    );
    assert!(page(master, "/ui/volumes?group=problems").await.contains(">db/pg</a>"));
    assert_eq!(get(master, &format!("volumes?agent={agent}")).await["volumes"][0]["state"], "LOST");

    // The node returns as a new agent.
    cluster.agents[0].start();
    let link = until("an unclaimed volume", LIMIT, async || {
        let list = page(master, "/ui/volumes?group=unclaimed").await;
        Some(list.split_once("href=\"/ui/volumes/db/pg")?.1.split('"').next()?.to_owned())
    })
    .await;
    assert!(page(master, "/ui").await.contains("1 unclaimed volume"));
    assert_eq!(
        submit(master, &page(master, &format!("/ui/volumes/db/pg{link}")).await, "adopt", "").await.0,
        303
    );
    assert_eq!(good(sh(&cluster, "db/pg", "cat data/note").await), "kept\n");
    assert_eq!(cluster.end(), Vec::<String>::new());
}

/// With an empty `image`, nothing is pulled: the pod is placed and gets its volume, whether or not its program starts.
#[tokio::test]
async fn the_dashboard_installs_and_uninstalls_a_package() {
    if !is_root("the_dashboard_installs_and_uninstalls_a_package") {
        return;
    }
    let services = Services::start(options(1), 1).await;
    let master = &services.cluster.masters[0].address.clone();
    let demo = page(master, "/ui/catalog/crime-demo").await;
    assert!(demo.contains("proffer package install crime-demo") && !demo.contains("/install\""));
    let offer = page(master, "/ui/catalog/redis").await;
    assert!(offer.contains("<dt>Memory</dt><dd>256 MiB</dd>"), "{offer}");
    let install = async |fields: &str| {
        submit(master, &offer, "install", &format!("name=cache&option.image=&option.disk=64&{fields}")).await
    };
    for (fields, status, part) in [
        ("action=check&option.mem=100", 200, "--name cache --set disk=64 --set image= --set mem=100"),
        ("action=check&option.mem=5120", 200, "lacks 1GiB of memory"),
        ("action=install&option.mem=5120", 422, "does not fit"),
        ("action=install&option.mem=%3Cb%3E", 422, "value=\"&#60;b&#62;\""),
    ] {
        let (found, html) = install(fields).await;
        assert!(found == status && html.contains(part), "{fields}: {found} {html}");
    }
    assert!(!page(master, "/ui/catalog").await.contains(">installed<"));

    assert_eq!(install("action=install").await.0, 303);
    assert_eq!(install("action=install&again=1").await.0, 409);
    assert!(page(master, "/ui/catalog?q=redis").await.contains(">installed<"));
    assert!(page(master, "/ui/services").await.contains("href=\"/ui/services/cache\""));
    let installed = until("its volume", LIMIT, async || {
        let html = page(master, "/ui/services/cache").await;
        Some(html).filter(|html| form(html, "uninstall").contains("<li>services/cache/server-0</li>"))
    })
    .await;
    let volume = until_volume(&services.cluster, "services/cache/server-0", "state", "READY").await;
    assert_eq!(volume["size_bytes"], 64 << 20);
    assert_eq!(submit(master, &installed, "uninstall", "name=other&delete_data=on").await.0, 400);
    assert_eq!(submit(master, &installed, "uninstall", "name=cache&delete_data=on").await.0, 303);
    until("its removal", LIMIT, async || {
        (send(master, "GET /ui/services/cache", FORM, "").await.0 == 404).then_some(())
    })
    .await;
    assert_eq!(get(master, "volumes").await["volumes"], json!([]));
    assert_eq!(services.cluster.end(), Vec::<String>::new());
}
