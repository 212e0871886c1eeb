//! The files of a release, as they are installed.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::process::{self, Read};
use crate::workspace;

const TOOL_LIMIT: Duration = Duration::from_secs(300);
const EXAMPLES: &str = "share/doc/proffer/examples";
/// Where files and directories of the repository go below `/usr`.
const FILES: &[(&str, &str)] = &[
    ("deploy/activate", "lib/proffer"),
    ("deploy/proffer-master.service", "lib/systemd/system"),
    ("deploy/proffer-agent.service", "lib/systemd/system"),
    ("deploy/proffer-tasks.service", "lib/systemd/system"),
    ("deploy/proffer-services.service", "lib/systemd/system"),
    ("deploy/proffer-mounts", "lib/systemd/system-generators"),
    ("deploy/master.toml", EXAMPLES),
    ("deploy/agent.toml", EXAMPLES),
    ("deploy/cloud-init.yaml", EXAMPLES),
    ("deploy/prometheus/prometheus.yml", EXAMPLES),
    ("deploy/prometheus/alerts.yml", EXAMPLES),
    ("deploy/rsyslog.conf", EXAMPLES),
    ("deploy/grafana/proffer.json", EXAMPLES),
    ("CHANGELOG.md", "share/doc/proffer"),
    ("deploy/sysusers.conf", "lib/sysusers.d/proffer.conf"),
    ("deploy/tmpfiles.conf", "lib/tmpfiles.d/proffer.conf"),
];
/// The shells for which `proffer completions` prints a script, and where it goes.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/proffer"),
    ("zsh", "share/zsh/vendor-completions/_proffer"),
    ("fish", "share/fish/vendor_completions.d/proffer.fish"),
];

/// A directory with a release's `usr`; removed on drop.
pub(crate) struct Tree {
    pub(super) dir: PathBuf,
}

impl Drop for Tree {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}

impl Tree {
    /// The programs and their licence.
    pub(super) fn client(programs: &[PathBuf]) -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("dist/tree-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let tree = Self { dir: workspace::scratch(&name)? };
        for program in programs {
            let name = program.file_name().context("a program has a name")?;
            fs::copy(program, tree.place(&Path::new("bin").join(name))?)
                .with_context(|| program.display().to_string())?;
        }
        let licence = tree.place(Path::new("share/doc/proffer/copyright"))?;
        let texts =
            ["LICENSE", "crates/web/pages/assets/xterm/LICENSE"].map(|file| workspace::root().join(file));
        let [own, xterm] = texts.map(|file| fs::read_to_string(file).context("read a licence"));
        fs::write(licence, format!("{}\nThe dashboard includes xterm.js:\n\n{}", own?, xterm?))?;
        tree.without_umask()
    }

    /// Everything. `manual` is the program that writes man pages and completions.
    pub(super) fn node(programs: &[PathBuf], manual: &Path) -> Result<Self> {
        let tree = Self::client(programs)?;
        for (from, to) in FILES {
            let from = Path::new(from);
            // A file keeps its name in a directory, and gets the one that is given.
            let name = from.file_name().filter(|_| !to.ends_with(".conf"));
            let place =
                tree.place(&name.map_or_else(|| PathBuf::from(to), |name| Path::new(to).join(name)))?;
            fs::copy(workspace::root().join(from), &place).with_context(|| from.display().to_string())?;
        }
        tree.document(manual)?;
        tree.without_umask()
    }

    /// Makes debug programs smaller.
    pub(super) fn stripped(self) -> Result<Self> {
        tool(
            Command::new("strip")
                .current_dir(self.dir.join("usr/bin"))
                .args(super::PROGRAMS.map(|(name, _)| name)),
        )?;
        Ok(self)
    }

    fn without_umask(self) -> Result<Self> {
        tool(Command::new("chmod").args(["-R", "a+rX,u+w,go-w"]).arg(&self.dir))?;
        Ok(self)
    }

    fn document(&self, manual: &Path) -> Result<()> {
        let share = self.dir.join("usr/share");
        // Definitions show values of the environment.
        tool(Command::new(manual).arg(&share).env_clear())?;
        for (shell, to) in COMPLETIONS {
            let script = tool(Command::new(manual).args(["completions", shell]).env_clear())?;
            fs::write(self.place(Path::new(to))?, script).with_context(|| to.to_owned())?;
        }
        let pages = ["man1", "man8"].map(|section| share.join("man").join(section));
        for dir in pages {
            for page in fs::read_dir(&dir).with_context(|| dir.display().to_string())? {
                // Without the time, so that the same sources give the same bytes.
                tool(Command::new("gzip").args(["-9n"]).arg(page.context("a man page")?.path()))?;
            }
        }
        Ok(())
    }

    /// A path below `/usr`, whose directory is made.
    fn place(&self, path: &Path) -> Result<PathBuf> {
        let place = self.dir.join("usr").join(path);
        let dir = place.parent().context("a file in a directory")?;
        fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        Ok(place)
    }
}

pub(super) fn mode(path: &Path, mode: u32) -> Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).with_context(|| path.display().to_string())
}

/// Runs a tool to its end and returns what it writes to standard output.
pub(super) fn tool(command: &mut Command) -> Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let command = std::mem::replace(command, Command::new(""));
    let (ended, text) = process::text(command, TOOL_LIMIT, Read::Out)?;
    if !ended.ok() {
        bail!("{name}: {}", ended.how());
    }
    Ok(text)
}
