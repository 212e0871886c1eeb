//! The sub-commands of installed packages, as in `proffer kafka broker add 0`.
//!
//! They are data in the package's `commands.toml`, which is stored with the installation. Nothing runs on the client.

use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches};
use proffer_packages::client::{Argument, Command, Exec, Kind, Run, words};
use proffer_packages::plan::records::{Detail, State};
use proffer_packages::template::{Escape, render};
use proffer_packages::{Package, merge};
use proffer_types::ErrorReason;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::task::{self, AWAIT_FILE, Target};
use super::upload::{Local, local, upload};
use super::{find, invalid, pods, request, steps, wait};
use crate::args::package::{ChangeArgs, PodArgs, installation, word};
use crate::args::{Cli, ExecArgs, Format, ProgramArgs};
use crate::cmd::Cluster;
use crate::cmd::interactive::exec::exec;
use crate::fail::{Code, Failure};
use crate::ids::{self, TaskName};
use crate::render::text::clean;
use crate::render::{Out, tell};

/// How long a word that may be a typo waits for a connection to a master.
const CONNECT: Duration = Duration::from_secs(1);

/// A sub-command with its arguments.
pub(super) struct Parsed {
    command: Command,
    matches: ArgMatches,
}

impl Parsed {
    pub(super) fn name(&self) -> &str {
        &self.command.name
    }
}

/// The command line of the installation `name`.
pub(crate) fn definition(name: &str, package: &Package) -> Result<clap::Command, Failure> {
    let group = |name: &str| {
        clap::Command::new(name.to_owned()).subcommand_required(true).arg_required_else_help(true)
    };
    let mut root = group(name).about(clean(&package.about().description));
    for command in package.commands()? {
        let (parent, last) =
            command.name.split_once(' ').map_or((None, &*command.name), |(a, b)| (Some(a), b));
        let mut leaf = clap::Command::new(last.to_owned()).args(command.args.iter().map(argument));
        if command.pod.as_ref().is_some_and(|pod| pod.verb != "list") {
            leaf = PodArgs::augment_args(leaf);
        }
        if command.set.is_some() {
            leaf = ChangeArgs::augment_args(leaf);
        }
        leaf = leaf.about(clean(&command.help));
        root = match parent {
            None => root.subcommand(leaf),
            Some(parent) if root.find_subcommand(parent).is_some() => {
                root.mut_subcommand(parent, |sub| sub.subcommand(leaf))
            }
            Some(parent) => {
                root.subcommand(group(parent).about(format!("Manage {parent}s")).subcommand(leaf))
            }
        };
    }
    Ok(root)
}

fn argument(argument: &Argument) -> Arg {
    let arg =
        Arg::new(argument.name.clone()).value_name(argument.name.to_uppercase()).help(clean(&argument.help));
    let arg = if argument.flag { arg.long(argument.name.clone()) } else { arg };
    match (argument.kind, &argument.default) {
        (Kind::List, _) => arg.action(ArgAction::Append),
        (Kind::Rest, _) => arg.num_args(0..).trailing_var_arg(true).allow_hyphen_values(true),
        (Kind::File, default) => arg.value_parser(local).required(default.is_none()),
        (Kind::Text, Some(default)) => {
            arg.default_value(default.clone()).hide_default_value(default.is_empty())
        }
        (Kind::Text, None) => arg.required(true),
    }
}

fn selected(package: &Package, matches: &ArgMatches) -> Result<Parsed, Failure> {
    let (mut path, mut matches) = (Vec::new(), matches);
    while let Some((word, below)) = matches.subcommand() {
        path.push(word);
        matches = below;
    }
    let command = package.commands()?.into_iter().find(|command| command.name == path.join(" "));
    Ok(Parsed { command: command.expect("the definition has only these commands"), matches: matches.clone() })
}

/// Parses the words of a sub-command that the package itself asks for.
pub(super) fn parse(name: &str, package: &Package, words: &[String]) -> Result<Parsed, Failure> {
    let matches = definition(name, package)?.no_binary_name(true).try_get_matches_from(words);
    let first_line =
        |error: clap::Error| error.to_string().lines().next().unwrap_or_default().replace("error: ", "");
    selected(package, &matches.map_err(|error| invalid(first_line(error)))?)
}

/// The package of the installation `name`, if there is one.
pub(crate) async fn lookup(cluster: &Cluster, name: &str) -> Result<Option<(Detail, Package)>, Failure> {
    let Ok(name) = installation(name) else { return Ok(None) };
    let detail = find(cluster, &name).await?.filter(|detail| detail.summary.state == State::Installed);
    detail.map(|detail| Ok((detail.clone(), Package::from_files(detail.files)?))).transpose()
}

