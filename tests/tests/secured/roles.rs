//! Role settings on a secured cluster: from the command line to offers, explanations, a new leader and a backup.

use std::fs;

use proffer_identity::client::Client;
use proffer_identity::keyring::{Keyring, dir_of};
use proffer_tests::cluster::{Cluster, Daemon, Options, Ran, ran, until};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::secure;
use crate::access::{Secured, Way, get};
use crate::services::Services;
use crate::{LIMIT, good};

/// The command line with one account's token.
struct User(String);

impl User {
    fn command(&self, cluster: &Cluster, line: &str) -> Command {
        let mut command = cluster.proffer(&cluster.addresses(), &line.split(' ').collect::<Vec<_>>());
        command.env("PROFFER_TOKEN", &self.0);
        command
    }

    async fn run(&self, cluster: &Cluster, line: &str) -> Ran {
        ran(self.command(cluster, line), LIMIT).await
    }

    async fn json(&self, cluster: &Cluster, line: &str) -> Value {
        crate::json(self.run(cluster, &format!("-o json {line}")).await)
    }

    /// The settings of all roles that have a limit or a guarantee of CPUs.
    async fn settings(&self, cluster: &Cluster) -> Vec<Value> {
        let roles = self.json(cluster, "role list").await["roles"].as_array().expect("a list").clone();
        let set =
            roles.iter().filter(|role| !role["limit"]["cpus"].is_null() || role["guarantee"]["cpus"] != 0.0);
        set.map(|it| {
            json!([it["name"], it["weight"], it["guarantee"]["cpus"], it["limit"]["cpus"], it["lend"]])
        })
        .collect()
    }

