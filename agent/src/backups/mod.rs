//! The backup jobs that `proffer-services` orders. Each runs on a thread of its own, and keeps nothing once it has ended.

mod hook;
mod instant;
mod restore;
mod save;

use std::io;
use std::net::ToSocketAddrs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use proffer_containerizer::Freezer;
use proffer_disks::volumes::{Scratch, Transfer};
use proffer_restic::{CLAIMS_HOST, Error, Progress, Record, Repository, Target};
use proffer_types::{LaunchId, VolumeName};
use proffer_wire::backups::v1 as pb;
use proffer_wire::backups::v1::run_backup_job_request::Job as Order;
use tokio::sync::{mpsc, oneshot};

use crate::data::Wish;
use crate::volumes::{Lease, Volumes};

/// A mirror recurses once for each level of directories, and a path has up to 2,048.
const STACK_BYTES: usize = 32 << 20;
/// How long the target may keep failing: while somebody waits, and in a job that would lose its work.
const PATIENCE_SHORT: Duration = Duration::from_secs(5);
const PATIENCE_LONG: Duration = Duration::from_secs(45);
const SNAPSHOTS_PER_MESSAGE: usize = 32;
/// The `f_type` of NFS, CIFS, SMB2, Ceph, FUSE, 9P and Lustre.
const REMOTE_FILE_SYSTEMS: [i128; 7] =
    [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400, 0x6573_5546, 0x0102_1997, 0x0bd0_0bd0];
/// In a snapshot, the directory with a volume's files.
const DATA: &str = "data";
/// The only file of a snapshot that a package's hook has written.
const ARCHIVE: &str = "data.tar";

/// Whether a recent enough restic was found. Until then every job checks, so that installing it needs no restart.
static HAS_RESTIC: AtomicBool = AtomicBool::new(false);

/// What jobs need of the agent.
pub(crate) struct Node {
    pub(crate) volumes: Volumes,
    pub(crate) wishes: mpsc::Sender<Wish>,
    pub(crate) work_dir: PathBuf,
    pub(crate) runtime: tokio::runtime::Handle,
}

/// A container that mounts a volume.
#[derive(Debug)]
pub(crate) struct User {
    pub(crate) launch: LaunchId,
    pub(crate) task_id: String,
    pub(crate) writes: bool,
    pub(crate) freezer: Option<Freezer>,
}

struct Job {
    node: Node,
    repository: Repository,
    began: Instant,
    results: mpsc::Sender<pb::RunBackupJobResponse>,
}

fn failed(error: impl ToString) -> Error {
    Error::Failed(error.to_string())
}

fn parse_record(json: &str) -> Result<Record, Error> {
    serde_json::from_str(json).map_err(|error| failed(format!("the backup's record is malformed: {error}")))
}

/// The last of the `results` has the outcome. `input` brings the cluster's state.
pub(crate) fn start(
    node: Node,
    request: pb::RunBackupJobRequest,
    progress: Arc<Progress>,
    (input, results): (mpsc::Receiver<Bytes>, mpsc::Sender<pb::RunBackupJobResponse>),
) -> io::Result<()> {
    let run = move || {
        let outcome = repository(&node, request.repository, progress).and_then(|repository| {
            let job = Job { node, repository, began: Instant::now(), results: results.clone() };
            job.run(request.job.ok_or_else(|| failed("the agent is too old for this job"))?, input)
        });
        let outcome = outcome.unwrap_or_else(|error| pb::Outcome {
            damaged: matches!(error, Error::Damaged(_) | Error::LogDamaged(_)),
            log_damaged: matches!(error, Error::LogDamaged(_)),
            error: error.to_string(),
            missing_repository: if let Error::NoRepository { name, .. } = error {
                name
            } else {
                String::new()
            },
            ..Default::default()
        });
        _ = results.blocking_send(pb::RunBackupJobResponse { outcome: Some(outcome), ..Default::default() });
    };
    std::thread::Builder::new().name("backup".into()).stack_size(STACK_BYTES).spawn(run).map(drop)
}

fn repository(
    node: &Node,
    given: Option<pb::Repository>,
    progress: Arc<Progress>,
) -> Result<Repository, Error> {
    let pb::Repository { target, env, name, password } = given.unwrap_or_default();
    let (target, cache) = (Target::new(&target, env).map_err(failed)?, node.work_dir.join("backup-cache"));
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&cache)?;
    Ok(Repository { target, name, password, cache: Some(cache), patience: PATIENCE_LONG, progress })
}

