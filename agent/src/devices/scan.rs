//! Turns the CDI specs, the state of their files and the check's reports into the node's inventory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proffer_containerizer::HostNode;
use proffer_types::agent::{DEVICE_PROBLEMS_MAX, one_line};
use proffer_types::{AttributeValue, Role};
use rustix::fs::OFlags;

use super::cdi::{self, Described};
use super::check::{self, Checked, Report};
use super::settings::{Offer, Settings};
use crate::core::{Device, Edits, Inventory, Pool};

const SPEC_BYTES_MAX: u64 = 1 << 20;
const VANISHED_MAX: usize = 1_024;
const PCI_DEVICES: &str = "/sys/bus/pci/devices";
/// In the work directory.
const REPORTS_FILE: &str = "device-check.json";
const GPUS: &str = "gpus";
const NVIDIA: &str = "nvidia.com/gpu";

/// A spec's text, which is parsed again only if it changes.
struct Parsed {
    text: String,
    devices: Result<Vec<Described>, String>,
}

/// A device, and the spec that describes it.
struct Found {
    device: Described,
    spec: PathBuf,
}

pub(crate) struct Scanner {
    pub(super) settings: Settings,
    reserved_for: Option<Role>,
    parsed: BTreeMap<PathBuf, Parsed>,
    /// Of the last check that succeeded, followed by those that it no longer lists.
    reports: Vec<Report>,
    reports_file: PathBuf,
    check_failure: Option<String>,
}

impl Scanner {
    pub(crate) fn new(settings: Settings, reserved_for: Option<Role>, work_dir: &Path) -> Self {
        let reports_file = work_dir.join(REPORTS_FILE);
        let reports = if settings.check.is_some() { check::load(&reports_file) } else { Vec::new() };
        Self { settings, reserved_for, parsed: BTreeMap::new(), reports, reports_file, check_failure: None }
    }

    pub(super) fn on_check(&mut self, result: Checked) {
        match result {
            Ok(mut reports) => {
                // A device that has fallen off the bus is no longer listed.
                let listed = BTreeSet::from_iter(reports.iter().map(|it| it.name.clone()));
                let vanished = self.reports.iter().filter(|it| !listed.contains(&it.name)).take(VANISHED_MAX);
                reports.extend(vanished.map(|it| Report { healthy: false, ..it.clone() }));
                if reports != self.reports
                    && let Err(error) = check::save(&self.reports_file, &reports)
                {
                    tracing::warn!(%error, "the device check's results will not survive a restart");
                }
                (self.reports, self.check_failure) = (reports, None);
            }
            Err(why) => self.check_failure = Some(why),
        }
    }

    /// Reads files, and blocks.
    pub(crate) fn scan(&mut self) -> Inventory {
        let mut problems = Vec::new();
        let found = self.read_specs(&mut problems);
        // From then on `gpus` is never a plain count again, or tasks would start without a GPU while a spec is rewritten.
        if self.settings.offers.is_none() && found.iter().any(|it| it.device.kind == NVIDIA) {
            self.settings.offers =
                Some(vec![Offer { resource: GPUS.into(), kind: NVIDIA.into(), pattern: "*".into() }]);
        }
        let mut inventory = Inventory { reserved_for: self.reserved_for.clone(), ..Inventory::default() };
        let mut offered: Vec<(&str, &Described)> = Vec::new();
        for Offer { resource, kind, pattern } in self.settings.offers.iter().flatten() {
            let pool = inventory.pools.entry(resource.clone()).or_default();
            pool.is_declared = self.settings.declared.contains(resource);
            let before = offered.len();
            for one in found.iter().filter(|it| it.device.kind == *kind && is_exclusive(&it.device, &found)) {
                let is_taken = offered.iter().any(|(_, other)| other.nodes == one.device.nodes);
                if !is_taken && one.device.names.iter().any(|name| matches(pattern, name)) {
                    offered.push((resource.as_str(), &one.device));
                    pool.devices.push(self.device(one, &mut problems));
                }
            }
            if offered.len() == before {
                problems.push(format!(
                    "{resource}: no CDI spec has a device with nodes that matches {kind}:{pattern}"
                ));
            }
            sort(pool);
        }
        for name in self.settings.consents.iter().filter_map(|consent| consent.device.as_ref()) {
            let edits = shared(name, &found, &offered)
                .map_err(|why| format!("the shared device {name} is unusable: {why}"));
            problems.extend(edits.as_ref().err().cloned());
            inventory.shared.insert(name.clone(), edits);
        }
        let failure = self.check_failure.as_ref();
        problems.extend(
            failure.map(|why| format!("the device check failed, so its last results still apply: {why}")),
        );
        let gpus: Vec<&Described> =
            offered.iter().filter(|(resource, _)| *resource == GPUS).map(|it| it.1).collect();
        inventory.attributes = self.attributes(&gpus);
        inventory.problems = summarize(problems);
        inventory
    }

