//! The arguments of `proffer backup`.

use std::time::Duration;

use clap::{Args, Subcommand};
use proffer_records::backup::Keep;

use crate::parse::{self, EnvFile};

#[derive(Debug, Subcommand)]
pub(crate) enum BackupVerb {
    /// Set the place that receives all backups, and start the first ones. Only for administrators.
    ///
    /// The URL and the variables are stored encrypted. Every agent needs the restic program.
    #[command(after_help = "Examples:
  proffer backup target s3:https://s3.example.com/bucket/site --env-file s3.env
  proffer backup target sftp:backup@nas.example.com:/srv/site
  proffer backup target /mnt/nas/site")]
    Target {
        /// An S3 bucket, an SFTP or REST server as restic writes it, or a directory that every agent has mounted.
        #[arg(required_unless_present = "remove")]
        url: Option<String>,
        /// A file with NAME=VALUE lines, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
        #[arg(long, value_name = "FILE", value_parser = parse::env_file, requires = "url")]
        env_file: Option<EnvFile>,
        /// Take no more backups. Those in the target stay there.
        #[arg(long, conflicts_with = "url")]
        remove: bool,
    },
    /// Show or change when backups run and how many are kept. Only administrators can change it.
    #[command(after_help = "Examples:
  proffer backup schedule '0 * * * *' --keep hourly=24,daily=14,monthly=12
  proffer backup schedule --verify '0 5 * * sun'")]
    Schedule(BackupScheduleArgs),
    /// Show the target, the last good backup of every volume, and the data that no backup has.
    Status,
    /// Take backups now.
    Run {
        /// A volume, service, job, project or package, or `cluster` [default: all that you may change].
        id: Option<String>,
        /// Wait until they have ended. Exits with 1 if one has failed.
        #[arg(long)]
        wait: bool,
    },
    /// List the backups that can be restored.
    List {
        /// A volume, service, job, project or package, or `cluster` [default: all].
        id: Option<String>,
    },
    /// Restore the newest backups into scratch space, and check them. Exits with 1 if one fails.
    Verify {
        /// A volume, service, job, project or package, or `cluster` [default: all that you may read].
        id: Option<String>,
    },
    /// Restore volumes. Nothing is overwritten without --overwrite.
    ///
    /// The restore continues if this command is interrupted. Run the command again to follow it.
    #[command(after_help = "Examples:
  proffer backup restore db --at 2026-12-24T02:00:00Z    installs the database again, as db-restored
  proffer backup restore shop/uploads --as shop/old-uploads
  proffer backup restore --machine node2")]
    Restore(BackupRestoreArgs),
    /// Stop a running restore. Volumes that it was overwriting keep their data.
    Cancel {
        /// Its number, from `proffer backup status`.
        restore: u64,
    },
    /// Take no more backups of some volumes, such as caches.
    Exclude {
        /// A volume, service, job, project or package.
        id: String,
    },
    /// Take backups of excluded volumes again.
    Include {
        /// A volume, service, job, project or package.
        id: String,
    },
    /// Delete all backups of some volumes from the target.
    Remove {
        /// A volume, service, job, project or package.
        id: String,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
    /// Apply the retention now, and free the space in the target. Only for administrators.
    Prune,
    /// Let a restored site replace the original: restore all volumes, start the workloads, and take over the target.
    TakeOver {
        /// Keep this site's state and restored volumes, although the target has newer ones.
        #[arg(long)]
        as_is: bool,
        /// Only show which backups would go to which machines.
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct BackupScheduleArgs {
    /// When all volumes are backed up, as in a job's schedule. It starts as '0 3 * * *'.
    pub(crate) cron: Option<String>,
    /// How many are kept, by last, hourly, daily, weekly, monthly and yearly; and log-days for the logs of databases.
    #[arg(long, value_name = "NAME=COUNT,…")]
    pub(crate) keep: Option<Keep>,
    /// When the newest backups are verified, or `never`.
    #[arg(long, value_name = "CRON")]
    pub(crate) verify: Option<String>,
    /// The time zone of both schedules, as in Europe/Berlin.
    #[arg(long, value_name = "ZONE")]
    pub(crate) time_zone: Option<String>,
    /// How long a backup may freeze a volume's tasks before it gives up.
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub(crate) max_pause: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct BackupRestoreArgs {
    /// A volume, service, job, project or package.
    #[arg(required_unless_present = "machine")]
    pub(crate) id: Option<String>,
    /// Restore the lost volumes of this removed machine onto others.
    #[arg(long, value_name = "HOST", conflicts_with_all = ["id", "new_name", "overwrite"])]
    pub(crate) machine: Option<String>,
    /// The time of the data, as in 2026-12-24T02:00:00Z or 10m. A time without a zone is UTC [default: the newest].
    #[arg(long, value_name = "TIME", value_parser = parse::past_moment)]
    pub(crate) at: Option<u64>,
    /// Restore under this name, beside the original [default for a running package: NAME-restored].
    #[arg(long = "as", value_name = "NEW")]
    pub(crate) new_name: Option<String>,
    /// Replace the data of existing volumes. Their tasks must be stopped.
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// The id or host name of the agent for new volumes [default: one that suits their workloads].
    #[arg(long, value_name = "ID", value_parser = parse::id)]
    pub(crate) agent: Option<String>,
    /// Only show which backups would go to which machines.
    #[arg(long)]
    pub(crate) dry_run: bool,
}
