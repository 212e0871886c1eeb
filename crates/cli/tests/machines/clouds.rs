//! Machines with a mock of a metadata service, and behind NAT.

use super::lines;
use super::reuse::{refuses, until};
use super::site::{Machine, site};

/// Link-local, so that the rules of bridge networks apply, but no cloud's. Both exist only on the test's machine `mock`.
const MOCK: &str = "169.254.7.7";
const MOCK_V6: &str = "fd00:7::7";
const DENIED: &str = "Operation not permitted";

/// A command that prints the page or the error.
fn get(host: &str) -> String {
    format!("busybox wget -qO- http://{host}/ 2>&1")
}

/// Returns the command that joins an agent, without its comment.
fn init(machine: &Machine, flags: &str) -> String {
    let [_, join, _] = lines(&machine.good(&format!("proffer init {flags}")));
    join.split('#').next().unwrap_or_default().to_owned()
}

fn run(machine: &Machine, flags: &str, script: &str) -> String {
    machine.good(&format!("timeout 120 proffer run -q {flags} -- sh -c '{script}; true'"))
}

#[test]
fn only_listed_roles_reach_the_metadata_service() {
    let Some(site) = site("only_listed_roles_reach_the_metadata_service", ["node", "mock"]) else { return };
    let [node, mock] = &site.machines[..] else { panic!("two machines") };
    let join = init(node, "");
    mock.good(&format!(
        "set -e; ip address add {MOCK} dev eth0; ip address add {MOCK_V6}/64 dev eth0 nodad
         cd /var/tmp; echo key >index.html; busybox httpd -p 80; busybox httpd -p 53"
    ));
    node.good(&format!(
        "set -e; ip route add {MOCK} dev eth0; ip address add fd00:7::1/64 dev eth0 nodad
         proffer cluster set metadata-addresses {MOCK},{MOCK_V6}; {join}; proffer network create shop --role '*'"
    ));
    let (v4, v6, dns) = (get(MOCK), get(&format!("[{MOCK_V6}]")), get(&format!("{MOCK}:53")));
    assert!(run(node, "", &v6).contains(DENIED));
    assert_eq!(node.good(&format!("{v4}; {v6}")), "key\nkey\n");
    assert!(!node.good("proffer status").contains("metadata"));
    for flags in [
        format!("--download 'http://[{MOCK_V6}]/index.html#unverified'"),
        format!("--image '[{MOCK_V6}]:80/a'"),
    ] {
        let (_, error) = node.bad(&format!("proffer run {flags} -- true"));
        assert!(error.contains("metadata service"), "{error}");
    }

    // Each task keeps its last result in a file, which can be read while the agent is down.
    let networks = ["host", "bridge", "shop"];
    for (role, network) in networks.into_iter().flat_map(|it| [("eng", it), ("ops", it)]) {
        let script = format!("while {dns}; do {{ {v4}; }} >new; mv new {role}.result; sleep 0.5; done");
        run(node, &format!("-d --name {role}-{network} --role {role} --network {network}"), &script);
    }
    let expect = |eng: &str, ops: &str| {
        node.good("find /var/lib/proffer/agent -name '*.result' -delete");
        for (role, text) in [("eng", eng), ("ops", ops)] {
            until(
                node,
                &format!(
                    "[ $(grep -rls --include {role}.result \"{text}\" /var/lib/proffer/agent | wc -l) = 3 ]"
                ),
            );
        }
    };
    expect(DENIED, DENIED);
    node.good("proffer cluster set metadata-roles eng");
    expect("key", DENIED);
    assert_eq!(run(node, "--role eng/web", &v6), "key\n");
    let exec = |task: &str| node.good(&format!("proffer exec $(proffer ps -q | grep {task}) -- {v4}; true"));
    assert!(exec("ops-host").contains(DENIED) && exec("eng-host") == "key\n");

    let [master, agent] =
        [5050, 5051].map(|port| node.good(&format!("ss -Hltnp sport = {port} | grep -oPm1 'pid=\\K\\d+'")));
    node.good(&format!("kill -KILL {}", agent.trim()));
    expect("key", DENIED);
    // Without a leader, the new agent has only its own copy of the policy.
    node.good(&format!(
        "kill -STOP {}; setsid proffer-agent >/var/log/proffer/agent.log 2>&1 &",
        master.trim()
    ));
    until(node, "grep -q recovery.is.complete /var/log/proffer/agent.log");
    expect("key", DENIED);
    node.good(&format!("kill -CONT {}; proffer cluster set metadata-roles ops", master.trim()));
    expect(DENIED, "key");

    node.good("proffer auth token create team --grant operator:eng -q >/var/tmp/token");
    refuses(node, "PROFFER_TOKEN=$(cat /var/tmp/token) proffer cluster set metadata-roles eng", 4, "admin");
    mock.good(&format!(
        "mkdir -p /etc/proffer; echo 'containerizer = \"process\"\nmasters = \"{}\"' >/etc/proffer/agent.toml; {join}", node.address
    ));
    until(node, "proffer status | grep -q \"metadata service on mock\"");
}

