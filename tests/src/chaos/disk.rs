//! A machine's disk: ext4 on a loop device, which can stall and lose power.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::mount::{MntFlags, umount2};

use super::{Result, run_tool};

/// Written without a sync just before the power fails. If it survives, the fault had no effect.
const UNSYNCED: &str = "unsynced";
/// A slow disk accepts writes for this long between two stalls.
const BETWEEN_STALLS: Duration = Duration::from_millis(50);

/// Its mount belongs to the cluster, which needs it to clean up.
pub(super) struct Disk {
    image: PathBuf,
    dir: PathBuf,
    /// The root directory. Freezes and shutdowns use it instead of a path, so they cannot reach another file system.
    root: File,
    /// Dropping the sender ends the stalls.
    stalls: Option<(mpsc::Sender<()>, JoinHandle<Result<()>>)>,
}

impl Disk {
    pub(super) fn create(image: PathBuf, dir: &Path, size_mib: u32) -> Result<Self> {
        File::create_new(&image)?.set_len(u64::from(size_mib) << 20)?;
        run_tool(Command::new("mkfs.ext4").args(["-q", "-m", "0", "-b", "4096"]).arg(&image))?;
        Ok(Self { root: mount(&image, dir)?, image, dir: dir.into(), stalls: None })
    }

    /// Whether `dir` is on this disk.
    pub(super) fn holds(&self, dir: &Path) -> Result<bool> {
        Ok(fs::metadata(dir)?.dev() == self.root.metadata()?.dev())
    }

    /// Blocks all writes for `stall`, again and again. The pauses let a blocked process be killed.
    pub(super) fn slow_down(&mut self, stall: Duration) {
        let (root, (stop, stopped)) = (self.root_path(), mpsc::channel());
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(BETWEEN_STALLS) == Err(RecvTimeoutError::Timeout) {
                run_tool(Command::new("fsfreeze").args(["--freeze", &root]))?;
                let _ = stopped.recv_timeout(stall);
                run_tool(Command::new("fsfreeze").args(["--unfreeze", &root]))?;
            }
            Ok(())
        });
        self.stalls = Some((stop, thread));
    }

    pub(super) fn speed_up(&mut self) -> Result<()> {
        let Some((stop, thread)) = self.stalls.take() else { return Ok(()) };
        drop(stop);
        thread.join().map_err(|_| "the thread that stalls a disk has panicked")?
    }

    pub(super) fn sync(&self) -> Result<()> {
        Ok(rustix::fs::syncfs(&self.root)?)
    }

    /// Discards what has not reached the device, and mounts it again. Returns whether anything was lost.
    pub(super) fn lose_power(&mut self) -> Result<bool> {
        self.speed_up()?;
        // A full disk has no room for it.
        let is_written = fs::write(self.dir.join(UNSYNCED), UNSYNCED).is_ok();
        // Without `-f`, neither the page cache nor the journal's open transaction is written.
        run_tool(Command::new("xfs_io").args(["-x", "-c", "shutdown", &self.root_path()]))?;
        // Other mount namespaces may keep the old file system alive, so the new one gets a copy of the device.
        let copy = self.image.with_extension("new");
        run_tool(Command::new("cp").arg("--sparse=always").args([&self.image, &copy]))?;
        umount2(&self.dir, MntFlags::MNT_DETACH)?;
        fs::rename(copy, &self.image)?;
        self.root = mount(&self.image, &self.dir)?;
        let survived = fs::read(self.dir.join(UNSYNCED)).is_ok_and(|text| !text.is_empty());
        drop(fs::remove_file(self.dir.join(UNSYNCED)));
        Ok(is_written && !survived)
    }

    fn root_path(&self) -> String {
        format!("/proc/{}/fd/{}/", std::process::id(), self.root.as_raw_fd())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        drop(self.speed_up());
    }
}

/// Returns the root directory, after checking that it is on the image's loop device.
fn mount(image: &Path, dir: &Path) -> Result<File> {
    run_tool(Command::new("mount").args(["-t", "ext4", "-o", "loop,discard"]).args([image, dir]))?;
    let root = File::open(dir)?;
    let device = root.metadata()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let backing = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/loop/backing_file"))?;
    if Path::new(backing.trim_end()) != image.canonicalize()? {
        return Err(format!("{} is not on {}", dir.display(), image.display()).into());
    }
    Ok(root)
}
