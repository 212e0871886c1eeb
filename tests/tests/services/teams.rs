//! One team cannot harm another. The teams are those of `docs/access.md`, set up by its commands.
//!
//! `PROFFER_TEAM_SEEDS=a..b` runs other histories.

use std::fs;
use std::path::Path;

use proffer_simulate::Rng;
use proffer_tests::cluster::{Ran, is_root, program, ran, until};
use serde_json::{Value, json};
use tokio::process::Command;

use crate::dev::{Dev, free_ports};
use crate::python::repository;
use crate::{LIMIT, good};

/// Of each agent. Without the limit of `eng`, nothing would be left for `ads`.
const RESOURCES: &str = "--agent-flag=--resources=cpus:2;mem:2GiB;disk:2GiB;ports:[31000-31500]";
/// Only for the `linux` containerizer.
const PRIVILEGED: &str = "--agent-flag=--privileged-roles=ops";
/// The manual's limit: thousandths of a CPU, and MiB of disk.
const TEAM_LIMIT: (u64, u64) = (1_500, 1_024);
const STEPS: usize = 45;
/// The default of `--networks-per-team`.
const NETWORKS_MAX: usize = 8;
const PLAN: &str = r#"
[pod.main]
count = "{{n}}"
cpus = "{{cpus}}"
mem = 32
ports = ["http"]
volume = { path = "data", size = 200 }
argv = ["sleep", "3600"]
"#;

struct Teams {
    dev: Dev,
    dir: tempfile::TempDir,
    admin: String,
}

impl Teams {
    async fn start() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        fs::set_permissions(dir.path(), open).expect("it is ours");
        let port = free_ports().to_string();
        let flags =
            ["--secure", "--port", &port, "--agents", "1", "--public-agents", "1", RESOURCES, PRIVILEGED];
        let mut dev =
            Dev::start(dir.path(), &flags[..flags.len() - usize::from(crate::best() != "linux")]).await;
        let line = dev.lines.next_line().await.expect("text").expect("the administrator's token");
        let admin =
            line[line.find("pft_").expect(&line)..].split_whitespace().next().expect("a token").to_owned();
        let teams = Self { dev, dir, admin };

