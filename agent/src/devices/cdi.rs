//! Specs of the Container Device Interface (CDI). No I/O.
//!
//! No hook is executed: hooks run as root on a file system that the task's author controls. Two are replaced by data, and a
//! device with a hook that is not known is not offered.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use proffer_containerizer::{HostNode, RootLink};
use proffer_types::host_access::parse_device;
use serde::Deserialize;
use serde_json::Value;

use crate::core::{DeviceMount, Edits};

const VERSIONS: std::ops::RangeInclusive<[u32; 3]> = [0, 3, 0]..=[1, 1, 0];
const DEVICES_MAX: usize = 512;
/// Of one device, or of the spec itself.
const NODES_MAX: usize = 256;
const MOUNTS_MAX: usize = 512;
/// Hooks of NVIDIA's toolkit that a GPU works without.
const SKIPPED_HOOKS: [&str; 4] = [
    "enable-cuda-compat",
    "disable-device-node-modification",
    "update-application-profile",
    "apply-cuda-memory-limits",
];
/// The entry that stands for all devices of its kind.
const ALL: &str = "all";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawSpec {
    cdi_version: String,
    kind: String,
    devices: Vec<RawDevice>,
    container_edits: Option<RawEdits>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawDevice {
    name: String,
    container_edits: RawEdits,
}

/// An edit that is not known must not be ignored.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawEdits {
    env: Option<Vec<String>>,
    device_nodes: Option<Vec<RawNode>>,
    mounts: Option<Vec<RawMount>>,
    hooks: Option<Vec<RawHook>>,
    additional_gids: Option<Vec<u32>>,
    net_devices: Option<Vec<Value>>,
    intel_rdt: Option<Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawNode {
    path: String,
    host_path: Option<String>,
    permissions: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawMount {
    host_path: String,
    container_path: String,
    #[serde(rename = "type")]
    kind: Option<String>,
    options: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct RawHook {
    path: String,
    args: Option<Vec<String>>,
}

/// A device under all the names that a spec gives it.
#[derive(Clone, Debug)]
pub(super) struct Described {
    pub(super) kind: String,
    pub(super) names: Vec<String>,
    /// The host paths of its own nodes.
    pub(super) nodes: BTreeSet<PathBuf>,
    /// The edits of its spec, or why they cannot be applied.
    pub(super) common: Result<Arc<Edits>, String>,
    /// Its own.
    pub(super) own: Result<Arc<Edits>, String>,
}

impl Described {
    /// Its UUID if it has one, because indexes are not stable.
    pub(super) fn name(&self) -> &str {
        let is_uuid = |name: &&String| name.len() >= 36 && name.matches('-').count() >= 4;
        self.names.iter().find(is_uuid).unwrap_or(&self.names[0])
    }

    /// Whether it is one piece of hardware.
    pub(super) fn is_single(&self) -> bool {
        self.names[0] != ALL && !self.nodes.is_empty()
    }

    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        self.kind == other.kind && self.is_single() && other.is_single() && self.nodes == other.nodes
    }

    /// Whether `text` is one of its names after `KIND=`.
    pub(super) fn is_called(&self, text: &str) -> bool {
        text.split_once('=')
            .is_some_and(|(kind, name)| kind == self.kind && self.names.iter().any(|own| own == name))
    }
}

/// Whether the text has the form `vendor.com/class`.
pub(super) fn is_kind(text: &str) -> bool {
    is_name(text, "0")
}

fn is_name(kind: &str, name: &str) -> bool {
    !kind.starts_with('/') && parse_device(&format!("{kind}={name}")).is_ok()
}

/// The devices of a spec. The error is one line.
pub(super) fn parse(text: &str, is_json: bool, skip_hooks: &[String]) -> Result<Vec<Described>, String> {
    let parsed: Result<RawSpec, String> = if is_json {
        serde_json::from_str(text).map_err(|error| error.to_string())
    } else {
        serde_saphyr::from_str(text).map_err(|error| error.to_string())
    };
    let RawSpec { cdi_version, kind, devices, container_edits } =
        parsed.map_err(|error| error.lines().next().unwrap_or_default().to_owned())?;
    let numbers: Option<Vec<u32>> = cdi_version.split('.').map(|number| number.parse().ok()).collect();
    let version = numbers.and_then(|numbers| <[u32; 3]>::try_from(numbers).ok());
    if version.is_none_or(|version| !VERSIONS.contains(&version)) {
        return Err(format!("cdiVersion {cdi_version} is not between 0.3.0 and 1.1.0"));
    }
    if devices.len() > DEVICES_MAX {
        return Err(format!("it has more than {DEVICES_MAX} devices"));
    }
    let common = edits(container_edits.unwrap_or_default(), skip_hooks).map(Arc::new);
    let mut found: Vec<Described> = Vec::new();
    for RawDevice { name, container_edits } in devices {
        if !is_name(&kind, &name) {
            return Err(format!("`{kind}={name}` is not a CDI name such as vendor.com/class=name"));
        }
        if found.iter().any(|other| other.names.contains(&name)) {
            return Err(format!("the device {name} occurs twice"));
        }
        let device = Described {
            kind: kind.clone(),
            names: vec![name],
            nodes: container_edits.device_nodes.iter().flatten().map(host_path).collect(),
            common: common.clone(),
            own: edits(container_edits, skip_hooks).map(Arc::new),
        };
        match found.iter().position(|other| other.is_same_as(&device)) {
            Some(at) => found[at].names.extend(device.names),
            None => found.push(device),
        }
    }
    Ok(found)
}

fn host_path(node: &RawNode) -> PathBuf {
    node.host_path.as_ref().filter(|path| !path.is_empty()).unwrap_or(&node.path).into()
}

fn edits(raw: RawEdits, skip_hooks: &[String]) -> Result<Edits, String> {
    if raw.net_devices.is_some_and(|list| !list.is_empty()) || raw.intel_rdt.is_some() {
        return Err("netDevices and intelRdt are not supported".into());
    }
    let mut edits = Edits::default();
    for node in raw.device_nodes.unwrap_or_default() {
        let (host_path, path) = (host_path(&node), absolute(&node.path)?);
        if !path.parent().is_some_and(|dir| dir.starts_with("/dev")) || !host_path.is_absolute() {
            return Err(format!("the node {} must be in /dev, and have an absolute hostPath", node.path));
        }
        let writable = node.permissions.is_none_or(|given| given.is_empty() || given.contains('w'));
        edits.nodes.push(HostNode { host_path, path, writable });
    }
    for mount in raw.mounts.unwrap_or_default() {
        let (source, target) = (absolute(&mount.host_path)?, absolute(&mount.container_path)?);
        let is_bind = matches!(mount.kind.as_deref(), None | Some("" | "bind" | "none"));
        if !is_bind || ["/dev", "/proc", "/sys"].iter().any(|reserved| target.starts_with(reserved)) {
            return Err(format!(
                "{}: only bind mounts outside /dev, /proc and /sys are supported",
                mount.container_path
            ));
        }
        let writable = mount.options.iter().flatten().all(|option| option != "ro");
        edits.mounts.push(DeviceMount { source, target, writable });
    }
    for variable in raw.env.unwrap_or_default() {
        let pair = variable.split_once('=').filter(|(name, _)| !name.is_empty() && !variable.contains('\0'));
        let (name, value) = pair.ok_or_else(|| format!("the variable `{variable}` is not NAME=VALUE"))?;
        edits.env.push((name.to_owned(), value.to_owned()));
    }
    edits.groups.extend(raw.additional_gids.into_iter().flatten().filter(|gid| *gid != 0));
    for given in raw.hooks.unwrap_or_default() {
        hook(&given, skip_hooks, &mut edits)?;
    }
    if edits.nodes.len() > NODES_MAX || edits.mounts.len() + edits.links.len() > MOUNTS_MAX {
        return Err(format!("it has more than {NODES_MAX} nodes, or {MOUNTS_MAX} mounts and links"));
    }
    Ok(edits)
}

fn hook(hook: &RawHook, skip_hooks: &[String], edits: &mut Edits) -> Result<(), String> {
    let args = hook.args.as_deref().unwrap_or_default();
    let program = hook.path.rsplit('/').next().unwrap_or_default();
    // `nvidia-cdi-hook NAME`, and in older specs `nvidia-ctk hook NAME`.
    let mut words = args.iter().skip(1).map(String::as_str).skip_while(|word| *word == "hook");
    let name = words.next().filter(|word| !word.starts_with('-')).unwrap_or(program);
    match name {
        _ if SKIPPED_HOOKS.contains(&name)
            || skip_hooks.iter().any(|skip| skip == name || skip == program) => {}
        // A container's directories in /dev have this mode anyway.
        "chmod"
            if values(args, "--mode") == ["755"]
                && values(args, "--path").iter().all(|it| it.starts_with("/dev/")) => {}
        "create-symlinks" => {
            for link in values(args, "--link") {
                let (target, path) =
                    link.split_once("::").ok_or_else(|| format!("--link {link} is not TARGET::PATH"))?;
                edits.links.push(RootLink { path: absolute(path)?, target: target.into() });
            }
        }
        "update-ldcache" => {
            edits.library_dirs.extend(values(args, "--folder").into_iter().map(str::to_owned))
        }
        _ => {
            return Err(format!(
                "the hook {name} would not be run; if it is not needed, set --cdi-skip-hooks {name}"
            ));
        }
    }
    Ok(())
}

/// The values of `FLAG VALUE` and `FLAG=VALUE`.
fn values<'a>(args: &'a [String], flag: &str) -> Vec<&'a str> {
    let separate = args.windows(2).filter(|pair| pair[0] == flag).map(|pair| pair[1].as_str());
    separate.chain(args.iter().filter_map(|arg| arg.strip_prefix(flag)?.strip_prefix('='))).collect()
}

fn absolute(text: &str) -> Result<PathBuf, String> {
    let path = Path::new(text);
    if !path.is_absolute()
        || path.file_name().is_none()
        || path.components().any(|it| it == Component::ParentDir)
    {
        return Err(format!("`{text}` is not an absolute path without `..`"));
    }
    Ok(path.components().collect())
}
