//! `proffer dev`: a cluster of the real programs on this machine, until Ctrl-C.

mod agent_flags;
mod children;
mod layout;
pub(crate) mod machines;
pub(crate) mod programs;
mod public;
mod secure;
mod share;
mod simulate;
mod tidy;

use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use proffer_client::api::Request;
use proffer_client::rows::TaskFilter;
use proffer_client::{AdminClient, credentials};
use proffer_types::states::FrameworkPhase;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use crate::args::{Containerizer, DevArgs};
use crate::fail::{Code, Failure};
use crate::render::{Out, tell};
use children::{Children, Daemon, Kind};
use layout::Layout;
use machines::Machines;

/// How long the cluster may take to begin.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long `ready` waits for `proffer-services`.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(20);
/// It logs the masters' advice to run this if the cluster version is too low, which no call reports.
const FINISH_UPGRADE: &str = "finish-upgrade";
/// The name of its framework.
const SERVICES: &str = "marathon";
/// Between two looks at a cluster that begins.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// One look.
const LOOK_TIMEOUT: Duration = Duration::from_millis(500);
/// How long tasks may take to end at the end: their grace and a little.
const TASKS_END_TIMEOUT: Duration = Duration::from_secs(9);
/// How long a daemon may take to end after SIGTERM.
const DAEMON_END_TIMEOUT: Duration = Duration::from_secs(4);
/// How long an agent may take to remove what it has made.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(15);
/// A daemon that dies is started again after this, as a service manager would; doubles while it keeps dying.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(16);
/// Lines of a log that are shown when its daemon does not start.
const LOG_LINES: usize = 15;

pub(crate) async fn dev(args: DevArgs, out: &Out) -> Result<u8, Failure> {
    if let Some(agents) = args.simulate {
        return Err(simulate::exec(agents, &args));
    }
    if !nix::unistd::geteuid().is_root() && args.containerizer != Containerizer::Process {
        let what = "`proffer dev` needs root to run tasks in containers";
        let next = "run it as root, or run tasks as plain processes, without isolation or limits: \
                    proffer dev --containerizer process";
        return Err(Failure::new(Code::Denied, what).next(next));
    }
    // This machine's own cluster, and a token for another one, are none of its business.
    credentials::set(None);
    let mut signals = Signals::listen()?;
    let layout = Layout::prepare(&args)?;
    let mut dev = Dev { children: Children::new()?, layout, quiet: out.is_quiet() };
    let result = dev.serve(&mut signals).await;
    dev.stop(&mut signals).await;
    result.map(|()| 0)
}

struct Dev {
    children: Children,
    layout: Layout,
    quiet: bool,
}

impl Dev {
    async fn serve(&mut self, signals: &mut Signals) -> Result<(), Failure> {
        tokio::select! {
            begun = self.begin() => begun?,
            () = signals.any() => return Ok(()),
        }
        let token = if self.layout.is_secure() { Some(secure::token(&self.layout).await?) } else { None };
        let masters = self.layout.masters().join(",");
        let mut stdout = std::io::stdout().lock();
        drop(writeln!(stdout, "ready master={masters}").and_then(|()| stdout.flush()));
        if let Some(token) = &token {
            let export = format!("export PROFFER_MASTER={masters} PROFFER_TOKEN={token}");
            drop(writeln!(stdout, "{export}").and_then(|()| stdout.flush()));
        }
        drop(stdout);
        let first = masters.split(',').next().unwrap_or_default();
        let (scheme, hint) = match token {
            Some(_) => {
                ("https", "paste the line that begins with `export` into a shell, then try: ".to_owned())
            }
            None => ("http", format!("try: {}", self.layout.hint())),
        };
        self.say(&format!("the dashboard is at {scheme}://{first}/ui"));
        if let Some(edge) = self.layout.edge() {
            self.say(&format!("the edge proxy will listen at http://{edge} once a service has its labels"));
        }
        self.say(&format!("state and logs are in {}; Ctrl-C stops the cluster", self.layout.dir().display()));
        self.say(&format!("{hint}proffer run -- echo hello"));
        loop {
            tokio::select! {
                () = signals.any() => return Ok(()),
                dead = self.children.death() => self.on_death(dead, signals).await?,
            }
        }
    }

