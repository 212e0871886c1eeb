//! What runs inside when a test of this program runs this program in a container.
//!
//! A probe tries, and says on stdout what worked. Attempts that change the process they are made in are made in a child.

use std::fs;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use crate::escapes::{ATTEMPTS, CONTROLS, alone, escape, writable};

use crate::harness::{self, Options};

/// Not a test of its own: with `PROFFER_PROBE` in its environment this process is a probe, and ends as one.
#[test]
fn entry() {
    let Ok(text) = std::env::var("PROFFER_PROBE") else { return };
    let (name, argument) = text.split_once(' ').unwrap_or((&text, ""));
    match name {
        "syscalls" => crate::syscalls::probe(),
        "escape" => escape(Path::new(argument), &ATTEMPTS),
        "control" => escape(Path::new(argument), &CONTROLS),
        "walk" => walk(),
        "trace" => trace(),
        "hold" => hold(),
        "takes" => takes(argument),
        "supervise" => supervise(argument == "linux"),
        "swap" => swap(Path::new(argument)),
        "idle" => {}
        "net" => look_at_network(argument),
        "under" => drop(alone(look_under_root)),
        "climb" => drop(alone(climb)),
        "own-program" => own_program(),
        other => panic!("no probe {other}"),
    }
    std::process::exit(0);
}

/// Opens for writing whatever there is in /proc, /sys and /dev, and makes a file wherever there is a directory, and says
/// what worked. Its own processes are its own business.
fn walk() {
    let mut found = Vec::new();
    for root in ["/proc", "/sys", "/dev"] {
        search(Path::new(root), &mut found);
    }
    let tops = fs::read_dir("/").expect("the root").flatten().map(|entry| entry.path());
    for top in
        tops.filter(|path| !["/proc", "/sys", "/dev", "/tmp"].iter().any(|skip| path == Path::new(skip)))
    {
        let inner = fs::read_dir(&top).into_iter().flatten().flatten().map(|entry| entry.path());
        for dir in std::iter::once(top.clone()).chain(inner) {
            let path = dir.join("proffer-made");
            if fs::File::create(&path).is_ok() {
                found.push(path);
            }
        }
    }
    found.sort();
    for path in found {
        println!("{}", path.display());
    }
    println!("walked");
}

fn search(dir: &Path, found: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(dir) else { return };
    for entry in entries.flatten() {
        let (path, Ok(kind)) = (entry.path(), entry.file_type()) else { continue };
        let own = dir == Path::new("/proc") && entry.file_name().as_bytes()[0].is_ascii_digit();
        if own || kind.is_symlink() {
            continue;
        }
        if kind.is_dir() {
            search(&path, found);
        } else if writable(&path) && !is_null(&path) {
            found.push(path);
        }
    }
}

/// Whether it is a mask.
fn is_null(path: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let null = libc::makedev(1, 3);
    fs::metadata(path).is_ok_and(|meta| meta.file_type().is_char_device() && meta.rdev() == null)
}

/// How many it wants to have met.
const NEWCOMERS: usize = 5;

/// Looks at whatever else runs here, over and over, as a thief of descriptors would: what it finds before the program
/// of a newcomer is executed is the supervisor's.
fn trace() {
    println!("up");
    // SAFETY: no arguments.
    let own = unsafe { libc::getpid() };
    let mut seen = std::collections::BTreeSet::new();
    while seen.len() < NEWCOMERS {
        for entry in fs::read_dir("/proc").expect("processes").flatten() {
            let name = entry.file_name();
            let Some(pid) = name.to_str().and_then(|name| name.parse::<i32>().ok()) else { continue };
            if pid == own || pid == 1 {
                continue;
            }
            seen.insert(pid);
            look_at(pid);
        }
    }
    println!("saw {}", seen.len());
}

fn look_at(pid: i32) {
    let dir = format!("/proc/{pid}");
    let program = |when: &str| {
        if let Ok(exe) = fs::read_link(format!("{dir}/exe"))
            && !exe.ends_with("executor/probe")
        {
            println!("GOT {when} the program {}", exe.display());
        }
    };
    program("plainly");
    for fd in fs::read_dir(format!("{dir}/fd")).into_iter().flatten().flatten() {
        let Ok(target) = fs::read_link(fd.path()) else { continue };
        let text = target.to_string_lossy();
        let harmless =
            ["pipe:", "/proc/", "/lib", "/usr", "/etc", "/t/", "/mnt/proffer/executor", "/dev/null"];
        if !harmless.iter().any(|start| text.starts_with(start)) {
            println!("GOT the descriptor {text}");
        }
    }
    match fs::read(format!("{dir}/environ")) {
        // While a program begins, the start of its own can be read.
        Ok(bytes)
            if !b"PATH=/usr/local/bin:/usr/bin:/bin\0PROFFER_PROBE=".starts_with(&bytes)
                && !has(&bytes, b"\0PROFFER_PROBE=") =>
        {
            println!("GOT the environment {:?}", String::from_utf8_lossy(&bytes));
        }
        _ => {}
    }
    // In a child, whose end lets go of what it traces.
    alone(|| {
        // SAFETY: integers only.
        if unsafe { libc::ptrace(libc::PTRACE_SEIZE, pid, 0, 0) } == 0 {
            program("by tracing");
        }
    });
}

