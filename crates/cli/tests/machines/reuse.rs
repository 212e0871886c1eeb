//! Machines are replaced, reset and reused.

use super::lines;
use super::site::{Machine, site, text};

fn join_line(master: &Machine, kind: &str) -> String {
    let printed = master.good(&format!("proffer auth join-token --{kind}"));
    printed.lines().find(|line| line.starts_with("proffer join")).expect("a command").to_owned()
}

fn list(master: &Machine, what: &str) -> Vec<serde_json::Value> {
    let list: serde_json::Value =
        serde_json::from_str(&master.good(&format!("proffer {what} list -o json"))).expect("JSON");
    list[format!("{what}s")].as_array().expect("a list").clone()
}

fn masters(master: &Machine) -> Vec<u64> {
    list(master, "master").iter().map(|row| row["id"].as_u64().expect("an id")).collect()
}

#[track_caller]
pub(super) fn refuses(machine: &Machine, line: &str, code: i32, advice: &str) {
    let (found, message) = machine.bad(line);
    assert!(found == code && message.contains(advice), "{line}: {found}: {message}\n{}", machine.logs());
}

pub(super) fn until(machine: &Machine, condition: &str) {
    machine.good(&format!("timeout 60 sh -c 'until {condition}; do sleep 0.1; done'"));
}

#[test]
fn a_new_master_takes_the_address_of_a_lost_one() {
    let Some(site) = site("a_new_master_takes_the_address_of_a_lost_one", ["m1", "m2", "m3"]) else { return };
    let [m1, m2, m3] = &site.machines[..] else { panic!("three machines") };
    let [join, ..] = lines(&m1.good("proffer init"));
    m2.good(&join);
    m3.good(&join);
    refuses(m3, "proffer reset --yes", 6, "proffer master remove 3");
    refuses(m1, "proffer reset --yes", 6, "still a member");

    // The machine is lost with all its disks.
    m3.good("proffer reset --force --yes && rm -r /etc/proffer /var/lib/proffer");
    let join = join_line(m1, "master");
    refuses(m3, &join, 6, "--replace 3");
    m3.good(&format!("{join} --replace 3"));
    until(m1, "! proffer master list | grep -q leaving");
    assert_eq!(masters(m1), [1, 2, 4]);

    // Only the data disk is lost.
    m3.good(
        "cd /var/lib/proffer && cp -a master-keys kept && proffer reset --force --yes && cp -a kept/. master-keys && \
         mv /etc/proffer/master.toml.reset /etc/proffer/master.toml",
    );
    refuses(m3, &join, 6, "--replace 4");
    m3.good(&format!("{join} --replace 4"));
    until(m1, "! proffer master list | grep -q leaving");
    assert_eq!(masters(m1), [1, 2, 5]);

    // It is removed first, and then reused.
    m1.good("proffer master remove 5");
    let join = join_line(m1, "master");
    refuses(m3, &join, 6, "proffer reset");
    refuses(m3, "proffer reset", 2, "--yes");
    m3.good("proffer reset --yes");
    until(m3, "! pgrep -f \"^[^ ]*proffer-services \"");
    assert_eq!(
        m3.good(
            "cd /var/lib/proffer; find master master-keys master-services -type f -printf '%f\\n' | sort -u"
        ),
        "audit.jsonl\n"
    );
    m3.good(&join);
    until(m1, "! proffer master list | grep -q leaving");
    assert_eq!(masters(m1), [1, 2, 6]);
}

#[test]
fn a_master_that_the_others_cannot_reach_is_not_added() {
    let test = "a_master_that_the_others_cannot_reach_is_not_added";
    let Some(site) = site(test, ["m1", "m2"]) else { return };
    let [m1, m2] = &site.machines[..] else { panic!("two machines") };
    m1.good("proffer init");
    let join = join_line(m1, "master");
    // The leader finds itself at that address.
    let output = m2.shell(&format!("{join} --advertise 127.0.0.1:5050"));
    let message = text(&output.stderr);
    assert_eq!(output.status.code(), Some(5), "{message}");
    for part in
        ["waiting for proffer-master", "cannot connect to new master 2 at 127.0.0.1:5050", "--advertise"]
    {
        assert!(message.contains(part), "{part} in {message}");
    }
    assert_eq!(masters(m1), [1]);
    m2.good(&join);
    assert_eq!(masters(m1), [1, 2]);
}

#[test]
fn a_revoked_agent_joins_again_after_a_reset() {
    let Some(site) = site("a_revoked_agent_joins_again_after_a_reset", ["m1", "a1"]) else { return };
    let [m1, a1] = &site.machines[..] else { panic!("two machines") };
    m1.good("proffer init");
    // An agent's cgroups are named after its work directory, and all machines share the host's.
    let work_dir = format!("/var/lib/proffer/reused-{}", std::process::id());
    a1.good(&format!("{} --work-dir {work_dir}", join_line(m1, "agent")));
    a1.good("echo 'attributes = \"rack:r7\"' >> /etc/proffer/agent.toml");
    a1.good(&format!("echo mine > {work_dir}/notes"));
    m1.good("proffer run -d -- sleep 98765");
    let task_runs = "grep -qas \"^sleep.9876[5]\" /proc/[0-9]*/cmdline";
    until(a1, task_runs);
    refuses(a1, "proffer reset --yes", 6, "connected to its cluster");
    refuses(a1, "proffer reset --force --yes --work-dir /var/lib", 2, "agent.toml");

    m1.good("proffer agent gone $(proffer -q agent list) --revoke --yes");
    until(a1, "grep -q \"proffer reset\" /var/log/proffer/agent.log");
    let join = join_line(m1, "agent");
    refuses(a1, &join, 4, "proffer reset");
    let report: serde_json::Value =
        serde_json::from_str(&a1.good("proffer reset --yes -o json")).expect("JSON");
    assert_eq!(report["reset"], serde_json::json!(["agent"]));
    a1.bad(task_runs);
    assert_eq!(a1.good(&format!("ls {work_dir} | grep -vx 'images\\|downloads\\|quotas'")), "notes\n");
    assert!(a1.good("proffer reset").contains("nothing to reset"));

    a1.good(&join);
    a1.good(&format!("test -f {work_dir}/identity"));
    assert_eq!(m1.good("proffer run -- echo again"), "again\n");
    let agents = list(m1, "agent");
    assert!(agents.len() == 1 && agents[0].to_string().contains("r7"), "{agents:?}");
}