        let page = fs::read_to_string(repository("docs/access.md")).expect("the page");
        let block =
            page.split("### Teams").nth(1).and_then(|rest| rest.split("```").nth(1)).expect("the commands");
        good(teams.sh("admin", block.trim_start_matches("sh")).await);
        let options = json!({"properties": {
            "n": {"type": "integer", "default": 1, "description": "Pods"},
            "cpus": {"type": "number", "default": 0.1, "description": "CPUs of a pod"},
        }});
        let about = json!({"name": "toy", "version": "1", "description": "Sleeps."});
        let commands = "[[command]]\nname = \"hello\"\nhelp = \"Greets\"\nexec = { pod = \"main\", argv = [\"echo\", \"hello\"] }\n";
        let toy = teams.dir.path().join("toy");
        fs::create_dir(&toy).expect("a directory");
        for (name, text) in [
            ("package.json", &*about.to_string()),
            ("config.json", &options.to_string()),
            ("plan.toml", PLAN),
            ("commands.toml", commands),
        ] {
            fs::write(toy.join(name), text).expect("a file");
        }
        teams
    }

    /// Runs a shell script with the token of `account`.
    async fn sh(&self, account: &str, script: &str) -> Ran {
        let token = fs::read_to_string(self.dir.path().join(format!("{account}.token")));
        let token = if account == "admin" { self.admin.clone() } else { token.expect(account) };
        let programs = program("proffer");
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(self.dir.path()).kill_on_drop(true).env_clear();
        shell.env(
            "PATH",
            format!("{}:/usr/bin:/bin", programs.parent().unwrap_or_else(|| Path::new("/")).display()),
        );
        shell
            .env("HOME", self.dir.path())
            .env("PROFFER_MASTER", &self.dev.masters)
            .env("PROFFER_TOKEN", token.trim());
        ran(shell, LIMIT).await
    }

    async fn ok(&self, account: &str, script: &str) -> String {
        good(self.sh(account, script).await)
    }

    /// The message of a command that must exit with `code`.
    async fn refused(&self, account: &str, script: &str, code: i32) -> String {
        let ran = self.sh(account, script).await;
        assert_eq!(ran.code, Some(code), "{script}: {ran:?}");
        ran.stderr
    }

    async fn list(&self, command: &str, key: &str) -> Vec<Value> {
        let listed = crate::json(self.sh("admin", &format!("proffer -o json {command}")).await);
        listed[key].as_array().cloned().unwrap_or_else(|| panic!("no {key} in {listed}"))
    }

    /// What `eng` holds, added up from the lists and not from its role's own sums. `None` if it changed meanwhile.
    async fn held(&self) -> Option<(u64, u64)> {
        let is_own = |row: &&Value| {
            let role = row["role"].as_str().expect("a role").trim_start_matches("slave_public/");
            role.split('/').next() == Some("eng")
                || row["task_id"].as_str().is_some_and(|id| id.starts_with("eng_"))
        };
        let cpus = |rows: &[Value], path: &str| -> u64 {
            let each =
                rows.iter().filter(is_own).map(|row| row.pointer(path).and_then(Value::as_f64).expect(path));
            (each.sum::<f64>() * 1_000.0).round() as u64
        };
        let reservations = self.list("reservation list", "reservations").await;
        let (tasks, volumes) = (self.list("ps", "tasks").await, self.list("volume list", "volumes").await);
        if reservations != self.list("reservation list", "reservations").await {
            return None;
        }
        let kept = volumes.iter().filter(is_own).filter(|row| row["state"] != "DESTROYING");
        let disk: u64 = kept.map(|row| row["size_bytes"].as_u64().expect("a size")).sum();
        Some((
            cpus(&tasks, "/cpus") + cpus(&reservations, "/reserved/cpus") - cpus(&reservations, "/used/cpus"),
            disk >> 20,
        ))
    }

    /// The ports that a task finds for a DNS name's tasks must be those of tasks of `ads`.
    async fn assert_resolves_to_ads(&self, name: &str) {
        let query = format!("proffer -q run --role ads --cpus 0.01 --mem 32MiB -- getent hosts {name}");
        until(name, LIMIT, async || (self.sh("ads", &query).await.code == Some(0)).then_some(())).await;
        let tasks = self.list("ps", "tasks").await;
        let has_name =
            |task: &&Value| task["endpoints"].as_array().into_iter().flatten().any(|it| it["dns"] == name);
        let roles =
            Vec::from_iter(tasks.iter().filter(has_name).map(|task| task["role"].as_str().expect("a role")));
        assert!(
            !roles.is_empty() && roles.iter().all(|role| role.split('/').next() == Some("ads")),
            "{name}: {roles:?}"
        );
    }
}

