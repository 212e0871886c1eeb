//! A node on which containers cannot be started: what mends itself, and what is said of the rest.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use proffer_containerizer::{ContainerSpec, Error, Event, Isolation, open};

use crate::bench::{Bench, FRAMEWORK, Program, copy_program, until};

/// Launches it as an agent does: anew, if its supervisor is not to have it.
fn run(bench: &mut Bench, program: &Program) -> ContainerSpec {
    let mut spec = bench.launch(program);
    loop {
        match bench.of(spec.launch) {
            Event::Started { .. } => return spec,
            Event::NotStarted { .. } => {
                spec.instance = bench.agent().assign(FRAMEWORK);
                bench.deliver(&spec);
            }
            other => panic!("it does not run: {other:?}"),
        }
    }
}

fn runs_to_its_end(bench: &mut Bench) {
    let spec = run(bench, &Program::Script("exit 4"));
    assert_eq!(bench.end(spec.launch).exit_code, Some(4));
    bench.forget(spec.launch);
}

fn empty(dir: &Path) {
    for entry in fs::read_dir(dir).expect("a directory").flatten() {
        match entry.path().is_dir() {
            true => fs::remove_dir_all(entry.path()).expect("removed"),
            false => fs::remove_file(entry.path()).expect("removed"),
        }
    }
}

fn goes_on_when_its_directories_are_emptied(isolation: Isolation) {
    let Some(mut bench) = Bench::real(isolation) else { return };
    let stays = run(&mut bench, &Program::Gate(3));
    let runtime = bench.runtime().to_owned();
    empty(&runtime);
    runs_to_its_end(&mut bench);
    fs::remove_dir_all(&runtime).expect("removed");
    runs_to_its_end(&mut bench);
    assert!(runtime.join("supervisors").exists());
    bench.let_go(stays.launch);
    assert_eq!(bench.end(stays.launch).exit_code, Some(3), "what ran goes on");
    bench.forget(stays.launch);
    let work = bench.work().to_owned();
    empty(&work);
    runs_to_its_end(&mut bench);
    bench.close();
}

#[test]
fn processes_go_on_when_directories_are_emptied() {
    goes_on_when_its_directories_are_emptied(Isolation::Process);
}

#[test]
fn containers_go_on_when_directories_are_emptied() {
    goes_on_when_its_directories_are_emptied(Isolation::Linux);
}

#[test]
fn a_runtime_directory_is_one_agents() {
    let Some(mut bench) = Bench::real(Isolation::Process) else { return };
    let runs = run(&mut bench, &Program::Gate(3));
    let mut other = bench.options().clone();
    other.work_dir = other.work_dir.with_file_name("other");
    other.agent_instance.push_str("-other");
    // By whatever path.
    let link = other.work_dir.with_file_name("link");
    std::os::unix::fs::symlink(&other.runtime_dir, &link).expect("a link");
    other.runtime_dir = link;
    let refused = open(other.clone(), drop).expect_err("another agent uses it");
    assert!(
        matches!(&refused, Error::RuntimeInUse { work: Some(work), .. } if work == bench.work()),
        "{refused}"
    );

    // Nor is what an earlier agent has left there another one's.
    bench.stop();
    let refused = open(other, drop).expect_err("tasks of the earlier agent run");
    assert!(matches!(&refused, Error::OtherWorkDir { tasks: 1, .. }), "{refused}");
    assert!(refused.to_string().contains(&format!("--work-dir {}", bench.work().display())), "{refused}");
    bench.restart(&[Bench::known(&runs, false)]);
    assert!(matches!(bench.of(runs.launch), Event::Started { .. }));
    bench.expect("recovery ends", |event| *event == Event::Recovered);
    bench.let_go(runs.launch);
    assert_eq!(bench.end(runs.launch).exit_code, Some(3));
    bench.forget(runs.launch);
    bench.close();
}

/// A small file system of its own, for as long as this lives.
struct Mounted(PathBuf);

