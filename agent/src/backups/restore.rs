//! Restores a backup into a volume, into the store of pushed images, or into scratch space.
//!
//! A volume gets its files in one step, once all are on the disk. So a failure overwrites nothing.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use proffer_disks::mirror::remove;
use proffer_disks::space::require_room;
use proffer_disks::volumes::Transfer;
use proffer_restic::{Error, Kind, Progress, Record, Repository};
use proffer_types::volume::check_component;
use proffer_wire::backups::v1 as pb;

use super::{ARCHIVE, DATA, Job, failed, parse_record, repository};

/// In a restored volume: the log that its package has to replay, and the file that says how far.
const LOG_DIR: &str = ".proffer-log";
const UNTIL: &str = "until";
/// Tells a package's pod that its data is from the past, and may not match that of its peers.
const RESTORED: &str = ".proffer-restored";

/// Counts what is read as progress.
struct Counted(Box<dyn Read + Send>, Arc<Progress>);

impl Read for Counted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0
            .read(buffer)
            .inspect(|length| _ = self.1.done_bytes.fetch_add(*length as u64, Ordering::Relaxed))
    }
}

/// Unpacks a snapshot's archive into a new directory.
fn unpack(repository: &Repository, snapshot: &str, dir: &Path) -> Result<(), Error> {
    repository.dump(snapshot, ARCHIVE, |archive| {
        remove(dir).and_then(|()| fs::DirBuilder::new().mode(0o700).create(dir))?;
        let archive = Box::new(Counted(archive, Arc::clone(&repository.progress)));
        proffer_images::restore(archive, File::open(dir)?.into(), u64::MAX).map(drop).map_err(failed)
    })
}

impl Job {
    pub(super) fn restore(&mut self, order: pb::Restore) -> Result<(), Error> {
        let record =
            Some(&order.record).filter(|it| !it.is_empty()).map(|it| parse_record(it)).transpose()?;
        let (record, store) = (record.unwrap_or_default(), Arc::clone(&self.node.volumes.store));
        let needs_room =
            |dir: &Path| require_room(dir, record.bytes.saturating_add(order.log_bytes), record.files);
        if order.volume.is_none() {
            if order.verify {
                // The cache could hide what the target has lost.
                self.repository.cache = None;
            }
            let disk = Some(&*record.volume.disk).filter(|disk| store.check(disk).is_ok());
            let scratch = self.scratch(disk.unwrap_or_default())?;
            needs_room(&scratch.path())?;
            self.fill(&scratch.path(), &record, &order)?;
            return if record.kind == Kind::Image && !order.verify {
                self.keep_blobs(&scratch.path())
            } else {
                Ok(())
            };
        }
        let lease = self.lease(order.volume.as_ref(), Transfer::Restore)?;
        let (staged, is_resumed) = match order.overwrite {
            true => (store.stage_replacement(&lease.volume).map_err(failed)?, false),
            false => store.stage_resumable(&lease.volume, &record.snapshot).map_err(failed)?,
        };
        if !is_resumed {
            // With a quota, the volume's own directory would report only its limit.
            needs_room(&staged.path())?;
        }
        if !record.snapshot.is_empty() {
            self.fill(&staged.path(), &record, &order)?;
        }
        if record.volume.pod.is_some() {
            // The backup may have a link with this name.
            let marker = staged.path().join(DATA).join(RESTORED);
            remove(&marker).and_then(|()| File::create_new(marker))?;
        }
        self.check_cancelled()?;
        if order.overwrite { staged.replace() } else { staged.commit() }.map_err(failed)?;
        tracing::info!(volume = %lease.volume.name, snapshot = record.snapshot, "restored a volume");
        Ok(())
    }

    /// Restores into `dir`, where a volume's files are in [`DATA`].
    fn fill(&self, dir: &Path, record: &Record, order: &pb::Restore) -> Result<(), Error> {
        let (data, total) = (dir.join(DATA), record.bytes.saturating_add(order.log_bytes));
        let progress = &self.repository.progress;
        progress.total_bytes.store(total, Ordering::Relaxed);
        if let Some(name) = &record.archive {
            check_component(name).map_err(failed)?;
            fs::create_dir_all(&data)?;
            let into = data.join(name);
            unpack(&self.repository, &record.snapshot, &into)?;
            // The archive has no entry for the directories above its files.
            if let Some(first) =
                fs::read_dir(&into)?.next().transpose()?.map(|it| it.metadata()).transpose()?
            {
                [&into, &data]
                    .into_iter()
                    .try_for_each(|dir| lchown(dir, Some(first.uid()), Some(first.gid())))?;
            }
        } else {
            self.repository.restore(&record.snapshot, dir)?;
        }
        if record.archive.is_none() && order.log.is_empty() {
            return Ok(());
        }
        progress.total_bytes.store(total, Ordering::Relaxed);
        self.add_log(&data, order).map_err(|error| match error {
            Error::Damaged(why) => Error::LogDamaged(why),
            other => other,
        })
    }

    fn add_log(&self, data: &Path, order: &pb::Restore) -> Result<(), Error> {
        let (dir, owner) = (data.join(LOG_DIR), fs::symlink_metadata(data)?);
        remove(&dir).and_then(|()| fs::DirBuilder::new().mode(0o700).create(&dir))?;
        fs::write(dir.join(UNTIL), &order.until)?;
        if !order.log.is_empty() {
            let log =
                repository(&self.node, order.log_repository.clone(), Arc::clone(&self.repository.progress))?;
            let (log, batch) =
                (Repository { cache: self.repository.cache.clone(), ..log }, dir.join(".batch"));
            for snapshot in &order.log {
                unpack(&log, snapshot, &batch)?;
                // A later copy of a file is more complete.
                for entry in fs::read_dir(&batch)? {
                    let entry = entry?;
                    if entry.file_type()?.is_file() && entry.file_name() != UNTIL {
                        fs::rename(entry.path(), dir.join(entry.file_name()))?;
                    }
                }
            }
            remove(&batch)?;
        }
        Ok([dir.join(UNTIL), dir]
            .iter()
            .try_for_each(|path| lchown(path, Some(owner.uid()), Some(owner.gid())))?)
    }

    /// Moves restored blobs into the store, which verifies their digests when it reads them.
    fn keep_blobs(&self, from: &Path) -> Result<(), Error> {
        let store = self.node.work_dir.join(crate::pushed::DIR);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&store)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                // The scratch space may be on another file system.
                let (path, part) = (
                    store.join(entry.file_name()),
                    store.join(format!("{}.restored", entry.file_name().display())),
                );
                fs::rename(entry.path(), &part).or_else(|_| fs::copy(entry.path(), &part).map(drop))?;
                let file = File::open(&part)?;
                // A sweep spares what was checked within the last hour.
                file.set_modified(std::time::SystemTime::now()).and_then(|()| file.sync_all())?;
                fs::rename(part, path)?;
            }
        }
        Ok(File::open(store)?.sync_all()?)
    }
}
