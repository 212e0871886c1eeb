//! Passes the metadata policy and the address translation to all that enforces them.

pub(crate) mod translation;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use proffer_containerizer::{Containerizer, SocketRules, Translation};
use proffer_types::features;
use proffer_types::metadata::{Policy, format_addresses};
use serde::{Deserialize, Serialize};

use crate::core::Core;
use crate::discovery::replace;

/// What the next agent process and the VIP proxy read. After a reboot no task starts before the leader has sent the policy.
#[derive(Default, Serialize, Deserialize)]
struct Saved {
    roles: String,
    addresses: String,
    translation: Option<[IpAddr; 2]>,
}

pub(crate) fn file(runtime_dir: &Path) -> PathBuf {
    runtime_dir.join("socket-rules")
}

/// The rules that were last applied. An unreadable file grants nothing.
pub(crate) fn saved(runtime_dir: &Path) -> SocketRules {
    let saved: Saved = match fs::read(file(runtime_dir)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return SocketRules::default(),
        read => serde_json::from_slice(&read.unwrap_or_default()).unwrap_or_default(),
    };
    SocketRules {
        metadata: Policy::new(Some(&saved.roles), Some(&saved.addresses)).into(),
        translation: saved.translation.map(|[advertised, local]| Translation { advertised, local }),
    }
}

/// The agent's feature, if it can enforce the rules.
pub(crate) fn feature(containerizer: &dyn Containerizer) -> Option<String> {
    let probed = containerizer.probe_socket_rules().inspect_err(|why| {
        tracing::warn!(
            why,
            "cannot keep tasks from a cloud's metadata service, or translate their addresses"
        );
    });
    probed.ok().map(|()| features::METADATA_FILTER.to_owned())
}

/// The rules of an agent that has the [`feature`].
pub(crate) struct Cloud {
    file: PathBuf,
    rules: SocketRules,
}

impl Cloud {
    /// Applies the previous process's policy until the leader sends its own.
    pub(crate) fn start(
        runtime_dir: &Path,
        translation: Option<Translation>,
        core: &Core,
        containerizer: &mut dyn Containerizer,
    ) -> Option<Self> {
        core.info().features.get(features::METADATA_FILTER)?;
        let cloud =
            Self { file: file(runtime_dir), rules: SocketRules { translation, ..saved(runtime_dir) } };
        cloud.apply(core, containerizer);
        Some(cloud)
    }

    pub(crate) fn set_policy(
        &mut self,
        policy: Arc<Policy>,
        core: &Core,
        containerizer: &mut dyn Containerizer,
    ) {
        if self.rules.metadata != policy {
            tracing::info!(roles = %policy.roles, "applying the metadata policy");
            self.rules.metadata = policy;
            self.apply(core, containerizer);
        }
    }

    fn apply(&self, core: &Core, containerizer: &mut dyn Containerizer) {
        let SocketRules { metadata, translation } = &self.rules;
        let saved = Saved {
            roles: metadata.roles.to_string(),
            addresses: format_addresses(&metadata.addresses),
            translation: translation.map(|it| [it.advertised, it.local]),
        };
        if let Err(error) = replace(&self.file, &serde_json::to_vec(&saved).unwrap_or_default()) {
            tracing::error!(%error, path = %self.file.display(), "cannot save the metadata policy");
            // An empty file needs no space, and keeps a restart from restoring a revoked grant.
            let _ = fs::File::create(&self.file);
        }
        proffer_images::set_metadata_addresses(metadata.addresses.clone());
        let exempt = core.held().filter(|it| it.order.is_some_and(|order| metadata.exempts(&order.role)));
        containerizer.set_socket_rules(self.rules.clone(), exempt.map(|it| it.launch).collect());
    }
}
