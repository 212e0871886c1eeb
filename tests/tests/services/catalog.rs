//! `proffer package`: the commands of `docs/packages.md` as printed, on a secured cluster.

use std::fs;
use std::path::PathBuf;

use proffer_tests::cluster::{Cluster, Options, Ran, program, ran, until};
use serde_json::{Value, json};
use tokio::process::Command;

use super::marathon::blocks;
use super::{Services, add_with_account};
use crate::python::repository;
use crate::secured::secure_with_agents;
use crate::software::Registry;
use crate::{LIMIT, completed, good, ran_on};

struct Shell {
    dir: PathBuf,
    masters: String,
    token: String,
}

impl Shell {
    async fn run(&self, script: &str) -> Ran {
        let path = format!("{}:/usr/bin:/bin", program("proffer").parent().expect("a directory").display());
        let mut command = Command::new("sh");
        command.env_clear().env("PATH", path).env("HOME", &self.dir).current_dir(&self.dir);
        command.env("PROFFER_MASTER", &self.masters).env("PROFFER_TOKEN", &self.token).args(["-ec", script]);
        command.stdin(std::process::Stdio::null()).stdout(std::process::Stdio::piped());
        command.stderr(std::process::Stdio::piped()).kill_on_drop(true);
        ran(command, LIMIT * 3).await
    }

    async fn ok(&self, script: &str) -> String {
        good(self.run(script).await)
    }

    async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("proffer {line} -o json")).await).expect("one JSON document")
    }

    async fn fails(&self, line: &str, code: i32, cause: &str) {
        let ran = self.run(&format!("proffer {line}")).await;
        assert!(ran.code == Some(code) && ran.stderr.contains(cause), "{line}: {ran:?}");
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.dir.join(path);
        fs::create_dir_all(path.parent().expect("a directory")).expect("a directory of ours");
        fs::write(path, text).expect("a file of ours");
    }
}

async fn secured(registry: &Registry) -> (Services, Shell) {
    let resources = "cpus:2;mem:2GiB;disk:4GiB;ports:[31790-31799]";
    let mut cluster =
        Cluster::prepare(&Options { masters: 3, containerizer: "linux", resources, ..Options::default() });
    cluster.agents[0].flag("--image-mirrors", &format!("docker.io={}", registry.address));
    let mut cluster = cluster.started().await;
    let (token, admin) = secure_with_agents(&cluster).await;
    add_with_account(&mut cluster, &token, 1).await;
    let shell = Shell { dir: cluster.dir().to_owned(), masters: cluster.addresses().join(","), token };
    (Services::launch(cluster, 0, admin, None).await, shell)
}

fn manual() -> String {
    fs::read_to_string(repository("docs/packages.md")).expect("the manual")
}

const LAYOUT: &str = r#"
[[image]]
name = "redis"
user = "nobody"
uid = 65534
programs = ["redis-cli", "/etc/passwd", "a'; true '"]
env = ["PATH", "JAVA_HOME"]
java = 17
"#;

