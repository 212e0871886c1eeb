//! Disaster recovery: a cluster continues from a backup, or from the one data directory that is left.
//!
//! Either way one master starts alone, with the state under a new recovery generation: its orders take precedence over those
//! of any earlier leader, whatever their term. Other masters are added as usual.

mod dirs;
mod inspect;
mod keys;
mod valid;

use std::fs;
use std::io::BufReader;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use proffer_identity::seal::ClusterKey;
use proffer_raft::found::{self, Content, DirLock, Image};
use proffer_records::text::{age, now_ms};
use proffer_registry::Registry;
use proffer_types::{Master, MasterId, TaskState};
use proffer_wire::log::{decode_entry, decode_segment, encode_segment};

use crate::audit;
use crate::backup::{self, Backup, Verified};
use crate::config::Config;
use dirs::Created;
pub(crate) use inspect::Summary;
pub use inspect::inspect;
pub use keys::KeyOptions;
use keys::{Candidates, Prepared};

/// Where [`recover`] puts what was in the data directory.
const BEFORE: &str = "before-recovery";
/// Where it makes the new content first, so that a full disk changes nothing.
const AFTER: &str = "after-recovery";

/// What a restore leaves out of a backup.
#[derive(Clone, Copy, Debug)]
pub struct Discard {
    /// The tokens of all accounts.
    pub revoke_tokens: bool,
    /// All agents, with their keys and tasks.
    pub new_machines: bool,
}

/// Creates the data directory and the keys of a new, single master from a backup. Returns what to tell the operator.
///
/// # Errors
/// The file is not a backup, the recovery key is missing or wrong, or the directory is not empty. Nothing is left behind.
pub fn restore(
    config: &Config,
    file: &Path,
    generation: Option<u16>,
    Discard { revoke_tokens, new_machines }: Discard,
    options: &KeyOptions,
) -> anyhow::Result<String> {
    let dir = &config.data_dir;
    let unchanged = || format!("nothing is changed in {}", dir.display());
    let verified = open(file)?;
    let cluster = verified.encrypted.as_ref().map(|(cluster, _)| *cluster);
    let candidates = cluster.map(|cluster| Candidates::read(config, cluster, options));
    let candidates = candidates.transpose().with_context(unchanged)?;
    let all = candidates.as_ref().map(Candidates::all).unwrap_or_default();
    let Backup { mut registry, term, .. } = decode(verified, file, &all).with_context(unchanged)?;
    let cluster = registry.cluster().with_context(|| format!("{} contains no cluster", file.display()))?;
    let (summary, applied) = (summary(&registry), registry.applied());
    let least = next_generation(&registry)?;
    let generation = generation.unwrap_or(least);
    ensure!(generation >= least, "--generation {generation}: the backup needs at least {least}");
    let keys = Prepared::new(config, &registry, options, candidates).with_context(unchanged)?;
    if revoke_tokens {
        registry.end_tokens();
    }
    if new_machines {
        registry.abandon_machines(now_ms());
    }
    let registry = recovered(config, registry, generation, keys.as_ref());
    let valid = valid::list(&registry, now_ms());
    let mut created = Created::default();
    let installed = match write(config, &registry, term, keys.as_ref(), &mut created) {
        Ok(installed) => installed,
        Err(error) => {
            created.remove();
            return Err(error.context(unchanged()));
        }
    };
    let audit = set_audit_aside(dir).context("the backup is restored, but its changes may not be audited")?;
    dirs::hand_over(config).context("the backup is restored, but the master may not be able to read it")?;
    Ok(format!(
        "Restored cluster {cluster} as of log index {applied} into {}: {summary}. This is recovery generation \
         {generation}.\n\
         Later changes are lost: agents stop the tasks that were launched after the backup.\n{audit}{installed}{valid}{}{}",
        dir.display(),
        later_agents(keys.is_some()),
        next(config, keys.is_some())
    ))
}

/// An audit log that has survived is ahead of the backup, and would skip new entries as seen. Returns what to tell the operator.
fn set_audit_aside(dir: &Path) -> anyhow::Result<String> {
    let names = fs::read_dir(dir)?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let logs: Vec<String> = names.filter(|name| name.starts_with(audit::FILE)).collect();
    if logs.is_empty() {
        return Ok(String::new());
    }
    let kept = free_name(dir);
    move_parts(dir, &kept, logs.iter().map(String::as_str))?;
    Ok(format!("The previous audit log is in {}.\n", kept.display()))
}

fn open(file: &Path) -> anyhow::Result<Verified> {
    let opened = fs::File::open(file).with_context(|| format!("cannot open {}", file.display()))?;
    backup::verify(BufReader::new(opened)).with_context(|| file.display().to_string())
}

