//! The jobs that store something.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::time::Duration;

use bytes::Bytes;
use proffer_disks::space::require_room;
use proffer_disks::volumes::{Scratch, Transfer};
use proffer_restic::{Error, Input, Record, STATE_FILE, Summary};
use proffer_wire::backups::v1 as pb;
use tokio::sync::mpsc;

use super::hook::Hook;
use super::instant::Source;
use super::{ARCHIVE, Job, failed, parse_record};

/// The exit code by which a log hook says that the log after its cursor no longer exists.
const GAP: i32 = 3;
const CURSOR_BYTES_MAX: u64 = 256;
/// The room for a spool is checked after each piece of this size.
const SPOOL_STEP: u64 = 16 << 20;
const BUFFER_BYTES: usize = 256 << 10;

/// A file that is complete before restic reads it. restic would take the end of a broken pipe for the end of the data.
fn spool(scratch: &Scratch) -> io::Result<File> {
    File::options().read(true).write(true).create_new(true).open(scratch.path().join("spool"))
}

impl Job {
    /// Stores the record that makes a backup count, and reports it.
    fn commit(&self, record: &Record) -> Result<(), Error> {
        self.repository.commit(record)?;
        self.send(pb::RunBackupJobResponse { record: record.json(), ..Default::default() })
    }

    fn commit_summary(&self, record: Record, summary: Summary) -> Result<(), Error> {
        if let Some(why) = summary.incomplete {
            return Err(failed(why));
        }
        self.commit(&Record {
            time_ms: record.started_ms + self.elapsed_ms(),
            snapshot: summary.snapshot_id,
            bytes: summary.total_bytes_processed,
            added_bytes: summary.data_added_packed,
            files: summary.total_files_processed,
            ..record
        })
    }

    pub(super) fn save_volumes(
        &self,
        pb::SaveVolumes { sources, pause_max_ms }: pb::SaveVolumes,
    ) -> Result<(), Error> {
        let leases = sources.iter().map(|it| self.lease(it.volume.as_ref(), Transfer::LiveBackup));
        let (leases, mut copies) = (leases.collect::<Result<Vec<_>, _>>()?, Vec::new());
        for (source, lease) in sources.iter().zip(&leases) {
            let (record, volume) = (parse_record(&source.record)?, &lease.volume);
            let archived =
                source.hook.as_ref().map(|hook| self.save_archive(&record, &volume.name.to_string(), hook));
            match archived.transpose()?.flatten() {
                Some(summary) => self.commit_summary(record, summary)?,
                None => {
                    let parent = Some(&*source.parent).filter(|it| !it.is_empty());
                    copies.push(Source { volume, record: Record { archive: None, ..record }, parent });
                }
            }
        }
        if !copies.is_empty() {
            self.copy_instant(&mut copies, Duration::from_millis(pause_max_ms))?;
        }
        copies.iter().try_for_each(|it| self.commit(&it.record))
    }

    /// `None` if the hook has succeeded without output.
    fn save_archive(&self, record: &Record, volume: &str, hook: &pb::Hook) -> Result<Option<Summary>, Error> {
        let mut output = BufReader::with_capacity(BUFFER_BYTES, Hook::start(self, volume, hook, [].into())?);
        if output.fill_buf()?.is_empty() {
            return output.into_inner().finish(None).map(|_| None);
        }
        let (reader, mut writer) = io::pipe()?;
        let (summary, copied) = std::thread::scope(|scope| {
            let stored = scope.spawn(|| {
                let from = File::from(std::os::fd::OwnedFd::from(reader));
                self.repository.back_up(&record.name, &[], Input::Stream { name: ARCHIVE, from: &from })
            });
            let copied = io::copy(&mut output, &mut writer);
            drop(writer);
            (stored.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), copied)
        });
        let (summary, _) = (summary?, copied?);
        output.into_inner().finish(None).map(|_| Some(summary))
    }

    pub(super) fn save_log(&self, save: pb::SaveLog) -> Result<pb::Outcome, Error> {
        let (volume, hook) = (save.volume.unwrap_or_default(), save.hook.unwrap_or_default());
        let env = [("LOG_CURSOR".to_owned(), save.cursor)].into();
        let (mut output, mut cursor) =
            (BufReader::new(Hook::start(self, &volume.name, &hook, env)?), String::new());
        output.by_ref().take(CURSOR_BYTES_MAX).read_line(&mut cursor)?;
        if cursor.is_empty() {
            return Ok(pb::Outcome {
                gap: output.into_inner().finish(Some(GAP))? == GAP,
                ..Default::default()
            });
        }
        let scratch = self.scratch("")?;
        let mut file = spool(&scratch)?;
        while io::copy(&mut output.by_ref().take(SPOOL_STEP), &mut file)? == SPOOL_STEP {
            require_room(&scratch.path(), SPOOL_STEP, 0)?;
        }
        output.into_inner().finish(None)?;
        self.repository.back_up_file(&save.host, &save.tags, ARCHIVE, &file)?;
        Ok(pb::Outcome { cursor: cursor.trim().into(), ..Default::default() })
    }

    pub(super) fn save_image(&self, save: &pb::SaveImage) -> Result<(), Error> {
        let (record, dir) = (parse_record(&save.record)?, self.node.work_dir.join(crate::pushed::DIR));
        if let Some(name) = save.files.iter().find(|name| name.contains('/') || !dir.join(name).is_file()) {
            return Err(failed(format!("the agent lacks its blob {name:.12}")));
        }
        let names = Vec::from_iter(save.files.iter().map(String::as_str));
        let input = Input::Files { dir: &dir, names: &names, parent: None, ignore_inodes: false };
        let summary = self.repository.back_up(&record.name, &[], input)?;
        self.commit_summary(record, summary)
    }

    pub(super) fn save_state(
        &self,
        save: &pb::SaveState,
        mut input: mpsc::Receiver<Bytes>,
    ) -> Result<(), Error> {
        let (record, scratch) = (Record { key: save.key, ..parse_record(&save.record)? }, self.scratch("")?);
        let mut file = spool(&scratch)?;
        loop {
            match input.blocking_recv().ok_or(Error::Cancelled)? {
                piece if piece.is_empty() => break,
                piece => file.write_all(&piece)?,
            }
        }
        let summary = self.repository.back_up_file(&record.name, &[], STATE_FILE, &file)?;
        self.commit_summary(record, summary)
    }
}
