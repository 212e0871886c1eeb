//! Every procedure of `docs/operate.md`, as printed, on one secured cluster whose first task must survive them all.

use serde_json::Value;

use crate::operator::{OPERATE, Operator};
use crate::site::site;

const YOU: &str = "workstation";
/// An image with BusyBox, which the node's agent may use.
pub(crate) const IMAGE: &str = r#"mkdir -p root/bin /var/lib/images
cp "$(command -v busybox)" root/bin/cat
tar -C root -cf layer.tar .
machine=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/') layer=$(sha256sum layer.tar | cut -d' ' -f1)
echo '{"os":"linux","architecture":"'$machine'","rootfs":{"type":"layers","diff_ids":["sha256:'$layer'"]}}' >config.json
echo '[{"Config":"config.json","RepoTags":["cat:1"],"Layers":["layer.tar"]}]' >manifest.json
tar -cf /var/lib/images/cat.tar manifest.json config.json layer.tar
echo 'image-dirs = ["/var/lib/images"]' >>/etc/proffer/agent.toml
systemctl restart proffer-agent"#;
const READ_SECRET: &str = "PROFFER_TOKEN=$(cat ci.token) proffer run --role eng --secret eng/db=db \
                           --image docker-archive:/var/lib/images/cat.tar -- /bin/cat /run/secrets/db";
const READ_TOKEN: &str = "cat /var/lib/proffer/master-services/token";
/// A machine whose disk was replaced, with proffer installed again.
const LOSE: &str = "systemctl kill proffer-master
find /etc/proffer /var/lib/proffer/master /var/lib/proffer/master-keys -mindepth 1 -delete";

#[test]
fn every_procedure_of_the_manual_works_on_a_secured_cluster() {
    let test = "every_procedure_of_the_manual_works_on_a_secured_cluster";
    let names = [
        YOU, "master-1", "master-2", "master-3", "master-4", "master-5", "master-6", "node-1", "node-2",
        "node-3", "edge-1",
    ];
    let Some(site) = site(test, names) else { return };
    let mut operator = Operator::new(&site, OPERATE);
    let you = &mut operator;

    you.follow("Masters", 1);
    you.follow("Masters", 2);
    you.follow("Masters", 3);
    voters_are(you, &["master-1", "master-2", "master-3"]);
    you.follow("Agents", 1);
    you.on("node-1", IMAGE);
    you.on(YOU, "printf hunter2 | proffer secret put eng/db\nproffer auth token create ci --grant framework:eng >ci.token");
    you.on(YOU, "PROFFER_TOKEN=$(cat ci.token) proffer run -d --role eng --name survivor -- sleep 3600");
    you.until(YOU, "proffer task show survivor -o json", |task| task["state"] == "RUNNING");
    let survivor = you.on("node-1", "pgrep -f '^sleep 3600'");
    let works = |you: &Operator<'_>| {
        you.until(YOU, "proffer agent list -o json", |list| agent(list, "node-1")["connected"] == true);
        assert_eq!(you.on(YOU, READ_SECRET), "hunter2");
        you.until(YOU, "proffer task show survivor -o json", |task| task["state"] == "RUNNING");
        assert_eq!(you.on("node-1", "pgrep -f '^sleep 3600'"), survivor);
    };
    works(you);
    assert!(you.follow("Public agents", 1).contains("slave_public"));
    let list = serde_json::from_str(&you.on(YOU, "proffer agent list -o json")).expect("JSON");
    assert_eq!(agent(&list, "edge-1")["address"], you.machine("edge-1").address);
    you.until(YOU, "proffer service list -o json", |_| true);
    you.follow("The services daemon", 1);
    let instances = service_runs(you, 1);
    assert!(you.follow("Monitor", 1).contains("proffer_raft_leader"));
    you.follow("Upgrade", 1);

    nodes(you);
    masters(you);
    assert_eq!(service_runs(you, 1), instances);
    works(you);

    you.on("master-1", LOSE);
    you.on("master-6", LOSE);
    assert!(you.follow("When most masters are lost", 1).contains("(term "));
    you.follow("When most masters are lost", 2);
    voters_are(you, &["master-3"]);
    works(you);
    you.follow("From three masters to five, and back", 1);
    voters_are(you, &["master-3", "master-4", "master-5"]);

    assert_eq!(service_runs(you, 1), instances, "after the recovery");

    you.follow("Back up", 1);
    let token = you.on(YOU, "proffer auth join-token --agent | grep -o 'pfj_[a-z0-9_]*' | head -1");
    you.on("node-3", &format!("proffer join master-3.example:5050 {token}"));
    // No volume is created in the first 30 s after the recovery.
    you.until(YOU, "proffer volume create db/pg --size 1MiB --agent node-3 -o json", |_| true);
    let lost_token = you.on("master-4", READ_TOKEN);
    for master in ["master-3", "master-4", "master-5"] {
        you.on(master, LOSE);
    }
    you.copy(YOU, "master-6", &["proffer.backup"]);
    you.copy("master-1", "master-6", &["recovery.key"]);
    you.follow("Restore a backup", 1);
    you.follow("Restore a backup", 2);
    voters_are(you, &["master-6"]);
    works(you);
    assert_eq!(service_runs(you, 1), instances, "after the restore");
    assert!(service_runs(you, 2).contains(&instances));
    let token = you.on("master-6", READ_TOKEN);
    assert_eq!([&lost_token, &token].map(|token| is_valid(you, token)), [false, true]);
    late_agent_returns(you);
    // The lost masters must not block a change that needs all masters.
    you.on(YOU, "proffer auth rotate-key");
    works(you);
    assert!(!is_valid(you, &token));
    service_runs(you, 3);

    assert_eq!(Vec::from_iter(you.not_followed()), [""; 0]);
}

