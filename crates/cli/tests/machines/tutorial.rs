//! The commands of `docs/tutorial.md`, as printed, and the results that it promises.

use serde_json::Value;

use crate::operator::Operator;
use crate::site::{Machine, site};

const TUTORIAL: &str = include_str!("../../../../docs/tutorial.md");
const REDIS_MIRROR: &str = include_str!("redis_mirror.sh");
const LAPTOP: &str = "laptop";
/// Stands in for the first terminal: `proffer dev` runs in the background, and pulls from the mirror.
const FIRST_TERMINAL: &str = r#"cat >/var/lib/shims/proffer <<'END'
#!/bin/sh
[ "$1" = dev ] || exec /usr/local/bin/proffer "$@"
mkdir /var/lib/dev
TMPDIR=/var/lib/dev /usr/local/bin/proffer "$@" --agent-flag=--image-mirrors=docker.io=http://127.0.0.1:5000 >dev.log 2>&1 &
echo $! >/run/dev.pid
until grep -qs ^ready dev.log; do
    [ -e /proc/$!/exe ] || { cat dev.log; exit 1; }
    sleep 0.05
done
END
chmod +x /var/lib/shims/proffer"#;

/// Stops `proffer dev` when dropped, also after a failure: its cgroups would outlive the machine.
struct CtrlC<'a>(&'a Machine);

impl Drop for CtrlC<'_> {
    fn drop(&mut self) {
        self.0.shell(
            "pid=$(cat /run/dev.pid) && kill -INT $pid && while [ -e /proc/$pid/exe ]; do sleep 0.05; done",
        );
    }
}

#[test]
fn the_tutorial_works_as_printed() {
    let test = "the_tutorial_works_as_printed";
    let Some(site) = site(test, [LAPTOP, "host-1", "host-2", "host-3"]) else { return };
    let you = &mut Operator::new(&site, TUTORIAL);
    you.default_machine = Some(LAPTOP);
    for tool in ["busybox", "curl", "python3", "redis-check-rdb"] {
        if you.attempt(LAPTOP, &format!("command -v {tool}")).is_err() {
            println!("SKIPPED: {test}: there is no {tool}");
            return;
        }
    }
    you.on(LAPTOP, REDIS_MIRROR);
    you.on(LAPTOP, FIRST_TERMINAL);

    let ctrl_c = CtrlC(&site.machines[0]);
    local_cluster(you);
    drop(ctrl_c);
    assert_eq!(you.on(LAPTOP, "ls /var/lib/dev"), "", "Ctrl-C deletes the cluster");

    three_machines(you);
    // The cluster tests, which have the images, run the section about Compose.
    assert_eq!(Vec::from_iter(you.not_followed()), ["Deploy a Compose file", "Install"]);
}

fn local_cluster(you: &mut Operator<'_>) {
    you.follow("Start a local cluster", 1);
    you.on(LAPTOP, "curl -fsSL http://127.0.0.1:5050/ui");
    prints(you, "Start a local cluster", 2, "\nhello\n");
    prints(you, "Deploy a service", 1, "version 1\nversion 1\n");
    prints(you, "Install a database", 1, "services/redis/server-0");
    prints(you, "Upgrade", 1, "version 2\nversion 2\n");
    prints(you, "Upgrade", 2, "\n42\n");

    let before = you.on(LAPTOP, "proffer ps -q");
    you.follow("Cause a failure", 1);
    let new_tasks = format!("proffer ps -q | grep -cvxF '{}'", before.trim());
    you.until(LAPTOP, &new_tasks, |count| count == 2);
    you.until(LAPTOP, "proffer service list -o json", |list| healthy(list) == 3);
    prints(you, "Cause a failure", 2, "version 2\nversion 2\n42\n");
    you.follow("Clean up", 1);
}

fn three_machines(you: &mut Operator<'_>) {
    you.follow("Set up three machines", 1);
    you.follow("Set up three machines", 2);
    you.copy(LAPTOP, "host-2", &["web.json"]);
    you.follow("Set up three machines", 3);
    let servers =
        |you: &Operator<'_>| ["host-1", "host-2", "host-3"].map(|host| you.on(host, "pgrep python3"));
    let before = servers(you);

    you.follow("Stop the leader", 1);
    you.until("host-2", "proffer service list -o json", |list| healthy(list) == 3);
    prints(you, "Stop the leader", 2, "version 2\nversion 2\nversion 2\n");
    assert_eq!(servers(you), before, "no task was restarted");
}

fn prints(you: &mut Operator<'_>, heading: &'static str, number: usize, expected: &str) {
    let printed = you.follow(heading, number);
    assert!(printed.contains(expected), "block {number} of `{heading}` lacks {expected:?}:\n{printed}");
}

/// The number of healthy instances of all services and packages.
fn healthy(list: &Value) -> u64 {
    list["services"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|service| service["healthy"].as_u64())
        .sum()
}
