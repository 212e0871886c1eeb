//! What holds on every file system.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;

use proffer_disks::quota::{Error, Kind};

use crate::disk::{Disk, Filesystem, USER, as_user, is_full, run, until, with, write, write_too_much};

const MIB: u64 = 1 << 20;

macro_rules! on_every_disk {
    ($($test:ident)*) => {
        on_disk! { ext4 Ext4 $($test)* }
        on_disk! { xfs Xfs $($test)* }
        on_disk! { btrfs Btrfs $($test)* }
        on_disk! { simple_btrfs SimpleBtrfs $($test)* }
    };
}
macro_rules! on_disk {
    ($name:ident $filesystem:ident $($test:ident)*) => {
        mod $name {
            $(#[test]
            fn $test() {
                super::with(super::Filesystem::$filesystem, super::$test);
            })*
        }
    };
}

on_every_disk! {
    two_directories_share_a_limit
    a_limit_can_be_changed
    an_overlay_has_the_limit
    what_has_files_is_refused
    a_key_counts_until_its_directories_are_gone
    an_agent_that_comes_back_finds_its_keys
    keys_that_come_and_go_leave_nothing
}

fn two_directories_share_a_limit(disk: &Disk) {
    let quotas = disk.open();
    assert_eq!(*quotas.kind(), if disk.filesystem.has_projects() { Kind::Projects } else { Kind::Groups });
    let [sandbox, layer, neighbour] = ["sandbox", "layer", "neighbour"].map(|name| disk.directory(name));
    fs::set_permissions(&sandbox, fs::Permissions::from_mode(0o1750)).unwrap();
    quotas.limit(1, &[&sandbox, &layer], 20 * MIB).unwrap();
    quotas.limit(2, &[&neighbour], 40 * MIB).unwrap();
    let metadata = fs::metadata(&sandbox).unwrap();
    assert_eq!((metadata.uid(), metadata.gid(), metadata.mode() & 0o7777), (USER, USER, 0o1750));

    write(&sandbox.join("a"), 12).unwrap();
    write_too_much(&layer.join("b"), 12);
    let used = quotas.usage(1).unwrap();
    assert!((16 * MIB..=20 * MIB).contains(&used), "{used}");
    // The neighbour, the agent, and a directory without a limit.
    write(&neighbour.join("c"), 30).unwrap();
    write_too_much(&neighbour.join("d"), 30);
    fs::write(disk.path.join("e"), vec![1; 30 * MIB as usize]).unwrap();
    // A full directory can be emptied, and then there is room again.
    as_user("rm", &[sandbox.join("a").to_str().unwrap()]).unwrap();
    until("there is room", || write(&layer.join("b"), 12).is_ok());
}

fn a_limit_can_be_changed(disk: &Disk) {
    let quotas = disk.open();
    let dir = disk.directory("a");
    quotas.limit(1, &[&dir], 10 * MIB).unwrap();
    write_too_much(&dir.join("x"), 20);
    quotas.limit(1, &[], 40 * MIB).unwrap();
    write(&dir.join("x"), 20).unwrap();
    // Its directories may be named again, and more may be added.
    let other = disk.directory("b");
    quotas.limit(1, &[&dir, &other], 30 * MIB).unwrap();
    write_too_much(&other.join("x"), 20);
    quotas.limit(1, &[], MIB).unwrap();
    write_too_much(&other.join("y"), 1);
    quotas.limit(1, &[], u64::MAX).unwrap();
    write(&other.join("x"), 40).unwrap();
    let nothing = disk.directory("c");
    quotas.limit(2, &[&nothing], 0).unwrap();
    write_too_much(&nothing.join("x"), 1);
}

/// Joins a layer of an image with a container's own, as the launcher does, for an ordinary user.
fn an_overlay_has_the_limit(disk: &Disk) {
    let quotas = disk.open();
    let layer = disk.directory("layer");
    quotas.limit(1, &[&layer], 20 * MIB).unwrap();
    let [image, root] = ["image", "root"].map(|name| disk.directory(name));
    for (name, length) in [("kept", 1), ("small", 100), ("large", 30 * MIB as usize)] {
        fs::write(image.join(name), vec![b'x'; length]).unwrap();
        chown(image.join(name), Some(USER), Some(USER)).unwrap();
    }
    fs::create_dir(image.join("directory")).unwrap();
    chown(image.join("directory"), Some(USER), Some(USER)).unwrap();
    for name in ["upper", "work"] {
        fs::create_dir(layer.join(name)).unwrap();
        chown(layer.join(name), Some(USER), Some(USER)).unwrap();
    }
    let path = |dir: &Path| dir.display().to_string();
    let options = format!(
        "lowerdir={},upperdir={},workdir={}",
        path(&image),
        path(&layer.join("upper")),
        path(&layer.join("work"))
    );
    run("mount", &["-t", "overlay", "overlay", "-o", &options, root.to_str().unwrap()]);
    let script = "set -e; cd \"$1\"
        # Each of these makes something in `work` and renames it to `upper`.
        echo more >> small; ln small linked; mv linked directory/; rm kept; mkdir kept; mv directory/linked kept/
        rmdir directory; mkdir directory; mv small directory/small; ln directory/small again
        test \"$(stat -c %h again)\" = 3; test \"$(tail -c 5 kept/linked)\" = more
        dd if=/dev/zero of=written bs=64k count=160";
    as_user("sh", &["-c", script, "sh", root.to_str().unwrap()]).unwrap();
    write_too_much(&root.join("more"), 20);
    // To change a byte of an image's file copies it, or on btrfs shares its space.
    let script = "cd \"$1\"; rm more; echo >> large";
    let changed = as_user("sh", &["-c", script, "sh", root.to_str().unwrap()]);
    match changed {
        Err(error) if disk.filesystem.has_projects() => assert!(is_full(&error), "{error}"),
        changed => changed.unwrap(),
    }
    run("sync", &["-f", disk.text()]);
    let used = quotas.usage(1).unwrap();
    assert!((10 * MIB..=20 * MIB).contains(&used), "{used}");
    run("umount", &[root.to_str().unwrap()]);
}

