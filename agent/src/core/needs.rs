//! What is made for a launch before its container can be started.
//!
//! A launch is on record before anything is made for it, and what is made bears its id. So nothing else has to be written
//! down. After a crash the agent asks again, and finds what is there already. Whatever belongs to no living launch is
//! unmade ([`Effect::Recover`]).

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_types::container::{Container, VolumeSource};
use proffer_types::event::LaunchOrder;
use proffer_types::text::{hex, unhex};
use proffer_types::{LaunchId, Reason, Source, Status, TaskState};

use super::{Core, Effect, Phase, Record};

/// Something that is made for a launch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Need {
    /// The image whose files it has.
    Image,
    /// The image of a volume, by the volume's place in the spec.
    Volume(usize),
    /// The values of its secrets.
    Secrets,
    /// The files that are downloaded into its sandbox.
    Downloads,
}

impl Need {
    /// What a container needs.
    pub fn of(container: &Container) -> BTreeSet<Self> {
        let volumes = container.volumes.iter().enumerate();
        let volumes = volumes.filter(|(_, volume)| matches!(volume.source, VolumeSource::Image(_)));
        let others = [
            (!container.image.is_empty(), Self::Image),
            (container.all_secrets().next().is_some(), Self::Secrets),
            (!container.downloads.is_empty(), Self::Downloads),
        ];
        let others = others.into_iter().filter_map(|(needed, need)| needed.then_some(need));
        others.chain(volumes.map(|(at, _)| Self::Volume(at))).collect()
    }
}

/// How far the things are that a launch needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Preparation {
    /// Nobody was asked for them.
    Unasked,
    /// These are being made.
    Making(BTreeSet<Need>),
    Ready,
    /// It has ended, and what was made may go.
    Unmade,
}

impl Core {
    /// Whether everything is there that these launches need. What nobody was asked for is asked for.
    pub(super) fn is_prepared(&mut self, launches: &[LaunchId]) -> bool {
        let mut all = true;
        for launch in launches {
            let Some(task) = self.held.get_mut(launch) else { continue };
            if task.preparation == Preparation::Unasked {
                let needs = task.order.as_ref().map(|order| Need::of(&order.spec.container));
                let needs = needs.unwrap_or_default();
                self.effects.extend(needs.iter().map(|&need| Effect::Make { launch: *launch, need }));
                task.preparation = match needs.is_empty() {
                    true => Preparation::Ready,
                    false => Preparation::Making(needs),
                };
            }
            all &= task.preparation == Preparation::Ready;
        }
        all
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
        let Some(task) = self.held.get_mut(&launch) else { return };
        let Preparation::Making(missing) = &mut task.preparation else { return };
        missing.remove(&need);
        if missing.is_empty() {
            task.preparation = Preparation::Ready;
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
        task.is_some_and(|task| matches!(task.preparation, Preparation::Making(_)))
    }

    /// A launch has ended: what was made for it may go.
    pub(super) fn unmake(&mut self, launch: LaunchId) {
        let Some(task) = self.held.get_mut(&launch) else { return };
        let has_needs = task.order.as_ref().is_some_and(|order| !Need::of(&order.spec.container).is_empty());
        // Also if an earlier life of the agent had it made.
        if has_needs && task.preparation != Preparation::Unmade {
            task.preparation = Preparation::Unmade;
            self.effects.push(Effect::Unmake(launch));
        }
    }
}

/// The digest in the name of a launch's image, if it has one.
pub(super) fn pinned(order: &LaunchOrder) -> Option<[u8; 32]> {
    let (_, digest) = order.spec.container.image.split_once("@sha256:")?;
    unhex(digest)
}
