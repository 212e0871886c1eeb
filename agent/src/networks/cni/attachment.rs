//! One namespace in a CNI network: its record, and the runs of its plugins. Everything here blocks.
//!
//! ```text
//! <work>/cni/ID/record    the configuration, written before ADD, and the result
//!               input     a plugin's standard input. Its lock lasts as long as the plugin, even if the agent is killed
//!               output    its standard output, and `errors`
//! <runtime>/cni/ID        the namespace, pinned by a bind mount
//! ```

use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use proffer_containerizer::{NamedAddress, chain, isolated_network};
use proffer_wal::{FsDisk, write_atomic};
use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::config::{self, Config};

/// How long a plugin may run.
const TIME_LIMIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(5);
/// What is read of a plugin's output.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

#[derive(Serialize, Deserialize)]
struct Record {
    config: Config,
    /// The launches that may share it.
    launches: Vec<u64>,
    result: Option<Value>,
}

pub(super) struct Attachment {
    /// `CNI_CONTAINERID`, which is never used again.
    pub(super) id: String,
    pub(super) dir: PathBuf,
    pub(super) namespace: PathBuf,
    pub(super) plugin_dir: PathBuf,
    /// Stops an `ADD` that nobody waits for any more.
    pub(super) is_released: AtomicBool,
}

impl Attachment {
    fn read(&self) -> io::Result<Option<Record>> {
        match fs::read(self.dir.join("record")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => Ok(Some(serde_json::from_slice(&text?)?)),
        }
    }

    fn write(&self, record: &Record) -> io::Result<()> {
        write_atomic(&FsDisk, &self.dir.join("record"), &serde_json::to_vec(record)?)
            .map_err(io::Error::other)
    }

    /// The launches that it was created for.
    pub(super) fn launches(&self) -> Vec<u64> {
        self.read().ok().flatten().map(|record| record.launches).unwrap_or_default()
    }

    fn is_pinned(&self) -> bool {
        nix::sys::statfs::statfs(&self.namespace)
            .is_ok_and(|found| found.filesystem_type() == nix::sys::statfs::NSFS_MAGIC)
    }

    /// Creates the namespace and runs `ADD`, unless an earlier run of the agent has. After a failure the caller must `delete`.
    pub(super) fn add(
        &self,
        config: impl FnOnce() -> io::Result<Config>,
        launches: Vec<u64>,
    ) -> io::Result<NamedAddress> {
        let result = match self.read()? {
            Some(Record { result: Some(result), .. }) if self.is_pinned() => result,
            // Plugins refuse a second ADD.
            Some(_) => return Err(io::Error::other("the agent was restarted while the plugins ran")),
            None => {
                let mut record = Record { config: config()?, launches, result: None };
                fs::create_dir_all(&self.dir)?;
                record.config.negotiate(|program, input| {
                    serde_json::from_slice(&self.run("VERSION", program, input).ok()?).ok()
                });
                self.write(&record)?;
                File::open(self.dir.parent().unwrap_or(&self.dir))?.sync_all()?;
                self.pin()?;
                let mut result = None;
                for (index, program) in record.config.programs().enumerate() {
                    let output = self.run("ADD", program, &record.config.input(index, result.as_ref()))?;
                    let invalid =
                        |error| io::Error::other(format!("plugin `{program}` printed no result: {error}"));
                    result = Some(serde_json::from_slice(&output).map_err(invalid)?);
                }
                record.result = result;
                self.write(&record)?;
                record.result.unwrap_or_default()
            }
        };
        let address = config::address(&result)
            .ok_or_else(|| io::Error::other("the plugins assigned no IPv4 address"))?;
        Ok(NamedAddress {
            address,
            namespace: Some(self.namespace.clone()),
            dns: Some(config::dns(&result).into()),
        })
    }

    fn pin(&self) -> io::Result<()> {
        let namespace = isolated_network().map_err(|error| io::Error::other(chain(&error)))?;
        fs::create_dir_all(self.namespace.parent().unwrap_or(&self.namespace))?;
        File::create(&self.namespace)?;
        let source = format!("/proc/self/fd/{}", namespace.as_raw_fd());
        Ok(mount(Some(source.as_str()), &self.namespace, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
    }

    /// Runs `DEL` with the recorded configuration, and removes everything once all plugins have succeeded.
    pub(super) fn delete(&self) -> io::Result<()> {
        if let Some(Record { config, result, .. }) = self.read()? {
            // One that keeps failing must not keep the others from freeing the address.
            let all = config.programs().enumerate().rev();
            let results: Vec<_> =
                all.map(|(index, it)| self.run("DEL", it, &config.input(index, result.as_ref()))).collect();
            results.into_iter().try_for_each(|result| result.map(drop))?;
        }
        let _ = umount2(&self.namespace, MntFlags::MNT_DETACH);
        for removed in [fs::remove_file(&self.namespace), fs::remove_dir_all(&self.dir)] {
            removed
                .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
        }
        Ok(())
    }

    /// Runs one plugin, and returns what it printed.
    fn run(&self, command: &str, program: &str, input: &[u8]) -> io::Result<Vec<u8>> {
        let failed = |why: String| io::Error::other(format!("{command} of plugin `{program}` {why}"));
        let mut file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.dir.join("input"))?;
        // An ADD of a killed agent that finished after this DEL would leak its address.
        let deadline = Instant::now() + TIME_LIMIT;
        while file.try_lock().is_err() && Instant::now() < deadline {
            std::thread::sleep(POLL);
        }
        file.set_len(0)?;
        file.write_all(input)?;
        file.rewind()?;
        let (output, errors, path) =
            (self.dir.join("output"), self.dir.join("errors"), self.plugin_dir.join(program));
        let mut child = Command::new(&path)
            .env_clear()
            .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .envs([("CNI_COMMAND", command), ("CNI_CONTAINERID", &self.id), ("CNI_IFNAME", "eth0")])
            .env("CNI_NETNS", if self.is_pinned() { &self.namespace } else { Path::new("") })
            .env("CNI_PATH", &self.plugin_dir)
            .stdin(file.try_clone()?)
            .stdout(File::create(&output)?)
            .stderr(File::create(&errors)?)
            .process_group(0)
            .spawn()
            .map_err(|error| {
                failed(format!(
                    "cannot start: {}: {error}; check the agent's --cni-plugin-dir",
                    path.display()
                ))
            })?;
        let deadline = Instant::now() + TIME_LIMIT;
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break Some(status);
            }
            if Instant::now() >= deadline || command == "ADD" && self.is_released.load(Ordering::Relaxed) {
                let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
                child.wait()?;
                break None;
            }
            std::thread::sleep(POLL);
        };
        // A daemon that the plugin has started may still have the file open.
        let _ = file.unlock();
        let read = |path: &Path| {
            let mut bytes = Vec::new();
            File::open(path)?.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).map(|_| bytes)
        };
        let status =
            status.ok_or_else(|| failed(format!("did not finish within {} s", TIME_LIMIT.as_secs())))?;
        let output = read(&output)?;
        if status.success() {
            return Ok(output);
        }
        let errors = String::from_utf8_lossy(&read(&errors)?).trim().to_owned();
        Err(failed(format!(
            "failed: {}",
            config::cause(&output).unwrap_or_else(|| format!("{status}: {errors}"))
        )))
    }
}