fn what_has_files_is_refused(disk: &Disk) {
    let quotas = disk.open();
    let [full, empty] = ["full", "empty"].map(|name| disk.directory(name));
    write(&full.join("x"), 1).unwrap();
    let error = quotas.limit(1, &[&empty, &full], MIB).unwrap_err();
    assert!(matches!(&error, Error::NotEmpty(path) if *path == full), "{error}");
    assert!(fs::exists(full.join("x")).unwrap());
    let missing = disk.path.join("missing");
    assert!(matches!(quotas.limit(2, &[&missing], MIB), Err(Error::Path { path, .. }) if path == missing));
    // One directory had its limit already. The other key had nothing.
    assert_eq!(quotas.list(), [1]);
    fs::remove_dir(&empty).unwrap();
    until("nothing is left", || quotas.list().is_empty());
}

fn a_key_counts_until_its_directories_are_gone(disk: &Disk) {
    let quotas = disk.open();
    let dir = disk.directory("a");
    quotas.limit(1, &[&dir], 20 * MIB).unwrap();
    write(&dir.join("x"), 10).unwrap();
    quotas.release(1).unwrap();
    quotas.release(1).unwrap();
    quotas.release(2).unwrap();
    assert!(quotas.usage(1).unwrap() >= 10 * MIB);
    assert_eq!(quotas.list(), [1]);
    // It may come again.
    quotas.limit(1, &[&dir], 20 * MIB).unwrap();
    write_too_much(&dir.join("y"), 20);
    quotas.release(1).unwrap();
    // As the agent does.
    fs::rename(&dir, dir.with_extension("gone")).unwrap();
    fs::remove_dir_all(dir.with_extension("gone")).unwrap();
    until("nothing is left", || quotas.list().is_empty());
    assert_eq!(quotas.usage(1), None);
    assert_eq!(fs::read_dir(disk.path.join("quotas")).unwrap().count(), 0);
}

fn an_agent_that_comes_back_finds_its_keys(disk: &Disk) {
    let [first, second, third] = ["1", "2", "3"].map(|name| disk.directory(name));
    let quotas = disk.open();
    quotas.limit(1, &[&first], 10 * MIB).unwrap();
    quotas.limit(2, &[&second], 10 * MIB).unwrap();
    drop(quotas);
    // It ended after it had written a third one down, and before it had limited anything.
    symlink("1400000000", disk.path.join("quotas/0000000000000009")).unwrap();
    let quotas = disk.open();
    assert_eq!(quotas.list(), [1, 2, 9]);
    quotas.release(9).unwrap();
    assert_eq!(quotas.list(), [1, 2]);
    quotas.limit(3, &[&third], 10 * MIB).unwrap();
    write(&first.join("x"), 8).unwrap();
    write(&second.join("x"), 8).unwrap();
    write(&third.join("x"), 8).unwrap();
    write_too_much(&first.join("y"), 8);
    quotas.limit(1, &[&first], 20 * MIB).unwrap();
    write(&first.join("y"), 8).unwrap();
    fs::remove_dir_all(&second).unwrap();
    quotas.release(2).unwrap();
    until("the second is gone", || quotas.list() == [1, 3]);
}

fn keys_that_come_and_go_leave_nothing(disk: &Disk) {
    let before = left(disk);
    let quotas = disk.open();
    let launches =
        std::env::var("PROFFER_LAUNCHES").ok().and_then(|text| text.parse().ok()).unwrap_or(10_000);
    // Making and removing a subvolume takes a hundred times as long.
    let launches = if disk.filesystem.has_projects() { launches } else { launches / 20 };
    for key in 0..launches {
        let [sandbox, layer] = ["sandbox", "layer"].map(|name| disk.directory(&format!("{name}-{key}")));
        quotas.limit(key, &[&sandbox, &layer], 10 * MIB).unwrap();
        fs::write(sandbox.join("x"), "x").unwrap();
        // Some are released before their directories are removed, and some after.
        if key % 2 == 0 {
            quotas.release(key).unwrap();
        }
        fs::remove_dir_all(&sandbox).unwrap();
        fs::remove_dir_all(&layer).unwrap();
        if key % 2 == 1 {
            quotas.release(key).unwrap();
        }
    }
    until("nothing is left", || quotas.list().is_empty());
    assert_eq!(fs::read_dir(disk.path.join("quotas")).unwrap().count(), 0);
    assert_eq!(left(disk), before);
}

/// The limits and quota groups that a disk has, as its own tools tell.
fn left(disk: &Disk) -> String {
    let program: &[&str] = match disk.filesystem {
        Filesystem::Ext4 => &["repquota", "-Pnv", disk.text()],
        Filesystem::Xfs => &["xfs_quota", "-x", "-c", "report -pnN", disk.text()],
        Filesystem::Btrfs | Filesystem::SimpleBtrfs => &["btrfs", "qgroup", "show", disk.text()],
    };
    let output = std::process::Command::new(program[0]).args(&program[1..]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let names = text.lines().filter_map(|line| line.split_whitespace().next());
    names.filter(|name| name.starts_with(['#', '0', '1'])).collect::<Vec<_>>().join(" ")
}
