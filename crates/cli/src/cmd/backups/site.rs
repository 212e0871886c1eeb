//! The steps of `proffer init --restore`.

use std::cmp::Reverse;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use proffer_identity::seal::ClusterKey;
use proffer_records::backup::{Mode, Status};
use proffer_restic::{CLUSTER, Error, Kind, RECORDS_HOST, Record, Repository, STATE_FILE, Target};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use zeroize::Zeroizing;

use super::{patiently, request, target_of};
use crate::args::access::InitArgs;
use crate::cmd::Cluster;
use crate::fail::{Code, Failure};
use crate::node::failed;
use crate::node::service::beside;
use crate::render::text::{clean, second};
use crate::render::warn;

const KEY_FILE_BYTES_MAX: u64 = 1 << 20;
const PATIENCE: Duration = Duration::from_secs(20);

/// The backups of a site, and the keys that should open them.
#[derive(Clone)]
pub(crate) struct Origin {
    target: Target,
    /// The newest first.
    keys: Vec<ClusterKey>,
}

/// A downloaded backup of the cluster's state.
pub(crate) struct State {
    file: NamedTempFile,
    key: ClusterKey,
    pub(crate) time_ms: u64,
}

impl Origin {
    /// `None` without `--restore`.
    pub(crate) fn of(args: &InitArgs) -> Result<Option<Self>, Failure> {
        let (Some(url), Some(path)) = (&args.restore, &args.recovery_key) else { return Ok(None) };
        let (target, mut bytes) = (target_of(url, args.env_file.as_ref())?, Zeroizing::new(Vec::new()));
        let source = if path == Path::new("-") { PathBuf::from("/dev/stdin") } else { path.clone() };
        let read =
            std::fs::File::open(source).and_then(|it| it.take(KEY_FILE_BYTES_MAX).read_to_end(&mut bytes));
        let keys = read
            .map_err(|it| it.to_string())
            .and_then(|_| ClusterKey::find_all(&bytes).map_err(|it| it.to_string()));
        // The argument may be the key itself.
        let mut keys = keys.map_err(|why| {
            Failure::new(Code::Usage, format!("cannot read the file of --recovery-key: {why}"))
        })?;
        keys.sort_by_key(|it| Reverse(it.number()));
        Ok(Some(Self { target, keys }))
    }

    pub(crate) fn has_key(&self, key: &ClusterKey) -> bool {
        self.keys.iter().any(|it| it.text() == key.text())
    }

    /// Downloads the newest state that is intact.
    pub(crate) async fn download(&self) -> Result<State, Failure> {
        let origin = self.clone();
        let state = tokio::task::spawn_blocking(move || origin.newest_state()).await;
        state.unwrap_or_else(|error| Err(Error::Failed(error.to_string()))).map_err(|error| {
            let code = match error {
                Error::WrongKey(_) => Code::Denied,
                Error::NoRepository { .. } => Code::NotFound,
                _ => Code::Failed,
            };
            Failure::new(code, clean(&format!("cannot restore the site: {error}")))
                .next("nothing was changed")
        })
    }

    fn newest_state(&self) -> Result<State, Error> {
        proffer_restic::version()?;
        let open = |key: &ClusterKey| {
            let (target, password) = (self.target.clone(), key.backup_password(CLUSTER));
            let repository = Repository {
                target,
                name: CLUSTER.into(),
                password,
                cache: None,
                patience: PATIENCE,
                progress: Default::default(),
            };
            repository.snapshots(Some(RECORDS_HOST)).map(|(all, _)| (repository, all))
        };
        let opened = self.keys.iter().map(open).find(|it| !matches!(it, Err(Error::WrongKey(_))));
        let (repository, snapshots) = opened.unwrap_or_else(|| Err(Error::WrongKey(self.target.shown())))?;
        let mut records = Vec::from_iter(
            snapshots.iter().filter_map(|it| Record::from_tags(&it.tags)).filter(|it| it.kind == Kind::State),
        );
        records.sort_by_key(|it| Reverse((it.claim, it.started_ms)));
        for record in records {
            let Some(key) = self.keys.iter().find(|it| it.number() == record.key) else {
                warn(&format!(
                    "the state from {} needs recovery key number {}, which is not in the file",
                    second(record.time_ms),
                    record.key
                ));
                continue;
            };
            let mut file = NamedTempFile::new()?;
            match repository
                .dump(&record.snapshot, STATE_FILE, |mut data| Ok(std::io::copy(&mut data, &mut file)?))
            {
                Ok(_) => return Ok(State { file, key: key.clone(), time_ms: record.time_ms }),
                Err(Error::Damaged(why)) => {
                    warn(&clean(&format!("the state from {} is damaged: {why}", second(record.time_ms))))
                }
                Err(error) => return Err(error),
            }
        }
        Err(Error::Failed(format!(
            "{} has no backup of the cluster's state that can be restored",
            self.target.shown()
        )))
    }

    /// Gives the restored site the URL and credentials that have just worked. They may differ from the original's.
    pub(crate) async fn connect(&self, cluster: &Cluster) -> Result<(), Failure> {
        if patiently::<Status>(cluster, request("GET", "status")).await?.mode != Mode::Drill {
            return Err(occupied());
        }
        patiently::<Value>(cluster, request("PUT", "target").with_json(json!(self.target).to_string()))
            .await
            .map(drop)
    }
}

pub(crate) fn occupied() -> Failure {
    Failure::new(Code::Conflict, "this machine is a master of a running cluster")
        .next("nothing was changed: restore the site on a new machine, or run `proffer reset master` first")
}

impl State {
    /// Creates the data directory and the keys of the master whose settings are in `settings`.
    pub(crate) fn install(&self, settings: &Path) -> Result<(), Failure> {
        let program = beside("proffer-master");
        let run = || {
            let (key, mut writer) = std::io::pipe()?;
            std::io::Write::write_all(&mut writer, self.key.text().as_bytes())?;
            drop(writer);
            let mut command = Command::new(&program);
            command.arg("restore").arg("--config").arg(settings).args([
                "--new-machines",
                "--recovery-key-file",
                "/dev/stdin",
            ]);
            command.arg(self.file.path()).stdin(key).output()
        };
        match run().map_err(|error| failed("run", &program, &error))? {
            output if output.status.success() => Ok(()),
            output => Err(Failure::new(
                Code::Failed,
                String::from_utf8_lossy(&output.stderr).trim().trim_start_matches("proffer-master: "),
            )),
        }
    }
}
