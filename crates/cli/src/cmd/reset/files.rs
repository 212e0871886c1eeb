//! The files that `reset` deletes.
//!
//! A directory may be mistyped or shared with other data. So it counts as a daemon's only if it has a file that nothing
//! else writes, and only names that the daemon uses are deleted in it. Those files come last in each list, so that an
//! interrupted reset can be repeated.

use std::ffi::OsString;
use std::fs;
use std::io::{ErrorKind, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use crate::fail::{Code, Failure};
use crate::node::failed;

const MASTER_STATE: [&str; 6] = ["after-recovery", "snapshot", "log", "identity.tmp", "identity", "lock"];
const MASTER_KEYS: [&str; 6] =
    ["recovery-key-shown", "required", "required.new", "keyring.new", "unused.json", "keyring.json"];
const AGENT_RECORDS: [&str; 7] =
    ["ordinary", "masters", "masters.tmp", "lost", "reserve", "identity.tmp", "identity"];
/// Directories with one entry per launch.
const LAUNCHES: [&str; 5] = ["sandboxes", "logs", "groups", "files", "layers"];
/// They are not tied to a cluster, and the next agent prunes them.
const CACHES: [&str; 2] = ["images", "downloads"];
const AUDIT_LOG: &str = "audit.jsonl";

fn has_magic(path: &Path, magic: &[u8; 4]) -> bool {
    let mut first = [0; 4];
    path.is_file()
        && fs::File::open(path).and_then(|mut file| file.read_exact(&mut first)).is_ok()
        && first == *magic
}

fn existing(dir: &Path, names: &[&str]) -> Vec<PathBuf> {
    names.iter().map(|name| dir.join(name)).filter(|path| path.symlink_metadata().is_ok()).collect()
}

fn entries(dir: &Path, wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_str().is_some_and(&wanted))
        .map(|entry| entry.path())
        .collect()
}

