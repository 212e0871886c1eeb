//! Takes a staged launch, or a whole group, through provisioning to the containerizer or to its executor.

use std::sync::Arc;

use proffer_containerizer::{InstanceId, Need};
use proffer_types::record::{LaunchOrder, Status};
use proffer_types::text::{hex, unhex};
use proffer_types::{FrameworkId, LaunchId, Reason, Source, TaskState};

use super::{Core, Effect, Phase, Record};

impl Core {
    /// Hands over a staged launch with all members of its group, or none. A group of which only a part was checkpointed, or
    /// of which a member has ended, never starts.
    pub(super) fn release(&mut self, launch: LaunchId, assign: &mut dyn FnMut(FrameworkId) -> InstanceId) {
        let Some(task) = self.held.get(&launch).filter(|task| task.phase == Phase::Staged) else { return };
        let (group, executor, framework) = (task.group(), task.executor(), task.framework());
        let members: Vec<LaunchId> = group.map_or_else(|| vec![launch], |group| group.launches().collect());
        let phase = |launch: &LaunchId| self.held.get(launch).map(|task| task.phase);
        // The containerizer has not reported on all of them yet.
        if members.iter().any(|member| matches!(phase(member), Some(Phase::Launching | Phase::Recovering))) {
            return;
        }
        let can_start = members.iter().all(|member| {
            let staged = self.held.get(member).filter(|task| task.phase == Phase::Staged);
            staged.is_some_and(|task| task.kill.is_none() && !task.forget && self.unsupported(task).is_none())
        });
        if !can_start {
            return self.end_unstarted(&members);
        }
        if self.refuse_access(&members) {
            return;
        }
        if let Some(executor) = executor {
            return self.hand(executor, &members);
        }
        let mut is_provisioned = true;
        for &launch in &members {
            let Some(task) = self.held.get_mut(&launch) else { continue };
            self.effects
                .extend(task.provision.request().into_iter().map(|need| Effect::Make { launch, need }));
            is_provisioned &= task.provision.is_complete();
        }
        // Asked each time, and not recorded as made: the answer holds only for this step.
        if !self.can_mount(&members, is_provisioned) || !is_provisioned {
            return;
        }
        if self.drop_without_owner(&members) || !self.grant_devices(&members) {
            return;
        }
        let instance = assign(framework);
        let mut orders = Vec::with_capacity(members.len());
        for launch in members {
            let Some(task) = self.held.get_mut(&launch) else { continue };
            (task.phase, task.instance) = (Phase::Launching, Some(instance));
            orders.extend(task.order.clone());
            self.effects.push(Effect::Checkpoint(Record::Assigned { launch, instance }));
        }
        self.effects.push(match group {
            Some(_) => Effect::LaunchGroup { orders, instance },
            None => Effect::Launch { order: Box::new(orders.remove(0)), instance },
        });
    }

    /// It is known which image a launch has, so that it stays the same whatever becomes of the tag.
    pub fn on_image_resolved(&mut self, launch: LaunchId, digest: [u8; 32]) {
        let Some(task) = self.held.get_mut(&launch).filter(|task| task.phase == Phase::Staged) else {
            return;
        };
        task.image = Some(digest);
        let Some(order) = &mut task.order else { return };
        // An image on this node's disk has no name that could have a digest.
        let name = &order.spec.container.image;
        if name.contains('@') || name.split_once(':').is_some_and(|(_, rest)| rest.starts_with('/')) {
            return;
        }
        let pinned = format!("{name}@sha256:{}", hex(&digest));
        Arc::make_mut(&mut order.spec).container.image = pinned;
        self.effects.push(Effect::Checkpoint(Record::Launch(Box::new(order.clone()))));
    }

    /// It is known which address a launch has in its named network.
    pub fn on_attached(&mut self, launch: LaunchId, address: core::net::Ipv4Addr) {
        if let Some(task) = self.held.get_mut(&launch) {
            task.address = Some(address);
        }
    }

    /// Something that takes long is being made for a launch.
    pub fn on_making(&mut self, launch: LaunchId, message: String) {
        if !self.is_making(launch) {
            return;
        }
        let mut status = Status::new(TaskState::Staging, Reason::None, Source::Agent);
        status.message = message;
        self.say(launch, status);
    }

    /// Something is there that a launch needs.
    pub fn on_made(&mut self, launch: LaunchId, need: Need) {
        if self.held.get_mut(&launch).is_some_and(|task| task.provision.made(need)) {
            self.staged.push(launch);
        }
    }

    /// Something that a launch needs cannot be had.
    pub fn on_not_made(&mut self, launch: LaunchId, reason: Reason, message: String) {
        if !self.is_making(launch) {
            return;
        }
        let mut status = Status::new(super::task::unstarted(reason), reason, Source::Agent);
        status.message = message;
        self.conclude(launch, status);
    }

    fn is_making(&self, launch: LaunchId) -> bool {
        let task = self.held.get(&launch).filter(|task| task.phase == Phase::Staged && !task.forget);
        task.is_some_and(|task| !task.provision.is_complete())
    }

    /// A launch has ended: what was made for it may go.
    pub(super) fn unmake(&mut self, launch: LaunchId) {
        if self.held.get_mut(&launch).is_some_and(|task| task.provision.abandon()) {
            self.effects.push(Effect::Unmake(launch));
        }
    }
}

/// The digest in the name of a launch's image, if it has one.
pub(super) fn pinned(order: &LaunchOrder) -> Option<[u8; 32]> {
    let (_, digest) = order.spec.container.image.split_once("@sha256:")?;
    unhex(digest)
}
