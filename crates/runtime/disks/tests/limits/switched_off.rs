//! Disks that limit nothing, and what operators are told.

use std::path::Path;

use proffer_disks::quota::{Error, Kind, Quotas};

use crate::disk::{Disk, Filesystem, run, with, with_mounted};

/// Follows the advice for a disk, command by command, and then has limits.
fn follow_advice(disk: &Disk, kind: Kind) {
    let quotas = disk.open();
    let Kind::Nothing(why) = quotas.kind().clone() else { panic!("{}", quotas.kind()) };
    let directory = disk.directory("a");
    let error = quotas.limit(1, &[&directory], 1 << 20).unwrap_err();
    assert!(matches!(&error, Error::Unsupported(text) if *text == why), "{error}");
    assert_eq!((quotas.usage(1), quotas.list()), (None, vec![]));
    quotas.release(1).unwrap();
    drop(quotas);
    // A loop device ends with its last user, and one command unmounts it.
    let device = disk.device();
    let commands: Vec<&str> = why.split('`').skip(1).step_by(2).filter(|text| text.contains(' ')).collect();
    assert!(!commands.is_empty(), "{why}");
    commands.iter().for_each(|command| run("sh", &["-c", command]));
    let quotas = disk.open();
    assert_eq!(*quotas.kind(), kind);
    quotas.limit(1, &[&directory], 1 << 20).unwrap();
    drop(device);
}

#[test]
fn ext4_without_quotas() {
    with_able(Filesystem::Ext4, &["mke2fs", "-q", "-t", "ext4"], "loop", Kind::Projects);
}

#[test]
fn ext4_that_only_counts() {
    with_able(Filesystem::Ext4, Filesystem::Ext4.make(), "loop", Kind::Projects);
}

#[test]
fn xfs_without_quotas() {
    with_able(Filesystem::Xfs, Filesystem::Xfs.make(), "loop", Kind::Projects);
}

#[test]
fn xfs_that_only_counts() {
    with_able(Filesystem::Xfs, Filesystem::Xfs.make(), "loop,pqnoenforce", Kind::Projects);
}

#[test]
fn btrfs_without_quotas() {
    with_able(Filesystem::Btrfs, Filesystem::Btrfs.make(), "loop", Kind::Groups);
}

/// Follows the advice for such a disk if this kernel could have quotas on it.
fn with_able(filesystem: Filesystem, make: &[&str], options: &str, kind: Kind) {
    let mut is_able = false;
    with(filesystem, |_| is_able = true);
    if is_able {
        with_mounted(filesystem, make, options, |disk| follow_advice(disk, kind));
    }
}

#[test]
fn memory_cannot_limit() {
    let record = tempfile::tempdir().unwrap();
    let quotas = Quotas::open(Path::new("/dev/shm"), record.path()).unwrap();
    let Kind::Nothing(why) = quotas.kind().clone() else { panic!("{}", quotas.kind()) };
    assert!(why.contains("/dev/shm is on tmpfs, which cannot limit directories"), "{why}");
}
