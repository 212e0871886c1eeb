//! What is mounted below the directory of a volume, which a task gets together with it.

use std::fs;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use proffer_launcher::host_mounts::unescape;

/// Checks that all mounts below `volume` can be given to a task. With `needs_nosuid` they must be mounted so.
pub(super) fn check(volume: &OwnedFd, needs_nosuid: bool) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("cannot list the mounts below it: {error}");
    let dir = fs::read_link(format!("/proc/self/fd/{}", volume.as_raw_fd())).map_err(failed)?;
    check_table(&fs::read("/proc/self/mountinfo").map_err(failed)?, &dir, needs_nosuid)
}

fn check_table(mountinfo: &[u8], dir: &Path, needs_nosuid: bool) -> Result<(), String> {
    for line in mountinfo.split(|byte| *byte == b'\n') {
        let fields: Vec<&[u8]> =
            line.split(|byte| *byte == b' ').take_while(|field| *field != b"-").collect();
        let [_, _, _, _, point, options, tags @ ..] = &fields[..] else { continue };
        let point = unescape(point);
        if point == dir || !point.starts_with(dir) {
            continue;
        }
        let point = point.display();
        // The kernel would leave it out, and the task would write underneath it.
        if tags.iter().any(|tag| *tag == b"unbindable") {
            return Err(format!("the mount at {point} is unbindable; run `mount --make-private {point}`"));
        }
        if needs_nosuid && !options.split(|byte| *byte == b',').any(|option| option == b"nosuid") {
            return Err(format!(
                "cannot be writable: other users of the node could run set-user-ID files that a task leaves in \
                 {point}; run `mount -o remount,nosuid {point}`"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unbindable_and_suid_submounts_are_refused() {
        let table = b"1 0 8:1 / / rw - ext4 /dev/a rw\n\
            2 1 8:2 / /v/a\\040b/disk rw,relatime shared:2 - ext4 /dev/b rw,nosuid\n\
            3 1 8:3 / /v/c/disk rw,nosuid unbindable - ext4 /dev/c rw\n\
            4 1 8:4 / /v/d/disk rw,nosuid - ext4 /dev/d rw\n";
        let checked = |dir: &str, needs_nosuid| check_table(table, Path::new(dir), needs_nosuid);
        assert_eq!(
            (checked("/v/a b", false), checked("/v/d", true), checked("/v/a", true)),
            (Ok(()), Ok(()), Ok(()))
        );
        assert!(checked("/v/a b", true).expect_err("suid").contains("remount,nosuid /v/a b/disk"));
        assert!(checked("/v/c", false).expect_err("unbindable").contains("--make-private /v/c/disk"));
    }
}