/// Launches and log segments are named by 16 hexadecimal digits.
fn is_numbered(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or_default();
    stem.len() == 16 && stem.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn has_run_master(data_dir: &Path) -> bool {
    has_magic(&data_dir.join("identity"), b"PRID")
        || data_dir.join("lock").is_file() && data_dir.join("log/settled").is_file()
}

pub(super) fn has_run_agent(work_dir: &Path) -> bool {
    has_magic(&work_dir.join("identity"), b"PRai")
        || work_dir.join("lock").is_file() && work_dir.join("checkpoint/settled").is_file()
}

pub(super) fn of_master(data_dir: &Path, keys_dir: &Path) -> Vec<PathBuf> {
    let mut paths = entries(keys_dir, |name| name.starts_with("keyring.replaced-"));
    paths.extend(existing(keys_dir, &MASTER_KEYS));
    if has_run_master(data_dir) {
        paths.extend(entries(data_dir, |name| name.starts_with("before-recovery")));
        paths.extend(existing(data_dir, &MASTER_STATE));
    }
    paths
}

/// The agent's identity and checkpoint.
pub(super) fn records_of_agent(work_dir: &Path) -> Vec<PathBuf> {
    if !has_run_agent(work_dir) {
        return Vec::new();
    }
    [entries(&work_dir.join("checkpoint"), is_numbered), existing(work_dir, &AGENT_RECORDS)].concat()
}

pub(super) fn of_agent(work_dir: &Path) -> Vec<PathBuf> {
    let mut paths = existing(work_dir, &["keys.new", "keys"]);
    paths.retain(|dir| !existing(dir, &["node.key", "authorities.pem"]).is_empty());
    if has_run_agent(work_dir) {
        paths.extend(LAUNCHES.iter().flat_map(|dir| entries(&work_dir.join(dir), is_numbered)));
        paths.extend(records_of_agent(work_dir));
        paths.extend(existing(work_dir, &["checkpoint/settled", "lock"]));
    }
    paths
}

/// The directory of an agent's persistent volumes, if it has any. Only `volume destroy` deletes them.
pub(in crate::cmd) fn volumes(work_dir: &Path) -> Option<PathBuf> {
    Some(work_dir.join("volumes")).filter(|dir| !entries(dir, |name| !name.starts_with('.')).is_empty())
}

/// Removes the agent's directories that are empty. Returns its caches and volumes.
pub(super) fn tidy_work_dir(work_dir: &Path) -> Vec<PathBuf> {
    for dir in LAUNCHES.iter().chain(&["checkpoint"]) {
        let _ = fs::remove_dir(work_dir.join(dir));
    }
    existing(work_dir, &CACHES).into_iter().chain(volumes(work_dir)).collect()
}

/// Moves the audit log into a subdirectory: it is evidence, and the next master starts its own.
pub(super) fn archive_audit_log(data_dir: &Path) -> Result<Option<PathBuf>, Failure> {
    let logs = entries(data_dir, |name| name.starts_with(AUDIT_LOG));
    if logs.is_empty() || !has_run_master(data_dir) {
        return Ok(None);
    }
    let mut names = (1..u32::MAX).map(|n| data_dir.join(format!("audit-before-reset-{n}")));
    let archive = names.find(|name| !name.exists()).expect("fewer resets than numbers");
    fs::create_dir(&archive).map_err(|error| failed("create", &archive, &error))?;
    for log in logs {
        let to = archive.join(log.file_name().unwrap_or_default());
        fs::rename(&log, to).map_err(|error| failed("move", &log, &error))?;
    }
    Ok(Some(archive))
}

/// What is mounted there, such as a task's volume, is not proffer's.
pub(super) fn refuse_mounts(paths: &[PathBuf]) -> Result<(), Failure> {
    let table = Path::new("/proc/self/mountinfo");
    let mountinfo = fs::read(table).map_err(|error| failed("read", table, &error))?;
    let Some(point) = first_mount(&mount_points(&mountinfo), paths) else {
        return Ok(());
    };
    let what = format!("a file system is mounted at {}, which would be deleted", point.display());
    Err(Failure::new(Code::Conflict, what).next("unmount it, and run `proffer reset` again"))
}

/// The fifth field of each line, in which the kernel writes some bytes as a backslash and three octal digits.
fn mount_points(mountinfo: &[u8]) -> Vec<PathBuf> {
    let unescape = |field: &[u8]| {
        let mut parts = field.split(|byte| *byte == b'\\');
        let mut path = parts.next().unwrap_or_default().to_vec();
        for part in parts {
            let (digits, rest) = part.split_at_checked(3)?;
            path.push(u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok()?);
            path.extend(rest);
        }
        Some(PathBuf::from(OsString::from_vec(path)))
    };
    let lines = mountinfo.split(|byte| *byte == b'\n');
    lines.filter_map(|line| unescape(line.split(|byte| *byte == b' ').nth(4)?)).collect()
}

fn first_mount(points: &[PathBuf], paths: &[PathBuf]) -> Option<PathBuf> {
    // The last component is not resolved, because a symbolic link is removed and not followed.
    let resolve = |path: &PathBuf| Some(fs::canonicalize(path.parent()?).ok()?.join(path.file_name()?));
    paths
        .iter()
        .filter_map(resolve)
        .find_map(|path| points.iter().find(|point| point.starts_with(&path)).cloned())
}

pub(super) fn remove(paths: &[PathBuf]) -> Result<(), Failure> {
    for path in paths {
        let is_dir = path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir());
        let removed = if is_dir { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        match removed {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed("remove", path, &error)),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(dir: &Path, files: &[&str]) {
        for file in files {
            let path = dir.join(file);
            fs::create_dir_all(path.parent().expect("a directory")).expect("created");
            fs::write(path, "some text").expect("written");
        }
    }

    #[test]
    fn a_directory_that_no_daemon_has_used_is_left_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        fill(dir.path(), &["identity", "lock", "log/syslog", "keys/id_rsa", "logs/0000000000000001"]);
        assert_eq!(of_master(dir.path(), dir.path()), [] as [PathBuf; 0]);
        assert_eq!(of_agent(dir.path()), [] as [PathBuf; 0]);
    }

    #[test]
    fn mount_points_are_unescaped() {
        assert_eq!(mount_points(b"50 23 8:1 /x /a\\040b/c rw - ext4 /dev/sda1 rw\n"), [Path::new("/a b/c")]);
    }

    #[test]
    fn other_files_in_a_work_directory_stay() {
        let dir = tempfile::tempdir().expect("a directory");
        let others = ["notes.txt", "logs/nginx.log", "files/report.pdf", "images/holiday.jpg", "volume/data"];
        let own =
            ["lock", "keys/node.key", "checkpoint/0000000000000001.log", "sandboxes/00000000000000a1/out"];
        fill(dir.path(), &[&others[..], &own].concat());
        fs::write(dir.path().join("identity"), "PRai").expect("written");
        let link = dir.path().join("sandboxes/00000000000000a1/link");
        std::os::unix::fs::symlink(dir.path().join("volume"), link).expect("a link");

        let paths = of_agent(dir.path());
        let volume = fs::canonicalize(dir.path()).expect("a path").join("sandboxes/00000000000000a1/data");
        assert_eq!(first_mount(&["/".into(), volume.clone()], &paths), Some(volume));
        assert_eq!(first_mount(&[dir.path().join("sandboxes")], &paths), None);
        remove(&paths).expect("removed");
        assert!(others.iter().all(|file| dir.path().join(file).exists()));
        assert!(!own.iter().chain(&["identity"]).any(|file| dir.path().join(file).exists()));
    }
}
