//! `proffer dev` leaves the machine as it found it.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proffer_tests::cluster::{audit, is_root, program, ran, until};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::{LIMIT, best, good};

/// Ports that the cluster takes from the first on.
const PORTS: u16 = 20;

/// `proffer dev`, whose temporary files go into a directory of ours.
pub(super) struct Dev {
    child: Child,
    pub(super) masters: String,
    pub(super) lines: tokio::io::Lines<BufReader<tokio::process::ChildStdout>>,
}

impl Dev {
    pub(super) async fn start(temp: &Path, more: &[&str]) -> Self {
        Self::start_with(temp, more, Stdio::null()).await
    }

    pub(super) async fn start_with(temp: &Path, more: &[&str], stderr: Stdio) -> Self {
        let mut command = Command::new(program("proffer"));
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").env("TMPDIR", temp);
        command.args(["dev", "--containerizer", best()]).args(more);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(stderr);
        let mut child = command.spawn().expect("proffer dev starts");
        let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let ready = timeout(LIMIT, lines.next_line()).await.expect("it is ready in time").expect("text");
        let ready = ready.expect("it says that it is ready");
        let masters = ready.strip_prefix("ready master=").unwrap_or_else(|| panic!("{ready}")).to_owned();
        Self { child, masters, lines }
    }

    async fn proffer(&self, args: &[&str]) -> String {
        let mut command = Command::new(program("proffer"));
        command.env_clear().arg("--master").arg(&self.masters).args(args).kill_on_drop(true);
        good(ran(command, LIMIT).await)
    }

    pub(super) async fn interrupt(mut self) {
        self.signal(Signal::SIGINT);
        let status = timeout(LIMIT, self.child.wait()).await.expect("it ends in time").expect("its end");
        assert!(status.success(), "{status}");
        assert_eq!(self.lines.next_line().await.expect("text"), None, "nothing more on standard output");
    }
}

impl Dev {
    fn signal(&self, signal: Signal) {
        if let Some(pid) = self.child.id() {
            // Not waited for yet, so the number is still its own.
            let _ = kill(Pid::from_raw(pid.try_into().expect("small")), signal);
        }
    }
}

impl Drop for Dev {
    /// A test that fails in between must not leave a cluster.
    fn drop(&mut self) {
        self.signal(Signal::SIGINT);
        let until = Instant::now() + LIMIT;
        while matches!(self.child.try_wait(), Ok(None)) && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(20));
        }
        self.signal(Signal::SIGKILL);
    }
}

/// What belongs to a running cluster, to be looked for when it is gone.
#[derive(Debug, Default)]
struct Traces {
    processes: BTreeSet<(audit::RawPid, u64)>,
    groups: BTreeSet<PathBuf>,
    namespaces: BTreeSet<String>,
    /// While a namespace is open, the kernel does not give its number to one of another test.
    _open: Vec<fs::File>,
}

impl Traces {
    fn of(dir: &Path) -> Self {
        let mut pids: BTreeSet<audit::RawPid> = audit::processes(dir).into_iter().collect();
        let mut groups = BTreeSet::new();
        for n in 1..=2 {
            let work = dir.join(format!("agent-{n}/work"));
            pids.extend(audit::contained(&work));
            groups.extend(audit::groups(&work));
        }
        let own = namespaces("self");
        let links = pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/ns"))).flatten().flatten();
        let open: Vec<_> = links.flat_map(|link| fs::File::open(link.path())).collect();
        let names = open.iter().flat_map(|file| fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())));
        let namespaces = names.map(|name| name.to_string_lossy().into_owned());
        Self {
            namespaces: namespaces.filter(|space| !own.contains(space)).collect(),
            processes: pids.iter().filter_map(|&pid| Some((pid, audit::stat(pid)?.start))).collect(),
            groups,
            _open: open,
        }
    }

    fn left(&self) -> Vec<String> {
        let runs =
            |(pid, start): &&(audit::RawPid, u64)| audit::stat(*pid).is_some_and(|stat| stat.start == *start);
        let processes = self.processes.iter().filter(runs).map(|(pid, _)| format!("process {pid}"));
        let groups =
            self.groups.iter().filter(|group| group.exists()).map(|group| group.display().to_string());
        let in_use: BTreeSet<String> =
            audit::all_processes().into_iter().flat_map(|pid| namespaces(&pid.to_string())).collect();
        let namespaces = self.namespaces.intersection(&in_use).cloned();
        processes.chain(groups).chain(namespaces).collect()
    }
}

/// A process's namespaces, as in `mnt:[4026531841]`.
fn namespaces(pid: &str) -> BTreeSet<String> {
    let links = fs::read_dir(format!("/proc/{pid}/ns")).into_iter().flatten().flatten();
    links.filter_map(|link| Some(fs::read_link(link.path()).ok()?.to_string_lossy().into_owned())).collect()
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.path()).collect()
}

