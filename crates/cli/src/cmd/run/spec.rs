//! What the tasks of a `run` are, by its arguments.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use proffer_types::container::{Container, File, Network};
use proffer_types::{Quantities, TaskSpec, limits};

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
    let resources = Quantities::scalars(args.cpus, args.mem, args.disk.unwrap_or(0), 0);
    let mut env: BTreeMap<String, String> = args.env.iter().cloned().collect();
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

fn container(args: &RunArgs) -> Result<Container, Failure> {
    let network = match args.network {
        Some(network) if network != Network::Bridge && !args.publish.is_empty() => {
            let what =
                format!("--publish leads into a network of the task's own, and --network says {network}");
            return Err(Failure::new(Code::Usage, what)
                .next("say --network bridge, or --ports N for the node's network"));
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
        ports: args.publish.clone(),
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
