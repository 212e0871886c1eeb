//! A private file system for unpacking, so that an archive that escapes its target is detected and cannot reach the host.
//!
//! It is a tmpfs that is not mounted anywhere. Only the unpacking threads have it as their root directory, since libFuzzer
//! needs the host's to store inputs.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::FileType;
use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags};
use rustix::thread::UnshareFlags;

/// The target directory. It does not exist when [`run`] starts its work.
pub(crate) const ROOT: &str = "/jobs/a";
/// A second directory that the work may create. Its name is as long, so that paths in both reach their limit together.
pub(crate) const OTHER: &str = "/jobs/z";
/// Files that must not change, where an absolute link or a link to `..` would lead.
const CANARIES: [&str; 4] = ["/file", "/outside/file", "/jobs/file", "/jobs/other/file"];
/// Longer files are sparse, and only their length is compared.
const CONTENT_BYTES_MAX: u64 = 128 << 10;

static JAIL: OnceLock<(OwnedFd, Listing)> = OnceLock::new();
static PANICKED: AtomicBool = AtomicBool::new(false);

/// Files by their path under the listed directory.
pub(crate) type Listing = BTreeMap<PathBuf, Listed>;

/// What is compared of a file.
#[derive(Debug, PartialEq)]
pub(crate) struct Listed {
    mode: u32,
    pub(crate) owner: (u32, u32),
    pub(crate) device: u64,
    /// Names of extended attributes.
    pub(crate) attributes: Vec<String>,
    modified: (i64, i64),
    bytes: u64,
    /// The data, or a symbolic link's target.
    content: Vec<u8>,
}

impl Listed {
    /// The type of the file.
    pub(crate) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }
}

/// Creates the jail. Needs root, as unpacking does.
pub(crate) fn prepare() {
    // libFuzzer's hook aborts on the panicking thread, which would store the failing input inside the jail.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        PANICKED.store(true, Ordering::Relaxed);
    }));
    let tmpfs = mount::fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC).expect("this target needs root");
    mount::fsconfig_set_string(&tmpfs, "size", "64m").expect("tmpfs has this option");
    mount::fsconfig_create(&tmpfs).expect("create a tmpfs");
    let root = mount::fsmount(&tmpfs, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::MOUNT_ATTR_NODEV);
    let root = root.expect("open the tmpfs");
    let untouched = inside(&root, || {
        for canary in CANARIES.map(Path::new) {
            fs::create_dir_all(canary.parent().expect("it is absolute")).expect("the jail is writable");
            fs::write(canary, "untouched").expect("the jail is writable");
        }
        outside()
    });
    JAIL.get_or_init(|| (root, untouched));
}

/// Runs `work` in the jail, and then removes [`ROOT`] and [`OTHER`].
///
/// # Panics
/// If anything else has changed, or any thread has panicked.
pub(crate) fn run(work: impl FnOnce() + Send) {
    let (root, untouched) = JAIL.get().expect("the jail was prepared");
    inside(root, || {
        work();
        for canary in CANARIES {
            assert_eq!(fs::metadata(canary).expect(canary).nlink(), 1, "{canary} got a hard link");
        }
        for directory in [ROOT, OTHER].into_iter().filter(|path| Path::new(path).exists()) {
            fs::remove_dir_all(directory).expect("root can remove anything");
        }
        assert_eq!(&outside(), untouched, "the archive escaped its target");
    });
    assert!(!PANICKED.load(Ordering::Relaxed), "a thread of the reader panicked");
}

#[allow(unsafe_code, reason = "unshare")]
fn inside<T: Send>(root: &OwnedFd, work: impl FnOnce() -> T + Send) -> T {
    let jailed = || {
        // SAFETY: only unsharing the descriptor table is unsafe. This unshares the root and working directories.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::FS) }.expect("unshare the root directory");
        rustix::process::fchdir(root).and_then(|()| rustix::process::chroot(".")).expect("enter the jail");
        work()
    };
    std::thread::scope(|scope| scope.spawn(jailed).join()).expect("the work in the jail failed")
}

fn outside() -> Listing {
    let mut files = listing("/");
    // Creating the target changes this time.
    files.get_mut(Path::new("jobs")).expect("the target's parent exists").modified = (0, 0);
    files
}

/// Lists a directory recursively, without following links. Paths that are too long for a system call are left out.
pub(crate) fn listing(directory: &str) -> Listing {
    let (mut files, mut pending) = (Listing::new(), vec![PathBuf::from(directory)]);
    while let Some(path) = pending.pop() {
        let Ok(stat) = fs::symlink_metadata(&path) else { continue };
        let mut content = Vec::new();
        if stat.is_dir() {
            pending
                .extend(fs::read_dir(&path).expect("it exists").map(|entry| entry.expect("a name").path()));
        } else if stat.is_symlink() {
            content = fs::read_link(&path).expect("it exists").into_os_string().into_encoded_bytes();
        } else if stat.is_file() && stat.len() <= CONTENT_BYTES_MAX {
            content = fs::read(&path).expect("it exists");
        }
        let mut names = [0; 4096];
        let length = rustix::fs::llistxattr(&path, &mut names).expect("the names fit");
        let mut attributes = Vec::from_iter(
            String::from_utf8_lossy(&names[..length]).split_terminator('\0').map(str::to_owned),
        );
        // SELinux labels every new file.
        attributes.retain(|name| name != "security.selinux");
        attributes.sort();
        let listed = Listed {
            mode: stat.mode(),
            owner: (stat.uid(), stat.gid()),
            device: stat.rdev(),
            attributes,
            modified: (stat.mtime(), stat.mtime_nsec()),
            bytes: stat.len(),
            content,
        };
        files.insert(path.strip_prefix(directory).expect("it is under the directory").to_owned(), listed);
    }
    files
}