    fn read_specs(&mut self, problems: &mut Vec<String>) -> Vec<Found> {
        let mut known = std::mem::take(&mut self.parsed);
        let mut found: Vec<Found> = Vec::new();
        for path in spec_files(&self.settings.dirs, problems) {
            let devices = read(&path).and_then(|text| {
                let parsed = known.remove(&path).filter(|parsed| parsed.text == text).unwrap_or_else(|| {
                    let is_json = path.extension().is_some_and(|kind| kind == "json");
                    Parsed { devices: cdi::parse(&text, is_json, &self.settings.skip_hooks), text }
                });
                self.parsed.entry(path.clone()).or_insert(parsed).devices.clone()
            });
            match devices.map(super::files::inspect) {
                Ok(devices) => {
                    found.retain(|old| !devices.iter().any(|new| replaces(new, &old.device)));
                    found.extend(devices.into_iter().map(|device| Found { device, spec: path.clone() }));
                }
                Err(why) => problems.push(format!("{} is ignored: {why}", path.display())),
            }
        }
        found
    }

    fn report(&self, device: &Described) -> Option<&Report> {
        self.reports
            .iter()
            .find(|report| device.names.contains(&report.name) || device.is_called(&report.name))
    }

    fn device(&self, found: &Found, problems: &mut Vec<String>) -> Device {
        let (described, report) = (&found.device, self.report(&found.device));
        let name = described.name().to_owned();
        let edits = usable(found).and_then(|edits| match report {
            Some(Report { healthy: false, .. }) => Err(format!(
                "{}={name} is not offered: the device check reports it as unhealthy, or no longer lists it",
                described.kind
            )),
            _ => Ok(edits),
        });
        problems.extend(edits.as_ref().err().cloned());
        let address = report.and_then(|report| report.pci.as_deref());
        let nodes: Vec<String> = described.nodes.iter().map(|path| path.display().to_string()).collect();
        Device {
            name,
            key: nodes.join(","),
            is_usable: edits.is_ok(),
            groups: address.map(|address| check::groups(Path::new(PCI_DEVICES), address)).unwrap_or_default(),
            edits: edits.unwrap_or_default(),
        }
    }

    fn attributes(&self, gpus: &[&Described]) -> BTreeMap<String, AttributeValue> {
        let mut attributes = BTreeMap::new();
        // A GPU that has failed may report no model.
        let reports =
            gpus.iter().map(|gpu| self.report(gpu)).filter(|it| it.is_none_or(|report| report.healthy));
        let reports: Option<Vec<&Report>> = reports.collect();
        let reports = reports.unwrap_or_default();
        let model = reports.first().and_then(|first| first.model.as_ref()).filter(|model| !model.is_empty());
        if let Some(model) =
            model.filter(|model| reports.iter().all(|report| report.model.as_ref() == Some(*model)))
        {
            attributes.insert("gpu_model".into(), AttributeValue::Text(one_line(model)));
            if let Some(bytes) = reports.iter().map(|report| report.memory_bytes).min().flatten() {
                attributes.insert("gpu_memory".into(), AttributeValue::parse(&(bytes >> 20).to_string()));
            }
        }
        attributes
    }
}

/// The distinct problems, within the limits of a report.
fn summarize(mut problems: Vec<String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    problems.retain(|problem| seen.insert(problem.clone()));
    if problems.len() > DEVICE_PROBLEMS_MAX {
        let more = problems.split_off(DEVICE_PROBLEMS_MAX - 1).len();
        problems.push(format!("{more} more problems with devices"));
    }
    problems.iter().map(|problem| one_line(problem)).collect()
}

/// The specs in the order in which they take precedence, the weakest first.
fn spec_files(dirs: &[PathBuf], problems: &mut Vec<String>) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for dir in dirs {
        match fs::read_dir(dir) {
            Ok(entries) => {
                let paths = entries.flatten().map(|entry| entry.path());
                let specs = paths
                    .filter(|path| path.extension().is_some_and(|kind| kind == "json" || kind == "yaml"));
                files.extend(specs.collect::<BTreeSet<_>>());
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => problems.push(format!("{} is ignored: {error}", dir.display())),
        }
    }
    files
}

