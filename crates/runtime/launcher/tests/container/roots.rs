//! The maker of roots: volumes, errors, and what it leaves behind.

use std::fs;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use proffer_launcher::{
    IdRange, LAYERS_MAX, RootFile, RootMount, RootSource, RootSpec, Roots, Sandbox, Step, loopback_network,
};

use crate::harness::*;
use crate::images::*;

/// Gives this thread a view of its own, so that the host sees nothing of what it mounts.
pub(crate) fn own_mounts() {
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).expect("unshare");
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).expect("private");
}

fn volume(target: &str, dir: &Sandboxed, read_only: bool) -> RootMount {
    let source = dir.fd.try_clone().expect("a descriptor");
    RootMount { target: target.into(), source: RootSource::Path(source), read_only }
}

#[test]
fn volumes_files_and_secrets_appear_where_they_belong() {
    if !root() {
        return;
    }
    let images = Images::new("volumes");
    let second = images.layer("second");
    fs::write(second.join("data"), "of the second image").expect("file");
    both(|who, user_namespace| {
        let data = Sandboxed::new(&format!("data-{who}"), 1000);
        fs::create_dir(data.dir.join("inner")).expect("directory");
        let config = Sandboxed::new(&format!("config-{who}"), 0);
        fs::write(config.dir.join("one"), "one file").expect("file");
        fs::set_permissions(config.dir.join("one"), fs::Permissions::from_mode(0o644)).expect("for all");
        let one: OwnedFd = fs::File::open(config.dir.join("one")).expect("file").into();
        let ids = user_namespace.map(|namespace| namespace.range());
        let second = images.make(RootSpec { layers: vec![second.clone()], ids, ..RootSpec::default() });
        let secret = RootFile { uid: 1000, gid: 1000, mode: 0o400, ..file("deep/key", "secret") };
        let mounts = vec![
            volume("/data", &data, false),
            volume("/data/inner", &config, true),
            RootMount { target: "/etc/one".into(), source: RootSource::Path(one), read_only: true },
            RootMount { target: "/srv/second".into(), source: RootSource::Mount(second), read_only: true },
            // Through a link, as in Debian's images.
            RootMount {
                target: "/var/run/secrets".into(),
                source: RootSource::Memory { bytes: 1 << 20, mode: 0o755, files: vec![secret] },
                read_only: true,
            },
            RootMount {
                target: "/scratch".into(),
                source: RootSource::Memory { bytes: 1 << 20, mode: 0o1777, files: vec![] },
                read_only: false,
            },
        ];
        let spec = RootSpec { mounts, ..images.spec(&[], user_namespace) };
        let script = "cat /data/inner/one /etc/one /srv/second/data /run/secrets/deep/key; echo
            echo mine > /data/file && stat -c '%u %F' /data/file; stat -c '%u %a' /run/secrets/deep/key /run/secrets
            echo x > /scratch/x && echo scratch; head -c 2000000 /dev/zero 2>/dev/null > /scratch/big || echo full
            for path in /data/inner/x /etc/one /srv/second/x /run/secrets/x; do (: > $path) 2>&1 | grep -o Read-only; done";
        let ran = images.run(&["sh", "-c", script], spec, &Options { uid: 1000, user_namespace, ..linux() });
        let wanted = "one fileone fileof the second imagesecret\n1000 regular file\n1000 400\n0 755\nscratch\nfull\n\
                      Read-only\nRead-only\nRead-only\nRead-only\n";
        assert_eq!(ran.output, wanted, "{who}");
        // On disk as the user inside.
        assert_eq!(fs::metadata(data.dir.join("file")).expect("written").uid(), 1000, "{who}");
    });
}

