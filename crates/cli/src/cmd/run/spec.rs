//! What the tasks of a `run` are, by its arguments.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use proffer_records::run::{Invalid, Request};
use proffer_types::container::{Container, File};
use proffer_types::host_access::HostAccess;

use crate::args::RunArgs;
use crate::fail::{Code, Failure};

impl RunArgs {
    pub(crate) fn host_access(&self) -> HostAccess {
        let mut host_access = HostAccess::default();
        host_access.devices.clone_from(&self.device);
        host_access.cap_add.clone_from(&self.cap_add);
        host_access.cap_drop.clone_from(&self.cap_drop);
        (host_access.privileged, host_access.host_pid) = (self.privileged, self.pid.is_some());
        host_access
    }
}

/// The request that the arguments describe, with the local files and variables that they name.
pub(crate) fn request(args: &RunArgs) -> Result<Request, Failure> {
    if args.command.first().is_some_and(String::is_empty) {
        return Err(Failure::new(Code::Usage, "the command is empty").next("proffer run -- CMD…"));
    }
    let of_files = args.env_file.iter().flat_map(|file| &file.0);
    let of_files = of_files.filter(|(name, _)| args.secret_env.iter().all(|secret| secret.variable != *name));
    let mut env: BTreeMap<String, String> = of_files.chain(&args.env).cloned().collect();
    if args.interactive
        && let Ok(term) = std::env::var("TERM")
    {
        env.entry("TERM".into()).or_insert(term);
    }
    let host_access = args.host_access();
    let request = Request {
        name: args.name.clone(),
        role: args.role.clone(),
        command: args.command.clone(),
        env,
        user: args.user.clone().unwrap_or_default(),
        cpus_milli: args.cpus,
        memory_bytes: args.mem,
        disk_bytes: args.disk.unwrap_or(0),
        gpus: args.gpus.unwrap_or(0),
        host_access,
        ports: args.ports,
        network: args.network.clone(),
        aliases: args.alias.clone(),
        publish: args.publish.clone(),
        constraints: args.constraint.clone(),
        container: container(args)?,
    };
    Ok(request.in_role_of_volumes()?)
}

impl From<Invalid> for Failure {
    fn from(invalid: Invalid) -> Self {
        Self::new(Code::Usage, format!("--{} {}", invalid.option, invalid.why)).next(invalid.advice)
    }
}

fn container(args: &RunArgs) -> Result<Container, Failure> {
    let file = |(path, from): &(String, PathBuf)| {
        let content = std::fs::read(from)
            .map_err(|error| Failure::new(Code::Usage, format!("cannot read {}: {error}", from.display())))?;
        // Readable by all in the container, because root of an image often becomes another user.
        let is_program = from.metadata().is_ok_and(|found| found.mode() & 0o100 != 0);
        Ok(File { path: path.clone(), content, mode: if is_program { 0o755 } else { 0o644 }, owner: None })
    };
    let (volumes, persistent) = crate::parse::Mounted::split(&args.volume);
    Ok(Container {
        terminal: args.tty,
        image: args.image.clone().unwrap_or_default(),
        no_entrypoint: args.no_entrypoint,
        no_init: args.no_init,
        working_directory: args.workdir.clone().unwrap_or_default(),
        hostname: args.hostname.clone().unwrap_or_default(),
        secret_env: args.secret_env.clone(),
        stop_signal: args.stop_signal.unwrap_or(0),
        shm_bytes: args.shm_size.unwrap_or(0),
        rlimits: args.ulimit.iter().map(proffer_marathon::Ulimit::entry).collect(),
        secrets: args.secret.clone(),
        volumes,
        persistent,
        downloads: args.download.clone(),
        files: args.file.iter().map(file).collect::<Result<_, Failure>>()?,
        ..Container::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use proffer_types::container::{ContainerPort, Network};
    use proffer_types::record::TaskSpec;

    fn name(args: &RunArgs) -> Result<String, Failure> {
        Ok(request(args)?.name()?)
    }

    fn spec(args: &RunArgs) -> Result<TaskSpec, Failure> {
        Ok(request(args)?.spec()?)
    }

    fn args(line: &[&str]) -> RunArgs {
        let cli = crate::args::Cli::try_parse_from(["proffer", "run"].iter().chain(line)).unwrap();
        let crate::args::Verb::Run(args) = cli.verb else { panic!() };
        *args
    }

    #[test]
    fn what_is_typed_becomes_a_container() {
        let typed = ["--image", "redis:7.2", "-p", "6379,53/udp", "--stop-signal", "SIGINT"];
        let args = args(&typed);
        assert_eq!(name(&args).unwrap(), "redis");
        let spec = spec(&args).unwrap();
        let ports = [ContainerPort { port: 6379, udp: false }, ContainerPort { port: 53, udp: true }];
        assert_eq!((spec.container.network, &*spec.container.ports), (Network::Bridge, &ports[..]));
        assert_eq!((spec.argv.len(), spec.container.stop_signal), (0, 2));
        let wrong = self::args(&["--network", "none", "-p", "80", "--", "x"]);
        assert!(self::spec(&wrong).is_err());
    }

    #[test]
    fn a_ulimit_sets_both_limits() {
        let limits = spec(&args(&["--ulimit", "memlock=-1", "--", "x"])).unwrap().container.rlimits;
        let limit = limits[&proffer_types::container::Rlimit::Memlock];
        assert_eq!((limit.soft, limit.hard), (u64::MAX, Some(u64::MAX)));
    }

    #[test]
    fn host_ports_are_held_and_keep_their_places() {
        let args = args(&["-p", "9090:90", "-p", "70", "-p", "8080:80", "--", "x"]);
        let spec = spec(&args).unwrap();
        let held = proffer_types::Resources::parse("cpus:0.1;mem:64MiB;ports:[8080-8080,9090-9090]").unwrap();
        assert_eq!((&spec.resources, request(&args).unwrap().free_ports()), (&held, 1));
        assert_eq!((&*spec.env["PORT0"], &*spec.env["PORT2"], spec.env.len()), ("9090", "8080", 2));
        assert!(self::spec(&self::args(&["-p", "53:53,53:53/udp", "--", "x"])).is_err());
    }

    #[test]
    fn the_name_is_the_program_s() {
        assert_eq!(name(&args(&["--", "/usr/bin/env", "x"])).unwrap(), "env");
        assert_eq!(name(&args(&["--", "/usr/bin/"])).unwrap(), "task");
        assert_eq!(name(&args(&["--name", "mine", "--", "x"])).unwrap(), "mine");
        assert_eq!(name(&args(&["--name", "a/b", "--", "x"])).unwrap_err().code.number(), 2);
        assert_eq!(name(&args(&["--name", &"x".repeat(240), "--", "x"])).unwrap_err().code.number(), 2);
    }

    #[test]
    fn defaults_are_the_documented_ones() {
        let spec = spec(&args(&["--env", "A=1", "--env", "A=2", "--", "x"])).unwrap();
        assert_eq!(spec.resources, proffer_types::Resources::parse("cpus:0.1;mem:64MiB").unwrap());
        assert_eq!(spec.env["A"], "2");
        assert_eq!(args(&["--", "x"]).role.as_str(), "*");
    }
}
