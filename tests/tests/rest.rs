//! The REST interface, as a stock client sees it that knows nothing but its description.

use std::fs;
use std::time::Duration;

use proffer_tests::cluster::{Cluster, Options, until};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;

use super::python::{done, environment, repository};
use super::{LIMIT, best, good, json};

/// To generate a client, on a busy machine.
const GENERATE_LIMIT: Duration = Duration::from_secs(600);

#[tokio::test]
async fn a_generated_client_calls_every_route() {
    let python = match environment("rest", "tests/rest/requirements.txt").await {
        Ok(python) => python,
        Err(why) => {
            return println!(
                "SKIPPED: no generator of clients: {}",
                why.lines().next_back().unwrap_or_default()
            );
        }
    };
    let options = Options { masters: 3, containerizer: best(), ..super::volumes::options(1) };
    let cluster = Cluster::start(options).await;
    let script = "echo printed; echo written > note; exec sleep 3600";
    good(cluster.run(LIMIT, &["run", "--detach", "--name", "noted", "--", "sh", "-c", script]).await);
    until("it has printed", LIMIT, async || {
        let logs = cluster.run(LIMIT, &["task", "logs", "noted"]).await;
        let files = cluster.run(LIMIT, &["task", "files", "noted", "--quiet"]).await;
        (logs.stdout == "printed\n" && files.stdout.contains("note")).then_some(())
    })
    .await;
    let task = json(cluster.run(LIMIT, &["task", "show", "noted", "-o", "json"]).await);
    let text = |key: &str| task[key].as_str().expect(key).to_owned();

    // A follower, too, describes and does everything.
    let master = cluster.masters[cluster.follower().await].address.clone();
    let (description, client) = (cluster.dir().join("openapi.json"), cluster.dir().join("client"));
    let fetch = "import sys, urllib.request; urllib.request.urlretrieve(sys.argv[1], sys.argv[2])";
    let mut fetched = Command::new(&python);
    fetched.args(["-c", fetch, &format!("http://{master}/api/v1/openapi.json")]).arg(&description);
    done(&mut fetched, LIMIT).await.expect("the description");
    fs::create_dir(&client).expect("a directory");
    let mut generate = Command::new(python.with_file_name("openapi-python-client"));
    generate.args(["generate", "--meta", "none", "--path"]).arg(&description);
    generate.arg("--output-path").arg(client.join("proffer_rest"));
    let said = done(&mut generate, GENERATE_LIMIT).await.expect("a client");
    assert!(!said.contains("WARNING parsing"), "{said}");
    let mut calls = Command::new(&python);
    calls
        .arg(repository("tests/rest/every_route.py"))
        .arg(&master)
        .arg(&client)
        .env("PYTHONDONTWRITEBYTECODE", "1");
    calls.args([text("framework_id"), text("task_id"), text("agent_id")]);
    let routes: usize = done(&mut calls, LIMIT).await.expect("every route").parse().expect("a number");
    assert!(routes >= 20, "{routes}");
    cluster.all_free(LIMIT).await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}

