//! Problems, notifications, histories and merged output.

use std::fs;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use proffer_client::AdminClient;
use proffer_client::credentials::Credentials;
use proffer_tests::cluster::{Cluster, Options, is_root, ran, until};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};

use super::cli::Cli;
use super::{Api, Services};
use crate::access::Secured;
use crate::volumes::web::page;
use crate::{LIMIT, good};

/// An HTTP server that records each request's path and body. `/slow` never responds, and `/moved` redirects.
struct Hooks(String, Arc<Mutex<Vec<(String, Value)>>>);

impl Hooks {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let hooks = Self(format!("http://{}", listener.local_addr().expect("its address")), Arc::default());
        let log = Arc::clone(&hooks.1);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Self::serve(BufReader::new(stream), Arc::clone(&log)));
            }
        });
        hooks
    }

    async fn serve(mut stream: BufReader<TcpStream>, log: Arc<Mutex<Vec<(String, Value)>>>) -> Option<()> {
        let mut head = String::new();
        while stream.read_line(&mut head).await.ok()? > 2 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let (path, mut body) = (head.split(' ').nth(1)?, vec![0; length.unwrap_or(0)]);
        stream.read_exact(&mut body).await.ok()?;
        log.lock().ok()?.push((path.into(), serde_json::from_slice(&body).unwrap_or_default()));
        let status = match path {
            "/slow" => std::future::pending().await,
            "/moved" => "307 Moved\r\nlocation: /elsewhere",
            _ => "200 OK",
        };
        stream.write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await.ok()
    }

    fn bodies(&self, path: &str) -> Vec<Value> {
        self.1.lock().expect("no panic").iter().filter(|it| it.0 == path).map(|it| it.1.clone()).collect()
    }

    /// The first problem of an object in the list `key` of a message.
    async fn told(&self, path: &str, key: &str, object: &str) -> Value {
        let find = |body: Value| body[key].as_array()?.iter().find(|it| it["object"] == object).cloned();
        until(&format!("{object} among the {key} at {path}"), LIMIT, async || {
            self.bodies(path).into_iter().find_map(find)
        })
        .await
    }
}

/// Debian's Alertmanager and SMTP server, at the loopback address of the cluster's first master.
async fn receivers(cluster: &Cluster) -> Option<(String, [Child; 2])> {
    let (ip, dir) = (cluster.masters[0].address.split_once(':')?.0, cluster.dir());
    let path = std::env::var_os("PATH").filter(|_| is_root("receivers"))?;
    let programs = std::env::split_paths(&path).find(|dir| dir.join("prometheus-alertmanager").exists())?;
    fs::write(dir.join("alertmanager.yml"), "route: {receiver: none}\nreceivers: [{name: none}]").ok()?;
    let start = |program: &str, args: &[&str]| {
        let mut command = Command::new(program);
        command
            .args(args)
            .current_dir(dir)
            .kill_on_drop(true)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .ok()
    };
    let listen = format!("--web.listen-address={ip}:9093");
    let flags = "--config.file=alertmanager.yml --storage.path=alerts --cluster.listen-address=";
    // It reads its templates from /usr/share, also if its package was only unpacked.
    let script = format!(
        "mount --bind {}/../share /usr/share && exec prometheus-alertmanager {listen} {flags}",
        programs.display()
    );
    let alertmanager = start("unshare", &["--mount", "sh", "-c", &script])?;
    let smtp =
        start("aiosmtpd", &["-n", "-l", &format!("{ip}:8025"), "-c", "aiosmtpd.handlers.Mailbox", "mail"])?;
    for port in [9093, 8025] {
        until("a receiver", LIMIT, async || TcpStream::connect((ip, port)).await.ok()).await;
    }
    Some((ip.into(), [alertmanager, smtp]))
}

fn mails(cluster: &Cluster) -> String {
    let files = fs::read_dir(cluster.dir().join("mail/new")).into_iter().flatten().flatten();
    files.filter_map(|it| fs::read_to_string(it.path()).ok()).collect()
}

