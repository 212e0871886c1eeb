//! Machines that are unfit or unusual.

use super::lines;
use super::reuse::{refuses, until};
use super::site::{Machine, site};

/// Runs a command for which `uname` reports Linux 2.6.
const OLD_KERNEL: &str = "setarch --uname-2.6";

/// The checks with this status.
fn found(machine: &Machine, command: &str, status: &str) -> Vec<String> {
    let output = machine.shell(&format!("{command} -o json"));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let findings = report["findings"].as_array().expect("a list");
    println!("{command}: {report}");
    assert_eq!(output.status.code(), Some(findings.iter().any(|it| it["status"] == "failed").into()));
    assert!(findings.iter().all(|it| (it["status"] == "ok") == it["remedy"].is_null()));
    findings
        .iter()
        .filter(|it| it["status"] == status)
        .map(|it| it["check"].as_str().expect("a name").into())
        .collect()
}

#[test]
fn an_unfit_machine_stays_unconfigured_and_keeps_its_token() {
    let Some(site) = site("an_unfit_machine_stays_unconfigured_and_keeps_its_token", ["m1", "a1"]) else {
        return;
    };
    let [m1, a1] = &site.machines[..] else { panic!("two machines") };
    let printed = m1.good("proffer init");
    let (masters, _) = printed.split_once('#').expect("a comment");
    let join = m1.good("proffer auth join-token --agent --uses 1 | grep -o '^proffer join [^#]*'");
    let join = join.trim();
    for (line, code, cause) in [
        (format!("{OLD_KERNEL} {join}"), 1, "kernel is too old"),
        (format!("{OLD_KERNEL} proffer init --agent"), 1, "kernel is too old"),
        (format!("{join} --advertise a1.example"), 2, "not a name"),
        (format!("{masters} --listen {}:5050", m1.address), 6, "cannot listen"),
        ("proffer init --data-dir /etc/passwd/data".into(), 1, "/etc/passwd/data"),
    ] {
        refuses(a1, &line, code, cause);
        assert_eq!(a1.good("find /etc/proffer /var/lib/ -type f || true"), "", "{line}");
    }
    assert_eq!(found(a1, &format!("{OLD_KERNEL} proffer doctor"), "failed"), ["kernel"]);
    refuses(m1, "proffer init --config-dir /run/other --data-dir /run/data", 6, "port 5050: proffer-master");
    m1.good(join);
    // A master does not need what containers do.
    a1.good(&format!("{OLD_KERNEL} {masters}"));
}

#[test]
fn one_machine_becomes_a_cluster_although_its_name_is_on_loopback() {
    let Some(site) = site("one_machine_becomes_a_cluster_although_its_name_is_on_loopback", ["m1"]) else {
        return;
    };
    let m1 = &site.machines[0];
    m1.good("echo 127.0.1.1 m1.example >/etc/hosts; echo root:1000000:1000000000 >/etc/subuid");
    assert!(found(m1, "proffer doctor", "warning").contains(&"ids".into()));
    for _ in 0..2 {
        m1.good("proffer init --agent --advertise m1.example");
        let added = m1.good(
            r#"echo '{"id": "web", "cmd": "sleep 3600", "cpus": 0.1}' | proffer service add --force - 2>&1"#,
        );
        assert!(!added.contains("no agents"), "{added}");
        assert_eq!(m1.good("proffer run -- printenv PROFFER_AGENT_ADDRESS").trim(), m1.address);
    }
    let as_user = "setpriv --reuid=65534 --regid=65534 --clear-groups proffer doctor";
    assert!(found(m1, as_user, "skipped").contains(&"images".into()));
    // Images depend on the file system of the test's directory.
    assert!(found(m1, "proffer doctor", "failed").iter().all(|check| check == "images"));
    m1.good(
        r#"set -e; mkdir /run/doctor; cd /run/doctor
        echo '{"name": "doctor", "version": "1", "description": "Has the name of a command."}' >package.json
        printf '[pod.main]\ncpus = 0.1\nmem = 32\nargv = ["sleep", "3600"]\n' >plan.toml
        printf '[[command]]\nname = "hi"\nhelp = ""\nexec = { pod = "main", argv = ["echo", "hi"] }\n' >commands.toml
        proffer package install /run/doctor --yes"#,
    );
    assert_eq!(m1.good("proffer doctor hi && proffer /doctor hi"), "hi\nhi\n");
}