/// Asks without the usual retries, so that a typo is reported at once where no cluster or no daemon runs.
async fn may_be_installed(cluster: &Cluster, name: &str) -> bool {
    let connections = cluster.masters.iter().map(|master| Box::pin(TcpStream::connect(master)));
    let connected = tokio::time::timeout(CONNECT, futures_util::future::select_ok(connections)).await;
    if installation(name).is_err() || !matches!(connected, Ok(Ok(_))) {
        return false;
    }
    match cluster.admin.call_framework("marathon", request("GET", name)).await {
        Ok(response) => {
            let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
            response.status == 503 || body["state"] == json!(State::Installed)
        }
        Err(error) => {
            if error.refused().is_none_or(|refused| refused.reason != ErrorReason::NoSuchService) {
                tell!(
                    "proffer: cannot check whether `{name}` is an installed package: {}",
                    clean(&error.to_string())
                );
            }
            false
        }
    }
}

/// Runs a command line whose first word is not one of proffer's. `unknown` is the error if it is no installation's either.
pub(crate) async fn run(cluster: &Cluster, typed: &str, unknown: &clap::Error) -> Result<u8, Failure> {
    let name = typed.strip_prefix('/').unwrap_or(typed);
    let is_package = proffer_packages::built_in().iter().any(|package| package.about().name == name);
    if !is_package && !may_be_installed(cluster, name).await {
        unknown.exit();
    }
    let missing = Failure::new(Code::NotFound, format!("{name} is not installed"));
    let next =
        if is_package { format!("proffer package install {name}") } else { "proffer package list".into() };
    let (detail, package) = lookup(cluster, name).await?.ok_or_else(|| missing.next(next))?;
    let (all, commands) = (Cli::definition(), definition(typed, &package)?);
    let matches = match all.find_subcommand(typed) {
        Some(_) => all.mut_subcommand(typed, |_| commands).get_matches(),
        None => all.subcommand(commands).get_matches(),
    };
    let own = matches.subcommand_matches(typed).unwrap_or_else(|| unknown.exit());
    let out = Cli::output(&matches);
    let cluster = Cluster { quiet: out.is_quiet(), ..cluster.clone() };
    perform(&cluster, &detail, &selected(&package, own)?, &out).await
}

pub(super) async fn perform(
    cluster: &Cluster,
    detail: &Detail,
    parsed: &Parsed,
    out: &Out,
) -> Result<u8, Failure> {
    let Parsed { command, matches } = parsed;
    let name = &detail.summary.name;
    if let Some(action) = &command.pod {
        if action.verb == "list" {
            out.list(&detail.pods.iter().filter(|pod| pod.kind == action.kind).cloned().collect::<Vec<_>>())?;
        } else {
            let args = PodArgs::from_arg_matches(matches).map_err(invalid)?;
            let kind = &word(&action.kind).map_err(invalid)?;
            pods::Order { name, kind, verb: &action.verb, args: &args }.perform(cluster, out).await?;
        }
        return Ok(0);
    }
    let (call, detail) = Call::new(cluster, detail, parsed, out.format() != Format::Table).await?;
    let detail = &detail;
    match (&command.exec, &command.set, &command.run) {
        (Some(exec), ..) => call.in_pod(cluster, detail, exec).await,
        (_, Some(set), _) => {
            let args = ChangeArgs::from_arg_matches(matches).map_err(invalid)?;
            Box::pin(steps::perform(cluster, detail, (set, &call.context), args, out)).await.map(|()| 0)
        }
        (.., run) => {
            Box::pin(call.in_task(cluster, detail, run.as_ref().expect("a command has one action"), out))
                .await
        }
    }
}

/// Runs a sub-command in a pod, and returns what it prints.
pub(super) async fn output(cluster: &Cluster, detail: &Detail, parsed: &Parsed) -> Result<String, Failure> {
    let what = format!("`proffer {} {}`", clean(&detail.summary.name), clean(parsed.name()));
    let spec =
        parsed.command.exec.as_ref().ok_or_else(|| invalid(format!("{what} must be an `exec` command")))?;
    let (mut call, detail) = Call::new(cluster, detail, parsed, false).await?;
    let (task, command) = call.choose_pod(&detail, spec)?;
    let target = ids::task(cluster, &task, ids::Use::Change).await?;
    match task::output(cluster, &target, &Vec::from_iter(command.iter().map(String::as_str))).await? {
        (true, text) => Ok(text),
        (false, why) => Err(Failure::new(Code::Failed, format!("{what} has failed: {}", clean(&why)))),
    }
}

/// One use of a sub-command that runs a program.
struct Call {
    /// Unique; it names the one-off task and the directory of the files.
    name: String,
    context: Value,
    /// The files to copy, with their paths in the container.
    files: Vec<(Local, String)>,
    rest: Vec<String>,
}