/// A command that the grants of `eng` allow, or that aims at the names of `ads`. Many are refused.
fn command(rng: &mut Rng) -> String {
    let (n, cpus, size) =
        (rng.below(3), rng.one_of(&["0.1", "0.4", "0.7", "1.9"]), rng.one_of(&[100, 500, 900]));
    let (count, agent) = (rng.below(5), rng.one_of(&["agent-1", "public-1"]));
    let (package, role) =
        (rng.one_of(&["toy", "ads", "web"]), rng.one_of(&["eng", "eng/x", "slave_public/eng"]));
    let accepted = rng.one_of(&[r#"["*"]"#, r#"["slave_public"]"#, r#"["*", "slave_public"]"#]);
    match rng.below(22) {
        0 | 1 => format!(
            r#"echo '{{"id": "/eng/s{n}", "cmd": "sleep 3600", "cpus": {cpus}, "mem": 32, "instances": {count},
               "acceptedResourceRoles": {accepted}}}' | proffer service add - --force"#
        ),
        2 => format!(
            "proffer service run eng/db{n} --cpus {cpus} --mem 32MiB --persistent data={size}MiB -- sleep 3600"
        ),
        3 => format!("proffer service scale eng/{}{n} {count} --force", rng.one_of(&["s", "db"])),
        4 => format!("proffer service remove eng/{}{n}", rng.one_of(&["s", "db"])),
        5 => format!("proffer service run eng/crash{n} --cpus 0.1 --mem 32MiB -- false"),
        6 | 7 => {
            format!("proffer package install ./toy --name {package} --set cpus={cpus} --timeout 1s --yes")
        }
        8 => format!("proffer package upgrade {package} --from ./toy --set n={count} --timeout 1s --yes"),
        9 => format!("proffer package uninstall {package} --delete-data --timeout 1s --yes"),
        10 => format!("proffer volume create {role}/v{n} --size {size}MiB"),
        11 => format!("proffer volume grow {role}/v{n} --size {}MiB", size + 500),
        12 => format!("proffer volume destroy {role}/v{n} --yes"),
        // At once, so that each is checked before the others are committed.
        13 => format!(
            "for n in 1 2 3; do proffer reservation add {role} cpus:{cpus} --agent {agent} & done; wait"
        ),
        14 => format!("proffer reservation remove {role} --agent {agent}"),
        15 => format!("timeout 1 proffer run -d --role {role} --cpus {cpus} --mem 32MiB -- sleep 5"),
        16 | 17 => format!(
            "proffer job create eng.j{n} --force --priority {size} --{} 3 --cpus {cpus} --mem 32MiB -- sleep 5; proffer job run eng.j{n}",
            rng.one_of(&["array", "gang"])
        ),
        18..=20 => manifest(rng.below(10), n, cpus, size, rng.below(2) == 0),
        _ => format!(
            "proffer service run {} --cpus 0.1 -- sleep 3600",
            rng.one_of(&["ads/x", "web-ads", "eng/web.ads"])
        ),
    }
}

/// Sends a manifest that no client would: it may name the services, jobs, secrets and volumes of `ads`, or ask for privileges.
/// With `in_set`, it is part of a set that prunes, and has the name of a set of `ads`.
fn manifest(twist: u64, n: u64, cpus: &str, size: u64, in_set: bool) -> String {
    let (name, volume) = (format!("p{}", n % 2), format!("m{n}"));
    let labels = json!({"com.docker.compose.project": format!("eng/{name}"), "PROFFER_VOLUME:/v": volume});
    let app = json!({"id": format!("/eng/{name}/a"), "cmd": "sleep 3600", "cpus": cpus.parse::<f64>().expect("a number"), "mem": 32, "labels": labels});
    let mut manifest = json!({
        "name": format!("eng/{name}"), "steps": [{"deploy": [app]}], "prune": "at_once", "has_network": true,
        "volumes": {&volume: {"bytes": size << 20, "needs_size": true}}, "secrets": {format!("{name}-key"): "eng"},
    });
    let (mut group, app) = (format!("eng/{name}"), &mut manifest["steps"][0]["deploy"][0]);
    match twist {
        0 => (group, app["id"]) = ("ads".into(), json!("/ads/web")),
        1 => app["id"] = json!("/ads/web"),
        2 => app["role"] = json!("ads"),
        3 => app["user"] = json!("root"),
        4 => {
            (app["secrets"], app["env"]) =
                (json!({"s": {"source": "ads/key"}}), json!({"S": {"secret": "s"}}))
        }
        5 => manifest["secrets"] = json!({"../ads/key": "eng", "ads/key": "eng"}),
        6 => {
            let job = json!({"id": "ads.taken", "run": {"cmd": "true", "cpus": 0.1, "mem": 32}});
            manifest["steps"] = json!([{"run": job}, {"deploy": [app]}]);
        }
        _ => {}
    }
    let mut route = format!("projects/{group}::deploy");
    if in_set {
        let mut set = json!({"set": "all", "adopt": true, "prune": true});
        // The same definitions, outside of a project.
        match (n, manifest["steps"][0].clone()) {
            (0, step) if step["run"].is_object() => set["jobs"] = json!([step["run"]]),
            (1, step) if step["deploy"].is_array() => set["services"] = step["deploy"].clone(),
            _ => set["projects"] = json!([{"group": format!("/{group}"), "manifest": manifest}]),
        }
        (route, manifest) = ("apply".into(), set);
    }
    format!(
        "curl -sfk -H \"Authorization: Bearer $PROFFER_TOKEN\" --json '{manifest}' \
         \"https://${{PROFFER_MASTER%%,*}}/proffer/v1/{route}?force=true\""
    )
}