#[tokio::test]
async fn redis_is_installed_used_and_removed() {
    let Some(registry) = Registry::of_software("redis_is_installed_used_and_removed").await else { return };
    let (_services, shell) = secured(&registry).await;
    shell.fails("redis cli PING", 3, "proffer package install redis").await;
    shell.fails("package install reddis", 3, "did you mean redis?").await;
    shell.fails("package install redis --set meme=1", 2, "did you mean mem?").await;
    shell.fails("package install redis --set mem=much", 2, "expected an integer").await;
    shell.fails("package install redis --set mem=3072", 2, "does not fit").await;
    shell.fails("package install crime-demo --set data=absent.csv", 2, "absent.csv").await;
    assert_eq!(shell.json("package list --all").await, json!({"packages": []}));

    shell
        .write("app.json", r#"{"id": "redis", "cmd": "sleep 3600", "cpus": 0.1, "mem": 32, "instances": 0}"#);
    shell.write("user/package.json", r#"{"name": "user", "version": "1"}"#);
    shell.write("user/config.json", r#"{"properties": {"redis": {"type": "string", "default": ""}}}"#);
    shell.write("user/plan.toml", "[pod.main]\ncpus = 0.1\nmem = 32\nargv = ['sleep', '3600']");
    shell.write("user/install.toml", "[[requires]]\npackage = 'redis'\nendpoint = 'redis'\noption = 'redis'");
    shell.ok("proffer service add app.json; proffer package install ./user").await;
    assert_eq!(shell.ok("proffer redis-2 cli PING").await, "PONG\n");
    // It stays the provider when the name becomes free.
    shell.ok("proffer service remove redis; proffer package uninstall user").await;
    let again = shell.json("package install ./user --dry-run").await;
    assert_eq!(again["packages"].as_array().map(Vec::len), Some(1), "{again}");
    shell.ok("proffer package uninstall redis-2 --delete-data --yes").await;

    shell.write("strict/package.json", r#"{"name": "strict", "version": "1"}"#);
    shell.fails("package check ./strict", 2, "no layout.toml").await;
    shell.write("strict/layout.toml", LAYOUT);
    let checked = shell.run("proffer package check ./strict -o json").await;
    assert!(checked.code == Some(1) && checked.stderr.contains("4 of 7 checks"), "{checked:?}");
    let checks: Value = serde_json::from_str(&checked.stdout).expect("one JSON document");
    let results = checks["checks"].as_array().expect("a list").iter().map(|check| check["ok"] == true);
    assert_eq!(Vec::from_iter(results), [true, true, false, false, true, false, false], "{checks}");

    let printed = shell.ok(blocks(&manual(), "sh")[0]).await;
    assert!(printed.contains("\nOK\n") && printed.contains("volume services/redis/server-0"), "{printed}");
    shell.ok("proffer package install redis").await;
    assert_eq!(shell.ok("proffer redis cli GET greeting").await, "hello\n");
    shell.fails("package install redis", 6, "redis").await;
    assert!(completed(|| shell.run("proffer __complete -- red")).await.starts_with("redis\t"));
    assert!(completed(|| shell.run("proffer __complete -- redis c")).await.starts_with("cli\t"));

    shell.fails("package uninstall redis --delete-data", 2, "--yes").await;
    assert_eq!(shell.json("package uninstall redis --delete-data --yes").await["left"], json!([]));
    for (line, key) in [("ps", "tasks"), ("volume list", "volumes"), ("reservation list", "reservations")] {
        assert_eq!(shell.json(line).await[key], json!([]), "{line}");
    }
    ran_on();
}

const FILE_COMMANDS: &str = r#"
[[command]]
name = "file sum"
help = "In the pod"
args = [{ name = "file", kind = "file", help = "A file" }]
exec = { pod = "main", argv = ["sh", "-c", 'cksum < "$0"', "{{args.file}}"] }

[[command]]
name = "file job"
help = "In a task of its own"
args = [{ name = "file", kind = "file", help = "A file" }, { name = "words", kind = "rest", help = "Any" }]
run = { image = "redis", cpus = "0.1", mem = "64MiB", argv = ["sh", "-c", 'cksum < "$0"; echo "$@"; exit 7', "{{args.file}}"] }
"#;

#[tokio::test]
async fn a_package_written_from_the_manual_brings_its_commands() {
    let test = "a_package_written_from_the_manual_brings_its_commands";
    let Some(registry) = Registry::of_software(test).await else { return };
    let (_services, shell) = secured(&registry).await;
    let manual = manual();
    let (_, guide) = manual.split_once("## Writing a package").expect("the section");
    let texts = blocks(guide, "json").into_iter().chain(blocks(guide, "toml"));
    for (name, text) in ["package.json", "config.json", "plan.toml", "commands.toml"].into_iter().zip(texts) {
        shell.write(&format!("counter/{name}"), text);
    }
    assert!(shell.ok(blocks(guide, "sh")[0]).await.ends_with("\nhi\nhi\n"));

    shell.ok("proffer package pod counter stop main 0").await;
    shell.fails("counter starts", 5, "no main of counter is started").await;
    // The command waits for the pod, which the first one leaves starting.
    let started =
        "proffer package pod counter start main 0 --timeout 1ms >&2 || true; proffer counter starts";
    assert_eq!(shell.ok(started).await, "hi\nhi\nhi\n");

    shell.ok("mkdir team; mv counter team; proffer package repo add team ./team").await;
    shell.write("team/counter/commands.toml", FILE_COMMANDS);
    shell.ok("proffer package upgrade counter; head -c 3000000 /dev/urandom > \"it's a file\"").await;
    let sum = shell.ok("cksum < \"it's a file\"").await;
    assert_eq!(shell.ok("proffer counter file sum \"it's a file\"").await, sum);
    let job = shell.run("proffer counter file job \"it's a file\" -x '$HOME'").await;
    assert_eq!((job.code, job.stdout), (Some(7), format!("{sum}-x $HOME\n")), "{}", job.stderr);

    shell.ok("ln -s /etc/passwd team/counter/install.toml").await;
    shell.fails("package install ./team/counter --name other", 2, "outside the package").await;
    shell.ok("proffer package repo remove team; test -e team/counter/plan.toml").await;
    shell.ok("proffer package uninstall counter").await;
    shell.fails("counter file sum /dev/null", 2, "unrecognized subcommand 'counter'").await;
    ran_on();
}

/// Its pod appends its password to a file, and its `before_remove` never ends.
const VAULT: [(&str, &str); 4] = [
    ("package.json", r#"{"name": "vault", "version": "1"}"#),
    (
        "config.json",
        r#"{"properties": {"n": {"type": "integer", "default": 1}, "disk": {"type": "integer", "default": 8},
            "key": {"type": "string", "default": ""},
            "peer": {"type": "string", "default": ""}, "image": {"type": "string", "default": ""}}}"#,
    ),
    (
        "plan.toml",
        r#"generate = { admin = "password" }
        [pod.main]
        count = "{{n}}"
        cpus = 0.05
        mem = 32
        image = "{{image}}"
        secrets = { key = "{{key}}" }
        env = { PASSWORD = "{{secret.admin}}", PEER = "{{peer}}" }
        volume = { path = "data", size = "{{disk}}" }
        argv = ["sh", "-c", "echo $PASSWORD >> data/passwords; exec sleep 3600"]
        before_remove = { command = ["sleep", "3600"], timeout = 600 }
        stop = { grace = 1 }"#,
    ),
    (
        "commands.toml",
        "[[command]]\nname = 'cat'\nhelp = 'Print'\nexec = { pod = 'main', argv = ['cat', 'data/passwords'] }",
    ),
];

#[tokio::test]
async fn data_and_passwords_outlast_ordinary_commands() {
    let Some(registry) = Registry::of_software("data_and_passwords_outlast_ordinary_commands").await else {
        return;
    };
    let (services, shell) = secured(&registry).await;
    VAULT.iter().for_each(|(path, text)| shell.write(&format!("vault/{path}"), text));
    let first = shell.json("package install ./vault --set n=2").await;
    let password = first["secrets"]["admin"].as_str().expect("a password");
    shell.fails("package upgrade vault", 3, "the catalog has no package `vault`").await;
    let upgrade = "package upgrade vault --keep-version --set";
    shell.fails(&format!("{upgrade} disk=4"), 2, "cannot shrink").await;
    shell.fails(&format!("{upgrade} key=services/vault/absent"), 2, "there is no secret").await;
    shell.fails(&format!("{upgrade} image=absent:1"), 2, "cannot start on").await;
    shell.fails(&format!("{upgrade} image=absent:1 --force"), 1, "keeps running with its old image").await;
    assert_eq!(shell.json("package rollback vault").await["pods"], first["pods"]);

    shell.fails("package pod vault replace main 0 --delete-data", 2, "destroys services/vault/main-0").await;
    shell.fails("package pod vault remove main 1 --delete-data --yes --timeout 1s", 124, "timed out").await;
    shell
        .ok("proffer package install ./vault --name user --set n=0 --set peer=main.vault.marathon.mesos")
        .await;
    let refused = shell.run("proffer package uninstall vault").await;
    assert!(refused.stderr.contains("would stop user") && refused.stderr.contains("--yes"), "{refused:?}");
    let uninstall = shell.run("proffer package uninstall vault --yes").await;
    assert!(uninstall.stderr.contains("warning: vault is used by user"), "{uninstall:?}");
    assert!(good(uninstall).contains("services/vault/main-1"));
    let again = shell.json("package install ./vault").await;
    assert_eq!((&again["options"]["n"], &again["secrets"]), (&json!(2), &first["secrets"]));

    shell
        .ok("proffer package uninstall vault --yes; proffer volume backup services/vault/main-0 main.tar")
        .await;
    shell.ok("gzip -k main.tar; proffer volume restore services/copy/main-0 main.tar.gz").await;
    assert_eq!(shell.json("package install ./vault --name copy").await["secrets"], first["secrets"]);
    assert!(shell.ok("proffer copy cat").await.lines().eq([password; 3]));

    // The volume of an earlier installation returns to a pod that is waiting for its own.
    shell.ok("proffer package uninstall vault --delete-data --yes").await;
    assert_ne!(shell.json("package install ./vault").await["secrets"], first["secrets"]);
    shell
        .ok("proffer package pod vault stop main 0; proffer volume destroy services/vault/main-0 --yes")
        .await;
    shell.fails("package pod vault start main 0 --timeout 1s", 124, "no longer exists").await;
    until("the restore", LIMIT, async || {
        shell
            .run("proffer volume restore services/vault/main-0 main.tar")
            .await
            .code
            .filter(|code| *code == 0)
    })
    .await;
    assert!(shell.ok("proffer vault cat").await.lines().eq([password; 3]));

    let masters = Vec::from_iter(services.cluster.masters.iter().map(|it| it.dir.display().to_string()));
    shell.ok("proffer admin snapshot save proffer.backup").await;
    let files = |text: &str| format!("grep -rlF -e {text} proffer.backup {} || true", masters.join(" "));
    assert_ne!(shell.ok(&files("services/vault")).await, "");
    assert_eq!(shell.ok(&files(password)).await, "");
}
