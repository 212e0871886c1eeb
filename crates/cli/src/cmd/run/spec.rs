//! What the tasks of a `run` are, by its arguments.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use proffer_types::container::{Container, File, Network};
use proffer_types::{Quantities, Ranges, TaskSpec, limits};

use crate::args::RunArgs;
use crate::fail::{Code, Failure};
use crate::render::text;

/// Room in a task's id for its number and attempt.
const SUFFIX_BYTES: usize = 24;

/// The name of the framework and its tasks: `--name`, or that of the program.
pub(super) fn name(args: &RunArgs) -> Result<String, Failure> {
    let check = |name: &str| match proffer_types::names::check_name(name) {
        Ok(()) if name.len() + SUFFIX_BYTES > limits::NAME_BYTES_MAX => Err("is too long".to_owned()),
        other => other.map_err(|error| error.to_string()),
    };
    match &args.name {
        Some(name) => check(name).map(|()| name.clone()).map_err(|why| {
            let what = format!("--name `{}` {why}", text::clean(name));
            Failure::new(Code::Usage, what)
        }),
        None => {
            let last = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
            // `redis` of `docker.io/library/redis:7.2`.
            let image = last(args.image.as_deref().unwrap_or_default());
            let image = image.split(['@', ':']).next().unwrap_or_default().to_owned();
            let program = args.command.first().map_or(image, |program| last(program));
            Ok(if check(&program).is_ok() { program } else { "task".to_owned() })
        }
    }
}

pub(super) fn spec(args: &RunArgs) -> Result<Arc<TaskSpec>, Failure> {
    if args.command.first().is_some_and(String::is_empty) {
        return Err(Failure::new(Code::Usage, "the command is empty").next("proffer run -- CMD…"));
    }
    let resources =
        Quantities::scalars(args.cpus, args.mem, args.disk.unwrap_or(0), 0).with_ports(host_ports(args)?);
    let of_files = args.env_file.iter().flat_map(|file| &file.0);
    let of_files = of_files.filter(|(name, _)| args.secret_env.iter().all(|secret| secret.variable != *name));
    let mut env: BTreeMap<String, String> = of_files.chain(&args.env).cloned().collect();
    for (place, published) in args.publish.iter().enumerate() {
        // These variables tell the agent which of the task's ports maps to which port of the container.
        env.extend(published.host.map(|port| (format!("PORT{place}"), port.to_string())));
    }
    if args.interactive
        && let Ok(term) = std::env::var("TERM")
    {
        env.entry("TERM".into()).or_insert(term);
    }
    Ok(Arc::new(TaskSpec {
        argv: args.command.clone(),
        env,
        user: args.user.clone().unwrap_or_default(),
        resources: resources.into(),
        container: container(args)?,
        ..TaskSpec::default()
    }))
}

/// How many ports each task takes from its offer, besides those that the spec names.
pub(super) fn free_ports(args: &RunArgs) -> u16 {
    let free = args.publish.iter().filter(|published| published.host.is_none()).count();
    args.ports.unwrap_or_else(|| u16::try_from(free).unwrap_or(u16::MAX))
}

/// The ports of the node that `--publish` names.
fn host_ports(args: &RunArgs) -> Result<Ranges, Failure> {
    let ports: Vec<u64> = args.publish.iter().filter_map(|published| published.host).map(u64::from).collect();
    if let Some((_, port)) = ports.iter().enumerate().find(|(at, port)| ports[..*at].contains(port)) {
        let what = format!("--publish names the node's port {port} twice; it maps to one port and protocol");
        return Err(Failure::new(Code::Usage, what).next("use another port of the node for the second"));
    }
    Ranges::new("ports", ports.into_iter().map(|port| (port, port)))
        .map_err(|error| Failure::new(Code::Usage, format!("--publish: {error}")))
}

fn container(args: &RunArgs) -> Result<Container, Failure> {
    let network = match args.network {
        Some(network) if network != Network::Bridge && !args.publish.is_empty() => {
            let what = format!("--publish requires a bridge network, but --network is {network}");
            return Err(Failure::new(Code::Usage, what)
                .next("use --network bridge, or --ports N for the node's network"));
        }
        given => given.unwrap_or(if args.publish.is_empty() { Network::Host } else { Network::Bridge }),
    };
    let file = |(path, from): &(String, PathBuf)| {
        let content = std::fs::read(from)
            .map_err(|error| Failure::new(Code::Usage, format!("cannot read {}: {error}", from.display())))?;
        // Readable by all in the container, because root of an image often becomes another user.
        let is_program = from.metadata().is_ok_and(|found| found.mode() & 0o100 != 0);
        Ok(File { path: path.clone(), content, mode: if is_program { 0o755 } else { 0o644 }, owner: None })
    };
    Ok(Container {
        terminal: args.tty,
        image: args.image.clone().unwrap_or_default(),
        no_entrypoint: args.no_entrypoint,
        network,
        no_init: args.no_init,
        working_directory: args.workdir.clone().unwrap_or_default(),
        hostname: args.hostname.clone().unwrap_or_default(),
        secret_env: args.secret_env.clone(),
        ports: args.publish.iter().map(|published| published.inside).collect(),
        stop_signal: args.stop_signal.unwrap_or(0),
        secrets: args.secret.clone(),
        volumes: args.volume.clone(),
        downloads: args.download.clone(),
        files: args.file.iter().map(file).collect::<Result<_, Failure>>()?,
        ..Container::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use proffer_types::container::ContainerPort;

    fn args(line: &[&str]) -> RunArgs {
        let cli = crate::args::Cli::try_parse_from(["proffer", "run"].iter().chain(line)).unwrap();
        let crate::args::Verb::Run(args) = cli.verb else { panic!() };
        args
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
    fn host_ports_are_held_and_keep_their_places() {
        let args = args(&["-p", "9090:90", "-p", "70", "-p", "8080:80", "--", "x"]);
        let spec = spec(&args).unwrap();
        let held = proffer_types::Resources::parse("cpus:0.1;mem:64MiB;ports:[8080-8080,9090-9090]").unwrap();
        assert_eq!((&spec.resources, free_ports(&args)), (&held, 1));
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