/// The first of some free ports, out of the range that connections take theirs from.
pub(super) fn free_ports() -> u16 {
    // Another process with the next number must not look at the same ones.
    let from = 20_000 + PORTS * u16::try_from(std::process::id() % 300).expect("small");
    // Another test may not have bound its ports yet.
    static TAKEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let free = |first: &u16| {
        TAKEN.lock().expect("no panic inside").insert(*first)
            && (*first..*first + PORTS).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
    };
    (from..26_000).chain(20_000..from).step_by(PORTS.into()).find(free).expect("free ports")
}

/// Mounts and interfaces of the machine that bear our name, and sockets and files where they might be left.
fn surroundings(dir: &Path) -> audit::Look {
    let dir = dir.to_string_lossy().into_owned();
    // Other programs of ours may be at work on this machine: what is theirs does not name this directory.
    audit::Look::now(move |text| {
        text.contains(&dir) || text.starts_with("/run/proffer") || text.starts_with("/var/lib/proffer")
    })
}

#[tokio::test]
async fn a_local_cluster_leaves_no_trace_and_is_resumed_where_it_was_kept() {
    let root = is_root("a_local_cluster_leaves_no_trace_and_is_resumed_where_it_was_kept");
    let temp = tempfile::Builder::new().prefix("proffer-").tempdir().expect("a directory");
    use std::os::unix::fs::PermissionsExt;
    fs::set_permissions(temp.path(), fs::Permissions::from_mode(0o755)).expect("its own");
    let before = surroundings(temp.path());
    let port = free_ports().to_string();
    let shape = ["--masters", "3", "--agents", "2", "--port", &port];

    // In a temporary directory, which goes.
    let dev = Dev::start(temp.path(), &shape).await;
    assert_eq!(dev.proffer(&["run", "--", "echo", "hi"]).await, "hi\n");
    if root {
        // No task has a DNS name here.
        let script = "until found=$(getent hosts agent-1 agent-2); do sleep 0.1; done; echo $found";
        assert_eq!(
            dev.proffer(&["run", "--", "sh", "-c", script]).await,
            "127.0.10.1 agent-1 127.0.10.2 agent-2\n"
        );
        let mut put = Command::new("sh");
        put.args(["-c", r#"echo pw | "$0" --master "$1" secret put eng/key"#])
            .arg(program("proffer"))
            .arg(&dev.masters);
        good(ran(put, LIMIT).await);
        assert_eq!(
            dev.proffer(&["run", "--secret-env", "KEY=eng/key", "--", "printenv", "KEY"]).await.trim(),
            "pw"
        );
    }
    dev.proffer(&["run", "--detach", "--array", "1-4", "--", "sleep", "3600"]).await;
    until("four tasks run", LIMIT, async || {
        let list = dev.proffer(&["--quiet", "task", "list", "--state", "RUNNING"]).await;
        (list.lines().count() == 4).then_some(())
    })
    .await;
    let traces = Traces::of(&entries(temp.path())[0]);
    assert!(traces.processes.len() > 6, "masters, agents, supervisors, tasks: {traces:?}");
    assert!(!root || (traces.groups.len() > 2 && traces.namespaces.len() >= 4), "{traces:?}");
    dev.interrupt().await;
    assert_eq!(traces.left(), Vec::<String>::new());
    assert_eq!(entries(temp.path()), Vec::<PathBuf>::new());
    assert_eq!(surroundings(temp.path()).new_since(&before), Vec::<String>::new());

    // In a given one, which stays and is resumed.
    let kept = temp.path().join("kept");
    let with_dir = [&shape[..], &["--dir", kept.to_str().expect("text")]].concat();
    let dev = Dev::start(temp.path(), &with_dir).await;
    dev.proffer(&["run", "--name", "remembered", "--", "true"]).await;
    let cluster: serde_json::Value =
        serde_json::from_str(&fs::read_to_string(kept.join("cluster.json")).expect("it is there"))
            .expect("JSON");
    assert_eq!(
        (cluster["masters"].as_array().map(Vec::len), cluster["agents"].as_array().map(Vec::len)),
        (Some(3), Some(2))
    );
    assert_eq!(cluster["masters"][0]["addr"], format!("127.0.0.1:{port}"));
    let traces = Traces::of(&kept);
    dev.interrupt().await;
    assert_eq!(traces.left(), Vec::<String>::new());
    assert_eq!(entries(temp.path()), std::slice::from_ref(&kept), "nothing outside of it");
    let dev = Dev::start(temp.path(), &["--dir", kept.to_str().expect("text")]).await;
    assert!(dev.proffer(&["task", "list"]).await.contains("remembered"));
    let traces = Traces::of(&kept);
    dev.interrupt().await;
    assert_eq!(traces.left(), Vec::<String>::new());
    temp.close().expect("removed");
}

#[tokio::test]
#[ignore = "a measurement"]
async fn start_time() {
    let temp = tempfile::Builder::new().prefix("proffer-").tempdir().expect("a directory");
    let port = free_ports().to_string();
    for _ in 0..4 {
        let begun = Instant::now();
        let dev = Dev::start(temp.path(), &["--masters", "3", "--agents", "2", "--port", &port]).await;
        let ready = begun.elapsed();
        assert_eq!(dev.proffer(&["run", "--", "echo", "hi"]).await, "hi\n");
        println!("ready after {ready:?}, and the first task ended {:?} later", begun.elapsed() - ready);
        dev.interrupt().await;
    }
}

#[tokio::test]
async fn agents_have_host_names_of_their_own_and_attributes_as_written() {
    let temp = tempfile::Builder::new().prefix("proffer-").tempdir().expect("a directory");
    let flags = [
        "--agent-flag=--attributes=rack:007;release:1.10;size:1e3;serial:12345678901234567;generation:3;speed:2.5",
        "--agent-flag=--resources=cpus:7;mem:1GiB",
    ];
    let dev = Dev::start(
        temp.path(),
        &[&["--agents", "2", "--port", &free_ports().to_string()][..], &flags].concat(),
    )
    .await;
    let listed = dev.proffer(&["-o", "json", "agent", "list"]).await;
    let listed: serde_json::Value = serde_json::from_str(&listed).expect("JSON");
    let agents = listed["agents"].as_array().expect("a list");
    let names: BTreeSet<_> = agents.iter().filter_map(|agent| agent["hostname"].as_str()).collect();
    assert_eq!(names, ["agent-1", "agent-2"].into());
    let written = serde_json::json!({
        "rack": "007", "release": "1.10", "size": "1e3", "serial": "12345678901234567", "generation": 3, "speed": 2.5,
    });
    assert!(agents.iter().all(|agent| agent["attributes"] == written), "{listed}");
    let shown = dev.proffer(&["agent", "show", agents[0]["agent_id"].as_str().expect("an id")]).await;
    assert!(shown.contains("generation=3 rack=007 release=1.10"), "{shown}");
    dev.interrupt().await;
}

#[tokio::test]
async fn a_public_agent_runs_only_what_asks_for_it() {
    let temp = tempfile::Builder::new().prefix("proffer-").tempdir().expect("a directory");
    use std::os::unix::fs::PermissionsExt;
    fs::set_permissions(temp.path(), fs::Permissions::from_mode(0o755)).expect("its own");
    let port = free_ports();
    let dev = Dev::start(temp.path(), &["--public-agents", "1", "--port", &port.to_string()]).await;
    let json = async |args: &[&str]| -> serde_json::Value {
        serde_json::from_str(&dev.proffer(&[&["-o", "json"], args].concat()).await).expect("JSON")
    };
    let listed = json(&["agent", "list"]).await;
    let mut agents = listed["agents"].as_array().expect("a list").iter();
    let public = agents.find(|agent| agent["hostname"] == "public-1").expect("the public agent");
    assert_eq!(public["address"], "127.0.0.1");
    assert_eq!(public["reserved"]["slave_public"]["ports"], public["total"]["ports"]);
    assert!(public["reserved"]["slave_public/proffer"].is_object(), "{public}");
    let ports = public["total"]["ports"].as_array().expect("a list");
    assert!(ports.contains(&serde_json::json!([port + 80, port + 80])), "{public}");

    let print = ["--", "sh", "-c", "echo $PROFFER_AGENT_ADDRESS"];
    let printed = dev.proffer(&[&["run", "--array", "1-12"][..], &print].concat()).await;
    assert_eq!(printed, "127.0.10.1\n".repeat(12));
    // Only the public agent has this port. The other one must not be the edge proxy's.
    let ports = ["run", "-d", "--name", "outside", "--role", "slave_public", "--publish", "10000:80,81"];
    if is_root("a_public_agent_runs_only_what_asks_for_it") {
        dev.proffer(&[&ports[..], &["--", "sleep", "3600"]].concat()).await;
        let task = json(&["task", "show", "outside"]).await;
        assert_eq!(task["agent_address"], "127.0.0.1");
        assert_eq!(task["ports"], serde_json::json!([[10_000, 10_000], [31_500, 31_500]]));
        assert!(dev.proffer(&["ps"]).await.contains("127.0.0.1:10000->80/tcp"));
    }
    let explained = dev.proffer(&["agent", "explain", public["agent_id"].as_str().expect("an id")]).await;
    assert!(explained.contains("Reserved for slave_public"), "{explained}");
    dev.interrupt().await;
}

#[tokio::test]
async fn a_temporary_directory_with_a_volume_is_kept() {
    if !is_root("a_temporary_directory_with_a_volume_is_kept") {
        return;
    }
    let temp = tempfile::Builder::new().prefix("proffer-").tempdir().expect("a directory");
    let dev = Dev::start(temp.path(), &["--no-services", "--port", &free_ports().to_string()]).await;
    dev.proffer(&["volume", "create", "db/pg", "--size", "1MiB"]).await;
    dev.proffer(&["run", "-v", "data=volume:db/pg", "--", "touch", "data/rows"]).await;
    dev.interrupt().await;
    let kept = entries(temp.path()).pop().expect("the cluster's directory");
    let dev = Dev::start(temp.path(), &["--no-services", "--dir", &kept.to_string_lossy()]).await;
    assert_eq!(dev.proffer(&["run", "-v", "data=volume:db/pg", "--", "ls", "data"]).await, "rows\n");
    dev.interrupt().await;
}
