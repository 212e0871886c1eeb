//! Containers whose root is an image, friendly or hostile.

use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;

use crate::escapes::{ATTEMPTS, HostMemory, is_refused};
use proffer_launcher::{
    Event, GROUP_PATH, Mount, RootFile, RootMount, RootSource, RootSpec, RootUpper, Roots, Sandbox, Step,
};

use crate::harness::*;
use crate::images::*;

#[test]
fn usual_files_are_shared_until_one_is_changed() {
    if !root() {
        return;
    }
    let images = Images::new("usual");
    let (place, launches) = (images.dir.dir.join("images"), images.dir.dir.join("launches"));
    let files = || vec![file("/etc/hosts", "hosts\n"), file("/var/run/name", "name\n")];
    let layers = || fs::read_dir(place.join("usual")).expect("layers").flatten().map(|layer| layer.path());
    both(|who, user_namespace| {
        let spec = || RootSpec {
            usual: files(),
            files: vec![file("/etc/own", "own\n")],
            ..images.spec(&[], user_namespace)
        };
        let script =
            "cat /etc/hosts /run/name /etc/own; stat -c '%u %a' /etc /etc/hosts; echo changed > /etc/hosts
            cat /etc/hosts";
        let expected = "hosts\nname\nown\n0 755\n0 644\nchanged\n";
        let options = Options { uid: 0, user_namespace, ..linux() };
        for _ in 0..2 {
            assert_eq!(images.run(&["sh", "-c", script], spec(), &options).output, expected, "{who}");
        }
        assert_eq!(layers().count(), 1, "{who}");
    });

    // The machine has lost power before the disk had it.
    fs::write(layers().next().expect("a layer").join("etc/hosts"), "").expect("emptied");
    for _ in 0..2 {
        let later = Roots::new(&place, &launches).expect("the maker");
        let root = later.make(RootSpec { usual: files(), ..images.spec(&[], None) }).expect("a root");
        let options = Options { root: Some(root.as_fd()), ..linux() };
        assert_eq!(run(&["cat", "/etc/hosts", "/run/name"], &options).output, "hosts\nname\n");
        assert_eq!(layers().count(), 2, "one more, which is shared again");
    }

    let Images { dir: _dir, roots, .. } = images;
    drop(roots);
    Roots::remove_usual(&place).expect("removed");
    assert!(!place.join("usual").exists());
}

/// Marks a file as deleted, as overlayfs does.
pub(crate) fn white_out(path: &Path) {
    let mode = nix::sys::stat::Mode::empty();
    nix::sys::stat::mknod(path, nix::sys::stat::SFlag::S_IFCHR, mode, 0).expect("a whiteout");
}

#[test]
fn a_container_of_an_image_has_its_layers_and_keeps_what_it_writes() {
    if !root() {
        return;
    }
    let images = Images::new("layers");
    let (low, high) = (images.layer("low"), images.layer("high"));
    for (path, text) in [("a", "low a"), ("b", "low b"), ("c", "low c")] {
        fs::write(low.join(path), text).expect("file");
    }
    std::os::unix::fs::chown(low.join("a"), Some(1000), Some(1001)).expect("owner");
    fs::write(high.join("b"), "high b").expect("file");
    white_out(&high.join("c"));
    fs::create_dir_all(high.join("usr/local/bin")).expect("directory");
    fs::write(high.join("usr/local/bin/tool"), "#!/bin/sh\necho tool of the image\n").expect("script");
    fs::set_permissions(high.join("usr/local/bin/tool"), fs::Permissions::from_mode(0o755)).expect("chmod");
    both(|who, user_namespace| {
        let spec = RootSpec {
            files: vec![
                file("/etc/hosts", "hosts"),
                RootFile { uid: 1000, gid: 1001, mode: 0o604, ..file("/srv/new/config", "config") },
            ],
            ..images.spec(&[&low, &high], user_namespace)
        };
        let upper = spec.upper.clone().expect("an upper directory").dir;
        let options = Options { uid: 0, user_namespace, ..linux() };
        let script = "cat /a /b /c 2>/dev/null; echo; stat -c '%u %g' /a; stat -c '%u %g %a' /srv/new/config
            cat /etc/hosts /srv/new/config; echo; pwd; stat -c '%u %a' / /etc /tmp /mnt
            echo mine > /mine && echo changed > /b && cat /b; rm /b; ls /b 2>&1; echo x > /tmp/x && echo $?
            stat -c %d / /bin/sh /a /etc";
        let ran = images.run(&["sh", "-c", script], spec, &options);
        eprintln!("{who}: {}", ran.output);
        let lines = ran.output.lines().collect::<Vec<_>>();
        let start = [
            "low ahigh b",
            "1000 1001",
            "1000 1001 604",
            "hostsconfig",
            "/",
            "0 755",
            "0 755",
            "0 1777",
            "0 755",
            "changed",
            "ls: cannot access '/b': No such file or directory",
            "0",
        ];
        assert_eq!(lines[..start.len()], start, "{who}");
        assert_eq!(ran.events, exited(0));
        // The image is as it was, and what was written belongs on disk to the user it had inside.
        assert_eq!(fs::read_to_string(low.join("a")).expect("the layer's"), "low a");
        assert_eq!(fs::read_to_string(high.join("b")).expect("the layer's"), "high b");
        let written = upper.join("upper/mine");
        assert_eq!(fs::read_to_string(&written).expect("written"), "mine\n");
        assert_eq!(fs::metadata(&written).expect("written").uid(), 0);
        // All on one disk: programs tell by the number whether a file was moved to another.
        let disks = lines[lines.len() - 4..].iter().collect::<std::collections::BTreeSet<_>>();
        assert_eq!(disks.len(), 1, "{lines:?}");
        // Programs read how it is mounted, as text.
        let ran = images.run(
            &["cat", "/proc/self/mountinfo"],
            images.spec(&[&low, &high], user_namespace),
            &options,
        );
        assert!(ran.output.contains(",lowerdir=0:1:2:3,"), "{}", ran.output);
        // By the search path, as any user.
        let ran = images.run(
            &["tool"],
            images.spec(&[&low, &high], user_namespace),
            &Options { uid: 7, ..options },
        );
        assert_eq!((ran.output.as_str(), ran.events), ("tool of the image\n", exited(0)), "{who}");
    });
}

