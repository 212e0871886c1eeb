//! Backups of volumes, restored by this crate and by GNU tar.

use std::fs::{self, File, Permissions};
use std::io::Cursor;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{CWD, FileType, Mode, XattrFlags};
use tar::EntryType;

use super::build::Archive;
use crate::{RestoreError, Totals, back_up, restore};

fn packed(dir: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    back_up(File::open(dir).unwrap().into(), "a comment", &mut archive).unwrap();
    archive
}

fn restored(archive: &[u8], dir: &Path, bytes: u64) -> Result<Totals, RestoreError> {
    fs::create_dir(dir).unwrap();
    restore(Box::new(Cursor::new(archive.to_vec())), File::open(dir).unwrap().into(), bytes)
}

/// Everything that a backup keeps, a line for each file.
fn describe(path: &Path, name: &str) -> Vec<String> {
    let found = fs::symlink_metadata(path).unwrap();
    let mut attribute = [0; 8];
    let _ = rustix::fs::lgetxattr(path, "user.note", &mut attribute[..]);
    let content = found.is_file().then(|| crate::digest::Digest::of(&fs::read(path).unwrap()));
    let facts = (found.mode(), found.uid(), found.gid(), found.mtime(), found.mtime_nsec(), found.nlink());
    let mut lines =
        vec![format!("{name} {facts:?} {:?} {content:?} {attribute:?}", fs::read_link(path).ok())];
    for entry in found.is_dir().then(|| fs::read_dir(path).unwrap()).into_iter().flatten().flatten() {
        if entry.file_name() != "socket" {
            lines.extend(describe(&entry.path(), &format!("{name}/{}", entry.file_name().display())));
        }
    }
    lines.sort();
    lines
}

#[test]
fn a_backup_keeps_modes_owners_times_links_and_holes() {
    let top = tempfile::tempdir().unwrap();
    let at = |path: &str| top.path().join(path);
    let deep = format!("data/{0}/{0}", "long".repeat(50));
    fs::create_dir_all(at(&deep)).unwrap();
    fs::write(at("secret"), "outside the volume").unwrap();
    for name in ["data/table", "data/.wh.table", "data/new\nline", &format!("{deep}/file")] {
        fs::write(at(name), name).unwrap();
    }
    fs::hard_link(at(&format!("{deep}/file")), at("data/again")).unwrap();
    symlink(at("secret"), at("data/out")).unwrap();
    symlink("..", at("data/up")).unwrap();
    rustix::fs::mknodat(CWD, at("data/pipe"), FileType::Fifo, Mode::from_raw_mode(0o640), 0).unwrap();
    let _socket = UnixListener::bind(at("data/socket")).unwrap();
    let sparse = File::create(at("data/sparse")).unwrap();
    sparse.write_all_at(b"middle", 4 << 20).and_then(|()| sparse.set_len(8 << 20)).unwrap();
    sparse.set_modified(UNIX_EPOCH - Duration::from_millis(1_250)).unwrap();
    rustix::fs::setxattr(at("data/table"), "user.note", b"a\nb", XattrFlags::empty()).unwrap();
    if rustix::process::geteuid().is_root() {
        for name in ["data", "data/table", "data/out"] {
            lchown(at(name), Some(3_000_000), Some(999)).unwrap();
        }
    }
    fs::set_permissions(at("data/table"), Permissions::from_mode(0o4710)).unwrap();
    fs::set_permissions(at("data"), Permissions::from_mode(0o700)).unwrap();

    let archive = packed(&at("data"));
    assert!(archive.len() < 100_000, "holes take no space: {}", archive.len());
    assert!(!String::from_utf8_lossy(&archive).contains("outside the volume"));
    let original = describe(&at("data"), "");
    assert_eq!(restored(&archive, &at("ours"), 1 << 20).unwrap().files, original.len() as u64);
    assert_eq!(describe(&at("ours"), ""), original);

    fs::write(at("backup.tar"), &archive).and_then(|()| fs::create_dir(at("gnu"))).unwrap();
    let mut tar = Command::new("tar");
    tar.args(["--xattrs", "-xpf"]).arg(at("backup.tar")).arg("-C").arg(at("gnu"));
    assert!(tar.output().unwrap().status.success());
    // GNU tar creates links that point outside last, which changes their directory's time.
    assert_eq!(describe(&at("gnu"), "")[1..], original[1..]);
}

