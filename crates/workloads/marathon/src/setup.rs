//! The part of a definition that pages and `show` present in the same way for services and jobs.

use serde::{Deserialize, Serialize};

use crate::Spec;

/// What each instance of a service, or each task of a job, is given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Setup {
    /// Whole GPUs.
    pub gpus: u64,
    /// The named network that it joins.
    pub network: Option<String>,
    /// Its bare names in that network.
    pub aliases: Vec<String>,
    /// Its configuration files.
    pub files: Vec<ConfigFile>,
    /// Its Compose project.
    pub project: Option<String>,
}

/// A configuration file, without its text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfigFile {
    /// Absolute, or relative to the sandbox.
    pub path: String,
    /// The container of a pod that has it; `None` if all do.
    pub container: Option<String>,
    /// `None` for viewers, to whom it could reveal the length of a password.
    pub size_bytes: Option<u64>,
}

impl Setup {
    /// With the aliases that the definition lists.
    pub fn of(spec: &Spec, is_editor: bool) -> Self {
        let containers = spec.as_pod().into_iter().flat_map(|pod| &pod.containers);
        let owners =
            [(None, spec.labels())].into_iter().chain(containers.map(|it| (Some(&it.name), &it.labels)));
        let files = owners.flat_map(|(container, labels)| {
            labels.files().map(move |(path, text)| ConfigFile {
                path: path.to_owned(),
                container: container.cloned(),
                size_bytes: is_editor.then_some(text.len() as u64),
            })
        });
        Self {
            gpus: spec.resources().milli_gpus / 1_000,
            network: spec.network().map(str::to_owned),
            aliases: spec.settings().aliases.clone().unwrap_or_default(),
            files: files.collect(),
            project: spec.settings().project.clone(),
        }
    }
}

impl ConfigFile {
    /// As in `/etc/app.conf in web (2 KiB)`.
    pub fn describe(&self, size: impl Fn(u64) -> String) -> String {
        let container = self.container.as_ref().map(|name| format!(" in {name}")).unwrap_or_default();
        let size = self.size_bytes.map(|bytes| format!(" ({})", size(bytes))).unwrap_or_default();
        format!("{}{container}{size}", self.path)
    }
}
