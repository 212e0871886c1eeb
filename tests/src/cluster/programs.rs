//! Where the programs under test are.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// Where tasks see nothing of the host, and a repository may lie all the same.
const OUT_OF_SIGHT: [&str; 6] = ["/home", "/root", "/run", "/tmp", "/var/tmp", "/mnt"];
/// Where they see what there is.
const IN_SIGHT: &str = "/opt";

/// A program that was built beside this test, or the one in the directory `PROFFER_BASELINE`.
///
/// # Panics
/// If it is not there, saying what to build.
pub fn program(name: &str) -> PathBuf {
    let own = std::env::current_exe().expect("the test's own file");
    let dir = own.parent().expect("a directory");
    // Cargo keeps a test in `build/PACKAGE/HASH/out`, below the programs.
    let dir = dir.ancestors().nth(3).filter(|it| it.ends_with("build")).and_then(Path::parent).unwrap_or(dir);
    let path = std::env::var_os("PROFFER_BASELINE")
        .map_or_else(|| dir.join(name), |other| Path::new(&other).join(name));
    assert!(path.is_file(), "{} is not there: run `cargo build` in the repository first", path.display());
    path
}

/// Copies a program that is to be executed. Another process does it: while this one had the copy open for writing, a
/// child that another test starts could inherit that, and the kernel executes no file that is open for writing.
///
/// # Panics
/// If it cannot be copied.
pub fn copy_program(from: impl AsRef<Path>, to: impl AsRef<Path>) {
    let copied = std::process::Command::new("cp").arg(from.as_ref()).arg(to.as_ref()).status();
    assert!(copied.expect("cp starts").success(), "copied");
}

/// Lets this process, and the programs that it starts, open as many files as they may.
///
/// # Errors
/// The kernel refuses it.
pub fn open_many_files() -> std::io::Result<()> {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let most = rustix::process::Rlimit { current: limit.maximum, ..limit };
    Ok(rustix::process::setrlimit(rustix::process::Resource::Nofile, most)?)
}

/// A program that was built beside this test, at a place that tasks see; a copy is removed with this.
#[derive(Debug)]
pub struct Visible {
    path: PathBuf,
    _copy: Option<TempDir>,
}

impl Visible {
    /// The program.
    ///
    /// # Panics
    /// If it is not there or cannot be copied.
    pub fn program(name: &str) -> Self {
        Self::file(program(name))
    }

    /// Any executable file.
    ///
    /// # Panics
    /// If it cannot be copied.
    pub fn file(path: PathBuf) -> Self {
        if !OUT_OF_SIGHT.iter().any(|place| path.starts_with(place)) {
            return Visible { path, _copy: None };
        }
        let dir = tempfile::Builder::new().prefix("proffer-test").tempdir_in(IN_SIGHT).expect("a directory");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).expect("open to all");
        let copy = dir.path().join(path.file_name().expect("a file"));
        copy_program(&path, &copy);
        Visible { path: copy, _copy: Some(dir) }
    }

    /// Its path, as a command has it.
    pub fn path(&self) -> &str {
        self.path.to_str().expect("a path in UTF-8")
    }
}