#[test]
fn a_backup_that_is_cut_off_anywhere_is_refused() {
    let top = tempfile::tempdir().unwrap();
    fs::create_dir(top.path().join("data")).unwrap();
    ["a", "b"].iter().for_each(|name| fs::write(top.path().join("data").join(name), [7; 700]).unwrap());
    let archive = packed(&top.path().join("data"));
    for length in (0..archive.len() - 512).step_by(256) {
        let result = restored(&archive[..length], &top.path().join(length.to_string()), 1 << 20);
        assert!(matches!(result, Err(RestoreError::Archive(_))), "{length}: {result:?}");
    }
    assert!(matches!(restored(&archive, &top.path().join("small"), 1_399), Err(RestoreError::TooLarge)));
    assert_eq!(
        restored(&archive, &top.path().join("fits"), 1_400).unwrap(),
        Totals { files: 3, bytes: 1_400 }
    );
}

#[test]
fn a_restore_writes_nothing_outside_its_directory() {
    let top = tempfile::tempdir().unwrap();
    let outside = top.path().join("outside");
    fs::create_dir(&outside).unwrap();
    let link = Archive::new().link(EntryType::Symlink, "link", outside.to_str().unwrap());
    for (name, archive) in
        [("dots", Archive::new().file("../outside/x", "x")), ("link", link.file("link/x", "x"))]
    {
        let result = restored(&archive.bytes(), &top.path().join(name), 1 << 20);
        assert!(matches!(result, Err(RestoreError::Archive(_))), "{name}: {result:?}");
    }
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
}

#[test]
fn a_backup_that_replaces_a_directory_is_refused() {
    let top = tempfile::tempdir().unwrap();
    let archive = Archive::new().directory("a", 0o755).file("a", "x");
    let result = restored(&archive.bytes(), &top.path().join("volume"), 1 << 20);
    assert!(matches!(result, Err(RestoreError::Archive(_))), "{result:?}");
}

#[test]
fn a_manifest_ignores_holes_and_order_but_no_content() {
    let manifest = |names: [&str; 2], has_hole: bool, last: u8, mode: u32| {
        let (dir, mut output) = (tempfile::tempdir().unwrap(), Vec::new());
        let file = File::create(dir.path().join(names[0])).unwrap();
        file.write_all_at(&vec![0; if has_hole { 0 } else { 300_000 }], 0).unwrap();
        file.write_all_at(&[last], 300_000).unwrap();
        file.set_permissions(Permissions::from_mode(mode)).unwrap();
        fs::hard_link(dir.path().join(names[0]), dir.path().join(names[1])).unwrap();
        crate::manifest(File::open(dir.path()).unwrap().into(), &mut output).unwrap();
        output
    };
    let original = manifest(["a", "b"], true, 1, 0o600);
    assert_eq!(manifest(["b", "a"], false, 1, 0o600), original);
    for (names, last, mode) in [(["a", "c"], 1, 0o600), (["a", "b"], 2, 0o600), (["a", "b"], 1, 0o640)] {
        assert_ne!(manifest(names, true, last, mode), original);
    }
}

#[test]
fn a_manifest_refuses_acls() {
    let dir = tempfile::tempdir().unwrap();
    // Version 2, and then the entries of the owner, the group and the others.
    let acl =
        [&[2, 0, 0, 0][..], &[1, 4, 32].map(|tag| [tag, 0, 7, 0, 255, 255, 255, 255]).concat()].concat();
    match rustix::fs::setxattr(dir.path(), "system.posix_acl_default", &acl, rustix::fs::XattrFlags::empty())
    {
        Err(rustix::io::Errno::NOTSUP) => {
            return eprintln!("SKIPPED: a_manifest_refuses_acls: the file system has no ACLs");
        }
        result => result.unwrap(),
    }
    let error = crate::manifest(File::open(dir.path()).unwrap().into(), Vec::new()).unwrap_err();
    assert!(error.to_string().contains("setfacl"), "{error}");
}