fn decode(verified: Verified, file: &Path, keys: &[ClusterKey]) -> anyhow::Result<Backup> {
    let cluster = verified.encrypted.as_ref().map(|(cluster, _)| *cluster).unwrap_or_default();
    match verified.decode(keys) {
        Err(backup::Error::Encrypted(number)) => Err(keys::missing(cluster, number, keys)),
        other => other.with_context(|| file.display().to_string()),
    }
}

/// Writes a restored state and its keys, or neither.
fn write(
    config: &Config,
    registry: &Registry,
    term: u64,
    keys: Option<&Prepared>,
    created: &mut Created,
) -> anyhow::Result<String> {
    let dir = &config.data_dir;
    created.create(dir)?;
    let had_lock = dir.join("lock").exists();
    let _lock = DirLock::take(dir)?;
    let written = begin(dir, config, registry, term).and_then(|()| {
        install(config, keys, created).inspect_err(|_| {
            for part in found::PARTS.map(|part| dir.join(part)) {
                let _ = fs::remove_file(&part).or_else(|_| fs::remove_dir_all(&part));
            }
        })
    });
    if written.is_err() && !had_lock {
        let _ = fs::remove_file(dir.join("lock"));
    }
    written
}

fn install(config: &Config, keys: Option<&Prepared>, created: &mut Created) -> anyhow::Result<String> {
    let Some(keys) = keys else { return Ok(String::new()) };
    created.create(&config.keys_dir)?;
    keys.install(&config.keys_dir)
}

/// Lets the master whose data directory is left continue alone. The previous content is kept in a subdirectory. Returns what
/// to tell the operator.
///
/// # Errors
/// The directory holds no cluster, is damaged or in use, or the keys of a secured cluster are missing.
pub fn recover(config: &Config, options: &KeyOptions) -> anyhow::Result<String> {
    let dir = &config.data_dir;
    ensure!(
        dir.join("identity").is_file(),
        "{} is not a master's data directory: set --data-dir",
        dir.display()
    );
    let _lock = DirLock::take(dir)?;
    let report = recover_locked(config, options);
    // Also after a failure: opening the log may have created files.
    let handed_over = dirs::hand_over(config);
    let report = report?;
    handed_over.context("the cluster is recovered, but the master may not be able to read it")?;
    Ok(report)
}

fn recover_locked(config: &Config, options: &KeyOptions) -> anyhow::Result<String> {
    let dir = &config.data_dir;
    let unchanged = || format!("nothing is changed in {}", dir.display());
    let Some(content) = found::read(dir)? else {
        bail!("the master in {} never belonged to a cluster: there is nothing to recover", dir.display());
    };
    ensure!(content.id == config.id, "{} belongs to master {}: set --id {1}", dir.display(), content.id);
    let (registry, last) = replay(&content)?;
    let cluster = registry.cluster().context("its cluster was never formed: there is nothing to recover")?;
    let generation = next_generation(&registry)?;
    let (summary, applied) = (summary(&registry), registry.applied());
    let keys = Prepared::new(config, &registry, options, None).with_context(unchanged)?;
    let registry = recovered(config, registry, generation, keys.as_ref());
    let new = dir.join(AFTER);
    // Left by an interrupted attempt.
    let _ = fs::remove_dir_all(&new);
    let mut created = Created::default();
    let written =
        begin(&new, config, &registry, last.term).and_then(|()| install(config, keys.as_ref(), &mut created));
    let installed = match written {
        Ok(installed) => installed,
        Err(error) => {
            let _ = fs::remove_dir_all(&new);
            created.remove();
            return Err(error.context(unchanged()));
        }
    };
    let kept = free_name(dir);
    // An identity without its log would be a master that has forgotten its votes: it goes first and comes last.
    move_parts(dir, &kept, found::PARTS.into_iter())?;
    move_parts(&new, dir, found::PARTS.into_iter().rev())?;
    fs::remove_dir(&new).with_context(|| format!("cannot remove {}", new.display()))?;
    fs::File::open(dir).and_then(|dir| dir.sync_all()).context("cannot sync the data directory")?;
    Ok(format!(
        "Master {} is now the only master of cluster {cluster}, as of log index {applied}: {summary}. This is recovery \
         generation {generation}.\n{}\n\
         The previous content of the data directory is in {}.\n{installed}{}{}",
        config.id,
        lost(&content, &last),
        kept.display(),
        later_agents(keys.is_some()),
        next(config, keys.is_some())
    ))
}

/// The last entry that a directory holds.
#[derive(Default)]
pub struct Last {
    term: u64,
    wall_ms: u64,
}

