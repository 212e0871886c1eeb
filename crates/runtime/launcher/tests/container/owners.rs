//! Containers on kernels without idmapped layers, or without any idmapped mounts.

use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};

use proffer_launcher::{LAYERS_MAX, RootSpec, Sandbox, detached_mount};
use rustix::fs::{CWD, XattrFlags, getxattr, setxattr};
use rustix::mount::{MoveMountFlags, UnmountFlags, move_mount, unmount};

use crate::harness::*;
use crate::images::*;

#[test]
fn an_owner_layer_shows_the_image_unchanged_and_copies_no_data() {
    let Some(users) = root().then(user_namespace).flatten() else { return };
    let images = Images::new("owners");
    let (low, high, outside) = (images.layer("low"), images.layer("high"), images.layer("outside"));
    let tool = low.join("tool");
    fs::write(&tool, "x".repeat(1 << 20)).expect("file");
    chown(&tool, Some(1000), Some(1001)).expect("owner");
    fs::set_permissions(&tool, fs::Permissions::from_mode(0o6750)).expect("mode");
    let capability = [0x0200_0001u32, 1 << 10, 0, 0, 0].map(u32::to_le_bytes).concat();
    setxattr(&tool, "security.capability", &capability, XattrFlags::empty()).expect("capability");
    fs::write(low.join("text"), "image\n").expect("file");
    for name in ["twin", "deleted"] {
        fs::hard_link(low.join("text"), low.join(name)).expect("link");
    }
    symlink(&outside, low.join("link")).expect("link");
    crate::image::white_out(&high.join("deleted"));
    let empty = Vec::from_iter((3..LAYERS_MAX).map(|number| images.layer(&number.to_string())));
    let layers = Vec::from_iter([&low, &high].into_iter().chain(&empty).map(|it| it.as_path()));
    let spec = || images.spec(&layers, Some(&users));

    let dir = images.upper().join("owners");
    let owners = images.roots.make_owners(spec().layers, users.range(), &dir, &|| false).expect("a layer");
    assert!(fs::metadata(dir.join("upper/tool")).expect("metadata").blocks() <= 8);
    assert_eq!(getxattr(dir.join("upper/tool"), "security.capability", &mut [0u8; 32]), Ok(20));
    let script = "stat -c '%u:%g %a' / /tmp /tool /link /etc/hosts /var/lib/own; test -e /deleted && echo deleted
        echo task >> /text; mv /twin /etc/moved; chown 5 /etc/moved; cat /text /etc/moved /etc/hosts; rm /tool";
    let expected = "0:0 755\n0:0 1777\n1000:1001 6750\n0:0 777\n0:0 644\n0:0 644\nimage\ntask\nimage\nhosts";
    for _ in 0..2 {
        let (usual, files) = (vec![file("/etc/hosts", "hosts")], vec![file("/var/lib/own", "")]);
        let spec = RootSpec { owners: owners.clone(), usual, files, ..spec() };
        let ran = images.run(
            &["sh", "-c", script],
            spec,
            &Options { uid: 0, user_namespace: Some(&users), ..linux() },
        );
        assert_eq!((ran.output.as_str(), ran.events), (expected, exited(0)));
    }
    assert_eq!([&tool, &outside].map(|path| fs::metadata(path).expect("metadata").uid()), [1000, 0]);
    let cancelled =
        images.roots.make_owners(spec().layers, users.range(), &images.upper().join("owners"), &|| true);
    assert_eq!(cancelled.expect_err("cancelled").errno, libc::ECANCELED);
}

/// A mount that is idmapped already gets the answer that early kernels of RHEL 9 give for all.
#[test]
fn a_task_starts_if_idmapping_its_sandbox_is_not_permitted() {
    let Some(users) = root().then(user_namespace).flatten() else { return };
    crate::roots::own_mounts();
    let sandbox = Sandboxed::new("eperm", 0);
    let mapped = detached_mount(sandbox.fd.as_fd(), false, Some(&users)).expect("a mount");
    move_mount(&mapped, c"", CWD, &sandbox.dir, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH).expect("attached");
    assert_eq!(detached_mount(mapped.as_fd(), false, Some(&users)).expect_err("refused").errno, libc::EPERM);
    let options = Options {
        uid: 0,
        user_namespace: Some(&users),
        sandbox: Some(Sandbox::Dir(mapped.as_fd())),
        ..linux()
    };
    assert_eq!(run(&["touch", "/mnt/proffer/sandbox/file"], &options).events, exited(0));
    unmount(&sandbox.dir, UnmountFlags::DETACH).expect("unmounted");
}
