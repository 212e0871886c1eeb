//! Tests with real download processes: this test program, started again. Their servers are the tests' own, on loopback.

mod archives;
mod get;
mod kill;
mod network;
mod refusals;
mod rights;

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;

use super::process::{self, ARGUMENT};
use super::start::Program;
use super::{DownloadOptions, Downloads, Setup, USER, Wanted};
use crate::net::Proxies;
use crate::tests::chain;
use crate::{Digest, Error};

/// Who gets the files.
const OWNER: (u32, u32) = (1234, 5678);

/// A download process is this test.
#[test]
fn a_download_process() {
    if std::env::args().any(|argument| argument == ARGUMENT) {
        std::process::exit(process::main());
    }
}

/// A cache, and directories of tasks.
struct Place {
    dir: TempDir,
    cache: PathBuf,
    options: DownloadOptions,
    boot: String,
    /// Only download processes of this place have it in their command lines.
    mark: String,
    environment: Vec<(OsString, OsString)>,
    proxies: Proxies,
    user: Option<u32>,
    /// What a shell does instead of this test.
    script: Option<&'static str>,
}

impl Place {
    fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("proffer-downloads-").tempdir().expect("a directory");
        let mark = dir.path().file_name().expect("a name").to_string_lossy().into_owned();
        let options = DownloadOptions {
            loopback: true,
            silence: Duration::from_secs(10),
            reserve_bytes: 0,
            ..DownloadOptions::default()
        };
        let user = rustix::process::geteuid().is_root().then_some(USER);
        Self {
            cache: dir.path().join("cache"),
            dir,
            options,
            boot: "this".to_owned(),
            mark,
            environment: Vec::new(),
            proxies: Proxies::default(),
            user,
            script: None,
        }
    }

    fn try_open(&self) -> Result<Downloads, Error> {
        let test = ["--exact", "downloads::tests::a_download_process", "--nocapture"];
        let (path, arguments) = match self.script {
            None => (std::env::current_exe().expect("a path"), test.to_vec()),
            Some(script) => ("/bin/sh".into(), vec!["-c", script]),
        };
        let program = Program {
            path,
            arguments: arguments.into_iter().chain([self.mark.as_str()]).map(OsString::from).collect(),
            environment: self.environment.clone(),
            user: self.user,
            patience: self.options.silence * 10,
        };
        let (pause, patience) = (Duration::from_millis(1), Duration::from_secs(10));
        let setup =
            Setup { proxies: self.proxies.clone(), program, pause, boot: self.boot.clone(), patience };
        Downloads::open_with(&self.cache, self.options.clone(), setup)
    }

    fn open(&self) -> Downloads {
        self.try_open().expect("a cache")
    }

    /// A new directory for a task.
    fn task(&self, name: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        fs::create_dir(&path).expect("a new directory");
        path
    }

    /// Processes of this place.
    fn processes(&self) -> Vec<PathBuf> {
        let all = fs::read_dir("/proc").expect("proc").map(|entry| entry.expect("proc").path());
        let is_ours = |path: &PathBuf| {
            let line = fs::read(path.join("cmdline")).unwrap_or_default();
            String::from_utf8_lossy(&line).split('\0').any(|argument| argument == self.mark)
        };
        all.filter(is_ours).collect()
    }
}

/// Who owns the files of tasks in a test: without root, only oneself.
fn owner() -> (u32, u32) {
    match rustix::process::geteuid() {
        user if user.is_root() => OWNER,
        user => (user.as_raw(), rustix::process::getegid().as_raw()),
    }
}

fn file(url: &str, content: &[u8]) -> Wanted {
    let sha256 = Some(Digest::of(content).bytes());
    Wanted { url: url.to_owned(), sha256, path: String::new(), unpack: false, executable: false }
}

fn archive(url: &str, content: &[u8]) -> Wanted {
    Wanted { unpack: true, ..file(url, content) }
}

/// Gets files into a new directory, and lists that: name, mode and content, or where a link leads.
async fn get(
    place: &Place,
    downloads: &Downloads,
    task: &str,
    wanted: &[Wanted],
) -> Result<Vec<String>, String> {
    get_within(None, place, downloads, task, wanted).await
}

async fn get_within(
    limit: Option<u64>,
    place: &Place,
    downloads: &Downloads,
    task: &str,
    wanted: &[Wanted],
) -> Result<Vec<String>, String> {
    let into = place.task(task);
    let got = downloads.get(wanted, &into, owner(), limit, |_| ()).await;
    let list = list(&into);
    match got {
        Ok(()) => Ok(list),
        Err(error) => {
            assert_eq!(list, [""; 0], "something is left after: {error}");
            Err(chain(&error))
        }
    }
}

fn list(directory: &std::path::Path) -> Vec<String> {
    let mut lines = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let entry = entry.expect("an entry");
        let metadata = entry.metadata().expect("an entry");
        assert_eq!((metadata.uid(), metadata.gid()), owner(), "{:?}", entry.path());
        let (name, mode) = (entry.file_name().to_string_lossy().into_owned(), metadata.mode() & 0o7777);
        if metadata.is_dir() {
            lines.push(format!("{name}/ {mode:o}"));
            lines.extend(list(&entry.path()).into_iter().map(|line| format!("{name}/{line}")));
        } else if metadata.is_symlink() {
            lines.push(format!("{name} -> {}", fs::read_link(entry.path()).expect("a link").display()));
        } else {
            let content = fs::read(entry.path()).expect("a file");
            let content = if content.len() > 40 {
                format!("{}", Digest::of(&content))
            } else {
                String::from_utf8_lossy(&content).into_owned()
            };
            lines.push(format!("{name} {mode:o} {content}"));
        }
    }
    lines.sort();
    lines
}