/// The same for networks, of which `ads` has one named `shop`.
fn network_command(rng: &mut Rng) -> String {
    let (n, role) = (rng.below(3), rng.one_of(&["eng", "eng/x", "ads", "'*'"]));
    let network = rng.one_of(&["shop", "ads/shop"]);
    match rng.below(5) {
        0 | 1 => {
            format!("for name in shop a{n} b{n} c{n} d{n}; do proffer network create $name --role eng; done")
        }
        2 => format!("proffer network create big --role {role} --subnet 10.0.0.0/8"),
        3 => {
            format!("proffer network allow {network} --from network:a{n} || proffer network remove {network}")
        }
        _ => format!("proffer network create other{n} --role eng,{role}"),
    }
}

#[tokio::test]
async fn random_commands_of_one_team_leave_the_other_its_share_and_names() {
    if !is_root("random_commands_of_one_team_leave_the_other_its_share_and_names") {
        return;
    }
    let seeds = std::env::var("PROFFER_TEAM_SEEDS").unwrap_or_else(|_| "1..3".into());
    let (first, last) = seeds.split_once("..").expect("FIRST..END");
    for seed in first.parse().expect("a seed")..last.parse().expect("a seed") {
        let (teams, mut rng) = (Teams::start().await, Rng(seed));
        let (mut history, mut most) = (format!("seed {seed}"), 0);
        let show = "proffer -o json network show shop";
        let shop = teams.ok("ads", &format!("proffer network create shop --role ads >&2; {show}")).await;
        let owned = "proffer -q job list; proffer -q service list; proffer service show --definition ads/web
            proffer -q run --role ads --cpus 0.01 --mem 32MiB --secret ads/key=key -- cat /run/secrets/key";
        let adopt = "proffer service show --definition ads/web | proffer apply - --set all --adopt --wait";
        teams.ok("ads", adopt).await;
        let before = teams.ok("ads", &format!("echo ads | proffer secret put ads/key >&2; {owned}")).await;
        for in_set in [false, true] {
            teams.ok("eng", &manifest(9, 0, "0.1", 100, in_set)).await;
        }
        for _ in 0..STEPS {
            let command = command(&mut rng);
            let ran = teams.sh("eng", &command).await;
            history += &format!("\n{:?} {command}", ran.code);
            // The lists are read one after the other, so an excess counts only if it lasts.
            let is_over = |(cpus, disk): (u64, u64)| cpus > TEAM_LIMIT.0 || disk > TEAM_LIMIT.1;
            if let Some(held) = teams.held().await {
                assert!(
                    !is_over(held) || !teams.held().await.is_some_and(is_over),
                    "eng holds {held:?}: {history}"
                );
                most = most.max(held.0);
            }
        }
        assert!(most > TEAM_LIMIT.0 / 2, "eng never came near its limit: {history}");
        println!("{history}");
        assert_eq!(teams.ok("ads", owned).await, before, "{history}");
        let all = "for id in $(proffer -q service list | grep ^/eng/p); do proffer service show --definition $id; done";
        let deployed = teams.ok("eng", all).await;
        assert!(!deployed.contains("ads") && !deployed.contains("root"), "{deployed}: {history}");
        for _ in 0..STEPS / 3 {
            let command = network_command(&mut rng);
            history += &format!("\n{:?} {command}", teams.sh("eng", &command).await.code);
        }
        assert_eq!(teams.ok("ads", show).await, shop, "{history}");
        let networks = teams.list("network list", "networks").await;
        assert!(
            networks.iter().all(|it| it["name"] != "big") && networks.len() <= 1 + NETWORKS_MAX,
            "{history}"
        );
        teams.ok("ads", "proffer network create second --role ads").await;
        // Requests that wait behind a job that never ends.
        for (id, cpus, priority) in
            [("endless", 0.1, 1_000), ("whole", 2.0, 999), ("most", 1.5, 998), ("small", 0.1, 0)]
        {
            teams.ok("eng", &format!("proffer job create eng.{id} --cpus {cpus} --priority {priority} -- sleep 3600; proffer job run eng.{id}")).await;
        }
        teams.ok("ads", "proffer job create ads.due --cpus 0.4 --priority -1000 -- true; proffer job run ads.due --wait").await;
        teams
            .ok("ads", "proffer service run ads/api --cpus 0.05 --mem 32MiB --ports 1 --wait -- sleep 3600")
            .await;
        teams.ok("ads", "proffer service scale ads/api 4 --wait; proffer package install ./toy --yes").await;
        teams.assert_resolves_to_ads("api-ads.marathon.mesos").await;
        teams.assert_resolves_to_ads("main-0.toy.ads.marathon.mesos").await;
        teams.dev.interrupt().await;
    }
}

