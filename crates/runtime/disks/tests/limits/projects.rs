//! What only disks with projects have.

use std::fs;
use std::os::unix::fs::MetadataExt;

use nix::sys::statvfs::statvfs;
use proffer_disks::quota::Kind;

use crate::disk::{Disk, Filesystem, as_user, is_full, run, try_run, with, write, write_too_much};

const MIB: u64 = 1 << 20;

/// Runs a test on both file systems.
fn on_both(test: impl Fn(&Disk) + Send + Sync) {
    with(Filesystem::Ext4, &test);
    with(Filesystem::Xfs, &test);
}

#[test]
fn files_are_limited_too() {
    on_both(|disk| {
        let quotas = disk.open();
        let [dir, neighbour] = ["a", "b"].map(|name| disk.directory(name));
        quotas.limit(1, &[&dir], MIB).unwrap();
        // `df` shows the limit as the size of the disk.
        let disk = statvfs(&dir).unwrap();
        assert_eq!((disk.blocks() * disk.fragment_size(), disk.files()), (MIB, 4096));
        let script = "cd \"$1\" && seq -f %05g 5000 | xargs touch";
        let error = as_user("sh", &["-c", script, "sh", dir.to_str().unwrap()]).unwrap_err();
        assert!(is_full(&error), "{error}");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 4095);
        write(&neighbour.join("x"), 1).unwrap();
    });
}

#[test]
fn numbers_of_others_are_left_alone() {
    on_both(|disk| {
        // The first number that this agent would take, by the inode of its directory.
        let first = 0x5000_0000 + (fs::metadata(&disk.path).unwrap().ino() % 2048) as u32 * (1 << 18);
        let [of_others, ours] = ["others", "ours"].map(|name| disk.directory(name));
        for (number, limited) in [(first, false), (first + 1, true)] {
            if limited {
                run("setquota", &["-P", &number.to_string(), "0", "5000", "0", "0", disk.text()]);
            } else {
                run("chattr", &["-p", &number.to_string(), of_others.to_str().unwrap()]);
            }
        }
        let quotas = disk.open();
        quotas.limit(1, &[&ours], 10 * MIB).unwrap();
        let output = std::process::Command::new("lsattr").arg("-pd").arg(&ours).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(text.trim_start().starts_with(&(first + 2).to_string()), "{text}");
        write(&of_others.join("x"), 20).unwrap();
        write_too_much(&ours.join("x"), 20);
    });
}

#[test]
fn a_directory_with_a_project_is_left_alone() {
    on_both(|disk| {
        run("chattr", &["-p", "7", "+P", disk.text()]);
        let Kind::Nothing(why) = disk.open().kind().clone() else { panic!("it would leave the project") };
        assert!(why.contains("belongs to project 7"), "{why}");
    });
}

/// Containers have one. In the host's user namespace the owner of a file may change what it counts for.
#[test]
fn a_user_namespace_keeps_its_project() {
    on_both(|disk| {
        let quotas = disk.open();
        let dir = disk.directory("a");
        quotas.limit(1, &[&dir], 10 * MIB).unwrap();
        let path = dir.to_str().unwrap();
        for change in [["-p", "0"], ["-P", "-R"]] {
            let alone = ["--user", "--map-root-user", "chattr", change[0], change[1], path];
            let error = as_user("unshare", &alone).expect_err("it left its limit");
            assert!(error.contains("Invalid argument"), "{error}");
        }
        write_too_much(&dir.join("x"), 20);
        // So the test would notice.
        try_run("chattr", &["-p", "0", path]).unwrap();
    });
}

#[test]
fn what_counts_elsewhere_is_copied() {
    on_both(|disk| {
        let quotas = disk.open();
        let [sandbox, layer, other] = ["a", "b", "c"].map(|name| disk.directory(name));
        quotas.limit(1, &[&sandbox, &layer], 10 * MIB).unwrap();
        quotas.limit(2, &[&other], 10 * MIB).unwrap();
        write(&sandbox.join("x"), 1).unwrap();
        fs::hard_link(sandbox.join("x"), layer.join("x")).unwrap();
        fs::rename(sandbox.join("x"), layer.join("y")).unwrap();
        for result in
            [fs::hard_link(layer.join("x"), other.join("x")), fs::rename(layer.join("x"), other.join("x"))]
        {
            assert_eq!(result.unwrap_err().kind(), std::io::ErrorKind::CrossesDevices);
        }
    });
}