/// What a browser sends for another website, to the paths of gRPC and of REST.
#[tokio::test]
async fn another_website_can_neither_read_nor_end_anything() {
    let cluster = Cluster::start(Options::default()).await;
    good(cluster.run(LIMIT, &["run", "--detach", "--name", "prey", "--", "sleep", "3600"]).await);
    let show = async || json(cluster.run(LIMIT, &["task", "show", "prey", "-o", "json"]).await);
    // `--detach` returns once the task is launched.
    let task =
        until("it runs", LIMIT, async || Some(show().await).filter(|it| it["state"] == "RUNNING")).await;
    let framework = task["framework_id"].as_str().expect("an id").to_owned();
    let own = cluster.masters[0].address.clone();
    let grpc = "/proffer.admin.v1.AdminService/";
    let (rest, page) =
        (format!("/api/v1/tasks/{framework}/prey"), format!("/ui/tasks/{framework}/prey/kill"));
    let foreign = "origin: http://other.example";
    let cases = [
        ("POST", format!("{grpc}GetStatus"), own.as_str(), "content-type: text/plain", foreign),
        ("POST", format!("{grpc}GetStatus"), &own, "content-type: application/grpc", foreign),
        ("POST", format!("{grpc}GetStatus"), "other.example", "content-type: text/plain", "x: y"),
        ("GET", "/api/v1/status".into(), "other.example", "x: y", "x: z"),
        ("GET", "/api/v1/status".into(), &own, "sec-fetch-site: cross-site", "sec-fetch-mode: no-cors"),
        ("POST", format!("{rest}/kill"), &own, "content-type: application/json", foreign),
        ("POST", format!("{rest}/kill"), &own, "content-type: text/plain", "x: y"),
        ("POST", page, &own, "content-type: application/x-www-form-urlencoded", "x: y"),
    ];
    for (method, path, host, first, second) in cases {
        let head = format!("{method} {path} HTTP/1.1\r\nhost: {host}\r\n{first}\r\n{second}\r\n");
        let answer =
            raw(&own, &format!("{head}content-length: 5\r\nconnection: close\r\n\r\n\0\0\0\0\0")).await;
        assert!(!answer.contains("cluster_id"), "{head}: {answer}");
        let status = answer.split(' ').nth(1).unwrap_or_default().to_owned();
        let refused = status.starts_with('4') || answer.to_lowercase().contains("grpc-status: 7");
        assert!(refused, "{head}: {answer}");
    }
    assert_eq!(show().await["state"], "RUNNING");
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn bad_requests_are_refused_with_the_cause() {
    let cluster = Cluster::start(Options::default()).await;
    let own = cluster.masters[0].address.clone();
    let deep = "[".repeat(10_000);
    let large = "x".repeat(70_000);
    let get = |path: &str| format!("GET {path} HTTP/1.1\r\nhost: {own}\r\nconnection: close\r\n\r\n");
    let post = |path: &str, body: &str| {
        let head = format!("POST {path} HTTP/1.1\r\nhost: {own}\r\ncontent-type: application/json\r\n");
        format!("{head}content-length: {}\r\nconnection: close\r\n\r\n{body}", body.len())
    };
    for (request, status, part) in [
        (get("/api/v1/nothing"), 404, "openapi.json"),
        (get("/api/v1/tasks?stat=RUNNING"), 400, "stat: there is no such parameter"),
        (get("/api/v1/tasks?state=SLEEPING"), 400, "RUNNING"),
        (get("/api/v1/tasks?page_token=x"), 400, "page"),
        (get("/api/v1/tasks?page_size=-1"), 400, "page_size"),
        (get("/api/v1/agents/agt_0000_1"), 404, "UNKNOWN_AGENT"),
        (get("/api/v1/events?after=soon"), 400, "after"),
        (get("/ui/tasks?page=99999"), 200, "<h1>"),
        (get("/ui/tasks/fw_0000_1/%F0%9F%98%80"), 404, "<h1>"),
        (post("/api/v1/tasks", &deep), 400, "NOT_JSON"),
        (post("/api/v1/tasks/a/b/kill", &large), 413, "64 KiB"),
        (post("/api/v1/tasks", "{\"command\": 7}"), 400, "the body"),
        (post("/api/v1/tasks", "{}"), 400, "command: it is empty"),
        (post("/api/v1/tasks", r#"{"command": ["true"], "memory_bytes": 0}"#), 400, "memory_bytes: "),
        (post("/api/v1/tasks", r#"{"command": ["true"], "cpus": 0}"#), 400, "cpus: "),
        (post("/api/v1/tasks", r#"{"image": "redis"}"#), 400, "FEATURE_UNKNOWN"),
        (get("/ui/tasks?sort=colour"), 400, "cpus"),
        (post("/api/v1/status", "{}"), 405, "GET"),
    ] {
        let answer = raw(&own, &request).await;
        let line: String = request.chars().take(80).collect();
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")) && answer.contains(part),
            "{line}: {answer}"
        );
    }
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn pages_show_what_tasks_did() {
    let cluster = Cluster::start(Options::default()).await;
    let own = cluster.masters[0].address.clone();
    // HTTP/1.0, as nginx speaks by default.
    let get = async |path: &str| raw(&own, &format!("GET {path} HTTP/1.0\r\nhost: {own}\r\n\r\n")).await;
    let crash = "echo starting; seq 9000 >&2; printf '\\033[31mKeyError\\033[0m\\n' >&2; exit 3";
    assert_eq!(cluster.run(LIMIT, &["run", "--name", "crash", "--", "sh", "-c", crash]).await.code, Some(3));
    good(
        cluster
            .run(LIMIT, &["run", "--name", "batch", "--cpus", "0.25", "--array", "1-10", "--", "true"])
            .await,
    );

    // A page is sent without the output if the agent takes more than 1.5 s.
    let with_output = async |path: &str| {
        until("a page with output", LIMIT, async || {
            let page = get(path).await;
            (!page.contains("agent is not responding")).then_some(page)
        })
        .await
    };
    let page = with_output("/ui/tasks/crash/crash").await;
    for part in ["<span class=\"ansi red\">KeyError</span>", "Output is truncated", "failed with exit code 3"]
    {
        assert!(page.contains(part), "{part}: {page}");
    }
    assert!(with_output("/ui/tasks/crash/crash?log=stdout").await.contains("data-follow>starting\n<"));
    assert!(get("/ui/tasks/batch/batch.2").await.contains("<h1>batch.2</h1>"));
    let list = get("/ui/tasks?sort=-name").await;
    let places = ["crash", "batch.10", "batch.9", "batch.1"].map(|name| list.find(&format!("\">{name}</a>")));
    assert!(places[0].is_some() && places.is_sorted() && list.contains(">0.25<"), "{places:?}: {list}");

    let agent = &cluster.agent_rows().await[0];
    let found = get(&format!("/ui/tasks?q={}", agent.hostname)).await;
    assert!(found.contains("class=\"found\"><h2>Agents"), "{found}");
    assert!(get("/ui/tasks?q=BATCH").await.contains("class=\"found\"><h2>Frameworks"));
    assert!(get("/ui/events").await.contains("failed, exit code 3"));
    assert!(get("/api/v1/events").await.contains("\"exit_code\":3"));

    for path in
        ["/api/v1/events?follow=true", "/ui/stream?page=/ui", "/api/v1/tasks/crash/crash/output?follow=true"]
    {
        let mut stream = BufReader::new(TcpStream::connect(&own).await.expect("a connection"));
        stream
            .write_all(format!("GET {path} HTTP/1.0\r\nhost: {own}\r\n\r\n").as_bytes())
            .await
            .expect("sent");
        let mut head = String::new();
        while stream.read_line(&mut head).await.expect("a header") > 2 {}
        assert!(head.contains("X-Accel-Buffering: no"), "{path}: {head}");
    }
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn arrays_are_launched_and_ports_are_reported() {
    let resources = "cpus:2;mem:1GiB;ports:[31700-31709]";
    let cluster = Cluster::start(Options { resources, ..Options::default() }).await;
    let own = cluster.masters[0].address.clone();
    let host = cluster.agent_rows().await.remove(0).address.expect("the agent advertises an address");

    let ran =
        cluster.run(LIMIT, &["run", "-d", "--name", "one", "--ports", "1", "--", "sleep", "3600"]).await;
    assert!(ran.stderr.contains(&format!("ports of one: {host}:31700")), "{ran:?}");
    assert!(ran.stdout.ends_with("/one\n") && ran.stdout.lines().count() == 1, "{ran:?}");
    assert!(good(cluster.run(LIMIT, &["ps"]).await).contains(&format!("{host}:31700")));

    // Only two fit at once. The third is launched after the response, when there is room.
    let body = r#"{"name": "many", "command": ["sleep", "3600"], "array": 3, "cpus": 0.9, "ports": 1}"#;
    let head = format!("POST /api/v1/tasks HTTP/1.0\r\nhost: {own}\r\ncontent-type: application/json\r\n");
    let answer = raw(&own, &format!("{head}content-length: {}\r\n\r\n{body}", body.len())).await;
    let launched: serde_json::Value =
        serde_json::from_str(answer.split_once("\r\n\r\n").expect("a body").1).expect("JSON");
    assert_eq!((&launched["task_id"], &launched["pending"]), (&"many.1".into(), &1.into()), "{launched}");
    assert_eq!(launched["tasks"][1]["ports"], serde_json::json!([[31_702, 31_702]]), "{launched}");
    good(cluster.run(LIMIT, &["kill", "many.1"]).await);
    until("the third task runs", LIMIT, async || {
        let running = cluster.run(LIMIT, &["ps", "--quiet"]).await.stdout;
        running.contains("many.3").then_some(())
    })
    .await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}

/// Sends bytes and reads all that comes back.
pub(super) async fn raw(address: &str, request: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("a connection");
    stream.write_all(request.as_bytes()).await.expect("sent");
    let mut answer = Vec::new();
    // Cut off if the request is refused before it was read.
    let _ = tokio::time::timeout(LIMIT, stream.read_to_end(&mut answer)).await.expect("an end");
    String::from_utf8_lossy(&answer).into_owned()
}
