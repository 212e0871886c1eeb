//! What a container leaves: nothing for the next one, and nothing on the machine.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use proffer_containerizer::{Event, GcPolicy, Isolation, SeccompProfiles};
use proffer_types::LaunchId;
use proffer_types::container::UserNamespace;

use crate::bench::{Bench, PATIENCE, Program, until};

/// Writes into every place that a task can write to. What is not there on this machine it leaves out.
const LEAVE: &str = "\
    echo mine >/tmp/left; echo mine >/dev/shm/left; echo mine >left; echo mine; echo mine >&2; \
    echo 500 >/proc/self/oom_score_adj || exit 1; \
    command -v ipcmk >/dev/null && { ipcmk -M 65536 && ipcmk -Q && ipcmk -S 1 || exit 2; } >/dev/null; \
    command -v python3 >/dev/null && { python3 -c '
import ctypes, os
libc = ctypes.CDLL(None, use_errno=True)
assert libc.mq_open(b\"/proffer-left\", os.O_CREAT | os.O_RDWR, 0o666, None) >= 0, ctypes.get_errno()
' || exit 3; }; \
    exit 0";

/// Looks for it. Its output says what it found.
const LOOK: &str = "\
    ls -A /tmp /dev/shm $PROFFER_SANDBOX; cat /proc/self/oom_score_adj; \
    for kind in shm msg sem; do tail -n +2 /proc/sysvipc/$kind; done; cat /proc/self/cgroup | cut -d: -f3 | sort -u; \
    command -v python3 >/dev/null && python3 -c '
import ctypes, os
libc = ctypes.CDLL(None, use_errno=True)
print(\"queue\") if libc.mq_open(b\"/proffer-left\", os.O_RDONLY) >= 0 else None
'; \
    exit 0";

fn bench() -> Option<Bench> {
    Bench::real(Isolation::Linux)
}

#[test]
fn the_next_container_finds_nothing_of_the_one_before() {
    let Some(mut bench) = bench() else { return };
    // Its group is used again, unless the kernel still holds much for it: at first, files that nobody had read before.
    let tries = if can_recycle(&bench) { 20 } else { 1 };
    let same = (0..tries).any(|_| finds_nothing(&mut bench));
    assert!(same || tries == 1, "no group was used again");
    bench.close();
}

/// Whether this kernel lets the peak of a group's memory begin anew.
fn can_recycle(bench: &Bench) -> bool {
    let own = Path::new("/sys/fs/cgroup/proffer").join(bench.instance()).join("supervisors");
    // Only v2 has the file, and old kernels only to read.
    let recycles =
        fs::metadata(own.join("memory.peak")).map_or_else(|_| !own.exists(), |peak| peak.mode() & 0o200 != 0);
    if !recycles {
        eprintln!("this kernel cannot reset the peak of a group's memory: no group is used again");
    }
    recycles
}

/// One container after another; whether they had the same group.
fn finds_nothing(bench: &mut Bench) -> bool {
    let leaves = bench.launch(&Program::Script(LEAVE));
    assert!(matches!(bench.of(leaves.launch), Event::Started { .. }));
    assert_eq!(bench.end(leaves.launch).exit_code, Some(0), "{}", bench.output(leaves.launch));
    let group = bench.group(leaves.launch);
    bench.forget(leaves.launch);
    let looks = bench.launch(&Program::Script(LOOK));
    assert!(matches!(bench.of(looks.launch), Event::Started { .. }));
    assert_eq!(bench.end(looks.launch).exit_code, Some(0));
    let same = group == bench.group(looks.launch);
    let found = bench.output(looks.launch);
    let lines: Vec<&str> = found.lines().filter(|line| !line.is_empty()).collect();
    assert_eq!(lines, ["/dev/shm:", "/mnt/proffer/sandbox:", "/tmp:", "0", "/"], "{found}");
    bench.forget(looks.launch);
    // The first one's own output is its own still.
    assert_eq!(bench.output(leaves.launch), "mine\n");
    same
}

/// Says in how many of its keyrings it finds a key, and then leaves one in each: that of the session, the user's, and the
/// one of all the user's sessions. By add_key(2) and keyctl(2), for which no C library has a name.
const KEYS: &str = "\
import ctypes, platform
add, control = (248, 250) if platform.machine() == 'x86_64' else (217, 219)
call, rings, name = ctypes.CDLL(None).syscall, (-3, -4, -5), (b'user', b'proffer-left')
found = [ring for ring in rings if call(control, 10, ring, *name, 0) >= 0]
left = [ring for ring in rings if call(add, *name, b'mine', 4, ring) >= 0]
print('found', len(found), 'left', len(left))";

/// The default filter lets nobody have keys; a profile of the operator's may.
#[test]
fn keys_are_not_left_to_the_next_container() {
    let Some(mut bench) = bench() else { return };
    if !Path::new("/usr/bin/python3").exists() {
        eprintln!("SKIPPED: needs python3");
        return bench.close();
    }
    let dir = bench.work().join("profiles");
    fs::create_dir_all(&dir).expect("made");
    fs::write(dir.join("open.json"), r#"{"defaultAction": "SCMP_ACT_ALLOW"}"#).expect("written");
    bench.options().seccomp = SeccompProfiles::load(&dir).expect("loaded");
    bench.restart(&[]);
    bench.expect("recovery ends", |event| *event == Event::Recovered);
    for _ in 0..3 {
        let mut spec = bench.spec(&Program::Missing);
        spec.argv = ["python3", "-c", KEYS].map(str::to_owned).into();
        spec.container.seccomp.profile = "open".into();
        spec.container.users = UserNamespace::Private;
        bench.deliver(&spec);
        assert!(matches!(bench.of(spec.launch), Event::Started { .. }));
        assert_eq!(bench.end(spec.launch).exit_code, Some(0));
        assert_eq!(bench.output(spec.launch), "found 0 left 3\n");
        bench.forget(spec.launch);
    }
    bench.close();
}

/// How many launches leave nothing: `PROFFER_LAUNCHES`, 300 if it is not set.
fn launches() -> usize {
    std::env::var("PROFFER_LAUNCHES").ok().and_then(|text| text.parse().ok()).unwrap_or(300)
}

/// In a process of its own: descriptors and memory of this one are every test's.
#[test]
fn launches_leave_nothing() {
    const ALONE: &str = "PROFFER_TEST_ALONE";
    if std::env::var_os(ALONE).is_some() {
        return launch_many();
    }
    let own = std::env::current_exe().expect("own path");
    let status = std::process::Command::new(own)
        .args(["leftovers::launches_leave_nothing", "--exact", "--nocapture", "--test-threads", "1"])
        .env(ALONE, "1")
        .status();
    assert!(status.expect("run").success());
}

/// What there is of one process.
#[derive(Debug, PartialEq, Eq)]
struct Held {
    descriptors: usize,
    /// The descriptors of cgroups that await reuse. Their number depends on the memory that the kernel has released.
    cached: usize,
    threads: usize,
    memory_kib: u64,
}

fn held(pid: u32) -> Held {
    let entries = |dir: &str| fs::read_dir(format!("/proc/{pid}/{dir}")).into_iter().flatten().flatten();
    let (cached, others): (Vec<_>, Vec<_>) = entries("fd")
        .filter_map(|entry| fs::read_link(entry.path()).ok())
        .partition(|file| file.to_string_lossy().contains("/slot-") && file.exists());
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("alive");
    let rss = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("VmRSS");
    let memory_kib = rss.trim().trim_end_matches(" kB").parse().expect("a number");
    Held { descriptors: others.len(), cached: cached.len(), threads: entries("task").count(), memory_kib }
}

/// The machine's mounts of `dir`, and the namespaces of the processes that descend from `pid`.
fn mounts_and_namespaces(dir: &Path, pid: u32) -> (usize, BTreeSet<String>) {
    let mounts = fs::read_to_string("/proc/self/mountinfo").expect("mountinfo");
    let mounts = mounts.lines().filter(|line| line.contains(&*dir.to_string_lossy())).count();
    let mut namespaces = BTreeSet::new();
    let mut look = vec![pid];
    while let Some(pid) = look.pop() {
        let links = fs::read_dir(format!("/proc/{pid}/ns")).into_iter().flatten().flatten();
        let names = links.filter_map(|link| fs::read_link(link.path()).ok());
        namespaces.extend(names.map(|name| name.to_string_lossy().into_owned()));
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
        look.extend(children.split_whitespace().filter_map(|pid| pid.parse::<u32>().ok()));
    }
    (mounts, namespaces)
}

fn count(dir: &Path) -> usize {
    fs::read_dir(dir).map_or(0, Iterator::count)
}

fn launch_many() {
    let Some(mut bench) = bench() else { return };
    // The supervisor must outlive the wait below, or a failure would not say what is left.
    bench.options().supervisor_idle = 2 * PATIENCE;
    bench.restart(&[]);
    bench.expect("recovery ends", |event| *event == Event::Recovered);
    const AT_ONCE: usize = 20;
    const FILES_PER_GROUP: usize = 13;
    let total = launches();
    let batch = |bench: &mut Bench| {
        let specs: Vec<_> =
            (0..AT_ONCE).map(|_| bench.launch(&Program::Script("echo x >/tmp/x; exit 3"))).collect();
        for spec in &specs {
            assert!(matches!(bench.of(spec.launch), Event::Started { .. }));
            assert_eq!(bench.end(spec.launch).exit_code, Some(3));
            bench.agent().forget(spec.launch);
        }
        for spec in &specs {
            assert_eq!(bench.of(spec.launch), Event::Gone { launch: spec.launch });
        }
        specs[0].instance
    };
    // Warm: buffers are as large as they get, and groups wait.
    let mut instance = batch(&mut bench);
    for _ in 0..4 {
        instance = batch(&mut bench);
    }
    let supervisor = bench.supervisor_pid(instance) as u32;
    let settled = |bench: &Bench| {
        until("the supervisor has forgotten", || bench.recorded(instance).is_empty());
        assert_eq!(bench.groups(), ["", "supervisors"]);
        assert_eq!(count(&bench.runtime().join("held")), 0);
    };
    settled(&bench);
    let work = bench.work().to_owned();
    let before = (held(std::process::id()), held(supervisor), mounts_and_namespaces(&work, supervisor));
    for _ in 0..total.div_ceil(AT_ONCE) {
        batch(&mut bench);
    }
    settled(&bench);
    // What ended a moment ago may be on its way out still.
    let deadline = Instant::now() + PATIENCE;
    loop {
        let now = (held(std::process::id()), held(supervisor), mounts_and_namespaces(&work, supervisor));
        if now.0.descriptors <= before.0.descriptors
            && now.0.cached <= AT_ONCE * FILES_PER_GROUP
            && now.0.threads == before.0.threads
            && now.1.descriptors <= before.1.descriptors
            && now.2 == before.2
        {
            break;
        }
        assert!(Instant::now() < deadline, "left: {before:?} -> {now:?}");
        std::thread::sleep(Duration::from_millis(10));
    }
    let after = (held(std::process::id()), held(supervisor));
    eprintln!(
        "{total} launches: agent {:?} -> {:?}; supervisor {:?} -> {:?}",
        before.0, after.0, before.1, after.1
    );
    // This process holds the test's own records of the launches too.
    let may_grow_kib = 1024 + total as u64 / 2;
    assert!(after.0.memory_kib <= before.0.memory_kib + may_grow_kib, "{before:?} -> {after:?}");
    assert!(after.1.memory_kib <= before.1.memory_kib + 512, "{before:?} -> {after:?}");
    // Nothing else in this process waits for collected directories.
    bench.agent().gc(GcPolicy { retention: Duration::ZERO, ..GcPolicy::default() });
    until("sandboxes and logs are collected", || {
        ["sandboxes", "logs"].iter().all(|dir| count(&work.join(dir)) == 0)
    });
    assert_eq!(bench.agent().usage(LaunchId(1)), None);
    bench.close();
}
