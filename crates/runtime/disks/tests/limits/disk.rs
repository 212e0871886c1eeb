//! Disks for tests: files with a file system, mounted where nobody else sees it.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, unshare};
use proffer_disks::quota::Quotas;

/// A program that writes has the rights of an ordinary user: root may exceed a limit on ext4.
pub(crate) const USER: u32 = 12_345;
/// The smallest that mkfs.xfs makes.
const DISK: &str = "400M";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Filesystem {
    Ext4,
    Xfs,
    Btrfs,
    /// With simple quotas.
    SimpleBtrfs,
}

impl Filesystem {
    pub(crate) fn make(self) -> &'static [&'static str] {
        match self {
            Self::Ext4 => &["mke2fs", "-q", "-t", "ext4", "-O", "project,quota", "-E", "quotatype=prjquota"],
            Self::Xfs => &["mkfs.xfs", "-q"],
            Self::Btrfs | Self::SimpleBtrfs => &["mkfs.btrfs", "-q"],
        }
    }

    fn options(self) -> &'static str {
        match self {
            Self::Ext4 | Self::Xfs => "loop,prjquota",
            // Removed subvolumes are freed after the next commit, which else takes half a minute.
            Self::Btrfs | Self::SimpleBtrfs => "loop,commit=1",
        }
    }

    pub(crate) fn has_projects(self) -> bool {
        matches!(self, Self::Ext4 | Self::Xfs)
    }
}

/// A mounted disk.
pub(crate) struct Disk {
    pub(crate) filesystem: Filesystem,
    pub(crate) image: PathBuf,
    /// Where it is mounted.
    pub(crate) path: PathBuf,
}

/// Runs a test on a disk with quotas.
pub(crate) fn with(filesystem: Filesystem, test: impl FnOnce(&Disk) + Send) {
    with_mounted(filesystem, filesystem.make(), filesystem.options(), |disk| {
        match filesystem {
            Filesystem::Btrfs => run("btrfs", &["quota", "enable", disk.text()]),
            Filesystem::SimpleBtrfs => {
                if let Err(error) = enable_simple_quotas(&disk.path) {
                    return eprintln!("SKIPPED: simple quotas of btrfs came with Linux 6.7: {error}");
                }
            }
            _ => {}
        }
        test(disk);
    });
}

/// Runs a test on a disk that is made by this program and mounted with these options.
pub(crate) fn with_mounted(
    filesystem: Filesystem,
    make: &[&str],
    options: &str,
    test: impl FnOnce(&Disk) + Send,
) {
    let mut dirs = tempfile::Builder::new();
    let dir = dirs.prefix("proffer-quota-").permissions(Permissions::from_mode(0o755)).tempdir().unwrap();
    let disk = Disk { filesystem, image: dir.path().join("disk"), path: dir.path().join("mounted") };
    fs::create_dir(&disk.path).unwrap();
    // The mounts end with the thread, however it ends, and the loop device with its mount.
    let alone = || {
        if let Err(error) = unshare(CloneFlags::CLONE_NEWNS) {
            return eprintln!("SKIPPED: mounting needs root: {error}");
        }
        run("mount", &["--make-rprivate", "/"]);
        run("truncate", &["-s", DISK, disk.image.to_str().unwrap()]);
        if let Err(why) = try_run(make[0], &[&make[1..], &[disk.image.to_str().unwrap()]].concat()) {
            return eprintln!("SKIPPED: {why}");
        }
        if let Err(why) = disk.mount(options) {
            return eprintln!("SKIPPED: this kernel cannot mount {filesystem:?} with `{options}`: {why}");
        }
        test(&disk);
        disk.unmount();
    };
    let result = std::thread::scope(|scope| scope.spawn(alone).join());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

impl Disk {
    pub(crate) fn text(&self) -> &str {
        self.path.to_str().unwrap()
    }

    pub(crate) fn mount(&self, options: &str) -> Result<(), String> {
        try_run("mount", &["-o", options, self.image.to_str().unwrap(), self.text()])
    }

    /// A child of another test has copies of all our descriptors until its exec, and keeps the disk busy so long.
    pub(crate) fn unmount(&self) {
        until("the disk is not busy", || match try_run("umount", &[self.text()]) {
            Err(why) if why.contains("busy") => false,
            done => done.map(|()| true).unwrap(),
        });
    }

    /// Opens its loop device.
    pub(crate) fn device(&self) -> fs::File {
        let table = fs::read_to_string("/proc/thread-self/mounts").unwrap();
        let line = table.lines().find(|line| line.contains(self.text())).unwrap();
        fs::File::open(line.split(' ').next().unwrap()).unwrap()
    }

    pub(crate) fn open(&self) -> Quotas {
        Quotas::open(&self.path, &self.path.join("quotas")).unwrap()
    }

    /// Makes a directory for an ordinary user.
    pub(crate) fn directory(&self, name: &str) -> PathBuf {
        let path = self.path.join(name);
        fs::create_dir(&path).unwrap();
        chown(&path, Some(USER), Some(USER)).unwrap();
        path
    }
}

/// Waits for what the kernel does in the background.
#[track_caller]
pub(crate) fn until(what: &str, mut is_met: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !is_met() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Writes a file as an ordinary user.
pub(crate) fn write(file: &Path, mebibytes: u64) -> Result<(), String> {
    let size = format!("count={}", mebibytes * 16);
    as_user("dd", &["if=/dev/zero", &format!("of={}", file.display()), "bs=64k", &size])
}

/// Writes a file in vain.
#[track_caller]
pub(crate) fn write_too_much(file: &Path, mebibytes: u64) {
    let error = write(file, mebibytes).expect_err("there should be a limit");
    assert!(is_full(&error), "{error}");
}

pub(crate) fn is_full(error: &str) -> bool {
    error.contains("quota exceeded") || error.contains("No space left")
}

pub(crate) fn as_user(program: &str, arguments: &[&str]) -> Result<(), String> {
    finish(Command::new(program).args(arguments).uid(USER).gid(USER))
}

#[track_caller]
pub(crate) fn run(program: &str, arguments: &[&str]) {
    try_run(program, arguments).unwrap();
}

pub(crate) fn try_run(program: &str, arguments: &[&str]) -> Result<(), String> {
    finish(Command::new(program).args(arguments))
}

/// Runs a program; an error is what it said.
fn finish(command: &mut Command) -> Result<(), String> {
    // Where people who are not root do not look.
    let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default());
    let output = command.env("PATH", path).env("LC_ALL", "C").output();
    let output = output.map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    let said = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(said.trim().replace('\n', "; ")) }
}

/// As `btrfs quota enable --simple` does, which older programs do not know.
#[allow(unsafe_code, reason = "no crate wraps this ioctl")]
fn enable_simple_quotas(path: &Path) -> nix::Result<()> {
    /// `struct btrfs_ioctl_quota_ctl_args`
    #[repr(C)]
    struct Arguments {
        command: u64,
        status: u64,
    }
    nix::ioctl_readwrite!(control, 0x94, 40, Arguments);
    let dir = fs::File::open(path).unwrap();
    // SAFETY: the structure is that of the request.
    unsafe { control(std::os::fd::AsRawFd::as_raw_fd(&dir), &mut Arguments { command: 4, status: 0 }) }
        .map(drop)
}
