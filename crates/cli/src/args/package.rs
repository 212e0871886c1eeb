//! The arguments of `proffer package`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::parse;

#[derive(Debug, Subcommand)]
pub(crate) enum PackageVerb {
    /// List the packages of the catalog.
    Search {
        /// Show only packages with all of these words in their name, description or tags.
        words: Vec<String>,
    },
    /// Show a package's version, license, commands and what was tested.
    Describe {
        /// A name from `package search`, or a package's directory as in ./web.
        package: String,
        /// List its options instead.
        #[arg(long)]
        options: bool,
    },
    /// Install a package and the packages it requires, and wait until it is ready.
    #[command(after_help = "Examples:\n  proffer package install redis --set mem=1024\n  \
                            proffer package install kafka --name events --set broker.count=3 --yes")]
    Install(InstallArgs),
    /// List the installed packages.
    List {
        /// Include uninstalled packages whose volumes are kept.
        #[arg(short, long)]
        all: bool,
    },
    /// Show an installed package, its pods and what they wait for.
    Show(Installed),
    /// List the addresses of an installed package.
    Endpoints(Installed),
    /// Change the version or the options of an installed package, one pod at a time.
    Upgrade {
        #[command(flatten)]
        name: Installed,
        /// Take the new version from this package or directory [default: the catalog's package of the same name].
        #[arg(long, value_name = "PACKAGE")]
        from: Option<String>,
        /// Keep the installed version, and change only options.
        #[arg(long, conflicts_with = "from")]
        keep_version: bool,
        /// Upgrade even if the new version does not declare that it can replace the installed one, a replica is stopped, or an image or a
        /// required package is missing.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        options: OptionArgs,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Return to the last version and options that were fully deployed.
    Rollback {
        #[command(flatten)]
        name: Installed,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Stop a package and release its resources. Its volumes are kept, and a new installation reuses them.
    Uninstall {
        #[command(flatten)]
        name: Installed,
        /// Also destroy its volumes and all data in them.
        #[arg(long)]
        delete_data: bool,
        /// Do not ask for confirmation. Without a terminal, this is needed if data or jobs are lost, or another package uses it.
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Start, stop, restart, replace, promote, add or remove pods of an installed package.
    #[command(after_help = "Example:\n  proffer package pod spark restart worker 0..1")]
    Pod {
        #[command(flatten)]
        name: Installed,
        /// What to do. `replace` moves a pod's data to the others and gives it an empty volume, and `promote` makes it the leader.
        #[arg(value_parser = ["add", "start", "stop", "restart", "replace", "promote", "remove"])]
        verb: String,
        /// The pod type, as in broker.
        #[arg(value_name = "TYPE", value_parser = word)]
        kind: String,
        #[command(flatten)]
        pods: PodArgs,
    },
    /// Check a package without a cluster, and print its Marathon app (Universe packages) or what it would use.
    Render {
        /// A package's directory, or a name from `package search`.
        package: String,
        #[command(flatten)]
        options: OptionArgs,
    },
    /// Start a package's images in the cluster, and check that they have the programs and users that it needs.
    #[command(
        after_help = "Example:\n  proffer package check kafka --set image=registry.example/kafka:4.4.0"
    )]
    Check(CheckArgs),
    /// Manage your repositories of further packages.
    #[command(subcommand)]
    Repo(RepoVerb),
}

#[derive(Debug, Subcommand)]
pub(crate) enum RepoVerb {
    /// Add a directory or a git repository of packages. Its packages are also available as NAME/PACKAGE.
    Add {
        /// A name for it.
        #[arg(value_parser = word)]
        name: String,
        /// A directory, or a URL for `git clone`.
        source: String,
    },
    /// List the repositories.
    List,
    /// Fetch the newest packages of the git repositories.
    Update,
    /// Remove a repository. Installed packages are not affected.
    Remove {
        /// Its name.
        #[arg(value_parser = word)]
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Installed {
    /// The name of the installation.
    #[arg(value_name = "NAME", value_parser = installation)]
    pub(crate) installed: String,
}

#[derive(Debug, Args)]
pub(crate) struct InstallArgs {
    /// A name from `package search`, or a package's directory as in ./web.
    pub(crate) package: String,
    /// The name of this installation and of its sub-command [default: the package's].
    #[arg(long, value_parser = installation)]
    pub(crate) name: Option<String>,
    /// The installation uses the role ROLE/NAME [default: services, or the only role that your grants cover].
    #[arg(long)]
    pub(crate) role: Option<String>,
    /// Run its pods in this named network, where only the network's tasks reach them [default: host, or over kept volumes the
    /// earlier one].
    #[arg(long, value_name = "NAME", value_parser = crate::parse::id)]
    pub(crate) network: Option<String>,
    /// Over kept volumes, start from the default options instead of the earlier ones.
    #[arg(long)]
    pub(crate) reset_options: bool,
    #[command(flatten)]
    pub(crate) options: OptionArgs,
    #[command(flatten)]
    pub(crate) change: ChangeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// A name from `package search`, or a package's directory as in ./web.
    pub(crate) package: String,
    /// The role of the tasks that do the check.
    #[arg(long, default_value = "*", value_parser = parse::role)]
    pub(crate) role: proffer_types::Role,
    #[command(flatten)]
    pub(crate) options: OptionArgs,
}

#[derive(Debug, Args)]
pub(crate) struct OptionArgs {
    /// Set an option; see `package describe NAME --options`. May be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// Read options from a JSON file. --set takes precedence.
    #[arg(long = "options", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ChangeArgs {
    /// Do not ask for confirmation. Without a terminal, a change that loses running jobs needs this.
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Only show what would change.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct WaitArgs {
    /// Exit with 124 after this time. The change continues in the cluster.
    #[arg(long, value_name = "TIME", default_value = "20m", value_parser = parse::duration)]
    pub(crate) timeout: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct PodArgs {
    /// Pod numbers, as in 0, 0,2 or 0..2 (which includes 2).
    #[arg(value_name = "IDS", value_parser = indexes)]
    pub(crate) indexes: Indexes,
    /// With `replace` and `remove`: destroy the old volume.
    #[arg(long)]
    pub(crate) delete_data: bool,
    /// With `remove`: do not move data off the pod first. With `replace`: continue even if the new pod has no room.
    #[arg(long)]
    pub(crate) force: bool,
    /// With `promote`, `replace` and `remove`: continue even if acknowledged writes may be lost. `replace` then moves no data first.
    #[arg(long)]
    pub(crate) accept_data_loss: bool,
    /// Do not ask for confirmation. Without a terminal, --delete-data needs this, as does a stop that loses running jobs.
    #[arg(short, long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

/// The numbers of some pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Indexes(pub(crate) Vec<u8>);

fn indexes(text: &str) -> Result<Indexes, String> {
    let range = |part: &str| {
        let (first, last) = part.split_once("..").unwrap_or((part, part));
        Some(first.trim().parse::<u8>().ok()?..=last.trim().parse().ok()?).filter(|range| !range.is_empty())
    };
    let ranges: Option<Vec<_>> = text.split(',').map(range).collect();
    let ranges = ranges.ok_or("expected pod numbers, as in 0, 0,2 or 0..2")?;
    Ok(Indexes(ranges.into_iter().flatten().collect()))
}

/// The name of an installation, which may be qualified by its role, as in `eng/kafka` or `kafka.eng`.
pub(crate) fn installation(text: &str) -> Result<String, String> {
    text.rsplit('/')
        .flat_map(|it| it.split('.'))
        .map(word)
        .collect::<Result<Vec<_>, _>>()
        .map(|labels| labels.join("."))
}

/// A name that is safe in a path and a URL.
pub(crate) fn word(text: &str) -> Result<String, String> {
    let text = text.strip_prefix('/').unwrap_or(text);
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if text.is_empty() || text.starts_with('-') || text.len() > 63 || !text.chars().all(is_allowed) {
        return Err("expected up to 63 lowercase letters, digits and dashes".into());
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_numbers_are_lists_and_inclusive_ranges() {
        assert_eq!(indexes("0..2, 5"), Ok(Indexes(vec![0, 1, 2, 5])));
        assert!(["", "2..1", "a", "0..99999999999"].iter().all(|text| indexes(text).is_err()));
    }
}