    /// Starts everything and waits until it is ready.
    async fn begin(&mut self) -> Result<(), Failure> {
        self.layout.install_provider()?;
        if self.layout.is_secure() {
            self.begin_masters_with_keys().await?;
            for n in 1..=self.layout.agents_wanted() {
                let n = u16::try_from(n).expect("there are 64 at most");
                self.step(async |layout| secure::join_agent(layout, n).await).await?;
            }
        } else {
            self.start_all(self.layout.master_daemons())?;
        }
        self.start_all(self.layout.agent_daemons())?;
        self.layout.write(&self.children)?;
        self.step(async |layout| {
            wait_until_ready(layout).await;
            Ok(())
        })
        .await?;
        // Only now, or they would be counted as the agents that were waited for.
        Machines::open(&self.layout.machines_dir())?.resume()?;
        if !self.layout.has_services() {
            return Ok(());
        }
        let log = self.layout.dir().join("master-1/services.log");
        let logged = std::fs::metadata(&log).map_or(0, |earlier| earlier.len());
        // After the masters are ready, so that it does not start with a backoff.
        self.start_all(self.layout.services_daemons())?;
        self.layout.write(&self.children)?;
        self.step(async |layout| {
            tokio::select! {
                () = wait_for_services(layout) => {}
                () = wait_for_text(&log, logged, FINISH_UPGRADE) => tell!(
                    "proffer dev: services are unavailable, because an older version created this directory. To enable \
                     them, run `proffer admin {FINISH_UPGRADE}`; that version then cannot open the directory"
                ),
                () = sleep(SERVICES_TIMEOUT) => {
                    tell!("proffer dev: proffer-services is not active yet: see {}", log.display());
                }
            }
            Ok(())
        })
        .await
    }

    /// Starts the masters that have keys, and has the others join them.
    async fn begin_masters_with_keys(&mut self) -> Result<(), Failure> {
        let mut others = Vec::new();
        for master in self.layout.master_daemons() {
            match master.n > 1 && !secure::has_keys(&self.layout.keys_dir(master.n))? {
                true => others.push(master),
                false => self.children.start(master)?,
            }
        }
        self.step(secure::begin).await?;
        // Whatever happens from here on, the next `dev` finds what this one has started.
        self.layout.write(&self.children)?;
        for master in others {
            let n = master.n;
            self.step(async |layout| secure::join_master(layout, n).await).await?;
            self.children.start(master)?;
            self.step(async |layout| secure::add_master(layout, n).await).await?;
        }
        Ok(())
    }

    fn start_all(&mut self, daemons: Vec<Daemon>) -> Result<(), Failure> {
        daemons.into_iter().try_for_each(|daemon| self.children.start(daemon))
    }

    /// Does something that needs all daemons that were started so far.
    async fn step(&mut self, work: impl AsyncFnOnce(&Layout) -> Result<(), Failure>) -> Result<(), Failure> {
        match timeout(READY_TIMEOUT, self.children.first_death_or(work(&self.layout))).await {
            Ok(Ok(done)) => done,
            Ok(Err(dead)) => Err(self.not_started(&dead)),
            Err(_) => Err(self.not_ready().await),
        }
    }

    /// Starts a daemon again; returns early on a signal.
    async fn on_death(&mut self, dead: Daemon, signals: &mut Signals) -> Result<(), Failure> {
        let pause =
            (RESTART_PAUSE * 2u32.saturating_pow(dead.deaths.saturating_sub(1))).min(RESTART_PAUSE_MAX);
        self.say(&format!(
            "{} {}; restarting it in {pause:?} (its log: {})",
            dead.name,
            dead.end,
            dead.log.display()
        ));
        tokio::select! {
            () = sleep(pause) => {}
            () = signals.any() => {
                signals.put_back();
                return Ok(());
            }
        }
        self.children.start(dead)?;
        self.layout.write(&self.children)
    }