/// What an image has where the launcher mounts.
#[test]
fn an_image_cannot_replace_what_the_launcher_mounts_on() {
    if !root() {
        return;
    }
    let images = Images::new("places");
    let target = images.dir.dir.join("outside");
    fs::create_dir(&target).expect("directory");
    let links = images.layer("links");
    let files = images.layer("files");
    let inside = images.layer("inside");
    fs::create_dir_all(inside.join("elsewhere/proffer")).expect("directory");
    for place in ["proc", "sys", "dev", "tmp", "mnt"] {
        symlink(&target, links.join(place)).expect("link");
        fs::write(files.join(place), "a file").expect("file");
        symlink("elsewhere", inside.join(place)).expect("link");
    }
    let whiteouts = images.layer("whiteouts");
    ["proc", "sys", "dev", "tmp", "mnt"].iter().for_each(|place| white_out(&whiteouts.join(place)));
    let script = "for place in proc sys dev tmp mnt; do [ -L /$place ] && echo link; done
        grep -E ' /(proc|sys|dev|mnt/proffer) ' /proc/self/mountinfo | grep -c .; cat /sys/class/net/lo/mtu
        echo > /dev/null && echo sandbox > here && ls /mnt/proffer; echo tmp > /tmp/x && cat /tmp/x
        ls /elsewhere 2>/dev/null; readlink /proc/self | grep -c '^[0-9]'";
    // The last has nothing there, and is a layer that comes twice.
    for hostile in [&links, &files, &inside, &whiteouts, &images.programs] {
        both(|who, user_namespace| {
            let sandbox = Sandboxed::new("places", NOBODY);
            let options =
                Options { user_namespace, sandbox: Some(Sandbox::Dir(sandbox.fd.as_fd())), ..linux() };
            let ran = images.run(&["sh", "-c", script], images.spec(&[hostile], user_namespace), &options);
            let name = hostile.file_name().expect("a name");
            let own = if name == "inside" { "proffer\n" } else { "" };
            assert_eq!(
                ran.output,
                format!("4\n65536\nexecutor\ngroup\nsandbox\ntmp\n{own}1\n"),
                "{who}: {name:?}"
            );
            assert_eq!(fs::read_to_string(sandbox.dir.join("here")).expect("in the sandbox"), "sandbox\n");
        });
    }
    assert_eq!(fs::read_dir(&target).expect("directory").count(), 0, "nothing came out");
}