impl Job {
    fn run(mut self, order: Order, input: mpsc::Receiver<Bytes>) -> Result<pb::Outcome, Error> {
        if matches!(order, Order::Open(_) | Order::List(_) | Order::Claim(_)) {
            self.repository.patience = PATIENCE_SHORT;
        }
        if !HAS_RESTIC.load(Ordering::Relaxed) {
            proffer_restic::version()?;
            HAS_RESTIC.store(true, Ordering::Relaxed);
        }
        match order {
            Order::Open(open) => return self.open(&open),
            Order::List(list) => return self.list(&list),
            Order::SaveLog(save) => return self.save_log(save),
            Order::Forget(pb::Forget { snapshots, prune }) => {
                self.repository.forget(&snapshots)?;
                prune.then(|| self.repository.prune()).transpose()?;
            }
            Order::Unlock(pb::Unlock {}) => self.repository.remove_all_locks()?,
            Order::Claim(pb::Claim { number }) => {
                let tags = [format!("claim={number}")];
                self.repository.back_up_text(CLAIMS_HOST, &tags, "claim", &number.to_string())?;
            }
            Order::SaveVolumes(save) => self.save_volumes(save)?,
            Order::SaveImage(save) => self.save_image(&save)?,
            Order::SaveState(save) => self.save_state(&save, input)?,
            Order::Restore(restore) => self.restore(restore)?,
        }
        Ok(pb::Outcome::default())
    }

    fn open(&self, open: &pb::Open) -> Result<pb::Outcome, Error> {
        let (old, target) = (&self.repository, &self.repository.target);
        let password = Some(&open.new_password).filter(|it| !it.is_empty()).unwrap_or(&old.password);
        let new = Repository { password: password.clone(), ..old.clone() };
        let repository_id = match new.id() {
            Err(Error::NoRepository { .. }) if open.create => new.create().and_then(|()| new.id()),
            Err(Error::WrongKey(_)) if *password != old.password => {
                old.add_password(password).and_then(|()| new.id())
            }
            other => other,
        }?;
        let addresses = target.host().and_then(|host| (host, 0).to_socket_addrs().ok()).into_iter().flatten();
        let is_local = |dir: &Path| {
            rustix::fs::statfs(dir).is_ok_and(|it| !REMOTE_FILE_SYSTEMS.contains(&i128::from(it.f_type)))
        };
        Ok(pb::Outcome {
            repository_id,
            local: target.directory().is_some_and(is_local),
            addresses: addresses.map(|it| it.ip().to_string()).collect(),
            ..Default::default()
        })
    }

    fn list(&self, list: &pb::List) -> Result<pb::Outcome, Error> {
        let (all, incomplete) = self.repository.snapshots(Some(&*list.host).filter(|it| !it.is_empty()))?;
        let mut all = all.into_iter().map(|it| pb::Snapshot {
            id: it.id,
            host: it.hostname,
            tags: it.tags,
            bytes: it.summary.total_bytes_processed,
        });
        while all.len() > 0 {
            let snapshots = all.by_ref().take(SNAPSHOTS_PER_MESSAGE).collect();
            self.send(pb::RunBackupJobResponse { snapshots, ..Default::default() })?;
        }
        Ok(pb::Outcome { incomplete: incomplete.unwrap_or_default(), ..Default::default() })
    }

    fn send(&self, response: pb::RunBackupJobResponse) -> Result<(), Error> {
        self.results.blocking_send(response).map_err(|_| Error::Cancelled)
    }

    fn check_cancelled(&self) -> io::Result<()> {
        match self.repository.progress.is_cancelled.load(Ordering::Relaxed) {
            true => Err(io::Error::other(Error::Cancelled)),
            false => Ok(()),
        }
    }

    /// The time since the daemon has ordered the job. Records use that daemon's clock.
    fn elapsed_ms(&self) -> u64 {
        self.began.elapsed().as_millis().try_into().unwrap_or(u64::MAX)
    }

    fn lease(&self, volume: Option<&pb::VolumeId>, transfer: Transfer) -> Result<Lease, Error> {
        let pb::VolumeId { name, uid } = volume.ok_or_else(|| failed("the job names no volume"))?;
        let name: VolumeName = name.parse().map_err(failed)?;
        self.node.runtime.block_on(self.node.volumes.begin(&name, *uid, transfer)).map_err(failed)
    }

    fn scratch(&self, disk: &str) -> Result<Scratch, Error> {
        self.node.volumes.store.scratch(disk).map_err(failed)
    }

    /// Asks the driver.
    fn ask<T>(&self, wish: impl FnOnce(oneshot::Sender<T>) -> Wish) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.node.wishes.blocking_send(wish(reply)).ok()?;
        answer.blocking_recv().ok()
    }

    fn users(&self, volumes: Vec<VolumeName>) -> Result<Vec<User>, Error> {
        self.ask(|reply| Wish::Users { volumes, reply }).ok_or(Error::Cancelled)
    }
}
