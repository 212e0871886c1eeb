//! `proffer reset`

pub(super) mod files;
mod membership;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use proffer_identity::keyring::services_dir_of;

use crate::args::access::Places;
use crate::args::reset::{Daemon, ResetArgs};
use crate::fail::{Code, Failure};
use crate::node::service::{beside, uses_unit};
use crate::node::settings::{Agent, DATA_DIR, File, Master, RUNTIME_DIR, WORK_DIR, keys_beside};
use crate::node::stop::{self, Invocation};
use crate::node::{self, with_progress};
use crate::render::Out;

/// A master's files on this machine.
#[derive(Debug)]
pub(super) struct LocalMaster {
    settings: Option<Master>,
    data_dir: PathBuf,
    keys_dir: PathBuf,
}

/// An agent's files on this machine.
#[derive(Debug)]
struct LocalAgent {
    settings: Option<Agent>,
    work_dir: PathBuf,
    runtime_dir: PathBuf,
}

pub(crate) async fn reset(args: ResetArgs, named: Option<Vec<String>>, out: &Out) -> Result<(), Failure> {
    let places = &args.places;
    node::needs_root(places, "reset")?;
    let master = if args.only == Some(Daemon::Agent) { None } else { LocalMaster::find(places)? };
    let agent = if args.only == Some(Daemon::Master) { None } else { LocalAgent::find(&args)? };
    if !args.force {
        let named = named.unwrap_or_default();
        let check = membership::check(places, master.as_ref(), agent.as_ref(), &named);
        with_progress(out, "checking whether this machine is still a member", check).await?;
    }
    let plan = [master.as_ref().map(LocalMaster::plan), agent.as_ref().map(LocalAgent::plan)];
    let plan: Vec<String> = plan.into_iter().flatten().collect();
    if !plan.is_empty() && !args.yes {
        super::confirm(&format!("`proffer reset` will\n  - {}", plan.join("\n  - ")))?;
    }
    let (mut daemons, mut kept) = (Vec::new(), Vec::new());
    if let Some(agent) = &agent {
        kept.extend(with_progress(out, "stopping the agent and its tasks", agent.reset(places)).await?);
        daemons.push(Daemon::Agent.name());
    }
    if let Some(master) = &master {
        kept.extend(with_progress(out, "stopping the master", master.reset(places)).await?);
        daemons.push(Daemon::Master.name());
    }
    let logs = daemons.iter().map(|daemon| places.log_dir.join(format!("{daemon}.log")));
    kept.extend(logs.filter(|log| log.exists()));
    let kept: Vec<String> = kept.iter().map(|path| path.display().to_string()).collect();
    let mut text = match daemons.as_slice() {
        [] => format!(
            "nothing to reset: no settings in {}, and no state. For other directories, pass --config-dir, --data-dir or \
             --work-dir",
            places.config_dir.display()
        ),
        list => format!("reset the {}: this machine can join a cluster again", list.join(" and the ")),
    };
    if !kept.is_empty() {
        text.push_str(&format!("\nkept:\n  {}", kept.join("\n  ")));
    }
    out.said(&serde_json::json!({ "reset": daemons, "kept": kept }), &text)
}

/// The command that resets this daemon, for messages.
pub(super) fn command(daemon: Daemon, places: &Places, dir: &Path) -> String {
    let mut words = vec!["proffer reset".to_owned()];
    let other = if daemon == Daemon::Master { Daemon::Agent } else { Daemon::Master };
    if other.settings(places).exists() {
        words.push(format!("--only {}", daemon.name()));
    }
    if !is_default(places) {
        words.push(format!("--config-dir {}", places.config_dir.display()));
    }
    if !daemon.settings(places).exists() {
        let flag = if daemon == Daemon::Master { "--data-dir" } else { "--work-dir" };
        words.push(format!("{flag} {}", dir.display()));
    }
    words.join(" ")
}

fn is_default(places: &Places) -> bool {
    places.config_dir == Path::new(Places::CONFIG_DIR)
}

/// A flag that contradicts the settings is refused: either directory could be the wrong one to empty.
fn agree(flag: &str, given: Option<&PathBuf>, set: &Path, settings: &Path) -> Result<(), Failure> {
    let Some(given) = given.filter(|given| *given != set) else { return Ok(()) };
    let what = format!("{flag} is {}, but {} has {}", given.display(), settings.display(), set.display());
    Err(Failure::new(Code::Usage, what)
        .next(format!("omit {flag}, or select other settings with --config-dir")))
}

impl LocalMaster {
    /// The default directories belong to the default settings: with another `--config-dir` they are never touched.
    fn find(places: &Places) -> Result<Option<Self>, Failure> {
        if let Some(master) = Master::read(&places.config_dir)? {
            agree(
                "--data-dir",
                places.data_dir.as_ref(),
                &master.data_dir,
                &Daemon::Master.settings(places),
            )?;
            return Ok(Some(Self::of(master)));
        }
        let data_dir = places.data_dir.clone().or_else(|| is_default(places).then(|| DATA_DIR.into()));
        let found =
            data_dir.map(|data_dir| Self { settings: None, keys_dir: keys_beside(&data_dir), data_dir });
        Ok(found.filter(|found| !files::of_master(&found.data_dir, &found.keys_dir).is_empty()))
    }

    pub(super) fn of(master: Master) -> Self {
        Self { data_dir: master.data_dir.clone(), keys_dir: master.keys_dir.clone(), settings: Some(master) }
    }

