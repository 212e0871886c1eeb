//! Performs the ledger's jobs on the agent's disks, and finds out what they hold.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::quota::Quotas;
use proffer_types::volume::VolumeInfo;
use rustix::fs::{Mode, OFlags};

use crate::space::{lack_of_quota, lack_of_room};
use crate::volumes::disk::{DATA, Disk, GONE, NEW, RESUME, at};
use crate::volumes::{
    Error, ExtraDisk, Held, Inventory, Job, Step, directory_name, key, parse_directory_name,
};

/// A volume without a quota and with more files is not measured: that would take minutes.
const MEASURED_FILES_MAX: u64 = 5_000_000;

/// The volumes on all disks of an agent. May be shared by threads. Every method blocks.
#[derive(Debug)]
pub struct Store {
    /// By name: the work directory or a mount point, or why the disk could not be used at the start.
    disks: BTreeMap<String, Result<PathBuf, String>>,
    /// By directory. The lock also keeps a scan from seeing a volume while its data is replaced.
    known: Mutex<BTreeMap<String, Known>>,
}

/// What is expensive to find out about a volume.
#[derive(Debug)]
struct Known {
    data: PathBuf,
    enforced: bool,
    measured: Option<u64>,
}

/// A volume that is being filled, and that nobody sees yet. It is deleted unless it is committed, or can be resumed.
pub struct Staged<'a> {
    store: &'a Store,
    disk: Disk,
    volume: VolumeInfo,
}

/// A temporary directory beside the volumes, which is deleted when this is dropped.
pub struct Scratch {
    disk: Disk,
    name: String,
}

impl Store {
    /// Writes nothing. An extra disk that is not mounted now stays unavailable, since the agent does not offer it.
    pub fn new(work_dir: &Path, extra: &[ExtraDisk]) -> Self {
        let extra = extra.iter().map(|ExtraDisk { name, dir, .. }| {
            (name.clone(), Disk::open(name, dir).map(|_| dir.clone()).map_err(|error| error.to_string()))
        });
        let disks = extra.chain([(String::new(), Ok(work_dir.to_owned()))]).collect();
        Self { disks, known: Mutex::default() }
    }

    /// The directory that holds the volumes on the work directory's disk.
    pub fn in_work_dir(work_dir: &Path) -> PathBuf {
        Disk::volumes_dir("", work_dir)
    }

    /// Checks that a disk can be used.
    ///
    /// # Errors
    /// Why it cannot.
    pub fn check(&self, disk: &str) -> Result<(), Error> {
        self.disk(disk).map(drop)
    }

    fn disk(&self, name: &str) -> Result<Disk, Error> {
        match self.disks.get(name) {
            Some(Ok(top)) => Disk::open(name, top),
            Some(Err(why)) => Err(Error::Unavailable(why.clone())),
            None => Err(Error::Unavailable(Inventory::default().unavailable(name).unwrap_or_default())),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The directory that tasks mount. Does no I/O.
    pub fn data_dir(&self, volume: &VolumeInfo) -> Option<PathBuf> {
        let top = self.disks.get(&volume.disk)?.as_ref().ok()?;
        Some(Disk::volumes_dir(&volume.disk, top).join(directory_name(volume)).join(DATA))
    }

    /// Opens that directory.
    ///
    /// # Errors
    /// If it is not there.
    pub fn open(&self, volume: &VolumeInfo) -> Result<OwnedFd, Error> {
        open(&self.disk(&volume.disk)?.dir.join(directory_name(volume)).join(DATA))
    }

    /// Deletes what a crash has left of creations, restores and deletions. To be called before the first job.
    pub fn tidy(&self) -> Vec<Error> {
        let mut errors = Vec::new();
        for disk in self.disks.keys().filter_map(|name| self.disk(name).ok()) {
            let entries = disk.entries().unwrap_or_default();
            let left = entries.iter().filter(|name| name.starts_with(NEW) || name.starts_with(GONE));
            let left = left.filter(|name| !disk.dir.join(name).join(RESUME).exists());
            errors.extend(left.filter_map(|name| disk.remove(name).err()));
        }
        errors
    }

    /// Takes the job's steps, and scans the disks.
    pub fn run(&self, job: &Job) -> Inventory {
        let failed =
            job.steps.iter().filter_map(|step| Some((step.clone(), self.take(step).err()?.to_string())));
        let mut inventory = Inventory { failed: failed.collect(), ..Inventory::default() };
        let mut known = self.lock();
        let mut before = std::mem::take(&mut *known);
        for name in self.disks.keys() {
            let scanned =
                self.disk(name).and_then(|disk| scan(&disk, &mut before, &mut known, &mut inventory));
            inventory.disks.insert(name.clone(), scanned.err().map(|error| error.to_string()));
        }
        inventory
    }

    fn take(&self, step: &Step) -> Result<(), Error> {
        match step {
            Step::Create(volume) => self.staged(volume)?.finish(false),
            Step::Grow(volume) => {
                let _lock = self.lock();
                self.disk(&volume.disk)?.grow(volume)
            }
            Step::Destroy(volume) => self.disk(&volume.disk)?.destroy(volume),
        }
    }

    fn staged(&self, volume: &VolumeInfo) -> Result<Staged<'_>, Error> {
        let staged = Staged { store: self, disk: self.disk(&volume.disk)?, volume: volume.clone() };
        staged.discard()?;
        let _lock = self.lock();
        staged.disk.stage(volume)?;
        Ok(staged)
    }

    /// Begins a restore of a volume that does not exist yet, or is empty.
    ///
    /// # Errors
    /// If it has data, or its disk fails.
    pub fn stage(&self, volume: &VolumeInfo) -> Result<Staged<'_>, Error> {
        let entries = self.data_dir(volume).and_then(|dir| dir.read_dir().ok());
        if entries.is_some_and(|mut entries| entries.next().is_some()) {
            return Err(Error::NotEmpty);
        }
        self.staged(volume)
    }