/// A cluster without problems. Its tasks can write into the directory `marks`.
async fn start() -> Services {
    let services = Services::start(Options::default(), 1).await;
    Cli(&services.cluster).exits(0, "cluster set metadata-addresses none").await;
    let marks = services.cluster.dir().join("marks");
    fs::create_dir(&marks).expect("a directory");
    fs::set_permissions(marks, std::os::unix::fs::PermissionsExt::from_mode(0o777)).expect("it is ours");
    services
}

/// The output of a command that lists problems. The leader leaves out those of the daemon if that takes more than 3 s.
async fn complete(list: impl AsyncFn() -> String) -> String {
    until("the daemon's problems", LIMIT, async || {
        Some(list().await).filter(|it| !it.contains("The state of services is unknown"))
    })
    .await
}

async fn problems(cli: &Cli<'_>) -> Value {
    let text = complete(async || cli.exits(0, "-o json problems").await.0).await;
    serde_json::from_str(&text).expect("one JSON document")
}

/// A service whose check prints a secret, and fails while the file `sick` exists.
fn patient(cluster: &Cluster, id: &str) -> Value {
    let check = format!("echo token-of-the-check; test ! -e {}", cluster.dir().join("sick").display());
    json!({"id": id, "cmd": "exec sleep 3600", "cpus": 0.01, "mem": 16, "healthChecks": [{"protocol": "COMMAND",
        "command": {"value": check}, "intervalSeconds": 2, "timeoutSeconds": 1, "maxConsecutiveFailures": 0}]})
}