/// The launcher relies on nobody for that.
#[test]
fn a_root_without_places_is_refused() {
    if !root() {
        return;
    }
    use rustix::mount::{OpenTreeFlags, open_tree};
    let dir = Sandboxed::new("bare-root", 0);
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let run_here = || {
        let root = open_tree(rustix::fs::CWD, &dir.dir, flags).expect("a detached mount");
        run(&["true"], &Options { root: Some(root.as_fd()), ..linux() }).events
    };
    let refused = |errno| [Event::SetupFailed { step: Step::RootPlace, errno }];
    assert_eq!(run_here(), refused(libc::ENOENT));
    for place in ["proc", "sys", "dev", "mnt"] {
        symlink("/etc", dir.dir.join(place)).expect("link");
        assert_eq!(run_here(), refused(libc::ELOOP), "{place}");
        fs::remove_file(dir.dir.join(place)).expect("removed");
        fs::write(dir.dir.join(place), "").expect("file");
        assert_eq!(run_here(), refused(libc::ENOTDIR), "{place}");
        fs::remove_file(dir.dir.join(place)).expect("removed");
        fs::create_dir(dir.dir.join(place)).expect("directory");
    }
    fs::create_dir(dir.dir.join("mnt/proffer")).expect("directory");
    assert_eq!(run_here(), [Event::ExecFailed { step: Step::Execve, errno: libc::ENOENT }]);
}

/// CVE-2021-30465 and its like: a link that is followed on the host.
#[test]
fn files_go_through_links_of_an_image_only_within_it() {
    if !root() {
        return;
    }
    let images = Images::new("links");
    let outside = images.dir.dir.join("outside");
    fs::create_dir(&outside).expect("directory");
    fs::write(outside.join("hosts"), "the host's").expect("file");
    let layer = images.layer("links");
    fs::create_dir(layer.join("real")).expect("directory");
    fs::set_permissions(layer.join("real"), fs::Permissions::from_mode(0o2750)).expect("chmod");
    std::os::unix::fs::chown(layer.join("real"), Some(5), Some(0)).expect("owner");
    symlink(&outside, layer.join("absolute")).expect("link");
    symlink("../../../../../../../../../../../../tmp", layer.join("up")).expect("link");
    symlink("real/../real", layer.join("within")).expect("link");
    symlink(outside.join("hosts"), layer.join("hosts")).expect("link");
    symlink("loop", layer.join("loop")).expect("link");
    symlink("/proc", layer.join("to-proc")).expect("link");
    both(|who, user_namespace| {
        let files = vec![
            file("/absolute/hosts", "absolute"),
            file("/up/file", "up"),
            file("/within/file", "within"),
            file("/hosts", "own"),
            file("/var/run/service/file", "run"),
        ];
        let spec = RootSpec { files, ..images.spec(&[&layer], user_namespace) };
        let script = format!(
            "cat /absolute/hosts /up/file /real/file /hosts /run/service/file; echo; cat {}/hosts; echo; \
             stat -c '%a %u %F' /real /hosts",
            outside.display()
        );
        let ran = images.run(&["sh", "-c", &script], spec, &Options { uid: 0, user_namespace, ..linux() });
        let wanted = "absoluteupwithinownrun\nabsolute\n2750 5 directory\n644 0 regular file\n";
        assert_eq!(ran.output, wanted, "{who}");
    });
    assert_eq!(fs::read_to_string(outside.join("hosts")).expect("file"), "the host's");
    assert_eq!(fs::read_dir(&outside).expect("directory").count(), 1);
    let refused = |path: &str| {
        let spec = RootSpec { files: vec![file(path, "")], ..images.spec(&[&layer], None) };
        let error = images.roots.make(spec).expect_err("refused");
        assert_eq!((error.step, error.object.as_deref()), (Step::RootFile, Some(path)));
        error.errno
    };
    assert_eq!(refused("/loop/file"), libc::ELOOP);
    assert_eq!(refused("/bin/sh/file"), libc::ENOTDIR);
    for hidden in ["/proc/x", "/to-proc/x", "/sys/x", "/dev/x", "/mnt/proffer/x", "/mnt/../dev/x", "/proc"] {
        assert_eq!(refused(hidden), libc::EBUSY, "{hidden}");
    }
    assert_eq!(refused("/etc"), libc::EISDIR);
    assert_eq!(refused("/"), libc::EINVAL);
}

