//! The arguments of `proffer job`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::{OutputArgs, RunArgs};
use crate::parse;

#[derive(Debug, Subcommand)]
pub(crate) enum JobVerb {
    /// Create or replace a job, with its schedules, from a file in Metronome's JSON.
    #[command(after_help = "Examples:\n  proffer job add backup.json\n  \
                            proffer job show backup --definition | jq '.run.mem = 512' | proffer job add -")]
    Add {
        /// The file, or - for standard input.
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Create a job from a command line. Without --cron or --after, only `job run` starts it.
    #[command(
        after_help = "Examples:\n  proffer job create report --cron '30 2 * * *' --timezone Europe/Berlin -- /opt/report\n  \
                      proffer job create render --array 100 --parallelism 10 --retries 2 -- sh -c 'render $PROFFER_ARRAY_INDEX'\n  \
                      proffer job create publish --after render -- /opt/publish"
    )]
    Create(Box<CreateArgs>),
    /// List jobs.
    #[command(alias = "ls")]
    List,
    /// List the runs that wait for room, in order, with what they lack.
    Queue,
    /// Show a job, or one of its runs with the attempts.
    Show {
        #[command(flatten)]
        id: JobId,
        /// A run from `proffer job runs`.
        #[arg(value_name = "RUN", value_parser = run_id)]
        run: Option<String>,
        /// Print only its definition in Metronome's JSON, which `job add` accepts.
        #[arg(long, conflicts_with = "run")]
        definition: bool,
    },
    /// Start a run now, even if the job is paused or has an active run.
    Run {
        #[command(flatten)]
        id: JobId,
        /// Set a variable for this run. Without a value, it has the one that it has here. May be repeated.
        #[arg(short, long, value_name = "NAME=VALUE", value_parser = variable)]
        env: Vec<(String, String)>,
        /// Run only the indexes that did not succeed in the newest run, with that run's variables.
        #[arg(long)]
        failed: bool,
        /// Queue the run, but start no task until `job release`.
        #[arg(long)]
        hold: bool,
        /// Wait until the run ends, and exit with 0 only if it succeeds. Ctrl-C does not stop the run.
        #[arg(long)]
        wait: bool,
        /// How long --wait waits before it exits with 124 [default: no limit].
        #[arg(long, value_name = "TIME", requires = "wait", value_parser = parse::duration)]
        timeout: Option<Duration>,
    },
    /// Stop the active runs of a job. They count as failed.
    Stop {
        #[command(flatten)]
        id: JobId,
        /// Stop only this run.
        #[arg(value_name = "RUN", value_parser = run_id)]
        run: Option<String>,
    },
    /// Keep the active runs of a job from starting tasks. Tasks that run continue.
    Hold(JobRuns),
    /// Let held runs start tasks again.
    Release(JobRuns),
    /// List the runs of a job, and its missed and skipped times, newest first.
    Runs(JobId),
    /// Print the output of one attempt: of a failed run the one that failed, otherwise the newest.
    #[command(
        after_help = "Examples:\n  proffer job logs backup -f\n  proffer job logs render --index 4 --attempt 1"
    )]
    Logs(JobLogsArgs),
    /// Explain what starts the next run of a job, and what its active runs are waiting for.
    Explain(JobId),
    /// Keep schedules and dependencies from starting a job. Active runs continue.
    Pause(JobId),
    /// Let schedules and dependencies start a job again.
    Resume(JobId),
    /// Delete a job with its history.
    #[command(alias = "rm")]
    Remove {
        #[command(flatten)]
        id: JobId,
        /// Stop its active runs. Required if it has any.
        #[arg(long)]
        stop: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct JobId {
    /// The job's id, as in backup, eng/backup or eng.backup.
    #[arg(value_name = "ID", value_parser = job_id)]
    pub(crate) job: String,
}

#[derive(Debug, Args)]
pub(crate) struct JobRuns {
    #[command(flatten)]
    pub(crate) id: JobId,
    /// Only this run.
    #[arg(value_name = "RUN", value_parser = run_id)]
    pub(crate) run: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct JobLogsArgs {
    #[command(flatten)]
    pub(crate) id: JobId,
    /// A run from `proffer job runs` [default: the newest].
    #[arg(value_name = "RUN", value_parser = run_id)]
    pub(crate) run: Option<String>,
    /// The index in an array, or the rank in a gang [default: the one that failed, or the first].
    #[arg(long, visible_alias = "rank", value_name = "N")]
    pub(crate) index: Option<u32>,
    /// The attempt's number, from 1.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) attempt: Option<u32>,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// What a scheduled time does while a run is active.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Concurrency {
    /// Start another run.
    Allow,
    /// Skip that time.
    Forbid,
    /// Stop the active run, then start the new one.
    Replace,
}

const REFUSED: [&str; 6] = ["name", "ports", "publish", "interactive", "tty", "detach"];

/// The hidden flags of `run` are parsed so that the refusal can say what to use instead.
#[derive(Debug, Args)]
#[command(
    mut_args(|arg| if REFUSED.contains(&arg.get_id().as_str()) { arg.hide(true) } else { arg }),
    mut_arg("role", |arg| arg.hide_default_value(true).help("A role within the first part of the id, as in eng/alice")),
    mut_arg("revocable", |arg| arg.help("Run only on idle resources of other tasks, and again after each eviction. Needs agents that oversubscribe")),
    mut_arg("array", |arg| arg.value_name("N").value_parser(array)),
    mut_arg("retries", |arg| arg.default_value(None).help("Retry each index, or the whole gang, up to N times after a failure, with a growing delay. With 0, each task runs at most once [default: none, but an array's task runs again if the cluster stops or loses it]")),
    mut_arg("give_up_after", |arg| arg.help("How long to wait for a task on an unreachable agent [default: 5m; never with writable storage or --concurrency forbid or replace]")),
    mut_arg("network", |arg| arg.value_name("host|bridge|NAME").help("`host`: the node's network; `bridge`: a private address; or a named network [default: host]")),
    mut_arg("no_entrypoint", |arg| arg.help("Run the command through the image's /bin/sh, without its entrypoint")),
    mut_arg("file", |arg| arg.value_parser(parse::service_file)),
    mut_arg("volume", |arg| {
        arg.help("Mount a persistent volume of the job's role (/data=volume:eng/data), a directory of the node (/data=/srv/data, or /srv/data:/data as with Docker) or memory (/cache=memory:64MiB). Append `:ro` for read-only. May be repeated")
    }),
    mut_arg("download", |arg| {
        arg.value_name("URL#unverified").help("Download a file into the sandbox. Further options after `#`: unpack; executable. May be repeated")
    })
)]
pub(crate) struct CreateArgs {
    /// The job's id, as in backup or eng.backup. On a secured cluster, the first part is its role.
    #[arg(value_name = "ID", value_parser = job_id)]
    pub(crate) id: String,
    /// Run at these times: minute, hour, day of month, month and day of week, or @daily and the like. May be repeated.
    #[arg(long, value_name = "EXPR")]
    pub(crate) cron: Vec<String>,
    /// The time zone of --cron, as in Europe/Berlin.
    #[arg(long, value_name = "ZONE", default_value = "UTC", requires = "cron")]
    pub(crate) timezone: String,
    /// What a time of --cron does while a run is active.
    #[arg(long, value_name = "POLICY", value_enum, default_value = "allow", requires = "cron")]
    pub(crate) concurrency: Concurrency,
    /// Run after each success of this job. If repeated, all of them must have succeeded.
    #[arg(long, value_name = "JOB", value_parser = job_id, conflicts_with = "cron")]
    pub(crate) after: Vec<String>,
    /// Run at most N tasks of the array at once.
    #[arg(long, value_name = "N", requires = "array", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) parallelism: Option<u32>,
    /// Run N tasks that start and fail together, with PROFFER_RANK from 0.
    #[arg(long, value_name = "N", conflicts_with = "array", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) gang: Option<u32>,
    /// The time limit of each attempt, as in 30m.
    #[arg(long, value_name = "TIME", value_parser = time_limit)]
    pub(crate) timeout: Option<String>,
    /// From -1000 to 1000. Within a role, higher numbers start first [default: 0].
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = clap::value_parser!(i32).range(-1000..=1000))]
    pub(crate) priority: Option<i32>,
    /// Stop the array once N of its indexes have failed, after their retries.
    #[arg(long, value_name = "N", requires = "array", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_failures: Option<u32>,
    /// Replace the job if it exists.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) run: RunArgs,
}

