//! The arguments of `proffer volume backup` and `proffer volume restore`.

use std::path::PathBuf;

use clap::Args;
use proffer_types::volume::VolumeName;

use super::volume::OneCopy;
use crate::parse;

#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  proffer volume backup db/pg pg.tar\n  proffer volume backup db/pg - | zstd > pg.tar.zst"
)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    pub(crate) copy: OneCopy,
    /// The tar file to write, or - for standard output. An existing file is replaced once the backup is complete.
    pub(crate) file: PathBuf,
    /// Back it up even while tasks use it. Files that change meanwhile may be inconsistent.
    #[arg(long)]
    pub(crate) live: bool,
    /// Allow a volume that a package's pod no longer uses since it was replaced.
    #[arg(long)]
    pub(crate) unused: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  proffer volume restore db/pg pg.tar --agent node2\n  \
                        proffer volume restore db/copy pg.tar.zst --size 10GiB")]
pub(crate) struct RestoreArgs {
    /// The volume. It is created unless it exists and is empty.
    #[arg(value_name = "ROLE/NAME")]
    pub(crate) volume: VolumeName,
    /// The tar file, which may be compressed, or - for standard input.
    pub(crate) file: PathBuf,
    /// The size of a new volume [default: as recorded in the backup].
    #[arg(long, value_parser = parse::size)]
    pub(crate) size: Option<u64>,
    /// The id or host name of a new volume's agent [default: the one with the most free disk space].
    #[arg(long, value_name = "ID", value_parser = parse::id)]
    pub(crate) agent: Option<String>,
    /// One of the agent's --volume-disks, or "" for the disk of its work directory [default: any].
    #[arg(long, value_name = "NAME")]
    pub(crate) disk: Option<String>,
    /// Let several tasks use a new volume at once [default: as recorded in the backup].
    #[arg(long)]
    pub(crate) shared: bool,
    /// Allow a name that a package's pod does not use, because it has another volume.
    #[arg(long)]
    pub(crate) unused: bool,
}
