//! What a simulated machine has besides its daemons: a disk, a wall clock and a boot id.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::disk::Disk;
use super::{Result, run_tool};
use crate::cluster::{Daemon, audit};

/// Covers the boot id in a new mount namespace, and keeps that until standard input is closed.
const BOOT: &str = r#"mount --bind "$1" /proc/sys/kernel/random/boot_id && echo && read -r _"#;

pub(super) struct Host {
    pub(super) disk: Disk,
    /// The start of the paths of its files.
    files: PathBuf,
    library: PathBuf,
    /// The offset of its wall clock, which its daemons have mapped.
    clock: File,
    boots: u64,
    /// The mount namespace that has the current boot id.
    namespace: Option<File>,
}

/// Compiles the library that shifts a daemon's clock.
pub(super) fn clock_library(dir: &Path) -> Result<PathBuf> {
    let (source, library) = (dir.join("clock.c"), dir.join("clock.so"));
    fs::write(&source, include_str!("clock.c"))?;
    run_tool(
        Command::new("cc")
            .args(["-std=gnu23", "-shared", "-fPIC", "-O2", "-o"])
            .args([&library, &source])
            .arg("-ldl"),
    )?;
    Ok(library)
}

impl Host {
    /// Mounts a disk on the daemon's directory. The files are kept beside `library`.
    pub(super) fn new(daemon: &mut Daemon, size_mib: u32, library: &Path) -> Result<Self> {
        let files = library.with_file_name(daemon.name.replace(' ', "-"));
        let clock = File::create_new(files.with_extension("clock"))?;
        let disk = Disk::create(files.with_extension("img"), &daemon.dir, size_mib)?;
        let host = Self { disk, files, library: library.into(), clock, boots: 0, namespace: None };
        host.set_clock(0)?;
        host.share_clock(daemon);
        Ok(host)
    }

    /// Gives a daemon this machine's clock from its next start on.
    pub(super) fn share_clock(&self, daemon: &mut Daemon) {
        daemon.wrapper = self.with_clock();
    }

    /// The last part of a wrapper: the library removes its variables from the first process that loads it.
    fn with_clock(&self) -> Vec<String> {
        let clock = format!("PROFFER_CHAOS_CLOCK={}", self.files.with_extension("clock").display());
        vec!["env".into(), format!("LD_PRELOAD={}", self.library.display()), clock]
    }

    pub(super) fn set_clock(&self, offset_s: i64) -> Result<()> {
        Ok(self.clock.write_all_at(&offset_s.to_ne_bytes(), 0)?)
    }

    /// Whether a daemon runs, and has this machine's clock.
    pub(super) fn is_read_by(&self, daemon: &Daemon) -> bool {
        let maps = || fs::read_to_string(format!("/proc/{}/maps", daemon.pid())).unwrap_or_default();
        daemon.is_running() && maps().contains(&*self.files.with_extension("clock").to_string_lossy())
    }

    /// Gives a stopped agent a new boot id, and an empty runtime directory.
    pub(super) fn boot(&mut self, agent: &mut Daemon) -> Result<()> {
        let runtime = agent.dir.with_file_name("run");
        if runtime.exists() {
            fs::remove_dir_all(runtime)?;
        }
        self.boots += 1;
        let id = self.files.with_extension(format!("boot-{}", self.boots));
        fs::write(&id, format!("00000000-0000-4000-8000-{:012}\n", self.boots))?;
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "slave", "sh", "-c", BOOT, "sh"]).arg(id);
        let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let ready = BufReader::new(holder.stdout.take().expect("it is piped")).read_line(&mut String::new());
        let namespace = File::open(format!("/proc/{}/ns/mnt", holder.id()));
        holder.wait()?;
        if ready? == 0 {
            return Err(format!("cannot change the boot id of {}", agent.name).into());
        }
        let namespace = self.namespace.insert(namespace?).as_raw_fd();
        let enter =
            ["nsenter".into(), format!("--mount=/proc/{}/fd/{namespace}", std::process::id()), "--".into()];
        agent.wrapper = enter.into_iter().chain(self.with_clock()).collect();
        Ok(())
    }
}

/// The processes on an agent's machine that have not exited: the agent, its helpers and its tasks.
pub(super) fn processes(agent: &Daemon) -> Vec<audit::RawPid> {
    // With the final slash, `agent-1` does not match `agent-10`.
    let all = audit::processes(&agent.dir.with_file_name("")).into_iter().chain(audit::contained(&agent.dir));
    all.filter(|pid| audit::stat(*pid).is_some_and(|stat| stat.state != 'Z')).collect()
}
