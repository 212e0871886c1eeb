//! Backs up volumes from one instant, while their tasks keep running.
//!
//! restic first reads the live volumes. If they have not changed meanwhile, that is the backup. Otherwise a [`Mirror`] takes
//! what has changed, last with the writers frozen, and restic stores that with the first pass as its parent. So a pause
//! never waits for the target.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use proffer_containerizer::{Freezer, Pause};
use proffer_disks::mirror::{Mirror, Pass};
use proffer_restic::{Error, Input, Record, Summary};
use proffer_types::volume::VolumeInfo;

use super::{DATA, Job, STACK_BYTES, failed};

/// Each attempt leaves less for the next.
const ATTEMPTS: usize = 3;
/// Gives the tasks time to catch up between two pauses.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// As a flag of `mount`, and in the result of `statvfs`.
const MS_NOSYMFOLLOW: u64 = 256;
const ST_NOSYMFOLLOW: u64 = 0x2000;

/// A volume to back up.
pub(super) struct Source<'a> {
    pub(super) volume: &'a VolumeInfo,
    pub(super) record: Record,
    pub(super) parent: Option<&'a str>,
}

/// A source after its first pass.
struct Live<'a> {
    record: &'a mut Record,
    mirror: Mirror,
    scratch: PathBuf,
    first: Summary,
}