#[tokio::test]
async fn one_grant_does_a_teams_work_and_reaches_nothing_else() {
    if !is_root("one_grant_does_a_teams_work_and_reaches_nothing_else") {
        return;
    }
    let teams = Teams::start().await;
    for team in ["eng", "ads"] {
        assert!(
            teams
                .ok(team, "proffer package install ./toy --yes; proffer toy hello")
                .await
                .ends_with("hello\n")
        );
    }
    assert_eq!(teams.ok("admin", "proffer -q package list").await, "toy.ads\ntoy.eng\n");
    let message = teams.refused("admin", "proffer package uninstall toy --yes", 3).await;
    assert!(message.contains("toy.ads"), "{message}");
    assert_eq!(teams.ok("admin", "proffer toy.eng hello").await, "hello\n");
    teams.ok("admin", "proffer package uninstall toy.ads --delete-data --yes").await;
    teams.ok("eng", "proffer package install ./toy --name ads --yes").await;
    teams.ok("ads", "proffer service run ads/main --cpus 0.1 --mem 32MiB --wait -- sleep 3600").await;
    let message =
        teams.refused("eng", "proffer package install ./toy --name big --set cpus=1.4 --yes", 2).await;
    assert!(message.contains("limit of cpus:1.5"), "{message}");

    let public = r#"{"id": "/eng/front", "cmd": "echo outside; exec sleep 3600", "cpus": 0.1, "mem": 32,
                     "acceptedResourceRoles": ["slave_public"]}"#;
    teams.ok("eng", &format!("echo '{public}' | proffer service add - --wait")).await;
    until("the output", LIMIT, async || {
        (teams.ok("eng", "proffer service logs eng/front").await == "outside\n").then_some(())
    })
    .await;
    teams.ok("eng", "proffer service scale eng/front 20").await;
    let explain = async || teams.ok("eng", "proffer service explain eng/front").await;
    until("the limit", LIMIT, async || explain().await.contains("limit of cpus:1.5").then_some(())).await;
    teams.ok("eng", "proffer service scale eng/front 1 --force --wait").await;
    teams.ok("admin", "echo key | proffer secret put proffer/edge").await;
    for forbidden in [
        "run --role slave_public/eng --secret proffer/edge -- true",
        "run --role slave_public/proffer -- true",
        "run --role eng --user root -- true",
        "service run outside -- true",
        "network create shop --role ads",
        "network create shop --role eng,ads",
        "network create shop --role '*'",
        "network create site --role eng --driver cni",
        "reservation add slave_public/eng 'ports:[443]' --agent public-1",
        "framework teardown $(proffer -o json service show eng/front | grep -om1 'fw_[0-9a-f_]*')",
    ] {
        let ran = teams.sh("eng", &format!("proffer {forbidden}")).await;
        assert!(ran.code != Some(0) && ran.stderr.contains("lacks the permission"), "{forbidden}: {ran:?}");
    }

    let message = teams.refused("admin", "proffer auth token create ads --grant viewer:ads", 6).await;
    assert!(message.contains("operator:ads"), "{message}");
    teams.ok("admin", "proffer auth token create ci --grant framework:ads > ci.token").await;
    teams
        .ok("ci", "proffer volume create ads/scratch --size 8MiB; proffer volume destroy ads/scratch --yes")
        .await;
    let message = teams.refused("ci", "proffer service logs ads/web", 4).await;
    assert!(message.contains("logs:ads"), "{message}");
    teams.refused("ci", "proffer service logs eng/front", 3).await;
    teams.dev.interrupt().await;
}

