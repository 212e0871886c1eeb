//! Writing files that the kernel provides: those of cgroups, /proc and /sys.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

/// Writes `text` with one write(2) to a file that is there.
///
/// [`std::fs::write`] must not be used for these: it would create a missing file, for which the kernel's file systems report
/// a lack of permission, and hide that this kernel does not have the file.
pub fn write(path: impl AsRef<Path>, text: &str) -> io::Result<()> {
    File::options().write(true).open(path)?.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_file_is_missing_and_not_forbidden() {
        let missing = "/proc/self/proffer-no-such-file";
        assert_eq!(write(missing, "1").expect_err("not there").kind(), io::ErrorKind::NotFound);
        let dir = std::env::temp_dir().join(format!("proffer-no-such-file-{}", std::process::id()));
        assert!(write(&dir, "1").is_err() && !dir.exists(), "nothing is created");
    }
}