impl Job {
    /// Completes the records of `sources`.
    pub(super) fn copy_instant(&self, sources: &mut [Source<'_>], pause_max: Duration) -> Result<(), Error> {
        let scratches =
            sources.iter().map(|it| self.scratch(&it.volume.disk)).collect::<Result<Vec<_>, _>>()?;
        let dirs = Vec::from_iter(scratches.iter().map(|it| it.path()));
        // The mounts end with this thread, before the scratch directories are deleted.
        std::thread::scope(|scope| {
            let work = || {
                unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_FS).map_err(io::Error::from)?;
                change_mount(None, Path::new("/"), MsFlags::MS_REC | MsFlags::MS_SLAVE)?;
                self.copy(sources, dirs, pause_max)
            };
            let thread = std::thread::Builder::new().name("backup".into()).stack_size(STACK_BYTES);
            thread.spawn_scoped(scope, work)?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn copy(&self, sources: &mut [Source<'_>], dirs: Vec<PathBuf>, pause_max: Duration) -> Result<(), Error> {
        let names = Vec::from_iter(sources.iter().map(|it| it.volume.name.clone()));
        let writers = || {
            let users = self.users(names.clone())?.into_iter().filter(|it| it.writes);
            let all: Option<Vec<Freezer>> = users.map(|it| it.freezer).collect();
            let mut all = all
                .ok_or_else(|| failed("its tasks cannot be frozen: mount the cgroup controller `freezer`"))?;
            all.retain(|it| !it.processes().is_empty());
            Ok::<_, Error>(all)
        };
        let (check, mut mapped) = (|| self.check_cancelled(), mapped_inodes(&writers()?));
        let mut volumes = Vec::new();
        for (Source { volume, record, parent }, scratch) in sources.iter_mut().zip(dirs) {
            let data =
                self.node.volumes.store.data_dir(volume).ok_or_else(|| failed("its disk is unavailable"))?;
            let [live, copy] = ["live", "copy"].map(|name| scratch.join(name));
            std::fs::create_dir_all(live.join(DATA)).and_then(|()| std::fs::create_dir(&copy))?;
            mount_without_links(&data, &live.join(DATA))?;
            let pass = Pass { mapped: &mapped, is_frozen: false, check: &check };
            let mirror = Mirror::survey(live.join(DATA), copy.join(DATA), pass)?;
            let input = Input::Files { dir: &live, names: &[DATA], parent: *parent, ignore_inodes: false };
            let first = self.repository.back_up(&record.name, &["pass=live".into()], input)?;
            volumes.push(Live { record, mirror, scratch, first });
        }
        mapped.extend(mapped_inodes(&writers()?));
        let (pass, mut at_ms) =
            (Pass { mapped: &mapped, is_frozen: false, check: &check }, self.elapsed_ms());
        let is_unchanged =
            volumes.iter().try_fold(true, |all, it| io::Result::Ok(all && it.mirror.is_unchanged(pass)?))?;
        let mut pause_ms = 0;
        if !is_unchanged {
            pause_ms = self.mirror(&mut volumes, &writers, mapped, pause_max)?;
            at_ms = self.elapsed_ms();
        }
        for volume in volumes {
            let last = if is_unchanged { volume.first.clone() } else { self.store_mirror(&volume)? };
            if let Some(why) = last.incomplete {
                return Err(failed(why));
            }
            let Live { record, mirror, first, .. } = volume;
            record.added_bytes =
                first.data_added_packed + if is_unchanged { 0 } else { last.data_added_packed };
            (record.time_ms, record.pause_ms) = (record.started_ms + at_ms, pause_ms);
            (record.snapshot, record.parent) = (last.snapshot_id, first.snapshot_id);
            (record.bytes, record.files) = (mirror.bytes, last.total_files_processed);
        }
        Ok(())
    }

    /// Makes the mirrors exact. Returns how long the writers were frozen for that, in milliseconds.
    fn mirror(
        &self,
        volumes: &mut [Live<'_>],
        writers: &dyn Fn() -> Result<Vec<Freezer>, Error>,
        mut mapped: HashSet<u64>,
        pause_max: Duration,
    ) -> Result<u64, Error> {
        let mut update = |mapped: &HashSet<u64>, deadline: Option<Instant>| {
            let check = || match deadline.is_some_and(|it| Instant::now() >= it) {
                true => Err(io::ErrorKind::TimedOut.into()),
                false => self.check_cancelled(),
            };
            let pass = Pass { mapped, is_frozen: deadline.is_some(), check: &check };
            volumes.iter_mut().try_for_each(|it| it.mirror.update(pass)).and_then(|()| check())
        };
        update(&mapped, None)?;
        let (mut cause, mut paused) = (String::new(), Duration::ZERO);
        for attempt in 0..ATTEMPTS {
            std::thread::sleep(RETRY_PAUSE * u32::from(attempt > 0));
            update(&mapped, None)?;
            let (frozen, began) = (writers()?, Instant::now());
            let copied = Pause::begin(frozen.clone(), pause_max).and_then(|pause| {
                mapped.extend(mapped_inodes(&frozen));
                update(&mapped, Some(pause.deadline))
            });
            paused += began.elapsed();
            let pause_ms = paused.as_millis().try_into().unwrap_or(u64::MAX);
            cause = match copied {
                Ok(()) if writers()?.iter().all(|it| frozen.contains(it)) => {
                    return Ok(if frozen.is_empty() { 0 } else { pause_ms });
                }
                Ok(()) => "new tasks kept starting on it during the pause".into(),
                Err(error) if error.kind() == io::ErrorKind::TimedOut => format!(
                    "its changed files cannot be copied within a pause of {:.1} s. Raise the limit with `proffer backup \
                     schedule --max-pause`, or move the volume to XFS or btrfs",
                    pause_max.as_secs_f32()
                ),
                Err(error) => error.to_string(),
            };
        }
        Err(failed(cause))
    }

    fn store_mirror(&self, Live { record, mirror, scratch, first }: &Live<'_>) -> Result<Summary, Error> {
        let (dir, parent) = (scratch.join("copy"), Some(&*first.snapshot_id));
        let input = Input::Files { dir: &dir, names: &[DATA], parent, ignore_inodes: true };
        let last = self.repository.back_up(&record.name, &["pass=instant".into()], input)?;
        // restic reads a placeholder if the first pass has missed its file. Its output replaces bytes that are no UTF-8.
        let text = |path: &str| path.replace(char::REPLACEMENT_CHARACTER, "");
        let shown = |path: &PathBuf| text(&format!("/{DATA}/{}", path.to_string_lossy()));
        let (copied, mut missed) = (HashSet::<_>::from_iter(mirror.copied.iter().map(shown)), None);
        self.repository.changes(&first.snapshot_id, &last.snapshot_id, |path| {
            let has_content =
                || dir.join(path.trim_start_matches('/')).symlink_metadata().map_or(true, |it| it.is_file());
            if !path.ends_with('/') && !copied.contains(&text(path)) && has_content() {
                missed.get_or_insert_with(|| path.to_owned());
            }
        })?;
        match missed {
            Some(path) => Err(failed(
                first.incomplete.clone().unwrap_or_else(|| format!("{path} was moved while it was read")),
            )),
            None => Ok(last),
        }
    }
}

fn change_mount(source: Option<&Path>, target: &Path, flags: MsFlags) -> io::Result<()> {
    mount(source, target, None::<&str>, flags, None::<&str>)
        .map_err(|error| io::Error::other(format!("cannot mount {}: {error}", target.display())))
}

/// Otherwise a task could swap a directory for a link while root reads it, and get the node's files into its backup.
fn mount_without_links(data: &Path, target: &Path) -> io::Result<()> {
    let flags = MsFlags::MS_NOSUID
        | MsFlags::MS_NODEV
        | MsFlags::MS_NOATIME
        | MsFlags::from_bits_retain(MS_NOSYMFOLLOW);
    change_mount(Some(data), target, MsFlags::MS_BIND)?;
    change_mount(None, target, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | flags)?;
    match rustix::fs::statvfs(target)?.f_flag.bits() & ST_NOSYMFOLLOW {
        0 => Err(io::Error::other("backups of volumes need Linux 5.10 or later")),
        _ => Ok(()),
    }
}

/// The inodes of the files that these containers have mapped shared and writable.
fn mapped_inodes(containers: &[Freezer]) -> HashSet<u64> {
    let mut inodes = HashSet::new();
    for pid in containers.iter().flat_map(Freezer::processes) {
        let maps = std::fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
        inodes.extend(String::from_utf8_lossy(&maps).lines().filter_map(|line| {
            let [_, permissions, _, _, inode, path, ..] = Vec::from_iter(line.split_ascii_whitespace())[..]
            else {
                return None;
            };
            let is_memory = ["/dev/", "/SYSV", "/memfd:", "/["].iter().any(|prefix| path.starts_with(prefix));
            inode
                .parse::<u64>()
                .ok()
                .filter(|_| permissions.contains('w') && permissions.ends_with('s') && !is_memory)
        }));
    }
    inodes
}