#[test]
fn packages_and_services_work_behind_nat() {
    let Some(site) = site("packages_and_services_work_behind_nat", ["n1", "n2", "router"]) else { return };
    let [n1, n2, router] = &site.machines[..] else { panic!("three machines") };
    let public = |machine: &Machine| format!("203.0.113.{}", machine.node);
    router.good("echo 1 >/proc/sys/net/ipv4/ip_forward");
    for (machine, other) in [(n1, n2), (n2, n1)] {
        let (private, public) = (&machine.address, public(machine));
        // A machine reaches neither the other's private address nor its own public one.
        router.good(&format!(
            "nft 'table ip cloud {{
                chain in {{ type nat hook prerouting priority -100; ip saddr != {private} ip daddr {public} dnat to {private}; }}
                chain out {{ type nat hook postrouting priority 100; ip saddr {private} snat to {public}; }}
            }}'"
        ));
        machine.good(&format!(
            "set -e; ip route add 203.0.113.0/24 via {}; ip route add prohibit {}; cd /var/tmp\n{}",
            router.address,
            other.address,
            include_str!("redis_mirror.sh")
        ));
    }
    let join = init(n1, &format!("--advertise {}:5050", public(n1)));
    // On a hybrid host, this machine has only cgroup v1.
    n2.shell("umount /sys/fs/cgroup/unified");
    n2.good(&format!("{join} --edge --advertise {}", public(n2)));
    n1.good("proffer package install redis --set image=127.0.0.1:5000/library/redis:7.2 --yes --timeout 2m && proffer redis cli SET visits 42");
    let ports = r#"[{"name": "http", "containerPort": 8080, "hostPort": 0, "labels": {"VIP_0": "web:80"}}]"#;
    n1.good(&format!(
        r#"echo '{{"id": "web", "cpus": 0.1, "cmd": "echo hello >index.html; busybox httpd -f -p 8080",
            "networks": [{{"mode": "container/bridge"}}], "container": {{"type": "MESOS", "portMappings": {ports}}},
            "labels": {{"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "{}"}},
            "healthChecks": [{{"protocol": "HTTP", "intervalSeconds": 1}}]}}' | proffer service add - --wait"#,
        public(n2)
    ));
    n1.good(&format!("{} --advertise {}", join.replace(&public(n1), &n1.address), public(n1)));
    until(n1, &format!("{} | grep -q hello", get(&public(n2))));

    n1.good("proffer network create shop --role '*'");
    run(
        n1,
        "-d --network shop --alias peer --constraint hostname=n2",
        "echo peer >index.html; busybox httpd -f -p 8080",
    );
    let port = n1.good("proffer redis cli CONFIG GET port | tail -1");
    let eventually = |host| format!("until {} | grep -v wget; do sleep 0.2; done", get(host));
    let script = format!(
        "redis-cli -h {} -p {} GET visits; {}",
        public(n2),
        port.trim(),
        eventually("web.marathon.l4lb.thisdcos.directory")
    );
    for host in ["n1", "n2"] {
        for network in ["host", "bridge"] {
            let flags = format!("--constraint hostname={host} --network {network}");
            assert_eq!(run(n1, &flags, &script), "42\nhello\n", "{flags}");
        }
    }
    assert_eq!(run(n1, "--network shop --constraint hostname=n1", &eventually("peer:8080")), "peer\n");
    // The machine's own clean-up would see the v2 tree again.
    n2.good("proffer reset --force --yes");
}