    fn plan(&self) -> String {
        format!(
            "stop the master and proffer-services, and delete the master's copy of the cluster's state in {} and its keys in {}",
            self.data_dir.display(),
            self.keys_dir.display()
        )
    }

    /// Returns what it has kept.
    pub(super) async fn reset(&self, places: &Places) -> Result<Vec<PathBuf>, Failure> {
        stop::stop(Daemon::Master, places, &self.data_dir).await?;
        match &self.settings {
            Some(master) => node::services::reset(&master.services_dir).await?,
            None => node::services::reset(&services_dir_of(&self.data_dir)).await?,
        }
        if uses_unit(Daemon::Master, places) {
            // The unit overrides the setting.
            node::services::reset(&services_dir_of(Path::new(DATA_DIR))).await?;
        }
        let paths = files::of_master(&self.data_dir, &self.keys_dir);
        files::refuse_mounts(&paths)?;
        let _lock = stop::lock(&self.data_dir)?;
        let audit = files::archive_audit_log(&self.data_dir)?;
        files::remove(&paths)?;
        Ok(File::retire(&Daemon::Master.settings(places))?.into_iter().chain(audit).collect())
    }
}

impl LocalAgent {
    fn find(args: &ResetArgs) -> Result<Option<Self>, Failure> {
        let places = &args.places;
        if let Some(agent) = Agent::read(&places.config_dir)? {
            let path = Daemon::Agent.settings(places);
            agree("--work-dir", args.work_dir.as_ref(), &agent.work_dir, &path)?;
            agree("--runtime-dir", args.runtime_dir.as_ref(), &agent.runtime_dir, &path)?;
            let (work_dir, runtime_dir) = (agent.work_dir.clone(), agent.runtime_dir.clone());
            return Ok(Some(Self { settings: Some(agent), work_dir, runtime_dir }));
        }
        let work_dir = args.work_dir.clone().or_else(|| is_default(places).then(|| WORK_DIR.into()));
        let runtime_dir = args.runtime_dir.clone().unwrap_or_else(|| RUNTIME_DIR.into());
        let work_dir = work_dir.filter(|dir| !files::of_agent(dir).is_empty());
        let Some(work_dir) = work_dir else { return Ok(None) };
        // A running agent records its work directory there.
        let owner = std::fs::read_to_string(runtime_dir.join("work-dir")).ok().map(PathBuf::from);
        if let Some(owner) = owner.filter(|owner| owner.canonicalize().ok() != work_dir.canonicalize().ok()) {
            let what = format!(
                "{} belongs to the agent with the work directory {}",
                runtime_dir.display(),
                owner.display()
            );
            return Err(Failure::new(Code::Usage, what).next("specify this agent's with --runtime-dir"));
        }
        Ok(Some(Self { settings: None, work_dir, runtime_dir }))
    }

    fn plan(&self) -> String {
        format!(
            "stop the agent, kill its tasks, and delete its identity, its keys, and the sandboxes and logs of its tasks in {}; \
             persistent volumes are kept",
            self.work_dir.display()
        )
    }

    /// Returns what it has kept.
    async fn reset(&self, places: &Places) -> Result<Vec<PathBuf>, Failure> {
        let invocation = stop::stop(Daemon::Agent, places, &self.work_dir).await?;
        if self.settings.is_some() || files::has_run_agent(&self.work_dir) {
            self.kill_tasks(places, invocation).await?;
        }
        if uses_unit(Daemon::Agent, places) {
            stop::stop_tasks_unit().await?;
        }
        let paths = files::of_agent(&self.work_dir);
        files::refuse_mounts(&paths)?;
        let _lock = stop::lock(&self.work_dir)?;
        files::remove(&paths)?;
        let settings = File::retire(&Daemon::Agent.settings(places))?;
        Ok(settings.into_iter().chain(files::tidy_work_dir(&self.work_dir)).collect())
    }

    /// Has the agent's binary kill what is left. It needs the settings that the agent ran with to find everything.
    async fn kill_tasks(&self, places: &Places, invocation: Option<Invocation>) -> Result<(), Failure> {
        // It would refuse to work with damaged records.
        let lock = stop::lock(&self.work_dir)?;
        files::remove(&files::records_of_agent(&self.work_dir))?;
        drop(lock);
        let mut command = Command::new(beside("proffer-agent"));
        match (invocation, &self.settings) {
            (Some(Invocation { args, cwd }), _) => command.args(args).current_dir(cwd),
            (None, Some(_)) => command.arg("--config").arg(Daemon::Agent.settings(places)),
            (None, None) => command.args(["--config", "/dev/null", "--runtime-dir"]).arg(&self.runtime_dir),
        };
        if !command.get_args().any(|arg| arg.as_encoded_bytes().starts_with(b"--work-dir")) {
            command.arg("--work-dir").arg(&self.work_dir);
        }
        command.arg("--clean-up").stdin(Stdio::null());
        let output = tokio::task::spawn_blocking(move || command.output()).await.expect("it does not panic");
        let why = match output {
            Ok(output) if output.status.success() => return Ok(()),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => format!("cannot run proffer-agent: {error}"),
        };
        let what = format!("the agent is stopped, but its tasks could not be killed: {why}");
        Err(Failure::new(Code::Failed, what).next("fix the cause, and run `proffer reset` again"))
    }
}
