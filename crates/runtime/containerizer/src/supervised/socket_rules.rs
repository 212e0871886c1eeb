//! Enforces the metadata policy and the address translation on all containers.
//!
//! The programs are attached to the cgroup above them, so a container is denied without any work at its launch. An exempt
//! container's own cgroup has programs that override those.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use proffer_network::{Ipv4Net, LazyMaker};
use proffer_types::metadata::{IpNet, Policy};
use proffer_types::{LaunchId, Role};

use super::attach::network_error;
use super::confine::Confinement;
use super::machine::Machine;
use crate::cgroup::{Programs, Tree};
use crate::{Error, Translation};

/// What applies to the socket calls of containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SocketRules {
    pub metadata: Arc<Policy>,
    pub translation: Option<Translation>,
}

pub(super) struct Enforcer {
    tree: Tree,
    networks: LazyMaker,
    rules: SocketRules,
    exempt: BTreeSet<LaunchId>,
    exemption: Programs,
    /// The addresses that the rules of container networks let pass.
    open: Vec<Ipv4Net>,
    /// The inode of the cgroup in which the rules are in force. systemd removes that cgroup with its unit.
    installed_in: Option<u64>,
}

impl Machine {
    pub(super) fn set_socket_rules(&mut self, rules: SocketRules, exempt: Vec<LaunchId>) {
        let Confinement::Cgroups(tree) = &self.confinement else { return };
        let enforcer = Enforcer {
            tree: tree.clone(),
            networks: self.options.maker.clone(),
            rules,
            exempt: exempt.into_iter().collect(),
            exemption: Programs::default(),
            open: self.socket_rules.take().map(|it| it.open).unwrap_or_default(),
            installed_in: None,
        };
        // The health check retries and reports it. No container starts meanwhile.
        if self.socket_rules.insert(enforcer).repair().is_err() {
            self.suspect_health();
        }
    }
}

impl Enforcer {
    /// Installs the rules unless they are in force.
    pub(super) fn repair(&mut self) -> Result<(), Error> {
        let inode = self.tree.v2_dirs().next().and_then(|dir| dir.metadata().ok()).map(|it| it.ino());
        if inode.is_none() || self.installed_in != inode {
            self.installed_in = None;
            self.install()?;
            self.installed_in = inode;
        }
        Ok(())
    }

    /// The order keeps an address closed to a task that may reach it neither before nor afterwards, and open in the opposite case.
    fn install(&mut self) -> Result<(), Error> {
        let SocketRules { metadata, translation } = &self.rules;
        let ipv4 = |network: &IpNet| if let IpNet::V4(it) = network { Some(*it) } else { None };
        let granted = Vec::from_iter(metadata.granted().iter().filter_map(ipv4));
        self.open.retain(|it| granted.contains(it));
        self.networks.open_link_local(&self.open).map_err(network_error)?;

        let launches = self.tree.launches();
        self.exempt.retain(|it| launches.binary_search(it).is_ok());
        self.exemption = Programs::exemption(*translation)?;
        let (mut others, mut has_adopted) = (Vec::new(), false);
        for launch in launches {
            let group = self.tree.group(launch);
            has_adopted |= group.adopt()?;
            match group.v2_dir().filter(|dir| dir.exists()) {
                Some(dir) if self.exempt.contains(&launch) => self.exemption.attach(&dir)?,
                dir => others.extend(dir),
            }
        }
        if has_adopted {
            // The checks of such containers start in their supervisor's v2 group.
            self.tree.supervisors().adopt()?;
        }
        let programs = Programs::for_all(metadata.denied(), *translation)?;
        self.tree.v2_dirs().try_for_each(|dir| programs.attach(&dir))?;
        others.iter().try_for_each(|dir| self.exemption.detach(dir))?;

        self.open = granted;
        self.networks.open_link_local(&self.open).map_err(network_error)
    }

    /// To be called between the creation of a container's cgroup and its first process.
    pub(super) fn admit(&mut self, launch: LaunchId, role: &Role) -> Result<(), Error> {
        if self.installed_in.is_none() {
            self.repair()?;
        }
        if !self.rules.metadata.exempts(role) {
            return Ok(());
        }
        self.exempt.insert(launch);
        self.tree.group(launch).v2_dir().map_or(Ok(()), |dir| self.exemption.attach(&dir))
    }

    /// Keeps the next container in this cgroup, which may have another role, from inheriting an exemption.
    pub(super) fn release(&mut self, launch: LaunchId) {
        let dir = self.exempt.take(&launch).and_then(|it| self.tree.group(it).v2_dir());
        if self.installed_in.is_none() || dir.is_some_and(|dir| self.exemption.detach(&dir).is_err()) {
            self.tree.spoil(launch);
        }
    }
}