#[tokio::test]
async fn jobs_stay_within_their_team() {
    if !is_root("jobs_stay_within_their_team") {
        return;
    }
    let teams = Teams::start().await;
    let small = "--cpus 0.1 --mem 32MiB";
    teams.ok("ads", "printf ads-key | proffer secret put ads/key").await;
    teams
        .ok("ads", &format!("proffer job create ads.sum {small} --secret ads/key -- cat /run/secrets/key"))
        .await;
    let printed = teams.ok("ads", "proffer -q job run ads.sum --wait >&2; proffer job logs ads.sum").await;
    assert_eq!(printed.trim_end(), "ads-key");
    for verb in ["show", "run", "stop", "pause", "logs", "runs", "explain", "remove"] {
        teams.refused("eng", &format!("proffer job {verb} ads.sum"), 3).await;
    }
    for (arguments, cause) in [
        ("ads.sum --force", "may not add jobs in the role ads"),
        ("plain", "use an id such as eng.plain"),
        ("eng.a --secret ads/key", "ads"),
        ("eng.a --user root", "root"),
        ("eng.a --role ads/x", "must begin with `ads.`"),
        ("ads.a --role ads/x", "may not add jobs"),
        ("eng.a --after ads.sum", "there is no job `ads.sum`"),
    ] {
        let ran = teams.sh("eng", &format!("proffer job create {arguments} -- true")).await;
        assert!(ran.code != Some(0) && ran.stderr.contains(cause), "{arguments}: {ran:?}");
    }
    assert_eq!(teams.ok("eng", "proffer -q job list").await, "");
    assert!(
        teams
            .sh("eng", "proffer job create eng.over --cpus 1.9 -- true; proffer job run eng.over")
            .await
            .stderr
            .contains("limit of cpus:1.5")
    );
    assert!(
        teams.ok("eng", "proffer job queue").await.contains("quota")
            && teams.ok("ads", "proffer -q job queue").await.is_empty()
    );

    teams.ok("eng", "proffer job create eng.all --array 50 --cpus 0.5 --mem 32MiB -- sleep 3600").await;
    teams.ok("eng", "proffer job run eng.all").await;
    let explain = async || teams.ok("eng", "proffer job explain eng.all").await;
    until("the limit", LIMIT, async || explain().await.contains("limit of cpus:1.5").then_some(())).await;
    teams.ok("ads", "proffer job run ads.sum --wait").await;
    teams.dev.interrupt().await;
}

#[tokio::test]
async fn a_team_keeps_its_package_commands_after_a_failover() {
    if !is_root("a_team_keeps_its_package_commands_after_a_failover") {
        return;
    }
    let teams = Teams::start().await;
    teams.ok("eng", "proffer package install ./toy --yes").await;
    let mut dirs = fs::read_dir(teams.dir.path()).expect("a directory").flatten();
    let file =
        dirs.find_map(|it| fs::read(it.path().join("cluster.json")).ok()).expect("the list of daemons");
    let daemons: Value = serde_json::from_slice(&file).expect("JSON");
    teams.ok("admin", &format!("kill -9 {}", daemons["services"][0]["pid"])).await;
    teams.ok("ads", "proffer package install ./toy --yes").await;
    assert_eq!(teams.ok("eng", "proffer -q framework list; proffer toy hello").await, "hello\n");
    teams.dev.interrupt().await;
}

