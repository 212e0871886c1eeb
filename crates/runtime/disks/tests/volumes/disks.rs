//! Extra disks, full disks and size limits, on file systems that only the test's thread sees.

use std::fs::{self, File};
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use nix::sched::{CloneFlags, unshare};
use proffer_disks::volumes::{Access, ExtraDisk};
use proffer_types::volume::VolumeCondition::{Deleted, Failed, Missing, Ready};
use proffer_types::volume::VolumeGoal::{Create, Destroy, Keep};
use proffer_types::volume::VolumeInfo;

use super::{Agent, names, volume};

/// Root may exceed a quota on ext4.
const USER: u32 = 12_345;

/// Runs a shell command in `dir`.
fn sh(dir: &Path, script: &str) -> bool {
    let script = format!("PATH=$PATH:/usr/sbin:/sbin; {script}");
    Command::new("sh").args(["-c", &script]).current_dir(dir).output().unwrap().status.success()
}

/// Runs a test with a work directory, in which `mount` has mounted the disk `fast`.
fn with_disk(mount: &str, test: impl FnOnce(&Path, &[ExtraDisk], VolumeInfo) + Send) {
    let work = tempfile::tempdir().unwrap();
    let disks = [ExtraDisk { name: "fast".into(), dir: work.path().join("fast"), bytes: None }];
    fs::create_dir(&disks[0].dir).unwrap();
    let alone = || {
        if let Err(error) = unshare(CloneFlags::CLONE_NEWNS) {
            return eprintln!("SKIPPED: mounting needs root: {error}");
        }
        assert!(sh(work.path(), "mount --make-rprivate /"));
        if !sh(work.path(), mount) {
            return eprintln!("SKIPPED: this kernel cannot mount the disk: {mount}");
        }
        test(work.path(), &disks, VolumeInfo { disk: "fast".into(), ..volume("db/pg", 1) });
    };
    let result = std::thread::scope(|scope| scope.spawn(alone).join());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

#[test]
fn nothing_is_written_under_a_disk_that_is_not_mounted() {
    with_disk("mkdir real && mount --bind real fast", |work, disks, pg| {
        let mut agent = Agent::start(work, disks);
        assert_eq!(agent.tell(&[(&pg, Create)]), [(1, Ready)]);
        assert!(sh(work, "umount -l fast"));
        let (new, old) =
            (VolumeInfo { disk: "fast".into(), ..volume("db/new", 2) }, VolumeInfo { uid: 3, ..pg.clone() });
        // The first has scanned the disk while it was mounted.
        for mut agent in [agent, Agent::start(work, disks), Agent::start(work, &[])] {
            agent.tell(&[(&pg, Keep), (&new, Create), (&old, Destroy)]);
            assert_eq!(agent.tick(), [(1, Missing), (2, Failed), (3, Failed)]);
            agent.refuses(&pg, "disk fast is unavailable");
            assert!(agent.store.stage(&new).is_err());
        }
        assert_eq!(names(&work.join("fast")), [""; 0]);
        assert!(sh(work, "mount --bind real fast"));
        assert_eq!(Agent::start(work, disks).tell(&[(&pg, Keep)]), [(1, Ready)]);
    });
}

#[test]
fn a_creation_on_a_full_disk_leaves_nothing_and_is_retried() {
    with_disk("mount -t tmpfs -o size=1m none fast", |work, disks, pg| {
        assert!(!sh(work, "cat /dev/zero > fast/filler"));
        let mut agent = Agent::start(work, disks);
        assert_eq!(agent.tell(&[(&pg, Create)]), [(1, Failed)]);
        agent.refuses(&pg, "No space left");
        assert_eq!(names(&work.join("fast/proffer-volumes")), [""; 0]);
        fs::remove_file(work.join("fast/filler")).unwrap();
        assert_eq!((agent.tick(), agent.access(&pg)), (vec![(1, Ready)], Access::Ready));
        assert!(!agent.reported[0].enforced);
    });
}

#[test]
fn a_volume_on_a_full_disk_is_reported_and_stays_usable() {
    with_disk("mount -t tmpfs -o size=1m none fast", |work, disks, pg| {
        let mut agent = Agent::start(work, disks);
        agent.tell(&[(&pg, Create)]);
        for (command, is_full) in [("! cat /dev/zero > fast/filler", true), ("rm fast/filler", false)] {
            assert!(sh(work, command));
            assert_eq!((agent.tick(), agent.access(&pg)), (vec![(1, Ready)], Access::Ready));
            assert_eq!(proffer_types::volume::is_full(&agent.reported[0].problem), is_full);
        }
    });
}

#[test]
fn what_is_mounted_in_a_volume_is_not_deleted() {
    with_disk("mount -t tmpfs none fast", |work, disks, pg| {
        let mut agent = Agent::start(work, disks);
        agent.tell(&[(&pg, Create)]);
        let mount = format!(
            "mkdir other {0}/m && touch other/kept && mount --bind other {0}/m",
            agent.data(&pg).display()
        );
        assert!(sh(work, &mount));
        assert_eq!(agent.tell(&[(&pg, Destroy)]), [(1, Failed)]);
        assert!(agent.reported[0].problem.contains("unmount") && work.join("other/kept").exists());
        assert!(sh(work, "umount fast/proffer-volumes/.gone-*/data/m"));
        assert_eq!(agent.tick(), [(1, Deleted)]);
    });
}

#[test]
fn removing_a_sandbox_spares_what_is_mounted_in_it() {
    with_disk("mkdir -p sandbox/m && touch fast/kept && mount --bind fast sandbox/m", |work, _, _| {
        assert!(proffer_disks::quota::remove_tree(work, "sandbox").is_err());
        assert!(work.join("fast/kept").exists());
    });
}

/// Whether an ordinary user can write so much to the file `name` in a volume.
fn writes(data: &Path, name: &str, mebibytes: u64) -> bool {
    let file = File::create(data.join(name)).unwrap();
    chown(data.join(name), Some(USER), Some(USER)).unwrap();
    let mut dd = Command::new("dd");
    dd.args(["if=/dev/zero", "bs=64k", "conv=fsync", &format!("count={}", mebibytes * 16)]);
    dd.stdout(file).uid(USER).gid(USER).output().unwrap().status.success()
}

fn limits(make: &str) {
    with_disk(&format!("truncate -s 400M image && {make}"), |work, disks, pg| {
        let mut agent = Agent::start(work, disks);
        agent.tell(&[(&pg, Create)]);
        // A restore puts another directory in its place.
        agent.store.stage(&pg).unwrap().commit().unwrap();
        let data = agent.data(&pg);
        assert!(writes(&data, "a", 2) && !writes(&data, "b", 6));

        let (mut agent, larger) = (Agent::start(work, disks), VolumeInfo { bytes: 32 << 20, ..pg.clone() });
        assert_eq!(agent.tell(&[(&larger, Keep)]), [(1, Ready)]);
        let report = &agent.reported[0];
        assert!(report.enforced && report.used_bytes >= Some(2 << 20), "{report:?}");
        assert_eq!(report.problem, "");
        assert!(writes(&data, "c", 16) && !writes(&data, "d", 16));
        assert!(sh(work, "sync -f fast"));
        agent.tick();
        assert!(agent.reported[0].problem.starts_with("the volume is full"), "{:?}", agent.reported);
        assert_eq!(agent.tell(&[(&larger, Destroy)]), [(1, Deleted)]);
        assert_eq!(names(&work.join("fast/proffer-volumes")), [".quotas"]);
    });
}

#[test]
fn ext4_limits_the_size() {
    limits(
        "mke2fs -q -t ext4 -O project,quota -E quotatype=prjquota image && mount -o loop,prjquota image fast",
    );
}

#[test]
fn xfs_limits_the_size() {
    limits("mkfs.xfs -q image && mount -o loop,prjquota image fast");
}

#[test]
fn btrfs_limits_the_size() {
    limits("mkfs.btrfs -q image && mount -o loop image fast && btrfs quota enable fast");
}