#[test]
fn a_volume_within_a_volume_is_not_led_away() {
    if !root() {
        return;
    }
    let images = Images::new("nested");
    let (data, inner) = (Sandboxed::new("outer", 0), Sandboxed::new("inner", 0));
    symlink("/etc", data.dir.join("link")).expect("link");
    symlink("/proc", data.dir.join("proc")).expect("link");
    for (target, errno) in [("link", libc::ELOOP), ("proc", libc::ELOOP), ("missing", libc::ENOENT)] {
        let target = format!("/data/{target}");
        let mounts = vec![volume("/data", &data, false), volume(&target, &inner, false)];
        let error = images.roots.make(RootSpec { mounts, ..images.spec(&[], None) }).expect_err("refused");
        assert_eq!((error.step, error.errno, error.object), (Step::RootMount, errno, Some(target)));
    }
    for taken in ["/proc", "/proc/sys", "/sys/fs", "/dev", "/mnt", "/mnt/proffer/sandbox", "/"] {
        let spec = RootSpec { mounts: vec![volume(taken, &inner, false)], ..images.spec(&[], None) };
        let error = images.roots.make(spec).expect_err("refused");
        assert_eq!((error.errno, error.object.as_deref()), (libc::EBUSY, Some(taken)));
    }
}

#[test]
fn what_cannot_be_made_is_named() {
    if !root() {
        return;
    }
    own_mounts();
    let images = Images::new("errors");
    let error = |spec: RootSpec| images.roots.make(spec).expect_err("refused").to_string();
    let missing = images.dir.dir.join("images/missing");
    let text = error(images.spec(&[&missing], None));
    assert_eq!(text, format!("image layer {}: No such file or directory (os error 2)", missing.display()));
    let text = error(images.spec(&[Path::new("/usr")], None));
    assert!(text.starts_with("image layer /usr: ") && text.contains("cross-device"), "{text}");
    let text = error(RootSpec::default());
    assert!(text.contains(&format!("0 layers: an image has 1 to {LAYERS_MAX}")), "{text}");
    let text = error(images.spec(&vec![images.programs.as_path(); LAYERS_MAX], None));
    assert!(text.contains(&format!("{} layers", LAYERS_MAX + 1)), "{text}");
    let text = error(RootSpec { upper: None, files: vec![file("/x", "")], ..images.spec(&[], None) });
    assert!(text.contains("place file /x: Read-only"), "{text}");
    let text = error(RootSpec { files: vec![file("/x", ""), file("/x", "")], ..images.spec(&[], None) });
    assert!(text.contains("place file /x: File exists"), "{text}");
    let spec = images.spec(&[], None);
    let upper = spec.upper.clone().expect("an upper directory").dir;
    fs::create_dir(upper.join("upper")).expect("directory");
    assert_eq!(error(spec), format!("upper directory {}: File exists (os error 17)", upper.display()));
    assert!(Roots::new(Path::new("/no-such-directory"), &images.dir.dir).is_err());
    // Overlayfs does not write to itself.
    let (spec, other) = (images.spec(&[], None), images.upper());
    let upper = spec.upper.clone().expect("an upper directory").dir;
    ["upper", "work"].iter().for_each(|dir| fs::create_dir(other.join(dir)).expect("directory"));
    let (lower, other) = (images.programs.display(), other.display());
    let options = format!("lowerdir={lower},upperdir={other}/upper,workdir={other}/work,volatile");
    mount(Some("overlay"), &upper, Some("overlay"), MsFlags::empty(), Some(&*options)).expect("overlay");
    let text = error(spec);
    unmount_unused(&upper);
    let said = ["not supported as upperdir", "see the kernel's log"].iter().any(|said| text.contains(said));
    assert!(said && text.starts_with("join image layers (") && text.contains("os error 22"), "{text}");
    // It goes on.
    assert_eq!(images.run(&["true"], images.spec(&[], None), &linux()).events, exited(0));
}

