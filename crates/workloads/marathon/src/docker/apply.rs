//! What the flags of `docker run` mean for a task.

use proffer_types::container::{Rlimit, Volume, VolumeSource};
use proffer_types::host_access::{HostAccess, parse_cap_add, parse_cap_drop, parse_device};
use proffer_types::record::{MountOptions, TaskSpec};
use proffer_types::{Ranges, legacy};

use super::{DockerOptions, Tmpfs, Ulimit};

impl DockerOptions {
    /// Applies them to a task that has its resources and arguments. They only fill in its fields, so the masters and the
    /// agent authorize them like those of any other task.
    ///
    /// # Errors
    /// The first parameter that the task cannot have.
    pub fn apply(mut self, task: &mut TaskSpec, privileged: bool) -> Result<(), String> {
        task.set_host_access(&self.host_access(privileged)?);
        let memory = task.resources.memory_bytes();
        // Tasks never swap, so they stay within every total that Docker accepts.
        if self.memory_swap_bytes.is_some_and(|total| total < memory) {
            return Err("memory-swap: includes the task's memory, but is less; raise it, or write -1".into());
        }
        if let Some(program) = self.entrypoint {
            task.container.no_entrypoint = true;
            if !program.is_empty() {
                task.argv.insert(0, program);
            }
        }
        task.env.extend(self.env);
        let is_reserved = |key: &str| key.starts_with("mesos.") || legacy::labels::is_reserved(key);
        task.labels.extend(self.labels.into_iter().filter(|(key, _)| !is_reserved(key)));
        if let Some(user) = self.user {
            task.user = user;
        }
        task.pids_max = self.pids_limit.unwrap_or(0).into();

        let TaskSpec { container, options, .. } = task;
        options.groups = self.groups;
        options.read_only_root = self.read_only;
        options.docker_defaults = self.docker_defaults;
        // Without Docker's defaults it holds anyway, also on older agents.
        options.no_new_privileges = self.docker_defaults && self.no_new_privileges;
        options.open_stdin = self.interactive && !self.tty;
        container.terminal |= self.tty;
        if let Some(owner) = &self.network_of {
            let name = proffer_types::discovery::names_of_path(owner.as_str()).pop();
            options.network_of = name.ok_or("network: that service has no DNS name")?;
        }
        if !self.docker_defaults && !self.file_modes.is_empty() {
            return Err("file-mode: needs docker-defaults; add that parameter".into());
        }
        for Tmpfs { path, mode, uid, gid, .. } in self.file_modes {
            match container.files.iter_mut().find(|file| file.path == path) {
                Some(file) => {
                    (file.mode, file.owner) =
                        (mode.unwrap_or(file.mode), Some((uid, gid)).filter(|it| *it != (0, 0)))
                }
                None => drop(
                    options.mounts.insert(path, MountOptions { mode, uid, gid, ..MountOptions::default() }),
                ),
            }
        }
        options.extra_hosts = self.extra_hosts;
        options.sysctls.extend(self.sysctls);
        options.architecture = self.architecture.unwrap_or_default().into();
        if !(self.dns_servers.is_empty() && self.dns_search.is_empty() && self.dns_options.is_empty()) {
            let network = options.network.get_or_insert_default();
            network.dns_servers = self.dns_servers;
            network.dns_search = self.dns_search;
            network.dns_options = self.dns_options;
        }
        container.hostname = self.hostname.unwrap_or_default();
        container.working_directory = self.workdir.unwrap_or_default();
        container.shm_bytes = self.shm_bytes.unwrap_or(container.shm_bytes);
        container.stop_signal =
            u8::try_from(self.stop_signal.unwrap_or(0)).map_err(|_| "stop-signal: no such signal")?;
        container.rlimits.extend(self.ulimits.iter().map(Ulimit::entry));
        if let Some(text) = self.cpuset {
            container.cpuset = cpuset(&text).ok_or("cpuset-cpus: expected CPUs as in 0-3,6")?;
        }
        for volume in self.volumes {
            // Docker creates a missing directory.
            options
                .mounts
                .insert(volume.path.clone(), MountOptions { mode: Some(0o755), ..MountOptions::default() });
            container.volumes.push(volume);
        }
        for Tmpfs { path, bytes, mode, uid, gid, noexec } in self.tmpfs {
            let mount = MountOptions { mode, uid, gid, noexec, ..MountOptions::default() };
            options.mounts.extend((mount != MountOptions::default()).then(|| (path.clone(), mount)));
            let source = VolumeSource::Memory(bytes.unwrap_or(memory));
            container.volumes.push(Volume { path, source, writable: true });
        }
        Ok(())
    }

    /// Turns `IPC_LOCK` into a limit: that lets a task lock its memory without being root on the node.
    fn host_access(&mut self, privileged: bool) -> Result<HostAccess, String> {
        let mut access = HostAccess::default();
        for name in &self.cap_add {
            if parse_cap_drop(name)? == "IPC_LOCK" {
                self.ulimits.push(Ulimit { kind: Rlimit::Memlock, soft: u64::MAX, hard: u64::MAX });
            } else {
                access.cap_add.push(parse_cap_add(name)?);
            }
        }
        access.devices = self.devices.iter().map(|it| parse_device(it)).collect::<Result<_, _>>()?;
        access.cap_drop = self.cap_drop.iter().map(|it| parse_cap_drop(it)).collect::<Result<_, _>>()?;
        (access.privileged, access.host_pid) = (privileged, self.host_pid);
        Ok(access)
    }
}

fn cpuset(text: &str) -> Option<Ranges> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some((first.trim().parse::<u64>().ok()?, last.trim().parse::<u64>().ok()?))
    };
    Ranges::new("cpuset", text.split(',').map(range).collect::<Option<Vec<_>>>()?).ok()
}