#[test]
fn no_attempt_gets_out_of_an_image() {
    if !root() {
        return;
    }
    let (images, probes, group) =
        (Images::new("escape"), Probes::new("image"), Sandboxed::new("image", NOBODY));
    let program = group.dir.join("id");
    copy_program("/usr/bin/id", &program);
    fs::set_permissions(&program, fs::Permissions::from_mode(0o6755)).expect("chmod");
    fs::set_permissions(&group.dir, fs::Permissions::from_mode(0o777)).expect("chmod");
    let layer = images.layer("canary");
    fs::create_dir(layer.join("canary")).expect("directory");
    let canary = layer.join("canary/canary");
    let song = "a canary that everyone may hear and nobody may touch\n";
    fs::write(&canary, song).expect("canary");
    let _shared = HostMemory::make().expect("a segment of the host's");
    let network = proffer_launcher::loopback_network().expect("a network");
    let mounts = [Mount { source: Sandbox::Dir(group.fd.as_fd()), target: GROUP_PATH, read_only: false }];
    let bare = no_filter();
    both(|who, user_namespace| {
        let users = [(NOBODY, true), (0, false), (0, true)];
        let users = users.into_iter().flat_map(|user| [(user, &[][..]), (user, &bare)]);
        let users = users.flat_map(|it| [(it, Default::default()), (it, as_in_docker())]);
        for (((uid, writable), seccomp), privileges) in users {
            // User 0 may write to its own root. So it gets one that it cannot write to, as on the host's files, or the canary as
            // a volume.
            let make_root = || {
                let upper = writable.then(|| RootUpper::own(images.upper()));
                let volume = fs::File::open(layer.join("canary")).expect("directory").into();
                let source = RootSource::Path(volume);
                let volume = RootMount { target: "/canary".into(), source, read_only: true };
                let mounts = if uid == 0 && writable { vec![volume] } else { vec![] };
                images.make(RootSpec { upper, mounts, ..images.spec(&[&layer], user_namespace) })
            };
            let root = make_root();
            let options = Options {
                uid,
                user_namespace,
                seccomp,
                privileges,
                env: if privileges.allows_setuid && user_namespace.is_some() {
                    "LIKE_DOCKER=1"
                } else {
                    linux().env
                },
                mounts: &mounts,
                network: Some(network.as_fd()),
                ..linux()
            };
            let ran = probes.run("escape /canary/canary", &Options { root: Some(root.as_fd()), ..options });
            let lines = ran.output.lines().collect::<Vec<_>>();
            let others = lines.iter().filter(|line| !is_refused(line)).collect::<Vec<_>>();
            let who =
                format!("{who} {uid}, writable {writable}, filter {}, {privileges:?}", seccomp.is_empty());
            eprintln!("{who}:\n{}", ran.output);
            assert!(others.is_empty() && lines.len() == ATTEMPTS.len(), "{who}: {others:#?} of {lines:#?}");
            assert_eq!(fs::read_to_string(&canary).expect("the canary"), song, "{who}");
            if uid == 0 && writable {
                continue;
            }
            // What is open for writing.
            let root = make_root();
            let ran = probes.run("walk", &Options { root: Some(root.as_fd()), ..options });
            let harmless =
                ["/dev/", "/proc/pressure/", "/proc/sys/kernel/ns_last_pid", "/mnt/proffer/group/", "walked"];
            let open =
                ran.output.lines().filter(|line| !harmless.iter().any(|start| line.starts_with(start)));
            let open = open.collect::<Vec<_>>();
            assert!(open.is_empty() && ran.output.ends_with("walked"), "{who}: {open:#?}");
        }
    });
}

/// With every right that a user namespace gives, and no filter.
#[test]
fn nothing_lies_under_the_root_of_an_image() {
    if !root() {
        return;
    }
    let (images, probes) = (Images::new("under"), Probes::new("under"));
    both(|who, user_namespace| {
        let root = images.make(images.spec(&[], user_namespace));
        let bare = no_filter();
        let options = Options { user_namespace, seccomp: &bare, root: Some(root.as_fd()), ..linux() };
        let ran = probes.run("under", &options);
        assert_eq!(ran.events, exited(0), "{who}");
        if ran.output.contains("no namespace") {
            eprintln!("SKIPPED: needs user namespaces for everyone: {}", ran.output);
            return;
        }
        // One root, that of the image, wherever it has climbed to.
        let climbed = "chroot: true\nabove: usr\nnew root: usr";
        assert_eq!(ran.output, format!("roots: 1\n{climbed}"), "{who}");
        // Root of an image may do that without a namespace, and through the default filter.
        let root = images.make(images.spec(&[], user_namespace));
        let options = Options { uid: 0, seccomp: &[], root: Some(root.as_fd()), ..options };
        let own = if user_namespace.is_some() { climbed } else { "chroot: false" };
        let said = probes.run("climb", &options).output;
        assert!(said.starts_with(own), "{who}: {said}");
    });
}

