//! What agents make for launches before those start. It lies on the host's disk, and so survives the agent's process and a reboot.

use std::collections::{BTreeMap, BTreeSet};

use proffer_agent::core::{Need, Record};
use proffer_types::record::LaunchOrder;
use proffer_types::text::hex;
use proffer_types::{LaunchId, Reason};

use super::world::{Happening, World};

/// What was made on a host.
#[derive(Default, Debug)]
pub(crate) struct Things {
    made: BTreeSet<(LaunchId, Need)>,
    /// The images that are held, by launch. Tags move, so each is another one.
    images: BTreeMap<LaunchId, [u8; 32]>,
}

impl Things {
    /// The launches that something was made for.
    pub(crate) fn launches(&self) -> BTreeSet<LaunchId> {
        self.made.iter().map(|(launch, _)| *launch).chain(self.images.keys().copied()).collect()
    }

    pub(crate) fn keep(&mut self, living: &BTreeSet<LaunchId>) {
        self.made.retain(|(launch, _)| living.contains(launch));
        self.images.retain(|launch, _| living.contains(launch));
    }

    fn remove(&mut self, launch: LaunchId) {
        self.made.retain(|(other, _)| *other != launch);
        self.images.remove(&launch);
    }

    /// Checks that a launch that is to start has all that it needs, and the image that is on record.
    pub(crate) fn check(&self, order: &LaunchOrder) {
        let launch = order.launch;
        for need in Need::of(&order.spec) {
            assert!(self.made.contains(&(launch, need)), "{launch:?} starts without its {need:?}");
        }
        if let Some(image) = self.images.get(&launch) {
            let name = &order.spec.container.image;
            assert!(name.ends_with(&hex(image)), "{launch:?} starts with {name}, not {}", hex(image));
        }
    }
}

impl World {
    pub(crate) fn make(&mut self, n: usize, launch: LaunchId, need: Need) {
        let life = self.agents[n].life;
        let is_pinned = |record: &Record| matches!(record, Record::Launch(order) if order.launch == launch && order.spec.container.image.contains('@'));
        if need == Need::Image && !self.agents[n].records.iter().any(is_pinned) {
            // As the real maker does with a hold whose digest did not get on record.
            self.agents[n].things.images.remove(&launch);
        }
        self.agents[n].live.as_mut().expect("it acts").making.insert((launch, need));
        let delay = 1 + self.rng.below(400);
        self.at(delay, Happening::Made { agent: n, life, launch, need });
    }

    pub(crate) fn unmake(&mut self, n: usize, launch: LaunchId) {
        self.agents[n].things.remove(launch);
        let live = self.agents[n].live.as_mut().expect("it acts");
        live.making.retain(|(other, _)| *other != launch);
    }

    /// Something has come of it, unless the agent has crashed or wants it no more.
    pub(crate) fn made(&mut self, n: usize, life: u64, launch: LaunchId, need: Need) {
        let (fails, tells, tag) = (self.rng.percent(5), self.rng.percent(20), self.rng.wide());
        let node = &mut self.agents[n];
        let Some(live) = node.live.as_mut().filter(|_| node.life == life) else { return };
        if !live.making.contains(&(launch, need)) {
            return;
        }
        if need == Need::Image && !node.things.images.contains_key(&launch) {
            // A crash may come between the two: the hold is there first.
            let mut image = [0; 32];
            image[..16].copy_from_slice(&tag.to_le_bytes());
            node.things.images.insert(launch, image);
            live.core.on_image_resolved(launch, image);
            let more = 1 + self.rng.below(400);
            self.at(more, Happening::Made { agent: n, life, launch, need });
            return self.flush_agent(n);
        }
        if tells {
            live.core.on_making(launch, "downloading".into());
        }
        live.making.remove(&(launch, need));
        if fails {
            live.core.on_not_made(launch, Reason::ImageFailed, "it is not there".into());
        } else {
            node.things.made.insert((launch, need));
            live.core.on_made(launch, need);
            self.checker.counts.made += 1;
        }
        self.flush_agent(n);
    }
}
