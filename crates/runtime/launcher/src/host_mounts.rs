//! The host's mounts, and the removal of their copies from templates.
//!
//! A copy keeps its file system in use. Mount propagation cannot remove it, because it would also bring in new mounts, writable.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::{Mode, OFlags, StatVfsMountFlags, openat, statvfs};

/// A line of mountinfo.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostMount {
    pub point: PathBuf,
    /// `major:minor`, which identifies a file system for as long as any mount of it exists.
    pub device: String,
    kind: String,
}

/// The mounts of this thread's namespace; none if they cannot be read.
pub fn list() -> Vec<HostMount> {
    parse(&fs::read("/proc/thread-self/mountinfo").unwrap_or_default())
}

fn parse(table: &[u8]) -> Vec<HostMount> {
    let text = |field: &[u8]| String::from_utf8_lossy(field).into_owned();
    let mount = |line: &[u8]| {
        let mut fields = line.split(|byte| *byte == b' ');
        let (device, point) = (text(fields.nth(2)?), unescape(fields.nth(1)?));
        Some(HostMount { point, device, kind: text(fields.skip_while(|field| *field != b"-").nth(1)?) })
    };
    table.split(|byte| *byte == b'\n').filter_map(mount).collect()
}

/// The mounts whose changes outdate a template. Automounts are left out: they expire on the host while tasks need them.
pub(crate) fn watched(mounts: &[HostMount]) -> impl Iterator<Item = &HostMount> {
    let automatic = Vec::from_iter(mounts.iter().filter(|it| it.kind == "autofs"));
    mounts.iter().filter(move |it| {
        it.point.parent().is_some() && !automatic.iter().any(|above| it.point.starts_with(&above.point))
    })
}

/// Also leaves out a template's own mounts, which are all tmpfs.
fn removable(mounts: &[HostMount]) -> impl Iterator<Item = &HostMount> {
    watched(mounts).filter(|it| it.kind != "tmpfs")
}

/// Must be called only in a template.
pub(crate) fn detach<'a>(mounts: impl Iterator<Item = &'a HostMount>) {
    let mut points = Vec::from_iter(mounts.map(|mount| &mount.point));
    // The outermost first, so that no path leads through a file system whose server is down.
    points.sort();
    for point in points {
        let _ = umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
    }
}

/// Removes the file systems that `host` lacks from the templates of a process, and covers their mount points. Blocks while
/// they are written back.
pub fn release_unmounted(pid: i32, host: &[HostMount]) -> io::Result<()> {
    let is_namespace =
        |fd: &PathBuf| fs::read_link(fd).is_ok_and(|link| link.to_string_lossy().starts_with("mnt:["));
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten().map(|entry| entry.path());
    descriptors.filter(is_namespace).try_for_each(|namespace| {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, || release_in(&namespace, host))?;
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })
}

/// Leaves the calling thread in that namespace.
fn release_in(namespace: &Path, host: &[HostMount]) -> io::Result<()> {
    let (own, namespace) = (File::open("/proc/thread-self")?, File::open(namespace)?);
    unshare(CloneFlags::CLONE_FS)?;
    setns(namespace, CloneFlags::CLONE_NEWNS)?;
    let is_template = statvfs("/")?.f_flag.contains(StatVfsMountFlags::RDONLY)
        && Path::new(crate::SANDBOX_PATH).is_dir()
        && !Path::new("/proc/1").exists();
    if !is_template || host.is_empty() {
        return Ok(());
    }
    let mut table = Vec::new();
    File::from(openat(own, c"mountinfo", OFlags::CLOEXEC, Mode::empty())?).read_to_end(&mut table)?;
    let mounts = parse(&table);
    let gone =
        Vec::from_iter(removable(&mounts).filter(|it| host.iter().all(|kept| kept.device != it.device)));
    detach(gone.iter().copied());
    for mount in gone {
        // What was underneath has not been searched for sockets or hidden directories.
        let _ = rustix::mount::mount_bind(c"/run", &mount.point);
    }
    Ok(())
}

/// Decodes the octal escapes of /proc/self/mountinfo, such as `\040`.
pub fn unescape(mut field: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(field.len());
    loop {
        field = match field {
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', rest @ ..] => {
                bytes.push(((a - b'0') << 6) | ((b - b'0') << 3) | (c - b'0'));
                rest
            }
            [byte, rest @ ..] => {
                bytes.push(*byte);
                rest
            }
            [] => return OsString::from_vec(bytes).into(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn automounts_and_memory_are_not_removable() {
        let mounts = parse(
            b"1 0 8:1 / / rw - ext4 /dev/a rw\n\
            2 1 8:2 / /a\\040b rw shared:2 master:1 - zfs tank rw\n\
            3 1 0:3 / /net rw - autofs map rw\n\
            4 3 0:4 / /net/data rw - nfs4 server:/ rw\n\
            5 1 0:5 / /home rw - tmpfs tmpfs rw\n",
        );
        let expected = HostMount { point: "/a b".into(), device: "8:2".into(), kind: "zfs".into() };
        assert_eq!(Vec::from_iter(removable(&mounts)), [&expected]);
    }

    #[test]
    fn a_tmpfs_outdates_templates_only_where_tasks_see_it() {
        let mounts = parse(
            b"2 1 0:2 / /srv/cache rw - tmpfs tmpfs rw\n\
            3 1 0:3 / /run/user/1000 rw - tmpfs tmpfs rw\n\
            4 1 0:4 / /var/lib/docker/containers/a/shm rw - tmpfs shm rw\n",
        );
        assert_eq!(crate::shown_mounts(&mounts, &[]), [&mounts[0]]);
    }
}