#[tokio::test]
async fn residents_and_packages_preempt_only_what_they_need() {
    if !is_root("residents_and_packages_preempt_only_what_they_need") {
        return;
    }
    let teams = Teams::start().await;
    teams.ok("admin", "proffer role set eng --guarantee cpus:1.2").await;
    teams
        .ok("admin", "proffer service run batch/b --instances 19 --cpus 0.1 --mem 32MiB --wait -- sleep 3600")
        .await;
    teams
        .ok(
            "eng",
            "proffer service run eng/db --cpus 0.1 --mem 32MiB --persistent data=8MiB --wait -- sleep 3600",
        )
        .await;
    teams.ok("eng", "proffer package install ./toy --set cpus=0.2 --yes --timeout 50s").await;
    let tasks = teams.list("ps -a", "tasks").await;
    assert_eq!(tasks.iter().filter(|task| task["reason"] == "preempted").count(), 3);
    teams.dev.interrupt().await;
}

#[tokio::test]
async fn a_team_operates_its_own_things_in_a_browser() {
    if !is_root("a_team_operates_its_own_things_in_a_browser") {
        return;
    }
    let (script, browser) = match crate::browser::script().await {
        Ok(found) => found,
        Err(why) => return println!("SKIPPED: {why}"),
    };
    let script = script.with_file_name("team.mjs");
    fs::copy(repository("tests/browser/team.mjs"), &script).expect("a copy");
    let teams = Teams::start().await;
    fs::write(teams.dir.path().join("admin.token"), &teams.admin).expect("a file");
    let mut walk = Command::new("node");
    walk.arg(script).arg(program("proffer")).current_dir(teams.dir.path());
    walk.env("CHROMIUM", browser).env("PROFFER_MASTER", &teams.dev.masters).env("HOME", teams.dir.path());
    crate::python::done(&mut walk, 5 * LIMIT).await.unwrap_or_else(|problems| panic!("{problems}"));
}

#[tokio::test]
async fn privileges_need_a_permission_and_the_agents_consent_and_are_audited() {
    if !is_root("privileges_need_a_permission_and_the_agents_consent_and_are_audited") {
        return;
    }
    let teams = Teams::start().await;
    // No agent allows its role, so the image is never pulled.
    let docker = json!({"image": "127.0.0.1:1/none", "privileged": true});
    let app = json!({"id": "/eng/root", "cpus": 0.1, "container": {"docker": docker}});
    fs::write(teams.dir.path().join("root.json"), app.to_string()).expect("a file");
    let denied = teams.sh("eng", "proffer service add root.json").await;
    assert!(denied.code == Some(4) && denied.stderr.contains("task.privileged"), "{denied:?}");
    good(teams.sh("admin", "proffer service add root.json").await);
    until("the reason for the wait", LIMIT, async || {
        let why = teams.sh("admin", "proffer service explain /eng/root -o json").await;
        why.stdout.contains("--privileged-roles").then_some(())
    })
    .await;

    let tokens = "proffer auth token create ops --grant operator:ops --as-user root > ops.token
                  proffer auth token create any --grant operator:ops --as-user '(any)' > any.token";
    good(teams.sh("admin", tokens).await);
    let run = "proffer run --role ops --name audited --cpus 0.1 --privileged -- true";
    let denied = teams.sh("ops", run).await;
    assert!(
        denied.code != Some(0) && denied.stderr.contains("ops framework+task.privileged:ops"),
        "{denied:?}"
    );
    good(teams.sh("any", run).await);
    modifiers_add_and_withhold_permissions(&teams).await;
    a_dry_run_needs_the_permissions_of_the_real_add(&teams).await;
    until("the audit line", LIMIT, async || {
        let lines = teams.sh("admin", "grep -rh --include=audit.jsonl task.privileged .").await.stdout;
        lines.lines().any(|line| line.contains("audited") && line.contains("--privileged")).then_some(())
    })
    .await;
    teams.dev.interrupt().await;
}

