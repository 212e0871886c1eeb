//! Containers with the files of an image, or with a network of their own.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proffer_containerizer::{ContainerSpec, Event, ImageFiles, Isolation};
use proffer_types::Reason;
use proffer_types::container::{File, IoLimit, Network};

use crate::bench::{Bench, FRAMEWORK, Program, until};

/// Makes a layer with a shell and `sleep`, and the files of a container that has it and a `/etc/usual`.
fn image(bench: &Bench, usual: &str) -> ImageFiles {
    let layer = bench.work().join("images/layer");
    if !layer.exists() {
        fs::create_dir_all(&layer).expect("made");
        let linked = Command::new("ldd").args(["/bin/sh", "/bin/sleep"]).output().expect("ldd");
        let text = String::from_utf8_lossy(&linked.stdout).into_owned();
        let libraries = text.lines().filter(|line| line.starts_with('\t'));
        let libraries =
            libraries.filter_map(|line| line.split_whitespace().find(|word| word.starts_with('/')));
        let libraries = libraries.collect::<BTreeSet<_>>();
        // By another process: see `copy_program`.
        let copied = Command::new("cp")
            .args(["-L", "--parents", "/bin/sh", "/bin/sleep"])
            .args(libraries)
            .arg(&layer)
            .status();
        assert!(copied.expect("cp starts").success(), "copied");
    }
    let usual = File {
        path: "/etc/usual".into(),
        content: usual.as_bytes().to_vec(),
        mode: 0o644,
        owner: Some((0, 0)),
    };
    ImageFiles {
        layers: vec![layer],
        uid: 1000,
        gid: 1000,
        groups: Vec::new(),
        usual: vec![usual],
        files: Vec::new(),
        dirs: Vec::new(),
        secrets: Vec::new(),
        volumes: Vec::new(),
        bridge_names: None,
    }
}

/// What launches have written, or will.
fn layers(bench: &Bench) -> Vec<PathBuf> {
    let entries = fs::read_dir(bench.work().join("layers")).into_iter().flatten();
    entries.flatten().map(|entry| entry.path()).collect()
}

#[test]
fn a_launch_of_an_image_that_was_prepared_before_starts() {
    let Some(mut bench) = Bench::real(Isolation::Linux) else { return };
    let image = image(&bench, "usual");
    let spec = bench.spec(&Program::Script("test ! -e /left && exit 3"));
    // As agents leave them that are killed while they prepare a launch: of the first releases, and of this one.
    let launch = format!("{:016x}", spec.launch.0);
    for left in [
        launch.clone() + "/work",
        launch.clone() + "/upper",
        launch.clone() + ".0.1.work",
        launch + ".0.1.upper",
    ] {
        let dir = bench.work().join("layers").join(left);
        fs::create_dir_all(&dir).expect("made");
        fs::write(dir.join("left"), "").expect("written");
    }
    bench.restart(&[Bench::known(&spec, false)]);
    assert_eq!(bench.of(spec.launch), Event::NotStarted { launch: spec.launch });
    bench.expect("recovery ends", |event| *event == Event::Recovered);
    until("what was left is gone", || layers(&bench).is_empty());
    let spec = ContainerSpec { instance: bench.agent().assign(FRAMEWORK), image: Some(image), ..spec };
    bench.deliver(&spec);
    let event = bench.of(spec.launch);
    assert!(matches!(event, Event::Started { .. }), "{event:?}");
    assert_eq!(bench.end(spec.launch).exit_code, Some(3));
    bench.forget(spec.launch);
    until("nothing is left of any", || layers(&bench).is_empty());
    bench.close();
}