#[tokio::test]
async fn every_kind_of_destination_learns_of_a_problem_and_of_its_end_after_a_failover() {
    let Services { mut cluster, api } = start().await;
    let Some((ip, _servers)) = receivers(&cluster).await else {
        return println!("SKIPPED: needs prometheus-alertmanager and aiosmtpd");
    };
    let (hooks, cli) = (Hooks::start().await, Cli(&cluster));
    api.ok("POST", "/proffer/v1/services", patient(&cluster, "/web")).await;
    api.deployed().await;
    assert_eq!(problems(&cli).await, json!({"problems": []}));
    for (name, rest) in [
        ("slow", format!("{}/slow", hooks.0)),
        ("moved", format!("{}/moved", hooks.0)),
        ("hook", format!("{}/hook-secret", hooks.0)),
        ("pager", format!("http://{ip}:9093 --format alertmanager")),
        ("mail", format!("smtp://{ip}:8025 --to ops@example.com --plaintext")),
    ] {
        cli.exits(0, &format!("notify add {name} {rest} --after 2s")).await;
    }
    cli.exits(0, &format!("notify add alive {}/alive --format heartbeat", hooks.0)).await;
    cli.exits(0, &format!("notify add tls smtp://{ip}:8025 --to ops@example.com --role ads")).await;
    assert!(cli.exits(1, "notify test tls").await.1.contains("--plaintext"));
    cli.exits(0, "notify remove tls").await;
    cli.exits(0, "notify test mail").await;
    assert!(!cli.json("notify list").await.to_string().contains("hook-secret"));

    fs::write(cluster.dir().join("sick"), "").expect("a file of ours");
    let told = hooks.told("/hook-secret", "problems", "/web").await;
    assert_eq!(
        (&told["severity"], &told["summary"]),
        (&json!("critical"), &json!("Down: /web is unhealthy"))
    );
    let alerts = async || {
        let (_, body) = crate::metrics::get(&format!("{ip}:9093"), "/api/v2/alerts").await?;
        Some(body)
    };
    until("the alert", LIMIT, async || alerts().await.filter(|it| it.contains("Down: /web"))).await;
    until("the e-mail", LIMIT, async || mails(&cluster).contains("Subject: [mail] Down: /web").then_some(()))
        .await;
    assert!(hooks.told("/hook-secret", "problems", "moved").await["cause"].to_string().contains("redirects"));
    assert!(
        hooks.told("/hook-secret", "problems", "slow").await["cause"].to_string().contains("no response")
    );
    assert!(complete(async || cli.exits(0, "status").await.0).await.contains("Down: /web is unhealthy"));
    let listed = problems(&cli).await["problems"][0].take();
    assert_eq!(listed["since"], told["since"]);

    cluster.services[0].kill();
    let cli = Cli(&cluster);
    until("the absent daemon", LIMIT, async || {
        cli.exits(0, "problems").await.0.contains("proffer-services").then_some(())
    })
    .await;
    cluster.services[0].start();
    fs::remove_file(cluster.dir().join("sick")).expect("a file of ours");
    assert_eq!(hooks.told("/hook-secret", "resolved", "/web").await["since"], told["since"]);
    until("the alert's end", LIMIT, async || alerts().await.filter(|it| !it.contains("Down: /web"))).await;
    until("the second e-mail", LIMIT, async || mails(&cluster).contains("RESOLVED").then_some(())).await;
    let sent = format!("{:?}{}", hooks.1, mails(&cluster));
    assert!(
        !sent.contains("token-of-the-check")
            && !sent.contains("/elsewhere")
            && !hooks.bodies("/alive").is_empty(),
        "{sent}"
    );
    let history = Cli(&cluster).json("history web").await["history"].take();
    let kinds = Vec::from_iter(history.as_array().into_iter().flatten().filter_map(|it| it["kind"].as_str()));
    assert_eq!(kinds, ["change", "deployed", "problem", "recovery"], "{history}");
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_team_gets_and_sees_only_its_own_and_names_no_role() {
    let secured = Secured::start().await;
    let token = secured.token("eng", &["operator:eng"], 3_600_000).await.text();
    let credentials = Credentials::token(&token).expect("a token");
    let team = Api::new(AdminClient::new(&secured.addresses()).with_credentials(credentials));
    let Services { cluster, api } = Services::secured(secured, 1).await;
    let hooks = Hooks::start().await;
    let destination =
        |path: &str, role: Value| json!({"url": format!("{}/{path}", hooks.0), "role": role, "after_ms": 0});
    assert_eq!(
        team.call("PUT", "/proffer/v1/destinations/own", destination("own", json!("eng"))).await.status,
        403
    );
    api.ok("PUT", "/proffer/v1/destinations/eng", destination("eng-secret", json!("eng"))).await;
    api.ok("PUT", "/proffer/v1/destinations/all", destination("all", Value::Null)).await;
    for id in ["/ads/huge", "/eng/huge"] {
        api.ok("POST", "/proffer/v1/services", json!({"id": id, "cmd": "true", "cpus": 4000})).await;
        hooks.told("/all", "problems", id).await;
    }
    hooks.told("/eng-secret", "problems", "/eng/huge").await;
    let as_team = async |line: &str| {
        let mut command = cluster.proffer(&cluster.addresses(), &Vec::from_iter(line.split(' ')));
        command.env("PROFFER_TOKEN", &token);
        good(ran(command, LIMIT).await)
    };
    let listed = complete(async || as_team("problems").await).await;
    let seen = [listed, as_team("history").await, json!(hooks.bodies("/eng-secret")).to_string()];
    assert!(seen.iter().all(|it| it.contains("/eng/huge") && !it.contains("ads")), "{seen:?}");
    assert_eq!(team.call("GET", "/proffer/v1/history?object=ads/huge", Value::Null).await.status, 404);
    let mut pool = proffer_client::orders::SetSettingRequest::default();
    (pool.name, pool.value) = ("network-pool".into(), "10.64.0.0/10".into());
    api.0.order(pool).await.expect("a pool");
    let dir = cluster.dir().join("files");
    fs::create_dir(&dir).expect("a directory");
    for (file, id) in [("own.json", "/eng/web"), ("foreign.json", "/ads/web")] {
        fs::write(dir.join(file), json!({"id": id, "cmd": "true"}).to_string()).expect("a file");
    }
    let mut apply = cluster.proffer(&cluster.addresses(), &["apply", &dir.to_string_lossy()]);
    apply.env("PROFFER_TOKEN", &token);
    let error = ran(apply, LIMIT).await.stderr;
    assert!(error.contains("foreign.json") && !error.contains("own.json"), "{error}");
    assert!(as_team("network create shop").await.contains("eng"));
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_crash_is_found_with_its_output_after_the_masters_have_forgotten_it() {
    let Services { cluster, api } = start().await;
    let (cli, master, marker) =
        (Cli(&cluster), &cluster.masters[0].address, cluster.dir().join("marks/crashed"));
    // A line gets its time when the log pump reads it, so each waits until the one before is in the log.
    let script = format!(
        "[ -e {0} ] && {{ echo 5 again; exec sleep 3600; }}; touch {0}; \
         seen() {{ until [ -e {0}.$1 ]; do sleep 0.1; done; }}; \
         for n in 1 3; do echo $n out; seen $n; echo $((n + 1)) Err >&2; seen $((n + 1)); done; exit 7",
        marker.display()
    );
    api.ok("POST", "/proffer/v1/services", json!({"id": "/api", "cmd": script, "cpus": 0.01, "mem": 16}))
        .await;
    let logs = async |flags: &str| {
        let mut command = Command::new("sh");
        let program = proffer_tests::cluster::program("proffer");
        command.args(["-c", &format!("\"$0\" --master {master} logs api {flags} 2>&1")]).arg(program);
        good(ran(command, LIMIT).await)
    };
    let numbers = |text: &str| String::from_iter(text.lines().filter_map(|line| line.rsplit(' ').nth(1)));
    for seen in ["1", "12", "123", "1234"] {
        until(seen, LIMIT, async || (numbers(&logs("--since 1h").await) == seen).then_some(())).await;
        fs::write(marker.with_extension(seen.len().to_string()), "").expect("a file of ours");
    }
    until("both tasks", LIMIT, async || (numbers(&logs("--since 1h").await) == "12345").then_some(())).await;
    cli.exits(0, "job create services.sweep --role services --array 1100 --cpus 0.05 --mem 32MiB -- true")
        .await;
    cli.exits(0, "job run services.sweep --wait").await;
    let crash = until("the crash", LIMIT, async || {
        cli.json("history api").await["history"]
            .as_array()?
            .iter()
            .find(|it| it["kind"] == "failure")
            .cloned()
    });
    let (crash, is_known) =
        (crash.await, async |task: &str| cli.json("task list").await.to_string().contains(task));
    assert_eq!(crash["message"], "An instance crashed with exit code 7");
    let task = crash["task"].as_str().expect("a task");
    until("the masters to forget it", LIMIT, async || (!is_known(task).await).then_some(())).await;

    let stamped = logs("--since 1h --timestamps").await;
    assert_eq!(numbers(&stamped), "12345");
    let third = stamped.lines().nth(2).and_then(|line| line.rsplit(' ').nth(2)).expect("a time");
    assert_eq!(numbers(&logs(&format!("--until {third}")).await), "123");
    assert_eq!(numbers(&logs("--since 1h --search err").await), "24");
    assert_eq!(numbers(&cli.exits(0, &format!("logs {task} --stream stdout")).await.0), "13");
    let history = page(master, "/ui/history?object=api").await;
    assert!(
        history.contains("crashed with exit code 7") && history.contains("/ui/service-logs?service=%2Fapi"),
        "{history}"
    );
    let output = page(master, "/ui/service-logs?service=/api&since=1h").await;
    let places = ["1 out", "2 Err", "3 out", "4 Err", "5 again"].map(|line| output.find(line).expect(line));
    assert!(
        places.is_sorted()
            && !page(master, "/ui/service-logs?service=/api&since=1h&q=ERR").await.contains("1 out")
    );
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_failed_job_is_a_problem_until_it_succeeds_and_a_stopped_run_is_none() {
    let Services { cluster, .. } = start().await;
    let (cli, marker) = (Cli(&cluster), cluster.dir().join("fixed"));
    cli.exits(0, "job create stopped --cpus 0.1 -- sleep 3600").await;
    cli.exits(0, "job run stopped").await;
    cli.exits(0, "job stop stopped").await;
    until("its end", LIMIT, async || {
        cli.exits(0, "history stopped").await.0.contains("stopped by").then_some(())
    })
    .await;
    cli.exits(0, &format!("job create report --cpus 0.1 -- test -e {}", marker.display())).await;
    cli.exits(1, "job run report --wait").await;
    let objects = async || {
        let all = problems(&cli).await["problems"].take();
        Vec::from_iter(all.as_array().into_iter().flatten().map(|it| it["object"].clone()))
    };
    assert_eq!(
        until("the failure", LIMIT, async || Some(objects().await).filter(|it| !it.is_empty())).await,
        ["report"]
    );
    let (_, metrics) = crate::metrics::get(&cluster.services[0].address, "/metrics").await.expect("metrics");
    assert!(metrics.contains(r#"{kind="job_failing",object="report","#), "{metrics}");
    fs::write(marker, "").expect("a file of ours");
    cli.exits(0, "job run report --wait").await;
    until("its end", LIMIT, async || objects().await.is_empty().then_some(())).await;

    let dir = cluster.dir().join("files");
    fs::create_dir(&dir).expect("a directory");
    fs::write(dir.join("web.json"), r#"{"id": "web", "cmd": "true", "dependencies": ["web"]}"#)
        .expect("a file");
    fs::write(dir.join("job.json"), r#"{"id": "j", "run": {"cmd": "true", "cpus": "many", "mem": 32}}"#)
        .expect("a file");
    let error = cli.exits(2, &format!("apply {}", dir.display())).await.1;
    assert!(error.contains("job.json") && error.contains("/run/cpus"), "{error}");
    fs::write(dir.join("job.json"), r#"{"id": "other", "cmd": "true"}"#).expect("a file");
    let error = cli.exits(2, &format!("apply {}", dir.display())).await.1;
    assert!(
        error.contains("web.json") && error.contains("dependenc") && !error.contains("job.json"),
        "{error}"
    );
    assert_eq!(cluster.end(), Vec::<String>::new());
}

/// Waits for a problem of this kind.
async fn problem(cli: &Cli<'_>, kind: &str) -> Value {
    let find = |all: Value| all["problems"].as_array()?.iter().find(|it| it["kind"] == kind).cloned();
    until(kind, LIMIT, async || find(cli.json("problems").await)).await
}

#[tokio::test]
async fn a_run_that_its_limit_keeps_from_starting_is_a_problem() {
    let Services { cluster, .. } = start().await;
    let cli = Cli(&cluster);
    cli.exits(0, "role set eng --limit cpus:0.1").await;
    cli.exits(0, "job create eng.report --role eng --cpus 0.2 -- true").await;
    cli.exits(0, "job run eng.report").await;
    let found = problem(&cli, "job_failing").await;
    assert!(found["cause"].to_string().contains("limit") && found["severity"] == "warning", "{found}");
    cli.exits(0, "role set eng --limit cpus:1").await;
    until("its end", LIMIT, async || (cli.json("problems").await == json!({"problems": []})).then_some(()))
        .await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_period_has_the_output_of_all_runs_and_of_a_removed_service() {
    let Services { cluster, api } = start().await;
    let cli = Cli(&cluster);
    cli.exits(0, "job create report --cpus 0.1 -- date +%s%N").await;
    let mut each = Vec::new();
    for _ in 0..3 {
        cli.exits(0, "job run report --wait").await;
        each.push(cli.exits(0, "logs report").await.0.trim().to_owned());
    }
    for flags in ["--since 2026-01-01", "--until 0s", "--since 1h --follow"] {
        let all = cli.exits(0, &format!("logs report {flags}")).await.0;
        assert_eq!(Vec::from_iter(all.lines().filter_map(|line| line.rsplit(' ').next())), each, "{flags}");
    }
    assert!(cli.exits(2, "logs report --since 1m --until 1h").await.1.contains("later than"));

    for (id, words) in [("/eng/api", "last words"), ("/eng/web", "other")] {
        let service =
            json!({"id": id, "cmd": format!("echo {words}; exec sleep 3600"), "cpus": 0.01, "mem": 16});
        api.ok("POST", "/proffer/v1/services", service).await;
    }
    api.deployed().await;
    until("its output", LIMIT, async || cli.exits(0, "logs eng/api").await.0.contains("last").then_some(()))
        .await;
    cli.exits(0, "service remove eng/api --wait").await;
    until("its history", LIMIT, async || {
        cluster.run(LIMIT, &["history", "eng/api"]).await.stdout.contains("stopped").then_some(())
    })
    .await;
    let (output, notice) = cli.exits(0, "logs eng/api").await;
    assert!(output == "last words\n" && notice.contains("was removed"), "{output}{notice}");
    assert_eq!(cli.exits(0, "logs eng --since 1h --search words").await.0, "[api] last words\n");
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_full_volume_stays_a_problem_while_no_leader_has_measured_it() {
    if !is_root("a_full_volume_stays_a_problem_while_no_leader_has_measured_it") {
        return;
    }
    let resources = "cpus:2;mem:2GiB;disk:1GiB;ports:[31790-31799]";
    let options = Options { containerizer: "linux", resources, ..Options::default() };
    let Services { mut cluster, api } = Services::start(options, 1).await;
    let container = json!({"type": "MESOS", "volumes": [{"containerPath": "data", "mode": "RW", "persistent": {"size": 32}}]});
    let cmd = "head -c 28M /dev/zero > data/file; exec sleep 3600";
    let service = json!({"id": "/db", "cmd": cmd, "cpus": 0.01, "mem": 64, "container": container});
    api.ok("POST", "/proffer/v1/services", service).await;
    let before = problem(&Cli(&cluster), "volume_space").await;
    until("its record", LIMIT, async || {
        Cli(&cluster).exits(0, "history").await.0.contains("fills up").then_some(())
    })
    .await;
    cluster.agents[0].kill();
    cluster.masters[0].kill();
    cluster.masters[0].start();
    // Its problem shows that the new leader has been asked.
    until("the daemon", LIMIT, async || {
        let line = ["service", "run", "huge", "--cpus", "4000", "--", "true"];
        (cluster.run(LIMIT, &line).await.code == Some(0)).then_some(())
    })
    .await;
    problem(&Cli(&cluster), "service_unhealthy").await;
    let after = problems(&Cli(&cluster)).await["problems"].take();
    assert!(after.as_array().into_iter().flatten().any(|it| it["object"] == before["object"]), "{after}");
    cluster.agents[0].start();
    Cli(&cluster).exits(0, "service remove db --wait").await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_time_without_a_leader_is_reported_afterwards_and_following_resumes() {
    let Services { mut cluster, api } = start().await;
    let (hooks, errors) = (Hooks::start().await, cluster.dir().join("errors"));
    Cli(&cluster).exits(0, &format!("notify add hook {}/hook", hooks.0)).await;
    let marker = cluster.dir().join("marks/back");
    let cmd = format!(
        "echo before; until [ -e {} ]; do sleep 0.2; done; echo after; exec sleep 3600",
        marker.display()
    );
    api.ok("POST", "/proffer/v1/services", json!({"id": "/api", "cmd": cmd, "cpus": 0.01, "mem": 16})).await;
    api.deployed().await;
    let mut command = cluster.proffer(&cluster.addresses(), &["logs", "api", "--follow"]);
    command.stdout(Stdio::piped()).stderr(fs::File::create(&errors).expect("a file")).kill_on_drop(true);
    let mut follower = command.spawn().expect("the CLI");
    let mut lines = BufReader::new(follower.stdout.take().expect("its output")).lines();
    let mut next = async || tokio::time::timeout(LIMIT, lines.next_line()).await.ok()?.ok()?;
    assert_eq!(next().await.as_deref(), Some("before"));

    cluster.masters[0].kill();
    until("its patience to end", LIMIT, async || {
        fs::read_to_string(&errors).ok().filter(|it| it.contains("retrying"))
    })
    .await;
    cluster.masters[0].start();
    fs::write(marker, "").expect("a file of ours");
    assert_eq!(next().await.as_deref(), Some("after"));
    assert_eq!(hooks.told("/hook", "resolved", "masters").await["kind"], "master_no_leader");
    assert!(Cli(&cluster).exits(0, "history").await.0.contains("no leader"));
    drop(follower);
    assert_eq!(cluster.end(), Vec::<String>::new());
}