/// `node-3` has joined after the backup, and holds the volume `db/pg`.
fn late_agent_returns(you: &mut Operator<'_>) {
    let new_address = r#"sed -i 's/^masters = .*/masters = ["master-6.example:5050"]/' /etc/proffer/agent.toml
systemctl restart proffer-agent"#;
    you.on("node-3", new_address);
    let is_blocked =
        "proffer volume create db/pg --size 1MiB 2>&1 | grep -q 'such as node-3 at' && echo true";
    you.until(YOU, is_blocked, |_| true);
    you.follow("Agents that joined after the backup", 1);
    you.until(YOU, "proffer volume list -o json", |list| list["volumes"][0]["state"] == "UNCLAIMED");
    you.follow("Agents that joined after the backup", 2);
    you.until(YOU, "proffer volume list -o json", |list| list["volumes"][0]["state"] == "READY");
    // The service's instances are counted on node-1.
    let list = serde_json::from_str(&you.on(YOU, "proffer agent list -o json")).expect("JSON");
    let id = agent(&list, "node-3")["agent_id"].as_str().expect("it has joined");
    you.on(YOU, &format!("proffer agent deactivate {id}"));
}

/// Scales the manual's service, and returns the process ids of its instances once they run.
fn service_runs(you: &Operator<'_>, instances: u64) -> String {
    // No daemon is active for a moment after a change of the masters or of the keys.
    you.until(YOU, &format!("proffer service scale web {instances} >/dev/null && echo true"), |_| true);
    you.until(YOU, "proffer service show web -o json", |web| web["running"] == instances);
    let processes = you.on("node-1", "pgrep -f '^sleep 86400'");
    assert_eq!(processes.lines().count() as u64, instances);
    processes
}

fn is_valid(you: &Operator<'_>, token: &str) -> bool {
    let result = you.attempt(YOU, &format!("PROFFER_TOKEN={} proffer agent list", token.trim()));
    assert!(result.as_ref().err().is_none_or(|error| error.contains("is not known")), "{result:?}");
    result.is_ok()
}

fn nodes(you: &mut Operator<'_>) {
    let add = |you: &mut Operator<'_>| {
        you.follow("Add a node", 1);
        let list = serde_json::from_str(&you.on(YOU, "proffer agent list -o json")).expect("JSON");
        you.fill("AGENT_ID", agent(&list, "node-2")["agent_id"].as_str().expect("it has joined"));
    };
    let is_removed = |list: &Value| agent(list, "node-2").is_null();
    add(you);
    you.follow("Drain a node", 1);
    you.follow("Remove a node", 1);
    you.until(YOU, "proffer agent list -o json", is_removed);
    // The same machine again, and this time it dies.
    add(you);
    you.on("node-2", "systemctl kill proffer-agent");
    you.until(YOU, "proffer agent list -o json", |list| agent(list, "node-2")["connected"] == false);
    you.follow("Remove a node", 2);
    you.until(YOU, "proffer agent list -o json", is_removed);
}

fn masters(you: &mut Operator<'_>) {
    you.on("master-2", LOSE);
    you.follow("Replace a lost master", 1);
    voters_are(you, &["master-1", "master-2", "master-3"]);

    you.follow("From three masters to five, and back", 1);
    voters_are(you, &["master-1", "master-2", "master-3", "master-4", "master-5"]);
    let token = you.on("master-5", READ_TOKEN);
    assert!(is_valid(you, &token));
    you.follow("From three masters to five, and back", 2);
    voters_are(you, &["master-1", "master-2", "master-3"]);
    assert!(!is_valid(you, &token), "the token of a removed master");
    you.follow("From three masters to five, and back", 3);

    you.follow("Move a master to another machine", 1);
    you.copy("master-2", "master-6", &["master.tar"]);
    you.follow("Move a master to another machine", 2);
    voters_are(you, &["master-1", "master-3", "master-6"]);
}

/// Waits until exactly these machines are masters, and all of them vote and are in contact.
pub(crate) fn voters_are(you: &Operator<'_>, names: &[&str]) {
    let expected: Vec<String> = names.iter().map(|name| format!("{name}.example:5050")).collect();
    you.until(YOU, "proffer master list -o json", |list| {
        let masters = list["masters"].as_array().expect("a list");
        let votes = |master: &Value| {
            master["standing"] == "voter" && (master["role"] == "leader" || master["role"] == "follower")
        };
        let mut addresses: Vec<&str> = masters.iter().filter_map(|master| master["addr"].as_str()).collect();
        addresses.sort_unstable();
        addresses == expected && masters.iter().all(votes)
    });
}

/// The agent on a machine, or null.
pub(crate) fn agent<'a>(list: &'a Value, name: &str) -> &'a Value {
    let mut agents = list["agents"].as_array().expect("a list").iter();
    agents.find(|agent| agent["hostname"] == name).unwrap_or(&Value::Null)
}