#[test]
fn an_image_may_have_as_many_layers_as_docker_makes() {
    if !root() {
        return;
    }
    let images = Images::new("many");
    let layers = (1..LAYERS_MAX).map(|number| {
        let layer = images.layer(&format!("sha256:{number:064x}"));
        fs::write(layer.join(format!("file-{number}")), "").expect("file");
        fs::write(layer.join("last"), number.to_string()).expect("file");
        layer
    });
    let layers = layers.collect::<Vec<_>>();
    let layers = layers.iter().map(|layer| layer.as_path()).collect::<Vec<_>>();
    let script = "cat /last; echo; ls / | grep -c '^file-'; grep -c ' / / .*nosuid,nodev' /proc/self/mountinfo; echo x > /x";
    both(|who, user_namespace| {
        let options = Options { uid: 0, user_namespace, ..linux() };
        let ran = images.run(&["sh", "-c", script], images.spec(&layers, user_namespace), &options);
        assert_eq!((ran.output, ran.events), (format!("{0}\n{0}\n1\n", LAYERS_MAX - 1), exited(0)), "{who}");
    });
}

/// Such as one on a disk of its own, which limits what a container can write.
#[test]
fn an_upper_directory_may_be_another_disk() {
    if !root() {
        return;
    }
    own_mounts();
    let images = Images::new("disk");
    both(|who, user_namespace| {
        let spec = images.spec(&[], user_namespace);
        let upper = spec.upper.clone().expect("an upper directory").dir;
        let tmpfs = Some("tmpfs");
        if user_namespace.is_some() && !tmpfs_shows_other_owners() {
            eprintln!("SKIPPED: needs idmapped mounts of tmpfs");
            return;
        }
        mount(tmpfs, &upper, tmpfs, MsFlags::empty(), Some("size=1m")).expect("a disk");
        let script = "echo x > /file && cat /file; head -c 2000000 /dev/zero 2>/dev/null > /big || echo full";
        let ran = images.run(&["sh", "-c", script], spec, &Options { uid: 0, user_namespace, ..linux() });
        let written = fs::read_to_string(upper.join("upper/file"));
        unmount_unused(&upper);
        assert_eq!((ran.output.as_str(), written.expect("written").as_str()), ("x\nfull\n", "x\n"), "{who}");
    });
}

/// Fails if the mount stays busy. A child of another test may have copies of our descriptors for a moment.
#[track_caller]
fn unmount_unused(dir: &Path) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while let Err(errno) = umount2(dir, MntFlags::empty()) {
        assert!(errno == nix::errno::Errno::EBUSY && Instant::now() < deadline, "{}: {errno}", dir.display());
        std::thread::yield_now();
    }
}

fn tmpfs_shows_other_owners() -> bool {
    let dir = Sandboxed::new("tmpfs", 0);
    mount(Some("tmpfs"), &dir.dir, Some("tmpfs"), MsFlags::empty(), None::<&str>).expect("tmpfs");
    let top = fs::File::open(&dir.dir).expect("directory");
    let namespace = user_namespace().expect("asked before");
    let shown = proffer_launcher::detached_mount(top.as_fd(), false, Some(&namespace)).is_ok();
    drop(top);
    umount2(&dir.dir, MntFlags::MNT_DETACH).expect("umount");
    shown
}

