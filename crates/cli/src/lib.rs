//! `proffer`, the command line. It uses the public API only. The program is [`main`].

#![warn(clippy::print_stderr, reason = "it panics where stderr takes nothing: `tell!` does not")]

mod args;
mod cmd;
mod contexts;
mod definitions;
mod fail;
mod ids;
mod nearest;
mod node;
mod parse;
mod render;
mod target;

use std::path::Path;
use std::process::ExitCode;

use args::access::Places;
use args::{Cli, TaskVerb, Verb};
use proffer_client::credentials;
use render::{Out, tell};

/// The definition of the command line, which `--help` and the man pages show.
pub fn command() -> clap::Command {
    Cli::definition()
}

/// Does what the process was called for.
pub fn main() -> ExitCode {
    credentials::keep_memory_private();
    let cli = Cli::read();
    let out = Out::new(cli.format(), cli.quiet);
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tell!("proffer: cannot start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let result = runtime.block_on(dispatch(cli, &out));
    // Workers that still wait for a connection must not delay the exit.
    runtime.shutdown_background();
    match result {
        Ok(code) => ExitCode::from(code),
        Err(failure) => {
            tell!("{failure}");
            ExitCode::from(failure.code.number())
        }
    }
}

async fn dispatch(cli: Cli, out: &Out) -> Result<u8, fail::Failure> {
    if cli.verb.is_for_nodes() {
        node::linux::require()?;
    }
    let is_local = matches!(
        cli.verb,
        Verb::Dev(_)
            | Verb::Init(_)
            | Verb::Join(_)
            | Verb::Reset(_)
            | Verb::Doctor(_)
            | Verb::Login(_)
            | Verb::Logout
            | Verb::Context(_)
            | Verb::Version
            | Verb::Completions { .. }
    );
    let context = if is_local { None } else { contexts::activate(cli.named_masters().as_deref())? };
    let named = cli.named_masters().or_else(|| context.as_ref().map(|(_, it)| it.masters.clone()));
    let own = context
        .is_none()
        .then(|| node::root::find(Path::new(Places::CONFIG_DIR), named.as_deref()))
        .flatten();
    let masters =
        own.as_ref().map(|root| vec![root.master.to_string()]).or(named).unwrap_or_else(|| cli.masters());
    if let Some(root) = own {
        credentials::set(Some(root.credentials));
    }
    let has_session = context.as_ref().is_some_and(|(_, it)| it.is_session)
        && contexts::variable(credentials::TOKEN_VARIABLE).is_none();
    let cluster = cmd::Cluster {
        context: context.map(|(name, _)| name),
        has_session,
        ..cmd::Cluster::new(masters, out)
    };
    let (needs, user) = (cmd::auth::advice::needs(&cli.verb), cmd::auth::advice::user(&cli.verb));
    match Box::pin(execute(cli, cluster.clone(), out)).await {
        Err(failure) => Err(cmd::auth::advice::refine(&cluster, needs, user, failure).await),
        done => done,
    }
}

async fn execute(cli: Cli, cluster: cmd::Cluster, out: &Out) -> Result<u8, fail::Failure> {
    let named = cli.named_masters();
    match cli.verb {
        Verb::Dev(args) => {
            if let Some(name) = contexts::Contexts::load().ok().and_then(|it| it.selected()) {
                tell!(
                    "proffer: warning: other commands go to the context {name}; set PROFFER_MASTER to reach this cluster"
                );
            }
            return cmd::dev::dev(args, out).await;
        }
        Verb::Login(args) => cmd::context::login(args, out).await?,
        Verb::Logout => cmd::context::logout(out).await?,
        Verb::Context(verb) => cmd::context::context(verb, out)?,
        Verb::Whoami => cmd::context::whoami(&cluster, out).await?,
        Verb::Apply(args) => return Box::pin(cmd::service::apply::apply(&cluster, args, out)).await,
        Verb::PortForward(args) => Box::pin(cmd::interactive::forward::forward(&cluster, &args, out)).await?,
        Verb::Init(args) => Box::pin(cmd::init::init(args, out)).await?,
        Verb::Join(args) => Box::pin(cmd::join::join(args, out)).await?,
        Verb::Doctor(args) => return cmd::doctor::doctor(args, named, out).await,
        Verb::Reset(args) => cmd::reset::reset(args, named, out).await?,
        Verb::Run(args) => return cmd::run::run(&cluster, *args, out).await,
        Verb::Service(verb) => return Box::pin(cmd::service::service(&cluster, verb, out)).await,
        Verb::Marathon(verb) => return Box::pin(cmd::service::service(&cluster, verb.into(), out)).await,
        Verb::Deployment(verb) => return Box::pin(cmd::service::deployment(&cluster, verb, out)).await,
        Verb::Job(verb) => return Box::pin(cmd::job::job(&cluster, verb, out)).await,
        Verb::Package(verb) => return Box::pin(cmd::package::package(&cluster, verb, out)).await,
        Verb::Installed(name, unknown) => {
            return Box::pin(cmd::package::installed::run(&cluster, &name, &unknown)).await;
        }
        Verb::Status => cmd::status(&cluster, out).await?,
        Verb::Problems => cmd::problems::problems(&cluster, out).await?,
        Verb::History(args) => Box::pin(cmd::history::history(&cluster, args, out)).await?,
        Verb::Notify(verb) => Box::pin(cmd::notify::notify(&cluster, verb, out)).await?,
        Verb::Backup(verb) => Box::pin(cmd::backups::backup(&cluster, verb, out)).await?,
        Verb::Task(verb) => return cmd::task::task(&cluster, verb, out).await,
        Verb::Ps(args) => cmd::task::ps(&cluster, args, out).await?,
        Verb::Logs(args) => return cmd::task::task(&cluster, TaskVerb::Logs(args), out).await,
        Verb::Exec(args) => return cmd::task::task(&cluster, TaskVerb::Exec(args), out).await,
        Verb::Attach(args) => return cmd::task::task(&cluster, TaskVerb::Attach(args), out).await,
        Verb::Cp(args) => return cmd::task::task(&cluster, TaskVerb::Cp(args), out).await,
        Verb::Kill(args) => return cmd::task::task(&cluster, TaskVerb::Kill(args), out).await,
        Verb::Agent(verb) => cmd::agent::agent(&cluster, verb, out).await?,
        Verb::Cluster(verb) => cmd::cluster::cluster(&cluster, verb, out).await?,
        Verb::Framework(verb) => cmd::framework::framework(&cluster, verb, out).await?,
        Verb::Executor(verb) => cmd::executor::executor(&cluster, verb, out).await?,
        Verb::Offer(args::OfferVerb::List) => cmd::offers(&cluster, out).await?,
        Verb::Volume(verb) => cmd::volume::volume(&cluster, verb, out).await?,
        Verb::Reservation(verb) => cmd::volume::reservation(&cluster, verb, out).await?,
        Verb::Network(verb) => return cmd::network::network(&cluster, verb, out).await,
        Verb::Role(verb) => cmd::role::role(&cluster, verb, out).await?,
        Verb::WhatIf(args) => Box::pin(cmd::what_if::what_if(&cluster, args, out)).await?,
        Verb::Image(verb) => cmd::image::image(&cluster, verb, out).await?,
        Verb::Master(verb) => cmd::master::master(&cluster, verb, out).await?,
        Verb::Admin(verb) => cmd::admin::admin(&cluster, verb, out).await?,
        Verb::Events { follow, from } => cmd::events::events(&cluster, follow, from, out).await?,
        Verb::Top(args) => return cmd::top::top(&cluster, args, out).await,
        Verb::Version => cmd::version(out)?,
        Verb::Completions { shell } => out.text(cmd::complete::script(shell))?,
        Verb::Auth(verb) => return cmd::auth::auth(&cluster, verb, out).await,
        Verb::Certificate(verb) => cmd::certificate::certificate(&cluster, verb, out).await?,
        Verb::Secret(verb) => cmd::secret::secret(&cluster, verb, out).await?,
        Verb::Complete { words } => {
            let found = cmd::complete::candidates(&cluster.masters, &words).await;
            let lines: Vec<String> = found.iter().map(|(value, what)| format!("{value}\t{what}\n")).collect();
            out.text(&lines.concat())?;
        }
    }
    Ok(0)
}