#[test]
fn a_mistyped_address_is_refused_and_its_correction_is_not_ignored() {
    let Some(site) = site("a_mistyped_address_is_refused_and_its_correction_is_not_ignored", ["m1"]) else {
        return;
    };
    let m1 = &site.machines[0];
    refuses(m1, "proffer init --agent --advertise typo.invalid", 1, "does not resolve");
    m1.good("test ! -e /etc/proffer/master.toml && proffer init --advertise typo.invalid");
    refuses(m1, &format!("proffer init --advertise {}", m1.address), 1, "master.toml, and restart");
}

#[test]
fn a_master_with_only_ipv6_addresses_listens_on_them() {
    let Some(site) = site("a_master_with_only_ipv6_addresses_listens_on_them", ["m1"]) else { return };
    let m1 = &site.machines[0];
    m1.good(
        "set -e; ip -4 addr flush dev eth0; for n in 1 2; do ip addr add fd00::$n/64 dev eth0 nodad; done
         echo fd00::2 m1.example >/etc/hosts",
    );
    let [.., export] = lines(&m1.good("proffer init --advertise m1.example"));
    m1.good(&format!("{export}\nproffer status"));
}

#[test]
fn a_network_check_names_an_agent_that_advertises_loopback() {
    let Some(site) = site("a_network_check_names_an_agent_that_advertises_loopback", ["m1", "a1"]) else {
        return;
    };
    let [m1, a1] = &site.machines[..] else { panic!("two machines") };
    let join = m1.good("proffer init | sed -n '2s/#.*//p'");
    a1.good(&join);
    m1.good(&format!("{} --advertise 127.0.0.1", join.trim()));
    m1.good("proffer network create shop --role eng && proffer network allow shop --from nodes");
    let report = m1.good("! proffer network check shop");
    assert!(report.contains("loopback address 127.0.0.1") && !report.contains("UDP"), "{report}");
    refuses(m1, &format!("{} --advertise {}", join.trim(), m1.address), 1, "--advertise is ignored");
}

#[test]
fn a_port_in_use_costs_the_edge_proxy_only_that_listener() {
    let Some(site) = site("a_port_in_use_costs_the_edge_proxy_only_that_listener", ["m1"]) else { return };
    let m1 = &site.machines[0];
    let squatter = m1.good("busybox httpd -f -p 127.0.0.1:443 -h /var/tmp >/dev/null 2>&1 & echo $!");
    m1.good("proffer init --edge");
    let add = r#"echo '{"id": "web", "cpus": 0.1, "cmd": "echo hello >index.html; busybox httpd -f -p $PORT0",
        "labels": {"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "m1.example"}}' | proffer service add - --wait 2>&1"#;
    m1.good(add);
    until(m1, "busybox wget -qO- --header Host:m1.example http://127.0.0.1/ | grep -q hello");
    until(m1, r#"proffer service show web 2>&1 | grep -q "port 443""#);
    let output = m1.good(add);
    assert!(output.contains("cannot listen on port 443"), "{output}");
    m1.good(&format!("kill {squatter}"));
    until(m1, r#"! proffer service show web 2>&1 | grep -q "port 443""#);

    m1.good(r#"echo 'containerizer = "cgroup"' >>/etc/proffer/agent.toml"#);
    assert!(found(m1, "proffer doctor", "failed").contains(&"edge".into()));
}