/// Checks only what keeps the id one segment of a path. The daemon decides what is valid.
pub(crate) fn job_id(text: &str) -> Result<String, String> {
    let text = text.strip_prefix('/').filter(|it| it.contains('/')).unwrap_or(text).replace('/', ".");
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let valid = text.bytes().next().is_some_and(is_plain)
        && text.bytes().all(|byte| is_plain(byte) || b".-".contains(&byte));
    valid
        .then_some(text)
        .ok_or_else(|| "expected a-z, 0-9, hyphens and dots, as in eng.nightly-backup".into())
}

fn variable(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) => Ok((name.into(), value.into())),
        None => std::env::var(text)
            .map(|value| (text.into(), value))
            .map_err(|_| "expected NAME=VALUE, or a variable that is set".into()),
    }
}

fn run_id(text: &str) -> Result<String, String> {
    let valid = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    valid.then(|| text.into()).ok_or_else(|| "expected an id from `proffer job runs`".into())
}

/// `N`, or `1-N` as for `run`.
fn array(text: &str) -> Result<u32, String> {
    let count = text.strip_prefix("1-").unwrap_or(text).parse().ok().filter(|count| *count > 0);
    count.ok_or_else(|| "expected the number of tasks, as in 100".into())
}

/// The text is kept, so that the definition shows what was typed.
fn time_limit(text: &str) -> Result<String, String> {
    parse::duration(text).map(|_| text.into())
}