impl Call {
    /// Also returns the installation as it is once the command can run.
    async fn new(
        cluster: &Cluster,
        detail: &Detail,
        Parsed { command, matches }: &Parsed,
        json: bool,
    ) -> Result<(Self, Detail), Failure> {
        if detail.context.is_null() {
            let what =
                format!("this needs permission to launch tasks in the role {}", clean(&detail.summary.role));
            return Err(Failure::new(Code::Denied, what));
        }
        let detail = match &command.exec {
            Some(exec) => wait::ready_pod(cluster, detail.clone(), &exec.pod).await?,
            None => detail.clone(),
        };
        let mut call = Call {
            name: task::unique(&format!("{}-{}", detail.summary.name, command.name.replace(' ', "-"))),
            context: detail.context.clone(),
            files: Vec::new(),
            rest: Vec::new(),
        };
        merge(&mut call.context, &json!({"json": json, "args": {}}));
        for pod in &detail.pods {
            let count = &mut call.context["ready_count"][&pod.kind];
            *count = json!(count.as_u64().unwrap_or(0) + u64::from(wait::serves(pod)));
        }
        command.args.iter().for_each(|argument| call.add(argument, matches));
        Ok((call, detail))
    }

    fn dir(&self) -> String {
        format!("/tmp/{}", self.name)
    }

    fn add(&mut self, argument: &Argument, matches: &ArgMatches) {
        let texts = || matches.get_many::<String>(&argument.name).into_iter().flatten().cloned();
        self.context["args"][&argument.name] = match argument.kind {
            Kind::Text => json!(texts().next()),
            Kind::List => json!(texts().collect::<Vec<_>>()),
            Kind::Rest => return self.rest.extend(texts()),
            Kind::File => json!(matches.get_one::<Local>(&argument.name).map(|file| {
                let path = format!("{}/{}/{}", self.dir(), argument.name, file.name);
                self.files.push((file.clone(), path.clone()));
                path
            })),
        };
    }

    /// The task to run in, and the program with its arguments.
    fn choose_pod(&mut self, detail: &Detail, spec: &Exec) -> Result<(TaskName, Vec<String>), Failure> {
        let ready = detail.pods.iter().filter(|pod| pod.kind == spec.pod && wait::serves(pod));
        let chosen = ready
            .min_by_key(|pod| (!pod.leads, pod.waiting.is_some(), pod.index))
            .and_then(|pod| Some((pod, pod.task.clone()?)));
        let (pod, task) = chosen.ok_or_else(|| wait::none_ready(detail, &spec.pod))?;
        let mut pods = self.context["pods"][&spec.pod].as_array().into_iter().flatten();
        self.context["pod"] = pods.find(|other| other["index"] == pod.index).cloned().unwrap_or_default();
        let command = [words(&spec.argv, &self.context)?, self.rest.clone()].concat();
        Ok((TaskName { framework: Some(detail.framework.clone()), task }, command))
    }

    async fn in_pod(mut self, cluster: &Cluster, detail: &Detail, spec: &Exec) -> Result<u8, Failure> {
        let (task, command) = self.choose_pod(detail, spec)?;
        let target = ids::task(cluster, &task, ids::Use::Change).await?;
        let result = async {
            for (file, path) in &self.files {
                upload(cluster, &target, file, path).await?;
            }
            let env = Vec::new();
            exec(
                cluster,
                ExecArgs {
                    task,
                    program: ProgramArgs {
                        interactive: spec.input,
                        tty: false,
                        env,
                        workdir: None,
                        user: None,
                        command,
                    },
                },
            )
            .await
        }
        .await;
        if !self.files.is_empty() {
            // If this fails, the files go when the task ends.
            drop(task::output(cluster, &target, &["rm", "-rf", &self.dir()]).await);
        }
        result
    }

    async fn in_task(self, cluster: &Cluster, detail: &Detail, spec: &Run, out: &Out) -> Result<u8, Failure> {
        // In the installation's own role, the task could take what is reserved for a pod that is restarting.
        let role = detail.summary.role.rsplit_once('/').map_or("*", |(parent, _)| parent);
        let mut flags = vec![format!("--role={role}")];
        for (flag, template) in [("cpus", &spec.cpus), ("mem", &spec.mem), ("image", &spec.image)] {
            let value = render(template, &self.context, Escape::None)?;
            flags.extend((!value.is_empty()).then(|| format!("--{flag}={value}")));
        }
        flags.extend(
            self.context["package"]["network"].as_str().map(|network| format!("--network={network}")),
        );
        flags.extend((spec.ports > 0).then(|| format!("--ports={}", spec.ports)));
        for (flag, values) in [("secret", &spec.secrets), ("download", &spec.downloads)] {
            flags.extend(words(values, &self.context)?.iter().map(|value| format!("--{flag}={value}")));
        }
        flags.push("--".into());
        flags.extend(
            self.files
                .last()
                .into_iter()
                .flat_map(|(_, path)| ["sh", "-c", AWAIT_FILE, path])
                .map(str::to_owned),
        );
        let line = [flags, words(&spec.argv, &self.context)?, self.rest.clone()].concat();
        let copy = async |target: &Target| {
            for (file, path) in &self.files {
                upload(cluster, target, file, path).await?;
            }
            Ok(())
        };
        task::run(cluster, &self.name, line, out, copy).await
    }
}
