//! Describes a backup or a data directory without restoring it.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use proffer_raft::found::{self, DirLock};
use proffer_records::text::{clean, time};
use proffer_registry::Registry;
use proffer_types::TaskState;
use serde::{Deserialize, Serialize};

use super::keys::{self, Unlocked};
use crate::backup::Backup;

/// What `snapshot inspect` prints.
#[derive(Serialize)]
struct Report {
    file: String,
    /// Absent in backups of cluster versions before 7.
    saved_at: Option<String>,
    term: u64,
    /// Whether the whole state is encrypted.
    encrypted: bool,
    /// Whether keys were given and decrypt everything.
    recovery_key_verified: bool,
    #[serde(flatten)]
    state: Summary,
}

/// A description of a state. It is all that an encrypted backup reveals without its key.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) cluster_id: String,
    /// The newest timestamp in the state: the backup is at least this recent.
    last_activity_at: Option<String>,
    index: u64,
    generation: u16,
    cluster_version: u32,
    secured: bool,
    encryption: String,
    /// The numbers of the recovery keys that a restore needs.
    recovery_keys: Vec<u32>,
    masters: usize,
    agents: usize,
    frameworks: usize,
    tasks: usize,
    running_tasks: usize,
    accounts: usize,
    secrets: usize,
}

impl Summary {
    pub(crate) fn of(registry: &Registry) -> Self {
        let access = registry.access();
        Self {
            cluster_id: registry.cluster().unwrap_or_default().to_string(),
            last_activity_at: last_activity(registry).map(time),
            index: registry.applied(),
            generation: registry.generation(),
            cluster_version: registry.level(),
            secured: !access.authorities().is_empty(),
            encryption: access.protection().name().into(),
            recovery_keys: keys::needed(registry).into_iter().collect(),
            masters: registry.masters().len(),
            agents: registry.agents_len(),
            frameworks: registry.frameworks().filter(|framework| !framework.is_completed()).count(),
            tasks: registry.tasks().filter(|task| !task.is_terminal()).count(),
            running_tasks: registry.tasks().filter(|task| task.status.state == TaskState::Running).count(),
            accounts: access.accounts().count(),
            secrets: access.secrets().count(),
        }
    }
}

/// Verifies a backup, and that the keys in `key_files` decrypt it if there are any. Returns its description as text or JSON.
///
/// # Errors
/// The file is not an intact backup, or the keys do not fit.
pub fn inspect(file: &Path, key_files: &[PathBuf], json: bool) -> anyhow::Result<String> {
    let report = report(file, key_files)?;
    Ok(if json { serde_json::to_string(&report)? } else { report.text() })
}

fn report(file: &Path, key_files: &[PathBuf]) -> anyhow::Result<Report> {
    let (given, mut encrypted) = (keys::read(key_files)?, false);
    let describe = |state, term, saved_ms: Option<u64>, encrypted, recovery_key_verified| {
        let (file, saved_at) = (file.display().to_string(), saved_ms.map(time));
        Report { file, saved_at, term, encrypted, recovery_key_verified, state }
    };
    let Backup { registry, term, saved_ms } = if file.is_dir() {
        read_data_dir(file)?
    } else {
        let verified = super::open(file)?;
        if let Some((_, summary)) = verified.encrypted.as_ref().filter(|_| given.is_empty()) {
            return Ok(describe(summary.clone(), verified.term, verified.saved_ms, true, false));
        }
        encrypted = verified.encrypted.is_some();
        super::decode(verified, file, &given)?
    };
    let state = Summary::of(&registry);
    let verifies = state.secured && !given.is_empty();
    if verifies {
        Unlocked::find(&registry, &given)?.check_secrets()?;
    }
    Ok(describe(state, term, saved_ms, encrypted, verifies))
}

/// The state that `recover` would continue from. Without a quorum, a secured master serves no metrics that tell it.
fn read_data_dir(dir: &Path) -> anyhow::Result<Backup> {
    ensure!(dir.join("identity").is_file(), "{} is not a backup or a master's data directory", dir.display());
    let _lock = DirLock::take(dir).context("stop the master before you inspect its data directory")?;
    let content = found::read(dir);
    // Also after a failure: opening the log may have created files.
    super::dirs::keep_owner(dir).with_context(|| format!("cannot restore the owner of {}", dir.display()))?;
    let content = content?.with_context(|| format!("{} never belonged to a cluster", dir.display()))?;
    let (registry, last) = super::replay(&content)?;
    Ok(Backup { registry, term: last.term, saved_ms: (last.wall_ms > 0).then_some(last.wall_ms) })
}

fn last_activity(registry: &Registry) -> Option<u64> {
    let tasks = registry.launches().chain(registry.history());
    let tasks =
        tasks.map(|task| task.finished_wall_ms.or(task.started_wall_ms).unwrap_or(task.created_wall_ms));
    let agents = registry.agents().map(|agent| agent.registered_wall_ms);
    let frameworks = registry.frameworks().map(|framework| framework.registered_wall_ms);
    let secrets = registry.access().secrets().map(|secret| secret.wall_ms);
    tasks.chain(agents).chain(frameworks).chain(secrets).max()
}

impl Report {
    fn text(&self) -> String {
        let state = &self.state;
        let saved = match (&self.saved_at, &state.last_activity_at) {
            (Some(saved), _) => saved.clone(),
            (None, Some(last)) => format!("{last} or later (this backup format has no timestamp)"),
            (None, None) => "unknown (this backup format has no timestamp)".to_owned(),
        };
        let keys = state.recovery_keys.iter().map(|number| format!("key {number} (pfk_{number}_…)"));
        let keys = keys.collect::<Vec<_>>().join(" and ");
        let key = match (state.secured, self.recovery_key_verified) {
            (false, _) => "not needed".to_owned(),
            (true, false) => format!("needs {keys}"),
            (true, true) => format!("needs {keys}; verified"),
        };
        let lines = [
            ("file", format!("{} (checksum verified)", self.file)),
            ("cluster", state.cluster_id.clone()),
            ("saved", saved),
            ("index", format!("{} (term {})", state.index, self.term)),
            ("generation", state.generation.to_string()),
            ("cluster version", state.cluster_version.to_string()),
            ("secured", if state.secured { format!("yes (TLS {})", state.encryption) } else { "no".into() }),
            ("encrypted", if self.encrypted { "yes" } else { "no" }.to_owned()),
            ("recovery key", key),
            ("masters", state.masters.to_string()),
            ("agents", state.agents.to_string()),
            ("frameworks", state.frameworks.to_string()),
            ("tasks", format!("{} ({} running)", state.tasks, state.running_tasks)),
            ("accounts", state.accounts.to_string()),
            ("secrets", state.secrets.to_string()),
        ];
        lines.map(|(name, value)| format!("{name:<17}{}", clean(&value))).join("\n")
    }
}