/// A spec puts any file of the node into containers, so only one that nobody but root can write is read.
fn read(path: &Path) -> Result<String, String> {
    // Opening a FIFO would block.
    let opened = fs::File::options().read(true).custom_flags(OFlags::NONBLOCK.bits() as i32).open(path);
    let file = opened.map_err(|error| error.to_string())?;
    let found = file.metadata().map_err(|error| error.to_string())?;
    if !found.is_file() {
        return Err("it is not a regular file".into());
    }
    if found.mode() & 0o022 != 0 || ![0, rustix::process::geteuid().as_raw()].contains(&found.uid()) {
        return Err("users other than root can write it; run `chown root` and `chmod go-w` on it".into());
    }
    if found.len() > SPEC_BYTES_MAX {
        return Err("it is larger than 1 MiB".into());
    }
    let mut text = String::new();
    file.take(SPEC_BYTES_MAX).read_to_string(&mut text).map_err(|error| error.to_string())?;
    Ok(text)
}

fn replaces(new: &Described, old: &Described) -> bool {
    new.is_same_as(old) || (new.kind == old.kind && new.names.iter().any(|name| old.names.contains(name)))
}

/// Whether a device can have one user. That of a partitioned GPU would also get its partitions, which share its node.
fn is_exclusive(device: &Described, all: &[Found]) -> bool {
    let is_partition = |other: &Described| {
        other.kind == device.kind
            && other.is_single()
            && other.nodes.len() > device.nodes.len()
            && other.nodes.is_superset(&device.nodes)
    };
    device.is_single() && !all.iter().any(|other| is_partition(&other.device))
}

/// Whether a name matches a pattern in which `*` stands for any text.
pub(super) fn matches(pattern: &str, name: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == name };
    name.strip_prefix(start)
        .is_some_and(|tail| (0..=tail.len()).any(|at| tail.get(at..).is_some_and(|end| matches(rest, end))))
}

/// By name, with `2` before `10`.
fn sort(pool: &mut Pool) {
    pool.devices.sort_by(|a, b| (a.name.len(), &a.name).cmp(&(b.name.len(), &b.name)));
}

/// The edits of a device if they are supported and their files exist, or else the problem.
fn usable(Found { device, spec }: &Found) -> Result<Vec<Arc<Edits>>, String> {
    let check = |edits: &Result<Arc<Edits>, String>| {
        let edits = edits.clone()?;
        match missing(&edits) {
            Some(why) => Err(format!("{why}; if the driver has changed, regenerate {}", spec.display())),
            None => Ok::<_, String>(edits),
        }
    };
    let common = check(&device.common).map_err(|why| format!("{} is not offered: {why}", device.kind))?;
    let own = check(&device.own)
        .map_err(|why| format!("{}={} is not offered: {why}", device.kind, device.name()))?;
    Ok(vec![common, own])
}

fn missing(edits: &Edits) -> Option<String> {
    let node = edits.nodes.iter().find_map(|node| {
        match fs::metadata(&node.host_path).map(|found| found.file_type()) {
            Ok(kind) if kind.is_char_device() || kind.is_block_device() => None,
            Ok(_) => Some(format!("{} is not a device", node.host_path.display())),
            Err(_) => Some(format!("{} is missing", node.host_path.display())),
        }
    });
    let mount = || edits.mounts.iter().find(|mount| !mount.source.exists());
    node.or_else(|| mount().map(|mount| format!("{} is missing", mount.source.display())))
}

fn shared(name: &str, found: &[Found], offered: &[(&str, &Described)]) -> Result<Vec<Arc<Edits>>, String> {
    let (edits, nodes) = if name.starts_with('/') {
        let node = HostNode { host_path: name.into(), path: name.into(), writable: true };
        let edits = Edits { nodes: vec![node], ..Edits::default() };
        if let Some(why) = missing(&edits) {
            return Err(why);
        }
        (vec![Arc::new(edits)], BTreeSet::from([PathBuf::from(name)]))
    } else {
        let one = found.iter().find(|it| it.device.is_called(name)).ok_or("no CDI spec has it")?;
        (usable(one)?, one.device.nodes.clone())
    };
    match offered.iter().find(|(_, device)| !device.nodes.is_disjoint(&nodes)) {
        Some((resource, _)) => Err(format!("it is also offered as {resource}, which have one user each")),
        None => Ok(edits),
    }
}