/// The state after all entries of a log, those included that the node did not know to be committed: a majority that
/// this node was part of may have acknowledged them.
///
/// # Errors
/// The snapshot or an entry cannot be read.
pub fn replay(content: &Content) -> anyhow::Result<(Registry, Last)> {
    let mut last = Last::default();
    let mut registry = Registry::new();
    if let Some(image) = &content.image {
        let segments: Result<Vec<_>, _> = image.segments.iter().map(|bytes| decode_segment(bytes)).collect();
        registry = Registry::from_image(segments?)?;
        last.term = image.term;
    }
    for entry in &content.entries {
        last.term = entry.term;
        if entry.change || entry.data.is_empty() {
            registry.pass(entry.index);
            continue;
        }
        let decoded = decode_entry(&entry.data).with_context(|| format!("log entry {}", entry.index))?;
        last.wall_ms = decoded.wall_ms;
        registry.apply(entry.index, entry.term, &decoded);
    }
    Ok((registry, last))
}

/// What other masters may have had that is not here.
fn lost(content: &Content, last: &Last) -> String {
    let when = match last.wall_ms {
        0 => "Its log has no entry after its last snapshot".to_owned(),
        _ => format!("The last entry of its log was written {} ago", age(last.wall_ms, now_ms())),
    };
    let open = content.entries.iter().filter(|entry| entry.index > content.commit).count();
    let open = match open {
        0 => String::new(),
        1 => " The last entry may not have been committed; it is applied.".to_owned(),
        open => format!(" The last {open} entries may not have been committed; they are applied."),
    };
    format!(
        "{when}. Anything that other masters committed later is lost: tasks launched since then are stopped, frameworks \
         registered since then must register again, and the results of tasks that exited since then are unknown.{open}"
    )
}

fn summary(registry: &Registry) -> String {
    let running = registry.tasks().filter(|task| task.status.state == TaskState::Running).count();
    let frameworks = registry.frameworks().filter(|framework| !framework.is_completed()).count();
    format!("{} agents, {frameworks} frameworks, {running} running tasks", registry.agents_len())
}

/// How agents that the state lacks return with their volumes.
fn later_agents(is_secured: bool) -> String {
    let (how, finish) = match is_secured {
        true => (
            "are rejected, and block the creation of volumes once they have connected. Run `proffer join` on each, with a \
             token from `proffer auth join-token --agent`; no reset is needed",
            " When all are back, or will never return, run `proffer admin finish-restore`.",
        ),
        false => ("register again by themselves", ""),
    };
    format!(
        "Agents that joined later {how}. They keep their volumes: `proffer volume list` shows them as UNCLAIMED, and \
         `proffer volume adopt` makes them usable.{finish}\n"
    )
}

fn next(config: &Config, is_secured: bool) -> String {
    let how = if is_secured { "`proffer auth join-token --master`" } else { "`proffer master add`" };
    let start = if config.peers.is_empty() { "Start" } else { "Remove `peers` from master.toml, and start" };
    format!(
        "{start} master {}. Then add other masters, each with an empty data directory: \
         {how}. If the masters' addresses changed, update agents and frameworks.",
        config.id
    )
}

fn free_name(dir: &Path) -> PathBuf {
    let names = std::iter::once(BEFORE.to_owned()).chain((2..).map(|n| format!("{BEFORE}-{n}")));
    names.map(|name| dir.join(name)).find(|path| !path.exists()).expect("names never run out")
}

/// Moves these parts of a data directory, in this order.
fn move_parts<'a>(from: &Path, to: &Path, parts: impl Iterator<Item = &'a str>) -> anyhow::Result<()> {
    fs::create_dir_all(to).with_context(|| format!("cannot create {}", to.display()))?;
    for part in parts.filter(|part| from.join(part).exists()) {
        let from = from.join(part);
        fs::rename(&from, to.join(part)).with_context(|| format!("cannot move {}", from.display()))?;
    }
    Ok(())
}

fn next_generation(registry: &Registry) -> anyhow::Result<u16> {
    registry.generation().checked_add(1).context("the cluster was recovered too often")
}

/// The state of a cluster whose only master is this one.
fn recovered(config: &Config, registry: Registry, generation: u16, keys: Option<&Prepared>) -> Registry {
    let mut registry =
        registry.recovered(generation, Master::founder(MasterId(config.id), config.advertise.clone()));
    if let Some(keys) = keys {
        keys.register(config, &mut registry);
    }
    registry
}

/// Writes the state as that of a master which is alone.
fn begin(dir: &Path, config: &Config, registry: &Registry, term: u64) -> anyhow::Result<()> {
    let segments = registry.image().map(|segment| encode_segment(&segment, registry.level())).collect();
    let image = Image { index: registry.applied(), term: term.max(1), segments };
    Ok(found::create(dir, config.id, &image)?)
}