    /// Like [`stage`](Self::stage), but what is staged outlasts a failure and the agent. A later call with the same `backup`
    /// continues with it, and returns `true`.
    ///
    /// # Errors
    /// If the volume has data, or its disk fails.
    pub fn stage_resumable(&self, volume: &VolumeInfo, backup: &str) -> Result<(Staged<'_>, bool), Error> {
        let disk = self.disk(&volume.disk)?;
        let marker = disk.staging(volume).join(RESUME);
        if std::fs::read_to_string(&marker).is_ok_and(|text| text == backup) {
            return Ok((Staged { store: self, disk, volume: volume.clone() }, true));
        }
        let staged = self.stage(volume)?;
        std::fs::write(&marker, backup).map_err(at("write", &marker)).map(|()| (staged, false))
    }

    /// Begins a restore that will [replace](Staged::replace) a volume's data. Until then its limit covers both.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn stage_replacement(&self, volume: &VolumeInfo) -> Result<Staged<'_>, Error> {
        self.staged(&VolumeInfo { bytes: volume.bytes.saturating_mul(2), ..volume.clone() })
    }

    /// Creates a temporary directory on a disk. It counts towards no volume's limit.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn scratch(&self, disk: &str) -> Result<Scratch, Error> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let name = format!("{NEW}scratch-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let scratch = Scratch { disk: self.disk(disk)?, name };
        scratch.disk.prepare()?;
        std::fs::create_dir(scratch.path()).map_err(at("create", &scratch.path())).map(|()| scratch)
    }

    /// Adds up the files of the volumes that have no quota, for the next scan. Jobs may run meanwhile.
    pub fn measure(&self) {
        let unlimited =
            |(name, known): (&String, &Known)| (!known.enforced).then(|| (name.clone(), known.data.clone()));
        let volumes: Vec<_> = self.lock().iter().filter_map(unlimited).collect();
        for (name, data) in volumes {
            let measured = crate::quota::measure(&[&data], MEASURED_FILES_MAX).ok();
            if let Some(known) = self.lock().get_mut(&name) {
                known.measured = measured.filter(|sum| sum.files <= MEASURED_FILES_MAX).map(|sum| sum.bytes);
            }
        }
    }
}

