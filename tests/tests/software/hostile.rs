//! Images that were made to reach the node: refused with the reason, or harmless.
//!
//! What each step does with them alone is tested where it is done: layers in `crates/runtime/images/src/tests/layers.rs`, roots
//! and working directories in `crates/runtime/launcher/tests/container/image.rs`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use proffer_tests::cluster::{Cluster, Options, program};
use serde_json::{Value, json};
use tar::{Builder, EntryType, Header};

use super::super::images::busybox;
use super::super::images::registry::{Parts, Registry, layer};
use super::super::{LIMIT, ran_on};

/// An entry that no honest tool writes: kind, name, target of a link, length.
type Entry<'a> = (EntryType, &'a str, &'a Path, u64);

fn made(entries: &[Entry<'_>]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    for (kind, name, target, bytes) in entries {
        let mut header = Header::new_gnu();
        let target = target.as_os_str().as_encoded_bytes();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..target.len()].copy_from_slice(target);
        header.set_entry_type(*kind);
        header.set_size(*bytes);
        header.set_mode(0o777);
        header.set_uid(0);
        header.set_gid(0);
        // Zeroes, should the device ever be made.
        header.set_device_major(1).expect("a device");
        header.set_device_minor(5).expect("a device");
        header.set_cksum();
        archive.append(&header, std::io::empty()).expect("memory");
    }
    archive.into_inner().expect("memory")
}

/// A layer with root's files.
pub(super) fn files(files: &[(&str, u32, &[u8])]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    for (name, mode, content) in files {
        let mut header = Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(*mode);
        header.set_uid(0);
        header.set_gid(0);
        archive.append_data(&mut header, name, *content).expect("memory");
    }
    archive.into_inner().expect("memory")
}

/// A layer with the libraries of a program, and a script that is to be run by whatever program runs.
fn with_libraries(program: &Path) -> Vec<u8> {
    let said = Command::new("ldd").arg(program).output().expect("ldd").stdout;
    let said = String::from_utf8_lossy(&said);
    // The cache locates libraries outside the default directories, such as those of a newer compiler.
    let paths = said.split_whitespace().filter(|word| word.starts_with('/')).chain(["/etc/ld.so.cache"]);
    let read: Vec<(&str, Vec<u8>)> =
        paths.map(|path| (path.trim_start_matches('/'), fs::read(path).expect("a library"))).collect();
    let mut layer: Vec<(&str, u32, &[u8])> =
        read.iter().map(|(name, content)| (*name, 0o755, &content[..])).collect();
    layer.push(("run", 0o755, b"#!/proc/self/exe\n"));
    files(&layer)
}

