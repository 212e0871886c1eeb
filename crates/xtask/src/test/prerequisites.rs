//! What the tests need of the machine.

use std::path::Path;
use std::process::Stdio;

use nix::unistd::geteuid;

use crate::install::{self, Needed};

const ALL: &[&str] = &[];
const CLUSTERS: &[&str] = &["tests"];
const DISKS: &[&str] = &["disks", "tests"];
const NETWORKS: &[&str] = &["cli", "containerizer", "network", "tests"];
const PYTHON: &[&str] = &["cli", "containerizer", "executor", "launcher", "disks", "tests"];

/// Each tool, and the packages whose tests use it, without their prefix `proffer-`.
const TOOLS: [(Needed, &[&str]); 40] = [
    (("cc", "gcc libc6-dev", "to link the binaries"), ALL),
    (("sh", "dash", "as the command of tasks"), ALL),
    (("git", "git", "to list the repository's files"), &["xtask"]),
    (("rpmbuild", "rpm", "to make and install the RPM"), &["xtask"]),
    (("systemd-sysusers", "systemd", "to run the packages' scripts"), &["xtask"]),
    (("openssl", "openssl", "to check certificates"), &["cli", "identity", "images", "tests"]),
    (("busybox", "busybox-static", "as the content of test images"), &["cli", "tests", "xtask"]),
    (("curl", "curl", "to run the manual's commands"), &["cli", "tests", "xtask"]),
    (("ip", "iproute2", "to create network namespaces"), ALL),
    (("mke2fs", "e2fsprogs", "to give each cluster a disk"), &["agent", "cli", "tests"]),
    (("nft", "nftables", "to inspect and change firewall rules"), NETWORKS),
    (("tcpdump", "tcpdump", "to look for cleartext between nodes"), &["cli", "tests"]),
    (("wireguard-go", "wireguard-go", "to encrypt where the kernel cannot"), &["cli", "network", "tests"]),
    (("wg", "wireguard-tools", "to inspect WireGuard devices"), CLUSTERS),
    (("iptables-nft", "iptables", "to add rules as Docker does"), &["network"]),
    (("pgrep", "procps", "to find the processes of tasks"), &["cli"]),
    (("mkfs.btrfs", "btrfs-progs", "to create disks with quotas"), DISKS),
    (("mkfs.xfs", "xfsprogs", "to create disks with quotas"), DISKS),
    (("repquota", "quota", "to inspect quotas"), DISKS),
    (("python3", "python3 python3-venv python3-pip", "for tasks and the example framework"), PYTHON),
    (("haproxy", "haproxy", "as the edge proxy"), &["cli", "services", "tests"]),
    (("pebble", "pebble", "as a certificate authority"), &["cli"]),
    (("restic", "conda-forge::restic", "to take backups"), &["cli"]),
    (("weed", "conda-forge::seaweedfs", "as an S3 server"), &["cli"]),
    (("buildah", "buildah", "to build the deployment guide's image"), &["cli"]),
    (("/usr/lib/cni/host-local", "containernetworking-plugins", "as CNI plugins"), CLUSTERS),
    (("musl-gcc", "musl-tools", "to resolve names as Alpine's programs do"), CLUSTERS),
    (("rsyslogd", "rsyslog", "to ship logs as the manual does"), CLUSTERS),
    (("jq", "jq", "to run the API tutorial"), CLUSTERS),
    (("npm", "npm", "to fetch a stock gRPC client"), CLUSTERS),
    (("chromium", "chromium", "to open the dashboard"), CLUSTERS),
    (("prometheus", "prometheus", "to scrape metrics and test the alert rules"), CLUSTERS),
    (("prometheus-alertmanager", "prometheus-alertmanager", "to receive notifications"), CLUSTERS),
    (("aiosmtpd", "python3-aiosmtpd", "to receive e-mail"), CLUSTERS),
    (("psql", "postgresql-client", "to write to PostgreSQL as a service"), CLUSTERS),
    (("redis-check-rdb", "redis-tools", "as the database of two cluster tests"), &["cli", "tests"]),
    (("mmdebstrap", "mmdebstrap", "to build images of real software"), CLUSTERS),
    (("umoci", "umoci", "to build images of real software"), &["cli", "tests"]),
    (("skopeo", "skopeo", "to copy those images into a registry"), CLUSTERS),
    (("docker-registry", "docker-registry", "to serve those images"), CLUSTERS),
];

/// Describes the machine, and installs what the tests of `packages` need; no names stand for all packages.
pub(crate) fn check(packages: &[impl AsRef<str>]) {
    let root = geteuid().is_root();
    println!("user: {}", if root { "root" } else { "not root: container tests will be skipped" });
    println!("cgroups: {}", cgroups());
    if let Err(why) = install::need(&needed_by(packages)) {
        println!("{why:#}");
    }
}

fn needed_by(packages: &[impl AsRef<str>]) -> Vec<Needed> {
    let selected = |users: &[&str]| {
        let mut names = packages.iter().map(|name| name.as_ref().trim_start_matches("proffer-"));
        packages.is_empty() || users.is_empty() || names.any(|name| users.contains(&name))
    };
    TOOLS.iter().filter(|(_, users)| selected(users)).map(|(needed, _)| *needed).collect()
}

/// Which versions are mounted where.
fn cgroups() -> String {
    let Ok(mounts) = std::fs::read_to_string("/proc/self/mounts") else { return "unknown".into() };
    let mut found = Vec::new();
    for line in mounts.lines() {
        let mut words = line.split(' ').skip(1);
        let (Some(at), Some(kind), Some(options)) = (words.next(), words.next(), words.next()) else {
            continue;
        };
        match kind {
            "cgroup2" => {
                let controllers = std::fs::read_to_string(Path::new(at).join("cgroup.controllers"));
                found.push(format!("v2 with [{}]", controllers.unwrap_or_default().trim()));
            }
            "cgroup" => {
                let known = ["cpu", "memory", "pids", "freezer"];
                let here = options.split(',').filter(|option| known.contains(option));
                found.extend(here.map(|controller| format!("v1 {controller}")));
            }
            _ => {}
        }
    }
    if found.is_empty() { "none".into() } else { found.join(", ") }
}

/// Whether `cargo NAME` can be called.
pub(crate) fn cargo_has(name: &str) -> bool {
    let mut command = crate::workspace::cargo();
    command.args([name, "--version"]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tools_of_the_selected_packages_are_needed() {
        let tools = |packages: &[&str]| needed_by(packages).iter().map(|needed| needed.0).collect::<Vec<_>>();
        assert_eq!(tools(&["proffer-wal"]), ["cc", "sh", "ip"]);
        assert_eq!(
            tools(&["proffer-wal", "proffer-network"]),
            ["cc", "sh", "ip", "nft", "wireguard-go", "iptables-nft"]
        );
        assert_eq!(tools(&[]).len(), TOOLS.len());
    }
}