#[test]
fn launches_that_are_killed_while_they_wait_leave_nothing() {
    let Some(mut bench) = Bench::real(Isolation::Linux) else { return };
    let image = image(&bench, "usual");
    let first = bench.run(&Program::Gate(0));
    let supervisor = Pid::from_raw(bench.supervisor_pid(first.instance));
    kill(supervisor, Signal::SIGSTOP).expect("stopped");
    // More than its socket takes: some are sent, some have their roots and wait, and some have nothing yet.
    let specs = [(); 30].map(|()| {
        let mut spec = ContainerSpec { image: Some(image.clone()), ..bench.spec(&Program::Script("exit 3")) };
        spec.env.push(("LONG".into(), "x".repeat(60_000)));
        spec
    });
    specs.iter().for_each(|spec| bench.deliver(spec));
    let killed = |at: usize| at % 2 == 1;
    for (_, spec) in specs.iter().enumerate().filter(|(at, _)| killed(*at)) {
        bench.agent().kill(spec.launch, 0);
    }
    let [specs @ .., last] = &specs;
    let event = bench.of(last.launch);
    kill(supervisor, Signal::SIGCONT).expect("continued");
    assert!(matches!(event, Event::LaunchFailed { reason: Reason::KilledDuringLaunch, .. }), "{event:?}");
    bench.forget(last.launch);
    bench.let_go(first.launch);
    bench.end(first.launch);
    bench.forget(first.launch);
    for (at, spec) in specs.iter().enumerate() {
        match bench.of(spec.launch) {
            Event::Started { .. } => {
                let end = bench.end(spec.launch);
                assert!(end.exit_code == Some(3) || killed(at), "{end:?}");
            }
            Event::LaunchFailed { reason, .. } => {
                assert_eq!((reason, killed(at)), (Reason::KilledDuringLaunch, true))
            }
            other => panic!("{other:?}"),
        }
        bench.forget(spec.launch);
    }
    until("nothing is left of any", || layers(&bench).is_empty());
    bench.close();
}

#[test]
fn a_limit_that_cannot_be_had_is_refused_to_all_that_come_together() {
    let Some(mut bench) = Bench::real(Isolation::Linux) else { return };
    let image = image(&bench, "usual");
    let specs = [(); 6].map(|()| {
        let mut spec = ContainerSpec { image: Some(image.clone()), ..bench.spec(&Program::Script("exit 3")) };
        spec.container
            .io
            .limits
            .insert("4095:7".into(), IoLimit { read_bytes: 1 << 20, ..IoLimit::default() });
        spec
    });
    specs.iter().for_each(|spec| bench.deliver(spec));
    for spec in &specs {
        let event = bench.of(spec.launch);
        assert!(matches!(event, Event::LaunchFailed { reason: Reason::ContainerRefused, .. }), "{event:?}");
        bench.forget(spec.launch);
    }
    bench.close();
}

#[test]
fn files_that_launches_share_go_when_no_launch_has_them() {
    let Some(mut bench) = Bench::real(Isolation::Linux) else { return };
    let shared = |bench: &Bench| {
        let layers = fs::read_dir(bench.work().join("images/usual")).expect("there").flatten();
        layers.map(|layer| layer.path().join("etc/usual")).collect::<Vec<_>>()
    };
    let run = |bench: &mut Bench, usual: &str, gate: bool| {
        let script = "read line </etc/usual; until test -e go -o \"$line\" != waits; do sleep 0.01; done; test \"$line\" = new";
        let spec = ContainerSpec { image: Some(image(bench, usual)), ..bench.spec(&Program::Script(script)) };
        bench.deliver(&spec);
        let event = bench.of(spec.launch);
        assert!(matches!(event, Event::Started { .. }), "{event:?}");
        if !gate {
            let end = bench.end(spec.launch);
            assert_eq!(end.exit_code, Some(i32::from(usual != "new\n")));
            bench.forget(spec.launch);
        }
        spec
    };
    let waits = run(&mut bench, "waits\n", true);
    run(&mut bench, "old\n", false);
    assert_eq!(shared(&bench).len(), 2);
    let started = proffer_containerizer::Known { started: true, ..Bench::known(&waits, false) };
    bench.restart(&[started]);
    bench.expect("recovery ends", |event| *event == Event::Recovered);
    assert_eq!(shared(&bench).len(), 2, "one of them has a container");
    bench.expect_none_but_started(waits.launch);
    bench.let_go(waits.launch);
    bench.end(waits.launch);
    bench.forget(waits.launch);

    bench.restart(&[]);
    bench.expect("recovery ends", |event| *event == Event::Recovered);
    run(&mut bench, "new\n", false);
    assert_eq!(shared(&bench).len(), 1);
    bench.close();
}