#[tokio::test]
async fn a_hostile_image_is_refused_or_harmless() {
    use EntryType::{Char, Link, Regular, Symlink};
    let Some(busybox) = busybox("a_hostile_image_is_refused_or_harmless") else { return };
    // Everybody may write to it, so that only the way to it is in an image's way.
    let place = tempfile::Builder::new().prefix("proffer-canary-").tempdir().expect("canary");
    let (outside, canary) = (place.path(), place.path().join("canary"));
    fs::write(&canary, "song").expect("canary");
    for path in [outside, &canary] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o777)).expect("chmod");
    }
    let executor = program("proffer-executor");
    let before = fs::read(&executor).expect("the supervisor's program");

    let (base, none, leak) = (layer(busybox), Path::new(""), Path::new("/proc/self/fd/7"));
    let up = made(&[(Regular, &format!("..{}/new", outside.display()), none, 0)]);
    let hard_link = made(&[(Link, "out", &canary, 0)]);
    let behind_link = made(&[(Symlink, "out", outside, 0), (Regular, "out/new", none, 0)]);
    let bomb = made(&[(Regular, "zeroes", none, 4 << 40)]);
    let device = made(&[(Char, "zero", none, 0)]);
    let places = made(&["proc", "sys", "dev", "tmp", "mnt"].map(|place| (Symlink, place, outside, 0)));
    let setuid = files(&[("su", 0o4755, &fs::read(busybox).expect("busybox"))]);
    let link = made(&[(Symlink, "here", leak, 0)]);
    let own = with_libraries(&executor);

    let sh = |script: &str| json!({ "User": "web", "Env": ["PATH=/bin"], "Cmd": ["/bin/sh", "-c", script] });
    let from = |directory: &str| json!({ "WorkingDir": directory, "Env": ["PATH=/bin"], "Cmd": ["pwd"] });
    let use_places =
        "grep -c Name: /proc/self/status; echo x > /dev/null; echo x > /tmp/x; cat /sys/class/net/lo/mtu";
    // Its exit code, and what is said.
    let cases: [(&str, Vec<u8>, Value, i32, &str); 11] = [
        ("up", up, sh("true"), 125, "/new\" has a name with `..`, which could lead out of the image"),
        (
            "hard-link",
            hard_link,
            sh("echo x > /out"),
            125,
            "a hard link to something that is not in its layer",
        ),
        ("behind-link", behind_link, sh("true"), 125, "\"out/new\" is under a dangling symbolic link"),
        ("bomb", bomb, sh("true"), 125, "the limit for its compressed size"),
        ("device", device, sh("cat /zero"), 1, "No such file or directory"),
        ("places", places, sh(use_places), 0, "1\n65536"),
        // Busybox says itself whether it has root's rights.
        ("setuid", setuid, sh("exec /su"), 1, "su: must be suid to work properly"),
        (
            "descriptor",
            Vec::new(),
            from("/proc/self/fd/7"),
            127,
            "in \"/proc/self/fd/7\": chdir: No such file or directory (os error 2)",
        ),
        (
            "up-descriptor",
            Vec::new(),
            from("/proc/self/fd/8/../.."),
            127,
            "chdir: No such file or directory (os error 2)",
        ),
        (
            "link-to-descriptor",
            link,
            from("/here"),
            127,
            "in \"/here\": chdir: No such file or directory (os error 2)",
        ),
        ("own-program", own, json!({ "Entrypoint": ["/run"] }), 2, "error: unexpected argument '/run' found"),
    ];
    let images = cases.iter().map(|(name, hostile, process, ..)| {
        let layers = [base.clone(), hostile.clone()].into_iter().filter(|layer| !layer.is_empty());
        Parts::new(*name, layers.collect(), process.clone())
    });
    let registry = Registry::serving(&images.collect::<Vec<_>>()).await;
    let cluster = Cluster::start(Options { containerizer: "linux", ..Options::default() }).await;
    for (name, _, _, code, said) in &cases {
        let ran = cluster.run(LIMIT, &["run", "--image", &registry.image(&format!("lib/{name}:1"))]).await;
        let text = if *code == 0 { &ran.stdout } else { &ran.stderr };
        assert!(ran.code == Some(*code) && text.contains(said), "{name}: {ran:?}");
    }
    let names = fs::read_dir(outside).expect("canary").flatten().map(|entry| entry.file_name());
    assert_eq!(names.collect::<Vec<_>>(), ["canary"]);
    assert_eq!(fs::read_to_string(&canary).expect("canary"), "song");
    assert!(fs::read(executor).expect("the supervisor's program") == before);
    ran_on();
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
#[ignore = "takes a million inodes; `cargo xtask test --long` runs it"]
async fn a_million_entries_run_or_are_refused_for_lack_of_room() {
    let Some(busybox) = busybox("a_million_entries_run_or_are_refused_for_lack_of_room") else { return };
    let registry = {
        let names: Vec<String> = (0..1_000_000).map(|n| format!("many/{}/{n}", n / 1000)).collect();
        let many = made(
            &names.iter().map(|name| (EntryType::Regular, &**name, Path::new(""), 0)).collect::<Vec<_>>(),
        );
        let count =
            json!({ "Env": ["PATH=/bin"], "Cmd": ["sh", "-c", "busybox find /many -type f | wc -l"] });
        Registry::serving(&[Parts::new("many", vec![layer(busybox), many], count)]).await
    };
    let cluster = Cluster::start(Options { containerizer: "linux", ..Options::default() }).await;
    let inodes = nix::sys::statvfs::statvfs(&cluster.agents[0].dir).expect("the agent's disk").files_free();
    let ran = cluster.run(10 * LIMIT, &["run", "--image", &registry.image("lib/many:1")]).await;
    println!("with {inodes} free inodes: {ran:?}");
    let is_refused = inodes < 2_000_000 && ran.code == Some(125) && ran.stderr.contains("disk");
    assert!(is_refused || ran.stdout == "1000000\n", "{ran:?}");
    assert_eq!(cluster.run(LIMIT, &["run", "--", "echo", "unhurt"]).await.stdout, "unhurt\n");
    ran_on();
    assert_eq!(cluster.end(), Vec::<String>::new());
}