#[test]
fn what_comes_with_an_image_gives_no_power() {
    if !root() {
        return;
    }
    let images = Images::new("power");
    let layer = images.layer("power");
    fs::create_dir_all(layer.join("usr/bin")).expect("directory");
    copy_program("/usr/bin/id", layer.join("usr/bin/root-id"));
    fs::set_permissions(layer.join("usr/bin/root-id"), fs::Permissions::from_mode(0o6755)).expect("chmod");
    use nix::sys::stat::{Mode, SFlag, mknod};
    // The host's memory and a harmless one.
    for (name, device) in [("mem", libc::makedev(1, 1)), ("zero", libc::makedev(1, 5))] {
        mknod(&layer.join(name), SFlag::S_IFCHR, Mode::from_bits_truncate(0o666), device).expect("a device");
        fs::set_permissions(layer.join(name), fs::Permissions::from_mode(0o666)).expect("chmod");
    }
    let script = "root-id -u; for device in /mem /zero; do head -c 1 $device >/dev/null 2>&1 && echo OPENED $device; done; :";
    both(|who, user_namespace| {
        let options = Options { uid: 1000, user_namespace, seccomp: &no_filter(), ..linux() };
        let ran = images.run(&["sh", "-c", script], images.spec(&[&layer], user_namespace), &options);
        assert_eq!(ran.output, "1000\n", "{who}");
        let root = Options { uid: 0, ..options };
        let ran = images.run(&["sh", "-c", script], images.spec(&[&layer], user_namespace), &root);
        assert_eq!(ran.output, "0\n", "{who}");
    });
}

/// CVE-2024-21626 and its like.
#[test]
fn a_working_directory_of_an_image_lies_within_it() {
    if !root() {
        return;
    }
    let images = Images::new("workdir");
    let layer = images.layer("workdir");
    let targets = [
        "/proc/self/fd/3",
        "/proc/self/fd/7",
        "/proc/self/fd/8/../..",
        "/proc/1/root",
        "/proc/1/cwd",
        "/proc/1/fd/3",
    ];
    for (number, target) in targets.iter().enumerate() {
        symlink(target, layer.join(number.to_string())).expect("link");
    }
    // A few of this process's own lead to the host's root.
    let leaks = (0..8).map(|_| fs::File::open("/").expect("the root")).collect::<Vec<_>>();
    both(|who, user_namespace| {
        let run_in = |working_directory: &str| {
            let options = Options { uid: 0, user_namespace, working_directory, ..linux() };
            images.run(&["pwd"], images.spec(&[&layer], user_namespace), &options)
        };
        for number in 0..40 {
            for suffix in ["", "/.."] {
                let workdir = format!("/proc/self/fd/{number}{suffix}");
                let events = run_in(&workdir).events;
                let refused = matches!(events[..], [Event::ExecFailed { step: Step::Chdir, .. }]);
                assert!(refused, "{who}: {workdir}: {events:?}");
            }
        }
        for (number, target) in targets.iter().enumerate() {
            let ran = run_in(&format!("/{number}"));
            let refused = matches!(ran.events[..], [Event::ExecFailed { step: Step::Chdir, .. }]);
            assert!(refused, "{who}: {target}: {:?} {}", ran.events, ran.output);
        }
        assert_eq!(run_in("/usr/../var/run").output, "/run\n");
        let missing = [Event::ExecFailed { step: Step::Chdir, errno: libc::ENOENT }];
        assert_eq!(run_in("/no-such-directory").events, missing);
    });
    drop(leaks);
}

/// CVE-2019-5736: what runs before the image's program is the supervisor's.
#[test]
fn an_entry_point_of_the_supervisors_program_cannot_write_to_it() {
    if !root() {
        return;
    }
    let images = Images::new("own-program");
    let layer = images.layer("script");
    fs::write(layer.join("script"), "#!/proc/self/exe --exact\n").expect("script");
    fs::set_permissions(layer.join("script"), fs::Permissions::from_mode(0o755)).expect("chmod");
    let before = fs::read("/proc/self/exe").expect("this program");
    let options = Options { uid: 0, env: "PROFFER_PROBE=own-program", ..linux() };
    let argv = ["/script", "probe::entry", "--nocapture", "--test-threads=1"];
    let ran = images.run(&argv, images.spec(&[&layer], None), &options);
    assert!(ran.output.contains("opened for writing: false"), "{}", ran.output);
    assert!(fs::read("/proc/self/exe").expect("this program") == before);
}