fn scan(
    disk: &Disk,
    before: &mut BTreeMap<String, Known>,
    known: &mut BTreeMap<String, Known>,
    inventory: &mut Inventory,
) -> Result<(), Error> {
    let entries = disk.entries()?;
    let quotas = if entries.is_empty() { None } else { disk.quotas().ok().flatten() };
    let (mut keys, lack) = (Vec::new(), lack_of_room(&disk.dir));
    for directory in entries {
        let Some((_, key)) = parse_directory_name(&directory) else { continue };
        keys.push(key);
        if let Some(name) = directory.strip_prefix(GONE) {
            inventory.damaged.insert(name.to_owned(), format!("{directory} is not deleted yet"));
        }
        if let Some(name) =
            directory.strip_prefix(NEW).filter(|_| disk.dir.join(&directory).join(RESUME).exists())
        {
            inventory.emptied.push(name.to_owned());
        }
        if directory.starts_with('.') {
            continue;
        }
        match disk.read(&directory) {
            Ok(Some(info)) => {
                let data = disk.dir.join(&directory).join(DATA);
                let found =
                    before.remove(&directory).unwrap_or_else(|| discover(&info, data, quotas.as_ref()));
                let counted = quotas.as_ref().filter(|_| found.enforced).and_then(|quotas| quotas.usage(key));
                let (used_bytes, enforced) = (counted.or(found.measured), counted.is_some());
                let lack = lack.clone().or_else(|| lack_of_quota(&found.data, info.bytes, counted?));
                inventory.full.extend(lack.map(|why| (directory.clone(), why)));
                inventory.held.push(Held { info, used_bytes, enforced });
                known.insert(directory, found);
            }
            Ok(None) => inventory.emptied.push(directory),
            Err(error) => drop(inventory.damaged.insert(directory, error.to_string())),
        }
    }
    // A quota can end only when the kernel has freed its files, which may be long after their deletion.
    if let Some(quotas) = quotas {
        let unused = quotas.list().into_iter().filter(|key| !keys.contains(key));
        unused.for_each(|key| drop(quotas.release(key)));
    }
    Ok(())
}

/// Sets a volume's limit again, which a power failure may have undone. One that was made without a quota gets none, because its
/// files would not count.
fn discover(volume: &VolumeInfo, data: PathBuf, quotas: Option<&Quotas>) -> Known {
    let quotas = quotas.filter(|quotas| quotas.list().contains(&key(volume)));
    let enforced = quotas.is_some_and(|quotas| quotas.limit(key(volume), &[&data], volume.bytes).is_ok());
    let is_empty = data.read_dir().is_ok_and(|mut entries| entries.next().is_none());
    Known { data, enforced, measured: is_empty.then_some(0) }
}

fn open(dir: &Path) -> Result<OwnedFd, Error> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::open(dir, flags, Mode::empty()).map_err(at("open", dir))
}

impl Staged<'_> {
    /// Opens the directory to fill.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn open(&self) -> Result<OwnedFd, Error> {
        open(&self.disk.staging(&self.volume).join(DATA))
    }

    /// The directory whose entry `data` is to be filled.
    pub fn path(&self) -> PathBuf {
        self.disk.staging(&self.volume)
    }

    /// Syncs the files, and puts them in the place of the volume's, which are deleted.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn replace(self) -> Result<(), Error> {
        self.sync()?;
        let _lock = self.store.lock();
        self.disk.exchange(&self.volume)
    }

    fn sync(&self) -> Result<(), Error> {
        rustix::fs::syncfs(File::from(self.open()?)).map_err(at("sync", &self.disk.dir))
    }

    /// Syncs the files, and makes them the volume's.
    ///
    /// # Errors
    /// If the volume has got data meanwhile, or the disk fails.
    pub fn commit(self) -> Result<(), Error> {
        _ = std::fs::remove_file(self.path().join(RESUME));
        self.sync()?;
        self.finish(true)
    }

    fn finish(self, over_empty: bool) -> Result<(), Error> {
        let mut known = self.store.lock();
        known.remove(&directory_name(&self.volume));
        self.disk.commit(&self.volume, over_empty)
    }

    fn discard(&self) -> Result<(), Error> {
        self.disk.remove(&format!("{NEW}{}", directory_name(&self.volume)))
    }
}

impl Drop for Staged<'_> {
    fn drop(&mut self) {
        if !self.path().join(RESUME).exists() {
            // What stays is deleted by the next attempt, or at the next start.
            let _ = self.discard();
        }
        // The next scan sets the volume's own limit again.
        self.store.lock().remove(&directory_name(&self.volume));
    }
}

impl Scratch {
    pub fn path(&self) -> PathBuf {
        self.disk.dir.join(&self.name)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // What stays is deleted at the next start.
        let _ = self.disk.remove(&self.name);
    }
}