    fn not_started(&self, dead: &Daemon) -> Failure {
        let what = format!("{} did not start: it {}", dead.name, dead.end);
        let log = std::fs::read_to_string(&dead.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n    ");
        Failure::new(Code::Failed, what).next(format!("the end of {}:\n    {tail}", dead.log.display()))
    }

    async fn not_ready(&self) -> Failure {
        let why = match look(&self.layout).await {
            Ok(missing) => missing,
            Err(failure) => failure.what,
        };
        let what = format!("the cluster is not ready after {READY_TIMEOUT:?}: {why}");
        Failure::new(Code::Unavailable, what).next(format!("see the logs in {}", self.layout.dir().display()))
    }

    /// Ends tasks, agents, what they left, masters; a further signal hurries it.
    async fn stop(mut self, signals: &mut Signals) {
        // First, or it would replace the tasks.
        self.children.end(|daemon| daemon.kind == Kind::Services, DAEMON_END_TIMEOUT).await;
        tokio::select! {
            () = self.end_tasks() => {}
            () = signals.any() => {}
        }
        self.children.end(|daemon| daemon.kind == Kind::Agent, DAEMON_END_TIMEOUT).await;
        if let Ok(machines) = Machines::open(&self.layout.machines_dir()) {
            machines.shut_down();
        }
        for clean_up in self.layout.clean_ups() {
            self.children.run_to_end(clean_up, CLEAN_UP_TIMEOUT).await;
        }
        self.children.end_orphans(DAEMON_END_TIMEOUT).await;
        self.children.end(|_| true, DAEMON_END_TIMEOUT).await;
        tidy::unmount_below(self.layout.dir());
        self.layout.remove();
    }

    async fn end_tasks(&self) {
        let admin = AdminClient::new(&self.layout.masters()).with_deadline(Duration::from_secs(2));
        let Ok(frameworks) = admin.frameworks(true).await else { return };
        let completed =
            |framework: &&proffer_client::rows::FrameworkRow| framework.state != FrameworkPhase::Completed;
        for framework in frameworks.iter().filter(completed) {
            if framework.info.name != SERVICES || !self.layout.is_kept() {
                drop(admin.teardown(framework.id).await);
                continue;
            }
            // A teardown would suspend the services, which the next `dev` starts again.
            let filter = TaskFilter { framework: Some(framework.id), ..TaskFilter::default() };
            let tasks = admin.tasks(&filter).await.unwrap_or_default();
            for task in tasks.iter().filter(|task| !task.status.state.is_terminal()) {
                drop(admin.kill_task(framework.id, &task.task_id, None).await);
            }
        }
        let until = Instant::now() + TASKS_END_TIMEOUT;
        while Instant::now() < until {
            match admin.agents().await {
                Ok(agents) if agents.iter().any(|agent| agent.connected && agent.live_tasks > 0) => {
                    sleep(LOOK_EVERY).await;
                }
                _ => return,
            }
        }
    }

    fn say(&self, text: &str) {
        if !self.quiet {
            tell!("proffer dev: {text}");
        }
    }
}

/// Until a leader serves and all agents have a session with it.
async fn wait_until_ready(layout: &Layout) {
    while !matches!(look(layout).await, Ok(missing) if missing.is_empty()) {
        sleep(LOOK_EVERY).await;
    }
}

/// Until one `proffer-services` is active.
async fn wait_for_services(layout: &Layout) {
    let admin = AdminClient::new(&layout.masters()).with_deadline(LOOK_TIMEOUT);
    let ping = || admin.call_framework(SERVICES, Request::new("GET", "/ping"));
    while !ping().await.is_ok_and(|response| response.status == 200) {
        sleep(LOOK_EVERY).await;
    }
}

/// Until the first lines that are written to `log` after `offset` contain `text`.
async fn wait_for_text(log: &Path, offset: u64, text: &str) {
    let mut bytes = vec![0; 64 << 10];
    loop {
        let length = std::fs::File::open(log).and_then(|file| file.read_at(&mut bytes, offset)).unwrap_or(0);
        if String::from_utf8_lossy(&bytes[..length]).contains(text) {
            return;
        }
        sleep(LOOK_EVERY).await;
    }
}

/// What is missing; empty if nothing is.
async fn look(layout: &Layout) -> Result<String, Failure> {
    let admin = AdminClient::new(&layout.masters()).with_deadline(LOOK_TIMEOUT);
    let (_, status) = admin.status().await?;
    let agents = admin.agents().await?;
    let connected = agents.iter().filter(|agent| agent.connected).count();
    Ok(match layout.agents_wanted() {
        _ if status.leader.is_empty() => "there is no leader".into(),
        wanted if connected < wanted => format!("{connected} of {wanted} agents are connected"),
        _ => String::new(),
    })
}

/// Ctrl-C, SIGTERM, SIGHUP of a closed terminal.
struct Signals {
    all: [Signal; 3],
    pending: bool,
}

impl Signals {
    fn listen() -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind)
                .map_err(|error| Failure::new(Code::Failed, format!("cannot listen for signals: {error}")))
        };
        let all = [
            listen(SignalKind::interrupt())?,
            listen(SignalKind::terminate())?,
            listen(SignalKind::hangup())?,
        ];
        Ok(Self { all, pending: false })
    }

    async fn any(&mut self) {
        if std::mem::take(&mut self.pending) {
            return;
        }
        let [interrupt, terminate, hangup] = &mut self.all;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }

    /// The last signal is to be seen again.
    fn put_back(&mut self) {
        self.pending = true;
    }
}
