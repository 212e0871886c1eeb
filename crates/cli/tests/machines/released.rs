//! What release 0.2.0 (`0bb04bf`) stored on a machine with a secured master and an agent, both killed with SIGKILL.
//!
//! The cluster had a rotated key, the secret `eng/db`, a removed account, a cached image and three ended tasks. The archive's
//! home directory has a backup, the recovery key, tokens, the image's name, and the output of `ps -a -o json`. None of these
//! keys protects anything.

use serde_json::{Value, json};

use crate::operator::{OPERATE, Operator};
use crate::site::site;

const ARCHIVE: &[u8] = include_bytes!("../../../../tests/data/0bb04bf/secured.tar.gz");
const RESTORE: &str = "systemctl kill proffer-master
    find /var/lib/proffer/master /var/lib/proffer/master-keys -mindepth 1 -delete
    sed -i 's/^id = 1$/id = 2/' /etc/proffer/master.toml
    proffer admin snapshot restore proffer.backup --recovery-key-file recovery.key
    systemctl start proffer-master";
const MACHINE: &str = "released";
const UNPACK: &str = "tar -C / --numeric-owner --xattrs --xattrs-include='*' -xzf secured.tar.gz
# An agent removes images that were not used for a week.
touch /var/lib/proffer/agent/images/images/* /var/lib/proffer/agent/images/layers/*
# The layer was not synced to disk yet, so it is valid only in the boot that wrote it.
for layer in /var/lib/proffer/agent/images/layers/*; do
    tr -d '\\n' </proc/sys/kernel/random/boot_id >$layer/about
done
# The agent declared no disk, which a volume needs.
sed -i 's/mem:1GiB/&;disk:1GiB/' /etc/proffer/agent.toml
chown -R proffer: /var/lib/proffer/master /var/lib/proffer/master-keys
install -d -m 700 /var/lib/tools /var/lib/images
cp \"$(command -v busybox)\" /var/lib/tools/";
/// The image's source is gone, so it can only come from the agent's store.
const READ: &str = "PROFFER_TOKEN=$(cat ci.token) proffer run --role eng --image $(cat image) --secret eng/db=db \
                    --volume /tools=/var/lib/tools:ro -- /tools/busybox cat /etc/greeting /run/secrets/db";
const CREATE: &str = "proffer volume create eng/kept --size 16MiB";
const ON_VOLUME: &str = "PROFFER_TOKEN=$(cat ci.token) proffer run --role eng --image $(cat image) \
                         --volume /data=volume:eng/kept --volume /tools=/var/lib/tools:ro -- /tools/busybox";

#[test]
fn secured_data_and_backup_of_0_2_0_open() {
    let test = "secured_data_and_backup_of_0_2_0_open";
    if std::env::consts::ARCH != "x86_64" {
        return println!("SKIPPED: {test}: the stored image is for x86-64");
    }
    let Some(site) = site(test, [MACHINE]) else { return };
    let you = Operator::new(&site, OPERATE);
    std::fs::write(you.machine(MACHINE).dir.join("lib/home/secured.tar.gz"), ARCHIVE).expect("written");
    you.on(MACHINE, UNPACK);
    you.on(MACHINE, "systemctl start proffer-master proffer-agent");
    is_complete(&you);
    let has_address = |list: &Value| list["agents"][0]["address"].is_string();
    you.until(MACHINE, "proffer agent list -o json", |list| !has_address(list));
    let early = you.attempt(MACHINE, CREATE).expect_err("0.2.0 could not read the log");
    assert!(early.contains("proffer admin finish-upgrade"), "{early}");
    you.on(MACHINE, "proffer admin finish-upgrade");
    // Neither needs a restart.
    you.until(MACHINE, "proffer agent list -o json", has_address);
    you.until(MACHINE, "proffer service list -o json", |_| true);
    you.on(MACHINE, &format!("{CREATE}\n{ON_VOLUME} cp /etc/greeting /data/"));
    you.on(MACHINE, "systemctl restart proffer-master");
    is_complete(&you);
    you.on(MACHINE, "proffer admin audit verify /var/lib/proffer/master/audit.jsonl");

    you.on(
        MACHINE,
        "systemctl kill proffer-master
         find /var/lib/proffer/master /var/lib/proffer/master-keys -mindepth 1 -delete
         sed -i 's/^id = 1$/id = 2/' /etc/proffer/master.toml",
    );
    let refusal = you.attempt(MACHINE, "proffer admin snapshot restore proffer.backup").expect_err("no key");
    assert!(refusal.contains("--recovery-key-file"), "{refusal}");
    you.on(MACHINE, "proffer admin snapshot restore proffer.backup --recovery-key-file recovery.key");
    you.on(MACHINE, "systemctl start proffer-master");
    is_complete(&you);
    // The backup is older than the volume, and than volumes at all.
    you.until(MACHINE, "proffer volume list -o json", |list| list["volumes"][0]["state"] == "UNCLAIMED");
    you.on(MACHINE, "proffer volume adopt eng/kept");
    assert_eq!(you.on(MACHINE, &format!("{ON_VOLUME} cat /data/greeting")).trim(), "hello from the image");
}

fn is_complete(you: &Operator<'_>) {
    let as_admin = |command: &str| format!("PROFFER_TOKEN=$(cat ops.token) proffer {command} -o json");
    let json = |command: &str| serde_json::from_str::<Value>(&you.on(MACHINE, command)).expect("JSON");
    you.until(MACHINE, &as_admin("agent list"), |list| list["agents"][0]["connected"] == true);

    let (then, now) = (json("cat tasks.json"), json(&as_admin("ps -a")));
    let tasks = |list: &Value| list["tasks"].as_array().expect("a list").clone();
    assert_eq!(tasks(&then).len(), 3);
    for old in tasks(&then) {
        let new = tasks(&now).into_iter().find(|task| task["launch_id"] == old["launch_id"]);
        let new = new.unwrap_or_else(|| panic!("{old} is not in {now}"));
        for (field, value) in old.as_object().expect("an object") {
            assert_eq!(&new[field], value, "{field} of {}", old["task_id"]);
        }
    }
    assert_eq!(you.on(MACHINE, READ), "hello from the image\nold secret");
    you.attempt(MACHINE, "PROFFER_TOKEN=$(cat revoked.token) proffer ps").expect_err("it stays revoked");
}

/// What `ffd024bd` stored after installing the package `pair` twice, with `motto=old` and two pods. `live` still ran, and `kept`
/// was uninstalled. In both, `main-1` led last. Each pod appends its password and the motto to `starts`, and its name to `led`
/// when it leads. The home directory has the package, the output of `package show`, and backups of the masters and of
/// `services/kept/main-1`.
#[test]
fn installations_and_volumes_of_ffd024bd_open() {
    const ARCHIVE: &[u8] = include_bytes!("../../../../tests/data/ffd024bd/secured.tar.gz");
    let Some(site) = site("installations_and_volumes_of_ffd024bd_open", [MACHINE]) else { return };
    let you = Operator::new(&site, OPERATE);
    std::fs::write(you.machine(MACHINE).dir.join("lib/home/secured.tar.gz"), ARCHIVE).expect("written");
    you.on(
        MACHINE,
        "tar -C / --numeric-owner --xattrs --xattrs-include='*' -xzf secured.tar.gz
         chown -R proffer: /var/lib/proffer/master /var/lib/proffer/master-keys
         systemctl start proffer-master proffer-agent",
    );
    let continues = |name: &str| {
        let show = format!("proffer package show {name} -o json");
        you.until(MACHINE, &show, |it| it["settled"] == true && it["pods"][1]["leads"] == true);
        let old: Value = serde_json::from_str(&you.on(MACHINE, &format!("cat {name}.json"))).expect("JSON");
        let start = format!("{} old", old["secrets"]["admin"].as_str().expect("a password"));
        let starts = you.on(MACHINE, &format!("proffer {name} cat starts"));
        assert!(starts.lines().count() > 1 && starts.lines().all(|line| line == start), "{starts}");
        assert!(you.on(MACHINE, &format!("proffer {name} cat led")).lines().all(|pod| pod == "main-1"));
    };
    you.until(MACHINE, "proffer live cat starts | wc -l", |lines| lines.as_u64() > Some(1));
    continues("live");
    you.on(MACHINE, "proffer admin finish-upgrade\nproffer package install ./pair --name kept");
    continues("kept");

    you.on(MACHINE, "proffer package uninstall kept\nproffer volume destroy services/kept/main-1 --yes");
    you.until(MACHINE, "proffer volume list -o json", |it| it["volumes"].as_array().map(Vec::len) == Some(3));
    you.on(MACHINE, "proffer volume restore services/kept/main-1 volume.tar");
    let refusal = you.attempt(MACHINE, "proffer package install ./pair --name kept").expect_err("undecided");
    assert!(refusal.contains("proffer package pod kept promote main 1 --accept-data-loss"), "{refusal}");
    you.on(MACHINE, "proffer package pod kept promote main 1 --accept-data-loss");
    continues("kept");

    you.on(MACHINE, RESTORE);
    you.until(MACHINE, "proffer package show live -o json", |it| it["needs_decision"] == true);
    you.on(MACHINE, "proffer package pod live promote main 1 --accept-data-loss");
    continues("live");
}

/// What release 0.4.0 (`7ff36387`) stored on a machine that then lost power. In the Compose project `shop`, `db` appends a line to
/// `starts` in its volume and serves it, and `web` has a device, a copied file and no capabilities. The internal network `tools`
/// may reach `db`. The job `eng.array` has succeeded, its child `eng.after` has failed, `eng.leap` has a schedule, and a run of
/// `eng.open` waits for `/etc/upgraded`. The home directory has the project and a backup. Each file in `printed` is the output
/// of the command that it is named after.
#[test]
fn jobs_networks_devices_and_projects_of_0_4_0_open() {
    const ARCHIVE: &[u8] = include_bytes!("../../../../tests/data/7ff36387/secured.tar.gz");
    let test = "jobs_networks_devices_and_projects_of_0_4_0_open";
    if std::env::consts::ARCH != "x86_64" {
        return println!("SKIPPED: {test}: the stored image is for x86-64");
    }
    let Some(site) = site(test, [MACHINE]) else { return };
    let you = Operator::new(&site, OPERATE);
    std::fs::write(you.machine(MACHINE).dir.join("lib/home/secured.tar.gz"), ARCHIVE).expect("written");
    you.on(
        MACHINE,
        "tar -C / --numeric-owner --xattrs --xattrs-include='*' -xzf secured.tar.gz
         chown -R proffer: /var/lib/proffer/master /var/lib/proffer/master-keys
         install -d -m 700 /var/lib/tools
         cp \"$(command -v busybox)\" /var/lib/tools/
         mknod /var/lib/card c 1 7
         touch /etc/upgraded
         systemctl start proffer-master proffer-agent",
    );
    let in_web = "proffer service exec shop/web -- /tools/busybox";
    let serves = |starts: u64| {
        let count = format!("{in_web} wget -qO- db:8080/starts | wc -l");
        you.until(MACHINE, &count, |lines| lines.as_u64() >= Some(starts));
    };
    let continues = |starts: u64, open_run: &str| {
        serves(starts);
        you.until(MACHINE, "proffer job runs eng.open -o json", |it| it["runs"][0]["status"] == open_run);
        for command in
            ["service list", "network list", "volume list", "job runs eng.array", "job runs eng.after"]
        {
            let old =
                serde_json::from_str(&you.on(MACHINE, &format!("cat 'printed/{command}'"))).expect("JSON");
            you.until(MACHINE, &format!("proffer {command} -o json"), |new| has_fields(new, &old));
        }
        let inside = you.on(MACHINE, &format!("{in_web} cat /etc/motto /proc/self/status"));
        assert!(inside.starts_with("old\n") && inside.contains("CapBnd:\t0000000000000000"), "{inside}");
        assert_eq!(you.on(MACHINE, &format!("{in_web} head -c 1 /dev/card")), "\0");
        assert!(you.on(MACHINE, "proffer job show eng.leap -o json").contains("30 2 29 2 *"));
    };
    continues(2, "SUCCESS");

    you.on(MACHINE, RESTORE);
    // A restore fails the runs that were active.
    continues(3, "FAILED");

    you.on(MACHINE, "proffer admin finish-upgrade\nproffer job run eng.array --wait");
    you.until(MACHINE, "proffer job runs eng.after -o json", |it| it["runs"][1].is_object());
    you.on(
        MACHINE,
        "sed -i 's/echo start/echo update/' compose.yaml\nproffer service add compose.yaml --wait",
    );
    serves(4);
}

/// What release 0.5.0 (`53f72685`) stored on two machines that then lost power. The rollout of the project `shop` waits for the
/// health of `db`, which needs `/var/lib/tools/upgraded`; the job `migrate` and the service `web` follow. Two runs are queued behind
/// `eng/hog`. A PostgreSQL pair has failed over to `server-1`. Its image and all its files but `PG_VERSION` are left out for their
/// size, so it cannot start. The home directory is as for 0.4.0.
#[test]
fn projects_queues_settings_and_pairs_of_0_5_0_open() {
    const ARCHIVES: [(&str, &[u8]); 2] = [
        (MACHINE, include_bytes!("../../../../tests/data/53f72685/secured.tar.gz")),
        ("second", include_bytes!("../../../../tests/data/53f72685/second.tar.gz")),
    ];
    let test = "projects_queues_settings_and_pairs_of_0_5_0_open";
    if std::env::consts::ARCH != "x86_64" {
        return println!("SKIPPED: {test}: the stored image is for x86-64");
    }
    let Some(site) = site(test, ARCHIVES.map(|(name, _)| name)) else { return };
    for machine in &site.machines {
        machine.end();
        machine.boot();
    }
    let you = Operator::new(&site, OPERATE);
    for (name, archive) in ARCHIVES {
        std::fs::write(you.machine(name).dir.join("lib/home/data.tar.gz"), archive).expect("written");
        you.on(
            name,
            "tar -C / --numeric-owner --xattrs --xattrs-include='*' -xzf data.tar.gz
             install -d -m 700 /var/lib/tools
             cp \"$(command -v busybox)\" /var/lib/tools/",
        );
    }
    let printed = |command: &str| -> Value {
        serde_json::from_str(&you.on(MACHINE, &format!("cat 'printed/{command}'"))).expect("JSON")
    };
    let shows = |command: &str, old: &Value| {
        you.until(MACHINE, &format!("proffer {command} -o json"), |new| has_fields(new, old))
    };
    let keeps = |command: &str, list: &str, keys: &[&str]| {
        let row = |row: &Value| Value::from_iter(keys.iter().map(|key| (*key, row[key].clone())));
        shows(
            command,
            &json!({list: Value::from_iter(printed(command)[list].as_array().expect("a list").iter().map(row))}),
        );
    };
    let pair = "package show postgresql";
    let is_whole = || {
        let settings = printed("cluster settings");
        you.until(MACHINE, "proffer cluster settings -o json", |new| {
            let has = |old: &Value| {
                new["settings"].as_array().expect("a list").iter().any(|it| has_fields(it, old))
            };
            settings["settings"].as_array().expect("a list").iter().all(has)
                && has(&json!({"name": "defaults", "value": "0.5"}))
        });
        shows("secret list", &printed("secret list"));
        keeps("network list", "networks", &["name", "subnet", "roles"]);
        keeps(
            "volume list",
            "volumes",
            &["name", "agent_id", "state", "size_bytes", "shared", "labels", "created_at"],
        );
        keeps(pair, "pods", &["name", "agent", "ports", "volume"]);
        shows(pair, &json!({"options": printed(pair)["options"], "secrets": printed(pair)["secrets"]}));
        for (name, _) in ARCHIVES {
            assert_eq!(
                you.on(name, "cat /var/lib/proffer/agent/volumes/server-*/data/pg/PG_VERSION"),
                "15\n"
            );
        }
    };
    let serves = |migrations: u64| {
        let cat = "proffer service exec shop/web -- /tools/busybox cat";
        you.until(MACHINE, &format!("{cat} /data/log | grep -c migrated"), |count| *count == migrations);
        let files = you.on(MACHINE, &format!("{cat} /site/motto /run/secrets/password /data/log"));
        assert!(files.starts_with("old\nhidden\nstart\nstart\n"), "{files}");
    };

    // Without agents, nothing can have moved on yet.
    you.on(MACHINE, "systemctl start proffer-master");
    is_whole();
    keeps("job queue", "queue", &["job", "run", "position", "waiting", "created_at"]);
    keeps(pair, "pods", &["leads", "data"]);
    for (name, _) in ARCHIVES {
        you.on(name, "touch /var/lib/tools/upgraded\nsystemctl start proffer-agent");
    }
    serves(1);
    you.on(MACHINE, "proffer admin finish-upgrade\nproffer service remove eng/hog");
    for job in ["array", "single"] {
        shows(&format!("job runs eng.{job}"), &json!({"runs": [{"status": "SUCCESS"}]}));
    }
    is_whole();

    you.on(MACHINE, RESTORE);
    // Nobody knows what has happened since the backup, so its runs and its rollout end.
    shows("job runs eng.array", &json!({"runs": [{"status": "FAILED"}]}));
    shows("agent list", &json!({"agents": [{"connected": true}, {"connected": true}]}));
    is_whole();
    you.on(MACHINE, "proffer service add compose.yaml --force --wait");
    serves(2);
}

/// Whether `new` has all fields of `old`, except those that describe the present use of a volume.
fn has_fields(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(_), Value::Object(old)) => old.iter().all(|(key, old)| {
            ["users", "used_bytes", "size_enforced"].contains(&key.as_str()) || has_fields(&new[key], old)
        }),
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| has_fields(new, old))
        }
        _ => new == old,
    }
}
