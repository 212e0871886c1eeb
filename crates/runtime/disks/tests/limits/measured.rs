//! What directories hold, counted.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::process::Command;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use proffer_disks::quota::{Measured, measure};

#[test]
fn the_sum_is_that_of_du() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second, outside] = ["first", "second", "outside"].map(|name| dir.path().join(name));
    for dir in [&first, &second, &outside] {
        fs::create_dir(dir).unwrap();
        fs::write(dir.join("file"), vec![1; 1_000_000]).unwrap();
    }
    fs::hard_link(first.join("file"), second.join("linked")).unwrap();
    fs::hard_link(first.join("file"), second.join("again")).unwrap();
    symlink(&outside, first.join("link")).unwrap();
    fs::File::create(first.join("sparse")).unwrap().set_len(1 << 40).unwrap();
    let mut deep = first.clone();
    for at in 0..100 {
        deep = deep.join("d");
        fs::create_dir(&deep).unwrap();
        fs::write(deep.join("x"), vec![1; at * 100]).unwrap();
    }
    let both: [&Path; 3] = [&first, &second, &dir.path().join("missing")];
    let measured = measure(&both, 1_000).unwrap();
    // It counts the two directories themselves, too.
    let themselves = [&first, &second].map(|dir| fs::metadata(dir).unwrap().blocks() * 512);
    let du = du(&[&first, &second]) - themselves.iter().sum::<u64>();
    assert_eq!(measured.files, 206);
    // A third of a file may end in a fraction.
    assert!(measured.bytes.abs_diff(du) < 3, "{measured:?} {du}");
    let some = measure(&both, 10).unwrap();
    assert!(some.files == 11 && some.bytes < measured.bytes, "{some:?}");
}

fn du(dirs: &[&Path]) -> u64 {
    let output = Command::new("du").args(["-s", "-c", "-B1"]).args(dirs).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().last().unwrap().split('\t').next().unwrap().parse().unwrap()
}

#[test]
fn no_depth_is_too_deep() {
    // In memory, since to remove such a tree from a disk takes many seconds.
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    // Deeper than a path is long and descriptors are many.
    let script = "import os, sys
os.chdir(sys.argv[1])
for at in range(1500):
    for name in ('one', 'two', 'three'):
        os.mkdir(name); open(name + '/file', 'w')
    os.chdir('two')
";
    let made = Command::new("python3").args(["-c", script]).arg(dir.path()).output();
    if !made.is_ok_and(|output| output.status.success()) {
        return eprintln!("SKIPPED: needs python3");
    }
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, 512.min(most), most).unwrap();
    let measured = measure(&[dir.path()], u64::MAX);
    assert!(matches!(measured, Ok(Measured { files: 9_000, .. })), "{measured:?}");
    // What removes a temporary directory has no such patience.
    assert!(Command::new("rm").arg("-r").arg(dir.path()).status().unwrap().success());
}