async fn a_dry_run_needs_the_permissions_of_the_real_add(teams: &Teams) {
    let setup = "proffer auth token create deploy --grant framework-network.change:eng > deploy.token
                 echo 'services: {web: {image: \"127.0.0.1:1/none\"}}' > plain.yaml
                 echo '{services: {web: {secrets: [s]}}, secrets: {s: {environment: HOME}}}' > secret.yaml";
    teams.ok("admin", setup).await;
    let add = "proffer service add --project eng/dry plain.yaml";
    let is_denied = async |more: &str, permission: &str| {
        for flag in ["--dry-run", ""] {
            let denial = teams.refused("deploy", &format!("{add} {more} {flag}"), 4).await;
            assert!(denial.contains(permission), "{denial}");
        }
    };
    is_denied("", "network.change").await;
    teams.ok("admin", "proffer network create dry --role eng").await;
    teams.ok("deploy", &format!("{add} --dry-run")).await;
    is_denied("secret.yaml", "framework-network.change+project.secrets:eng").await;
}

async fn modifiers_add_and_withhold_permissions(teams: &Teams) {
    let tokens = "proffer auth token create ann --grant operator+task.privileged:/ > ann.token &&
                  proffer auth token create bob --grant operator-task.privileged:/ --as-user '(any)' > bob.token &&
                  proffer auth token create lead --grant admin-network.change:eng > lead.token";
    good(teams.sh("admin", tokens).await);
    for (account, command, succeeds, message) in [
        ("ann", "run --role ops --name held --cpus 0.1 --privileged --detach -- sleep 3600", true, ""),
        ("ann", "run --role ops --cpus 0.1 --user root -- true", false, "--as-user root"),
        ("ann", "auth can-i task.privileged ops", true, ""),
        ("ann", "service scale /eng/root 2 --force", true, ""),
        ("bob", "service scale /eng/root 3 --force", false, "task.privileged"),
        ("bob", "run --role ops --cpus 0.1 --privileged -- true", false, "task.privileged"),
        ("bob", "exec held -- true", false, "task.privileged"),
        ("ann", "exec held -- true", true, ""),
        ("bob", "auth can-i task.launch ops --user postgres", true, ""),
        ("lead", "network create shop --role eng", false, "network.change"),
        ("lead", "auth grant lead admin:eng", false, "network.change"),
        ("lead", "auth token create ci --grant framework-network.change:eng", true, ""),
        ("admin", "auth grant ci viewer+network.change:eng", true, ""),
        ("lead", "auth token create ci", false, "network.change"),
        ("admin", "auth grant any operator-task.privileged:ops", true, "still has task.privileged"),
        ("admin", "auth grant bob operator-network.change:/ --as-user '(any)'", true, "was withheld"),
        (
            "admin",
            "auth grant proffer-services framework-task.privileged:/ --as-user '(any)'",
            false,
            "manage",
        ),
    ] {
        let ran = teams.sh(account, &format!("proffer {command}")).await;
        assert!(
            (ran.code == Some(0)) == succeeds && ran.stderr.contains(message),
            "{account}: {command}: {ran:?}"
        );
    }
}

#[tokio::test]
async fn packages_and_growing_services_take_room_from_their_own_batch_work() {
    if !is_root("packages_and_growing_services_take_room_from_their_own_batch_work") {
        return;
    }
    let teams = Teams::start().await;
    let db = |cpus| {
        format!(
            "proffer service run eng/db --cpus {cpus} --mem 32MiB --persistent data=8MiB --wait -- sleep 3600"
        )
    };
    teams.ok("eng", &db(0.1)).await;
    teams.ok("eng", "proffer job create eng.fill --array 99 --cpus 0.2 --mem 32MiB --retries 1 -- sleep 3600; proffer job run eng.fill").await;
    let runs = async |count: u32| {
        until("the array", LIMIT, async || {
            (teams.list("job runs eng.fill", "runs").await[0]["running"] == count).then_some(())
        })
        .await
    };
    runs(7).await;
    teams.ok("eng", "proffer package install ./toy --set cpus=0.2 --yes").await;
    teams.ok("admin", "proffer role set eng --limit cpus:9").await;
    runs(8).await;
    teams.ok("eng", &db(0.4)).await;
    // Of the 2 CPUs, `ads/web` has 0.1 and the package 0.2.
    runs(6).await;
    teams.dev.interrupt().await;
}