    /// Waits until a service runs so many instances, and reports this cause for the rest.
    async fn service_waits(&self, cluster: &Cluster, id: &str, running: u64, cause: &str) {
        until(cause, LIMIT, async || {
            let shown = self.json(cluster, &format!("service show {id}")).await;
            (shown["running"] == running && shown["explanation"]["cause"] == cause).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn role_settings_bound_offers_and_survive_a_failover_and_a_restore() {
    let resources = "cpus:4;mem:4GiB;ports:[31000-32000]";
    let cluster = Cluster::start(Options { masters: 3, resources, ..Options::default() }).await;
    let admin = User(secure(&cluster).await);
    let keyring = Keyring::open(&dir_of(&cluster.masters[0].dir)).expect("readable").expect("keys");
    let (trust, key) = (keyring.trust(), keyring.cluster_key.text().to_string());
    let secured = Secured { cluster, keyring };
    super::agents_joined(&secured.root(), 1).await;
    let team = User(secured.token("team", &["admin:ci"], 0).await.text());
    let mut cluster = Services::secured(secured, 1).await.cluster;
    let path = |name: &str| cluster.dir().join(name).display().to_string();
    let (backup, key_file, file) = (path("backup"), path("key"), path("service.json"));

    good(admin.run(&cluster, "role set ci --weight 0.5 --limit cpus:1").await);
    good(admin.run(&cluster, "role set prod/db --guarantee cpus:2 --lend false").await);
    let settings = [json!(["ci", 0.5, 0.0, 1.0, true]), json!(["prod/db", 1.0, 2.0, null, false])];
    assert_eq!(admin.settings(&cluster).await, settings);

    let app = |id: &str| json!({"id": id, "cmd": "exec sleep 3600", "cpus": 1, "mem": 32, "instances": 3});
    fs::write(&file, app("/ci/build").to_string()).expect("a file of ours");
    let predicted = admin.json(&cluster, &format!("what-if --service {file}")).await;
    let placed = &predicted["placements"][0];
    assert_eq!(json!([predicted["fits"], placed["fit"], placed["cause"]]), json!([false, 1, "limit"]));
    good(admin.run(&cluster, &format!("service add {file}")).await);
    admin.service_waits(&cluster, "ci/build", 1, "LIMIT").await;
    let mut waiting =
        team.command(&cluster, "run --name late --role ci --cpus 1 -- true").spawn().expect("the CLI");
    fs::write(&file, app("/web/shop").to_string()).expect("a file of ours");
    good(admin.run(&cluster, &format!("service add {file}")).await);
    admin.service_waits(&cluster, "web/shop", 1, "HEADROOM").await;

    for (user, line, code, reason) in [
        (&admin, "role set web --guarantee cpus:3", 2, "--guarantee: all guarantees would add up to cpus:5"),
        (&admin, "role set prod --limit cpus:1 --force", 2, "--limit: the sub-roles of prod are guaranteed"),
        (&admin, "role set ci --limit cpus:0.5", 2, "--limit: cpus:0.5 is below the cpus:1 that ci consumes"),
        (&admin, "role set ci --weight NaN", 2, "from 0.001 to 1000000"),
        (&admin, "role set ci//x --weight 2", 2, "empty component"),
        (&team, "role unset ci", 4, "role.change"),
        (&team, "role show prod/db", 4, "framework.view"),
        (&team, "what-if", 4, "cluster.view"),
    ] {
        let refused = user.run(&cluster, line).await;
        assert!(refused.code == Some(code) && refused.stderr.contains(reason), "{line}: {refused:?}");
    }
    assert_eq!(good(team.run(&cluster, "role list -q").await), "ci\n");
    let audit = fs::read_to_string(cluster.masters[0].dir.join("audit.jsonl")).expect("the audit log");
    assert!(audit.contains("role.change") && audit.contains("ci weight=0.5 limit=cpus:1"), "{audit}");
    let way = Way::Tls(Client::new(trust), Some(admin.0.clone()));
    let address = &cluster.masters[0].address;
    let role: Value = serde_json::from_str(&get(address, &way, "/api/v1/roles/ci").await.1).expect("JSON");
    assert_eq!(json!([role["share"], role["used"]["cpus"]]), json!([0.25, 1.0]), "{role}");
    assert!(
        get(address, &way, "/ui/roles?view=edit&role=ci").await.1.contains("name=\"limit\" value=\"cpus:1\"")
    );

    let mut notices = BufReader::new(waiting.stderr.take().expect("piped")).lines();
    let mut notice = String::new();
    // A general notice comes first if the leader takes more than 3 s to explain the quota.
    while !notice.contains("Role ci has a limit of cpus:1") {
        let line = tokio::time::timeout(LIMIT, notices.next_line()).await;
        let line = line.unwrap_or_else(|_| panic!("no notice of the limit after: {notice}"));
        notice = line.expect("text").expect("it still waits");
    }
    assert!(notice.contains("waiting"), "{notice}");

    let leader = admin.json(&cluster, "status").await["leader"].clone();
    let leader = cluster.masters.iter().position(|master| leader == master.address).expect("a leader");
    cluster.masters[leader].kill();
    assert_eq!(admin.settings(&cluster).await, settings);
    let frameworks = admin.json(&cluster, "framework list").await;
    let late = frameworks["frameworks"].as_array().expect("a list").iter().find(|it| it["name"] == "late");
    let explain = format!(
        "-o json framework explain {}",
        late.and_then(|it| it["framework_id"].as_str()).expect("its id")
    );
    until("the new leader enforces the limit", LIMIT, async || {
        let explained = admin.run(&cluster, &explain).await;
        (serde_json::from_str::<Value>(&explained.stdout).ok()?["causes"][0]["kind"] == "limit").then_some(())
    })
    .await;
    good(admin.run(&cluster, &format!("admin snapshot save {backup}")).await);
    good(admin.run(&cluster, "service remove web/shop").await);
    good(admin.run(&cluster, "service remove ci/build").await);
    let ended = tokio::time::timeout(LIMIT, waiting.wait()).await.expect("it runs within the limit");
    assert!(ended.expect("a status").success());

    cluster.services.iter_mut().for_each(Daemon::kill);
    (0..3).filter(|master| *master != leader).for_each(|master| cluster.masters[master].kill());
    let master = &mut cluster.masters[0];
    for dir in [&master.dir, &dir_of(&master.dir)] {
        fs::remove_dir_all(dir).expect("a directory of ours");
    }
    fs::write(&key_file, key).expect("a file of ours");
    let restored = master.run_to_end(&["restore", &backup, "--recovery-key-file", &key_file]);
    assert!(restored.status.success(), "{restored:?}");
    master.drop_flag("--peers");
    master.start();
    assert_eq!(admin.settings(&cluster).await, settings);
    good(admin.run(&cluster, "role unset ci").await);
    assert_eq!(admin.settings(&cluster).await, settings[1..]);
}