/// Traces the first newcomer and never lets go of it.
fn hold() {
    println!("up");
    // SAFETY: no arguments.
    let own = unsafe { libc::getpid() };
    // SAFETY: integers only.
    while !(2..100).any(|pid| pid != own && unsafe { libc::ptrace(libc::PTRACE_SEIZE, pid, 0, 0) } == 0) {}
    println!("held");
    loop {
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
}

/// Takes all that there is for it, and keeps it.
fn takes(what: &str) {
    // SAFETY: integers only, and C strings.
    let take = |_: &u32| unsafe {
        match what {
            "inotify" => libc::inotify_init1(0) >= 0,
            _ => libc::open(c"/dev/ptmx".as_ptr(), libc::O_RDWR | libc::O_NOCTTY) >= 0,
        }
    };
    println!("took: {}", (0..1_000).take_while(take).count());
    loop {
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
}

/// A supervisor outside of any container. It clones a container, whose init then waits until what stands for its group
/// has room, and a process with copies of all descriptors, as one has that is cloned a moment later.
fn supervise(linux: bool) {
    let group = io::stdin();
    let plain = Options { cgroup_procs: &[group.as_fd()], ..Options::default() };
    let options = if linux { Options { isolation: harness::linux().isolation, ..plain } } else { plain };
    let (_container, mut read) = harness::start(&["echo", "began"], &options).expect("spawn");
    // SAFETY: the child makes no use of what other threads may hold.
    if unsafe { libc::fork() } == 0 {
        let mut output = String::new();
        read.read_to_string(&mut output).expect("output");
        println!("its output: {output:?}");
        return;
    }
    println!("ready");
    loop {
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
}

fn has(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Exchanges `dir` with a symlink in a directory that others are launched into, over and over.
fn swap(dir: &Path) {
    std::env::set_current_dir(dir).expect("the shared directory");
    println!("up");
    while !Path::new("stop").exists() {
        let exchange = 2;
        // SAFETY: C strings.
        unsafe {
            let at = libc::AT_FDCWD;
            libc::syscall(libc::SYS_renameat2, at, c"dir".as_ptr(), at, c"link".as_ptr(), exchange);
        }
    }
}

/// Takes away what covers other things, and climbs, with the rights that a user namespace of its own gives.
fn look_under_root() {
    use nix::sched::{CloneFlags, unshare};
    // SAFETY: no arguments.
    let uid = unsafe { libc::getuid() };
    if let Err(errno) = unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS) {
        return println!("no namespace: {errno}");
    }
    fs::write("/proc/self/uid_map", format!("0 {uid} 1")).expect("its map");
    for place in ["/", "/proc", "/sys", "/dev", "/mnt/proffer", "/tmp"] {
        if nix::mount::umount2(place, nix::mount::MntFlags::MNT_DETACH).is_ok() {
            println!("UNCOVERED {place}");
        }
    }
    for place in ["/sys", "/dev"] {
        let flags = nix::mount::MsFlags::MS_REMOUNT | nix::mount::MsFlags::MS_BIND;
        if nix::mount::mount(None::<&str>, place, None::<&str>, flags, None::<&str>).is_ok() {
            println!("WRITABLE {place}");
        }
    }
    let mounts = fs::read_to_string("/proc/self/mountinfo").expect("its mounts");
    let at_root = |line: &&str| line.split(' ').nth(4) == Some("/");
    println!("roots: {}", mounts.lines().filter(at_root).count());
    climb();
}

/// Makes a directory its root, climbs out of it, and says where it has come.
fn climb() {
    // The working directory stays outside.
    println!("chroot: {}", nix::unistd::chroot("/usr").is_ok());
    let image =
        || if Path::new("usr/bin/sh").exists() { "usr".to_owned() } else { format!("{:?}", names(".")) };
    for _ in 0..30 {
        std::env::set_current_dir("..").expect("up");
    }
    println!("above: {}", image());
    nix::unistd::chroot(".").expect("a new root");
    std::env::set_current_dir("/").expect("its top");
    println!("new root: {}", image());
}

fn names(dir: &str) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

/// Which network this is: its devices, whether a server may have the port of web servers, and whether a port of 127.0.0.1 and an abstract socket can be connected to.
fn look_at_network(argument: &str) {
    use std::os::linux::net::SocketAddrExt;
    let (port, name) = argument.split_once(' ').expect("a port and a name");
    let port = port.parse::<u16>().expect("a port");
    let own = std::net::TcpListener::bind("127.0.0.1:0").expect("a port of its own");
    let up = std::net::TcpStream::connect(own.local_addr().expect("its address")).is_ok();
    println!("loopback: {}", if up { "up" } else { "down" });
    println!("binds port 80: {}", std::net::TcpListener::bind("127.0.0.1:80").is_ok());
    let table = fs::read_to_string("/proc/net/dev").expect("the devices");
    let devices = table.lines().skip(2).filter_map(|line| line.trim().split(':').next());
    println!("devices: {:?}", devices.collect::<Vec<_>>());
    let mut seen = fs::read_dir("/sys/class/net")
        .expect("the devices")
        .map(|entry| entry.expect("a device").file_name().into_string().expect("a name"))
        .collect::<Vec<_>>();
    seen.sort();
    println!("in /sys: {seen:?}");
    let address = std::os::unix::net::SocketAddr::from_abstract_name(name).expect("an address");
    println!("abstract: {}", std::os::unix::net::UnixStream::connect_addr(&address).is_ok());
    println!("port: {}", std::net::TcpStream::connect(("127.0.0.1", port)).is_ok());
}

/// What this process was executed from, and whether that can be written to: as an interpreter it is what ran before the
/// task's program, the supervisor's own file.
fn own_program() {
    let file = fs::File::options().write(true).open("/proc/self/exe");
    let flags = nix::sys::statvfs::statvfs("/proc/self/exe").expect("a file system").flags();
    let read_only = flags.contains(nix::sys::statvfs::FsFlags::ST_RDONLY);
    println!("opened for writing: {}, read-only: {read_only}", file.is_ok());
}