#[test]
fn many_launches_leave_no_mount_behind() {
    if !root() {
        return;
    }
    // Those of the host, and of the thread that makes the roots.
    let mounts = || {
        let tasks = fs::read_dir("/proc/self/task").expect("threads").flatten();
        let tables = tasks.filter_map(|task| fs::read_to_string(task.path().join("mountinfo")).ok());
        let maker =
            tables.filter(|table| table.contains("-images-leaves/launches /ids/plain/")).collect::<Vec<_>>();
        assert_eq!(maker.len(), 1, "{maker:?}");
        // Other tests may mount something meanwhile.
        let own = format!("proffer-launcher-{}-", std::process::id());
        let table = fs::read_to_string("/proc/self/mountinfo").expect("mountinfo");
        let own = table.lines().filter(|line| line.contains(&own) || line.contains(" - overlay image "));
        (own.map(str::to_owned).collect::<Vec<_>>(), maker)
    };
    let descriptors = || fs::read_dir("/proc/self/fd").expect("descriptors").count();
    template();
    let images = Images::new("leaves");
    let layers = (0..10).map(|number| images.layer(&number.to_string())).collect::<Vec<_>>();
    let network = loopback_network().expect("a network");
    let launch = |number: usize| {
        let data = Sandboxed::new("leaves-data", 0);
        let mounts = if number.is_multiple_of(3) { vec![volume("/data", &data, false)] } else { vec![] };
        let first = IDS.first + number as u32 % 7 * IDS.count;
        let ids = (number.is_multiple_of(2)).then_some(IdRange { first, count: IDS.count });
        let spec = RootSpec {
            mounts,
            ids,
            files: vec![file("/etc/hosts", "hosts")],
            ..images.spec(&[&layers[number % 10]], None)
        };
        let upper = spec.upper.clone().expect("an upper directory").dir;
        let options = Options { network: Some(network.as_fd()), ..linux() };
        // Some are made and never used.
        if number.is_multiple_of(5) {
            drop(images.make(spec));
        } else {
            assert_eq!(images.run(&["true"], spec, &options).events, exited(0));
        }
        fs::remove_dir_all(upper).expect("nobody uses it any more");
    };
    // What it keeps for the next launches of these images and ranges.
    (0..70).for_each(launch);
    let before = (mounts(), descriptors());
    (70..280).for_each(launch);
    assert_eq!(mounts(), before.0);
    assert!(before.0.0.is_empty(), "{:?}", before.0.0);
    // Other tests may run beside this one and hold a few.
    assert!(descriptors() < before.1 + 100, "descriptors pile up");
}

/// An agent has keys in its memory.
#[test]
fn the_memory_of_who_makes_roots_stays_as_private_as_it_was() {
    if !root() {
        return;
    }
    let images = Images::new("private");
    let Some(user_namespace) = user_namespace() else { return };
    let before = nix::sys::prctl::get_dumpable().expect("a flag");
    images.make(images.spec(&[], Some(&user_namespace)));
    // For a moment it is another, and other tests make roots too.
    let deadline = Instant::now() + Duration::from_secs(10);
    while nix::sys::prctl::get_dumpable().expect("a flag") != before {
        assert!(Instant::now() < deadline, "it was {before}");
        std::thread::yield_now();
    }
}

#[test]
fn a_joined_program_has_the_same_root_and_network() {
    if !root() {
        return;
    }
    let images = Images::new("joined");
    let network = loopback_network().expect("a network");
    both(|who, user_namespace| {
        let sandbox = Sandboxed::new(&format!("joined-{who}"), 0);
        let options = Options {
            uid: 0,
            user_namespace,
            network: Some(network.as_fd()),
            sandbox: Some(Sandbox::Dir(sandbox.fd.as_fd())),
            ..linux()
        };
        let script = "echo only here > /mark; echo up; exec sleep 1000";
        let spec = images.spec(&[], user_namespace);
        let (container, mut read) = images.start(&["sh", "-c", script], spec, &options).expect("started");
        std::io::Read::read_exact(&mut read, &mut [0; 3]).expect("it runs");
        let look = "cat /mark; pwd; ls /sys/class/net; ls /; readlink /proc/self/ns/mnt";
        let (joined, read) = start_joined(&container, &["sh", "-c", look], None, &options).expect("join");
        let (output, _, status) = finish_joined(&joined, read);
        assert!(output.starts_with("only here\n/mnt/proffer/sandbox\nlo\n"), "{who}: {output}");
        assert!(status == 0 && !output.contains("home"), "{who}: {output}");
        // Another image's container that shares memory with it.
        let write = ["sh", "-c", "echo shared > /dev/shm/file"];
        let (joined, read) = start_joined(&container, &write, None, &options).expect("join");
        finish_joined(&joined, read);
        let shares = Options { share: Some(&container), ..options };
        let ran = images.run(&["cat", "/dev/shm/file"], images.spec(&[], user_namespace), &shares);
        assert_eq!(ran.output, "shared\n", "{who}");
        container.kill();
        events(&container);
    });
}