impl Mounted {
    fn new(name: &str, options: &str) -> Option<Self> {
        let dir = std::env::temp_dir().join(format!("proffer-{name}-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("a directory");
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", options, "proffer-test"]).arg(&dir).output();
        match mount {
            Ok(output) if output.status.success() => Some(Self(dir)),
            refused => {
                eprintln!("SKIPPED: a file system cannot be mounted: {refused:?}");
                let _ = fs::remove_dir(dir);
                None
            }
        }
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
        let _ = fs::remove_dir(&self.0);
    }
}

/// A machine whose sandboxes are on a small file system.
fn small(name: &str, options: &str) -> Option<(Bench, Mounted)> {
    let mounted = Mounted::new(name, options)?;
    let mut bench = Bench::real(Isolation::Process)?;
    bench.options().work_dir = mounted.0.clone();
    bench.restart(&[]);
    bench.expect("recovery ends", |event| *event == Event::Recovered);
    Some((bench, mounted))
}

#[test]
fn old_sandboxes_make_room_for_new_ones() {
    let Some((mut bench, _mounted)) = small("inodes", "size=64m,nr_inodes=100") else { return };
    // Each leaves two directories at least.
    for _ in 0..80 {
        runs_to_its_end(&mut bench);
    }
    // The disk is full now and then, and on a slow machine the regular check sees that.
    bench.expect_problems_to_pass();
    bench.close();
}

#[test]
fn a_full_disk_is_said_to_be_and_said_to_be_no_more() {
    let Some((mut bench, mounted)) = small("bytes", "size=8m") else { return };
    let filled = mounted.0.join("filled");
    fs::write(&filled, vec![0; 9 << 20]).expect_err("it is full");
    let full = bench.expect("it is said", |event| matches!(event, Event::Health { .. }));
    let Event::Health { problem: Some(problem) } = full else { panic!("{full:?}") };
    assert!(problem.contains(&mounted.0.display().to_string()) && problem.contains("free"), "{problem}");
    fs::remove_file(&filled).expect("removed");
    bench.expect("it is taken back", |event| *event == Event::Health { problem: None });
    runs_to_its_end(&mut bench);
    bench.close();
}

#[test]
fn a_stopping_agent_leaves_no_half_started_supervisor() {
    let Some(mut bench) = Bench::real(Isolation::Process) else { return };
    let [script, slow, begun] =
        ["script", "slow-executor", "begun"].map(|name| bench.work().with_file_name(name));
    let real = bench.options().executor.display().to_string();
    let text = format!("#!/bin/sh\n: > '{}'\n/bin/sleep 0.2\nexec '{real}' \"$@\"\n", begun.display());
    fs::write(&script, text).expect("written");
    fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("executable");
    copy_program(&script, &slow);
    bench.options().executor = slow;
    bench.restart(&[]);
    bench.expect("recovery ends", |event| *event == Event::Recovered);
    let spec = bench.launch(&Program::Gate(0));
    until("the supervisor is starting", || begun.exists());
    bench.stop();
    // Its identity is written, so the cleanup finds it.
    assert!(bench.supervisor_pid(spec.instance) > 0);
    bench.close();
}

#[test]
fn a_supervisor_that_cannot_be_started_is_said_to_be_missing_until_one_can() {
    let Some(mut bench) = Bench::real(Isolation::Process) else { return };
    let program = bench.work().with_file_name("proffer-executor");
    let installed = bench.options().executor.clone();
    copy_program(&installed, &program);
    bench.options().executor = program.clone();
    bench.restart(&[]);
    bench.expect("recovery ends", |event| *event == Event::Recovered);
    fs::remove_file(&program).expect("removed");
    let spec = bench.launch(&Program::Gate(0));
    assert!(matches!(bench.of(spec.launch), Event::LaunchFailed { .. }));
    bench.expect("it is said", |event| matches!(event, Event::Health { problem: Some(_) }));
    copy_program(&installed, &program);
    bench.expect("it is taken back", |event| *event == Event::Health { problem: None });
    bench.forget(spec.launch);
    runs_to_its_end(&mut bench);
    bench.close();
}