/// The inode of a container's network, after its end.
fn network(bench: &mut Bench) -> Option<String> {
    let mut spec = bench.spec(&Program::Script("readlink /proc/self/ns/net"));
    spec.container.network = Network::Bridge;
    bench.deliver(&spec);
    match bench.of(spec.launch) {
        Event::Started { .. } => {
            assert_eq!(bench.end(spec.launch).exit_code, Some(0));
            let output = bench.output(spec.launch);
            bench.forget(spec.launch);
            Some(output)
        }
        Event::LaunchFailed { message, .. } if message.contains("container networking is not available") => {
            eprintln!("SKIPPED: needs networks for containers: {message}");
            bench.forget(spec.launch);
            None
        }
        other => panic!("{other:?}"),
    }
}

/// What the node has of containers' links, in words.
fn links() -> String {
    let output = Command::new("ip").args(["-oneline", "link", "show", "type", "veth"]).output().expect("ip");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn look_without_supervisor() {
    let Some(mut bench) = Bench::real(Isolation::Linux) else { return };
    bench.options().socket_look = Some(Duration::from_millis(50));
    bench.options().supervisor_idle = Duration::from_millis(50);
    bench.restart(&[]);
    bench.expect("recovery ends", |event| *event == Event::Recovered);
    let Some(mut last) = network(&mut bench) else { return bench.close() };
    // The kernel counts sockets for a moment after they were closed: then a network is not used again.
    until("a network is used again", || {
        let next = network(&mut bench).expect("as before");
        std::mem::replace(&mut last, next.clone()) == next
    });
    let dir = bench.runtime().join("supervisors");
    until("the supervisor is gone", || fs::read_dir(&dir).expect("there").count() == 0);
    let links_now = links();
    let link = links_now.split([' ', '@', ':']).find(|word| word.starts_with("proffer-")).expect("a link");
    assert!(Command::new("ip").args(["link", "delete", link]).status().expect("ip").success());
    until("it is there again", || links().contains(link));
    bench.close();
}

/// In a network namespace of its own: the agent makes links and rules.
#[test]
fn networks_that_wait_for_a_container_are_looked_after() {
    if !Path::new("/sbin/ip").exists() && !Path::new("/usr/bin/ip").exists() {
        return eprintln!("SKIPPED: there is no program `ip`");
    }
    let test = || match unshare(CloneFlags::CLONE_NEWNET) {
        Ok(()) => look_without_supervisor(),
        Err(error) => eprintln!("SKIPPED: needs network namespaces: {error}"),
    };
    // The agent's thread inherits it from this one.
    std::thread::scope(|scope| scope.spawn(test).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

#[test]
fn a_group_starts_when_all_members_have_their_files() {
    let Some(mut bench) = Bench::real(Isolation::Linux) else { return };
    let members = [0, 500, 1].map(|count| {
        let mut spec = bench.spec(&Program::Script("ls | wc -l"));
        let dir = bench.work().join(format!("files-{count}"));
        fs::create_dir(&dir).expect("made");
        (0..count).for_each(|n| fs::write(dir.join(format!("{n}")), "").expect("written"));
        spec.files = (count > 0).then_some(dir);
        (spec, count)
    });
    bench.agent().launch_group(members.iter().map(|(spec, _)| spec.clone()).collect());
    for (spec, count) in &members {
        assert!(matches!(bench.of(spec.launch), Event::Started { .. }));
        assert_eq!(bench.end(spec.launch).exit_code, Some(0));
        assert_eq!(bench.output(spec.launch), format!("{count}\n"));
        bench.forget(spec.launch);
    }
    bench.close();
}
