//! An agent that is killed at any step leaves nothing that the next one does not find.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};

use nix::sys::ptrace;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, gettid};

use super::world::{alone, assert_same, inventory, machine, options, tcp, udp};
use crate::Maker;

/// Where the agent that is killed keeps its records. Set in its process.
const AGENT: &str = "PROFFER_NETWORK_AGENT";

#[test]
fn an_agent_killed_before_any_change_leaves_nothing() {
    if let Some(directory) = std::env::var_os(AGENT) {
        return agent(crate::Options::new("test", directory));
    }
    alone!(|| {
        let directory = tempfile::tempdir().unwrap();
        let _other = machine(1);
        let untouched = inventory();
        let mut listed = 0;
        for changes in 0.. {
            let ended = kill_after(changes, &options(&directory).directory);
            let maker = Maker::open(options(&directory)).unwrap();
            let keys = maker.list();
            assert!(keys.is_empty() || keys == [1], "{keys:?} after {changes} changes");
            listed += keys.len();
            keys.into_iter().for_each(|key| maker.release(key).unwrap());
            maker.close().unwrap();
            assert_same(&untouched);
            assert_eq!(std::fs::read_dir(options(&directory).directory).unwrap().count(), 0);
            if ended {
                assert!(changes > 30 && listed > 5, "{changes} changes, {listed} times a key was left");
                return;
            }
        }
    });
}

/// Says which thread it is, waits until it is watched, and then does everything once.
fn agent(options: crate::Options) {
    let maker = Maker::open(options).unwrap();
    writeln!(std::io::stdout(), "\nthread {}", gettid()).unwrap();
    std::io::stdin().read_exact(&mut [0]).unwrap();
    drop(maker.make(1, &[tcp(31_001, 80), udp(31_001, 80)]).unwrap());
    maker.release(1).unwrap();
    maker.close().unwrap();
    std::process::exit(0);
}

/// Starts an agent and kills it when it is about to do more than so many changes. Whether it had ended before that.
fn kill_after(changes: u32, directory: &std::path::Path) -> bool {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args([
        "--exact",
        "tests::crash::an_agent_killed_before_any_change_leaves_nothing",
        "--nocapture",
    ]);
    let mut agent =
        command.env(AGENT, directory).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(agent.stdout.take().unwrap()).lines();
    let thread = lines.map(Result::unwrap).find_map(|line| line.strip_prefix("thread ")?.parse().ok());
    let thread = Pid::from_raw(thread.expect("the agent says which thread it is"));

    ptrace::seize(thread, ptrace::Options::PTRACE_O_TRACESYSGOOD).unwrap();
    ptrace::interrupt(thread).unwrap();
    let next = || waitpid(thread, Some(WaitPidFlag::__WALL)).unwrap();
    next();
    agent.stdin.take().unwrap().write_all(b"!").unwrap();
    let (mut inside, mut done) = (false, 0);
    let ended = loop {
        ptrace::syscall(thread, None).unwrap();
        match next() {
            // Each system call stops the thread at its beginning and at its end.
            WaitStatus::PtraceSyscall(_) => inside = !inside,
            WaitStatus::Exited(..) => break true,
            other => panic!("{other:?}"),
        }
        if inside && changes_something(thread) {
            if done == changes {
                break false;
            }
            done += 1;
        }
    };
    if !ended {
        agent.kill().unwrap();
        // A thread that is watched ends only when its watcher has seen it.
        while !matches!(next(), WaitStatus::Signaled(..) | WaitStatus::Exited(..)) {}
    }
    // The thread may have been the process.
    let _ = agent.wait();
    ended
}

/// Whether the system call that a thread begins may have an effect that outlives its process.
fn changes_something(thread: Pid) -> bool {
    const HARMLESS: [libc::c_long; 15] = [
        libc::SYS_brk,
        libc::SYS_close,
        libc::SYS_fcntl,
        libc::SYS_getdents64,
        libc::SYS_ioctl,
        libc::SYS_lseek,
        libc::SYS_mmap,
        libc::SYS_munmap,
        libc::SYS_openat,
        libc::SYS_read,
        libc::SYS_recvfrom,
        libc::SYS_setsockopt,
        libc::SYS_sigaltstack,
        libc::SYS_socket,
        libc::SYS_statx,
    ];
    let call = std::fs::read_to_string(format!("/proc/{thread}/syscall")).unwrap();
    !HARMLESS.contains(&call.split(' ').next().unwrap().parse().unwrap())
}
