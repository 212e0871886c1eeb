//! Random histories of user commands and faults. `PROFFER_PLAN_SEEDS=0..5000` runs more of them.
//!
//! After every event, a leader has all acknowledged writes, and a volume is destroyed only as the user confirmed. At the
//! end the agents become healthy, and the installation must settle and serve every write whose loss was not accepted.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde_json::json;

use super::cluster::{Cluster, ended};
use super::system::{Kind, System, Writes};
use super::{id, release};
use crate::plan::records::{PodState, State};
use crate::plan::{AgentState, Installation, Survey, TaskName, Verb, VolumeState};

const COMMANDS: usize = 30;
const SEEDS: std::ops::Range<u64> = 0..40;

#[test]
fn a_synchronous_pair_loses_no_write() {
    explore(Kind::Pair);
}

#[test]
fn a_pair_loses_no_asynchronous_commit() {
    explore(Kind::AsyncPair);
}

#[test]
fn a_leader_without_a_catch_up_hook_loses_no_write() {
    explore(Kind::Mirror);
}

#[test]
fn replicas_lose_no_write() {
    explore(Kind::Replicas);
}

/// A pod that has not reported its catch-up takes the last writes before an uninstall.
#[test]
fn a_joining_replica_is_kept_until_another_has_caught_up() {
    History::new(Kind::Replicas, 982).run();
}

#[test]
fn shards_lose_no_write() {
    explore(Kind::Shards);
}

#[allow(clippy::disallowed_methods, reason = "the variable only selects the seeds")]
pub(super) fn seeds() -> std::ops::Range<u64> {
    let given = std::env::var("PROFFER_PLAN_SEEDS").ok().map(|text| {
        let (first, end) = text.split_once("..").expect("PROFFER_PLAN_SEEDS is FIRST..END");
        first.parse().unwrap()..end.parse().unwrap()
    });
    given.unwrap_or(SEEDS)
}

/// SplitMix64.
pub(super) fn below(state: &mut u64, end: usize) -> usize {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ((mixed ^ (mixed >> 31)) % end.max(1) as u64) as usize
}

fn explore(kind: Kind) {
    let failure = |seed| {
        let mut history = History::new(kind, seed);
        catch_unwind(AssertUnwindSafe(|| history.run())).err()?;
        history.cluster.log.dedup();
        Some(format!("{kind:?}, seed {seed}: {}", history.cluster.log.join("; ")))
    };
    let failures = Vec::from_iter(seeds().filter_map(failure).take(3));
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// What a backup of the masters has.
struct Backup {
    stored: Option<Installation>,
    tasks: BTreeSet<TaskName>,
    volumes: BTreeSet<u64>,
}

struct History {
    random: u64,
    cluster: Cluster,
    system: System,
    volume_backups: Vec<(String, Writes)>,
    backup: Option<Backup>,
    /// Whether agents are lost, volumes destroyed and backups restored. Only then may a person have to decide.
    has_disasters: bool,
    /// Whether a pod has left without a hand-over. If it led, its follower may have become stale since.
    was_forced: bool,
    has_moves: bool,
}

impl History {
    fn new(kind: Kind, seed: u64) -> Self {
        let mut cluster = Cluster::new(3);
        cluster.holds_hooks = true;
        let system = System::new(kind);
        Self {
            random: seed,
            cluster,
            system,
            volume_backups: Vec::new(),
            backup: None,
            has_disasters: seed % 2 == 1,
            was_forced: false,
            has_moves: seed % 4 < 2,
        }
    }

    fn below(&mut self, end: usize) -> usize {
        below(&mut self.random, end)
    }

    fn pick<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let items = Vec::from_iter(items);
        let index = self.below(items.len());
        items.into_iter().nth(index)
    }

    fn say(&mut self, what: impl std::fmt::Display) {
        self.cluster.log.push(format!("> {what}"));
    }

    fn run(&mut self) {
        for _ in 0..COMMANDS {
            match self.below(10) {
                _ if !self.is_installed() && self.below(2) == 0 => self.install(),
                0..=5 => self.command(),
                6..=7 if self.has_disasters => self.disaster(),
                _ => self.fault(),
            }
            self.system.observe(&self.cluster);
            // Users often do not wait for a change to finish.
            let events = [0, 2, 8, 60, 60][self.below(5)];
            self.advance(events);
        }
        self.finish();
    }

    /// Lets the engine, the pods and their clients work.
    fn advance(&mut self, events: usize) {
        let mut idle = 0;
        for _ in 0..events {
            let has_acted = self.cluster.event();
            self.system.observe(&self.cluster);
            if let Some(name) = self.pick(Vec::from_iter(self.cluster.tasks.keys().cloned())) {
                self.system.follow(&self.cluster, &name);
            }
            self.system.report_readiness(&mut self.cluster);
            let has_hooks = !self.cluster.hooks.is_empty();
            if has_hooks && self.below(2) == 0 {
                let index = self.below(self.cluster.hooks.len());
                let hook = self.cluster.hooks.remove(index);
                let succeeds = self.system.run(&self.cluster, &hook);
                self.cluster.end(&hook, succeeds);
            }
            let choice = self.below(6);
            self.system.write(&self.cluster, choice);
            idle = if has_acted || has_hooks { 0 } else { idle + 1 };
            if idle > 5 {
                break;
            }
        }
    }

    fn is_installed(&self) -> bool {
        self.cluster.stored.as_ref().is_some_and(|it| it.state == State::Installed)
    }

    /// As the daemon does, stores a change together with the facts that follow from it.
    fn store(&mut self, new: &Installation) {
        self.cluster.stored = Survey::new(new, &self.cluster.observed(), self.cluster.now).settle();
    }

    fn refresh(&mut self) {
        if let Some(stored) = self.cluster.stored.clone() {
            self.store(&stored);
        }
    }

    /// Stores a change, after the user has confirmed the volumes that its preview names.
    fn confirm(&mut self, new: &Installation, after_hand_over: bool) {
        let preview =
            new.preview(self.cluster.stored.clone().as_ref(), &self.cluster.observed(), self.cluster.now);
        self.system.confirmed.extend(preview.destroys.into_iter().map(|name| (name, after_hand_over)));
        self.store(new);
    }

    fn count(&mut self) -> usize {
        1 + self.below(if self.system.kind.is_pair() { 2 } else { 3 })
    }

    fn install(&mut self) {
        self.refresh();
        let count = self.count();
        if let Ok(new) = self.cluster.candidate(&self.system.kind.plan(), json!({"controllers": count})) {
            self.say(format_args!("install with {count} pods"));
            self.store(&new);
        }
    }

    fn command(&mut self) {
        self.refresh();
        let Some(old) = self.cluster.stored.clone() else { return };
        let (delete_data, now) = (self.below(2) == 0, self.cluster.now);
        let pod = format!("db-{}", self.below(3));
        match self.below(20) {
            0..=4 => {
                let count = self.count();
                let options = json!({"controllers": count, "motto": self.below(2).to_string()});
                if let Ok(new) =
                    old.update(release(&self.system.kind.plan(), options.clone()).unwrap(), false, now)
                {
                    self.say(format_args!("upgrade to {options}"));
                    self.store(&new);
                }
            }
            5 => {
                if let Ok(new) = old.rollback(now) {
                    self.say("rollback");
                    self.store(&new);
                }
            }
            6..=7 => {
                let delete_data = delete_data && self.below(4) == 0;
                self.say(format_args!("uninstall, delete_data: {delete_data}"));
                if delete_data {
                    self.system.acknowledged.clear();
                    self.system.may_lose = true;
                }
                self.confirm(&old.uninstall(delete_data, now), false);
            }
            8..=9 => self.order(&pod, Verb::Stop),
            10..=12 => self.order(&pod, Verb::Start),
            13 => self.order(&pod, Verb::Restart),
            14..=15 => self.order(&pod, Verb::Add { start: !self.random.is_multiple_of(4) }),
            16 => self.order(&pod, Verb::Replace { delete_data }),
            17..=18 => self.order(&pod, Verb::Remove { delete_data, force: self.random.is_multiple_of(4) }),
            _ => self.order(&pod, Verb::Promote),
        }
    }

    /// Sends an order. If it is refused because it may lose data, some users insist.
    fn order(&mut self, pod: &str, verb: Verb) {
        let insists = self.has_disasters && self.below(3) == 0;
        self.send(pod, verb, insists);
    }

    fn send(&mut self, pod: &str, verb: Verb, insists: bool) {
        self.refresh();
        let is_risky = self.cluster.ordered(pod, verb, false).is_err();
        let Ok(new) = self.cluster.ordered(pod, verb, is_risky && insists) else { return };
        self.say(format_args!("{verb:?} {pod}{}", if is_risky { ", accepting a loss" } else { "" }));
        let (old, is_sharded) = (self.cluster.installed(), self.system.kind == Kind::Shards);
        let volume = old.pods.get(&id(pod)).map(|it| old.claim(&id(pod), it.incarnation));
        let (is_lost, is_unreachable) =
            old.pods.get(&id(pod)).map_or((false, false), |it| (it.lost, it.unreachable));
        let is_alone = old.pods.iter().all(|(other, it)| *other == id(pod) || !it.is_member());
        let is_forced = match verb {
            Verb::Replace { .. } => is_risky || is_lost || is_unreachable,
            _ => matches!(verb, Verb::Remove { force: true, .. }),
        };
        self.was_forced |= is_forced;
        match (verb, volume) {
            (_, Some(volume)) if is_sharded && is_forced => {
                self.abandon(&volume);
                self.system.confirmed.entry(volume).and_modify(|after_hand_over| *after_hand_over = false);
            }
            (Verb::Replace { .. }, _) => self.system.may_lose |= is_alone && is_lost,
            _ => {}
        }
        self.system.may_lose |= is_risky;
        self.confirm(&new, is_sharded && !is_forced);
    }

    /// The user gives up the writes that are only on this volume.
    fn abandon(&mut self, volume: &str) {
        let members = self.cluster.stored.iter().filter(|_| self.is_installed()).flat_map(|installation| {
            let pods = installation.pods.iter().filter(|(_, pod)| pod.is_member());
            pods.map(|(id, pod)| installation.claim(id, pod.incarnation))
        });
        let has_copy = members.filter(|other| other != volume).any(|other| self.system.is_complete(&other));
        let System { kind, volumes, acknowledged, .. } = &mut self.system;
        if *kind == Kind::Shards {
            acknowledged.retain(|write| volumes.get(volume).is_none_or(|writes| !writes.contains(write)));
        } else {
            self.system.may_lose |= !has_copy && self.system.is_complete(volume);
        }
    }

    fn agent(&mut self) -> proffer_types::AgentId {
        self.pick(Vec::from_iter(self.cluster.masters.agents.keys().copied())).unwrap()
    }

    fn fault(&mut self) {
        let agent = self.agent();
        let is_open = self.cluster.masters.agents[&agent].state() == AgentState::Open;
        match self.below(8) {
            0..=2 => {
                let tasks = self.cluster.tasks.iter().filter(|(_, task)| task.agent == agent && is_open);
                for name in Vec::from_iter(tasks.map(|(name, _)| name.clone())) {
                    self.say(format_args!("{} crashes", name.pod));
                    self.cluster.set(&name, ended("terminated by signal 9"));
                }
            }
            3 => {
                self.say("the engine fails over");
                self.cluster.fail_over();
            }
            4 if is_open => {
                self.say(format_args!("{agent:?} is unreachable"));
                self.cluster.set_away(agent, true);
                // No model covers a partition that ends before the engine has seen it.
                self.refresh();
            }
            5 if is_open => {
                self.say(format_args!("{agent:?} is drained"));
                self.cluster.masters.agent(agent).draining = true;
                let until_deadline = self.below(10);
                self.advance(until_deadline);
                self.cluster.on(agent).iter().for_each(|name| self.cluster.set(name, ended("drained")));
            }
            6 if self.system.kind == Kind::AsyncPair && self.is_installed() => self.cut_replication(),
            7 if self.random.is_multiple_of(2) && self.has_moves => self.move_volume(agent),
            _ => self.heal(),
        }
    }

    fn move_volume(&mut self, to: proffer_types::AgentId) {
        let Some(name) = self.pick(Vec::from_iter(self.cluster.masters.volumes.keys().cloned())) else {
            return;
        };
        self.say(format_args!("move {name}"));
        self.cluster.masters.volumes.get_mut(&name).unwrap().moving = true;
        let events = [2, 8, 60][self.below(3)];
        self.advance(events);
        self.cluster.end_move(&name, to);
    }

    /// Only planned stops happen meanwhile, because a crash may lose asynchronous commits.
    fn cut_replication(&mut self) {
        self.heal();
        for pod in ["db-0", "db-1"] {
            self.send(pod, Verb::Add { start: true }, false);
            self.send(pod, Verb::Start, false);
        }
        self.advance(150);
        let cut_at = self.below(2);
        for round in 0..3 {
            if round == cut_at {
                self.say("replication is cut");
                self.system.is_cut = true;
            }
            self.system.write(&self.cluster, 1);
            let verbs = [
                Verb::Restart,
                Verb::Restart,
                Verb::Stop,
                Verb::Promote,
                Verb::Replace { delete_data: true },
            ];
            let (pod, verb) = (format!("db-{}", self.below(2)), self.pick(verbs).unwrap());
            let task = self.cluster.tasks.keys().find(|name| name.pod == id(&pod)).cloned();
            if let Some(task) = task.filter(|_| self.below(3) == 0) {
                self.say(format_args!("an operator kills {pod}"));
                self.cluster.kill(&task);
                self.system.observe(&self.cluster);
            } else {
                self.send(&pod, verb, false);
            }
            let events = [3, 60][self.below(2)];
            self.advance(events);
        }
        self.advance(60);
        self.say("replication works");
        self.system.is_cut = false;
    }

    fn heal(&mut self) {
        self.say("all agents are healthy");
        for (agent, state) in
            Vec::from_iter(self.cluster.masters.agents.iter().map(|(id, it)| (*id, it.state())))
        {
            self.cluster.masters.agent(agent).draining = false;
            if state == AgentState::Away {
                self.cluster.set_away(agent, false);
            }
        }
        let unclaimed = VolumeState::Unclaimed;
        let volumes = self.cluster.masters.volumes.values_mut().filter(|volume| volume.state == unclaimed);
        volumes.for_each(|volume| volume.state = VolumeState::Ready);
    }

    fn disaster(&mut self) {
        let agent = self.agent();
        let volume = self.pick(Vec::from_iter(self.cluster.masters.volumes.keys().cloned()));
        let idle = volume.clone().filter(|name| self.cluster.tasks.values().all(|task| task.claim != *name));
        match (self.below(9), volume, idle) {
            (0, ..) => {
                self.say(format_args!("{agent:?} is gone, and a new agent joins"));
                let new = self.cluster.masters.agents.keys().max().unwrap().0 + 1;
                self.cluster.join(new);
                self.cluster.set_gone(agent);
            }
            (1, Some(name), _)
                if !self.cluster.masters.agents.contains_key(&self.cluster.masters.volumes[&name].agent) =>
            {
                self.say(format_args!("adopt {name} on {agent:?}"));
                let volume = self.cluster.masters.volumes.get_mut(&name).unwrap();
                (volume.agent, volume.state) = (agent, VolumeState::Ready);
            }
            (1..=2, Some(name), _) => {
                self.say(format_args!("back up {name}"));
                self.volume_backups.push((name.clone(), self.system.volumes[&name].clone()));
            }
            (3, _, Some(name)) => self.destroy(&name),
            (4..=5, ..) => {
                let Some((name, writes)) = self.pick(self.volume_backups.clone()) else { return };
                if self.cluster.tasks.values().all(|task| task.claim != name) {
                    self.destroy(&name);
                    self.say(format_args!("restore {name} on {agent:?}"));
                    self.cluster.put_volume(&name, agent, 1 << 20);
                    self.system.volumes.insert(name, writes);
                }
            }
            (6..=8, ..) if self.system.kind.has_leader() => self.back_up_or_restore_masters(),
            _ => {}
        }
    }

    fn destroy(&mut self, name: &str) {
        self.say(format_args!("destroy {name}"));
        self.abandon(name);
        self.cluster.masters.volumes.remove(name);
        self.system.volumes.remove(name);
        self.system.confirmed.remove(name);
    }

    fn back_up_or_restore_masters(&mut self) {
        let cluster = &mut self.cluster;
        let Some(backup) = self.backup.take() else {
            let volumes = cluster.masters.volumes.values().map(|volume| volume.uid).collect();
            let tasks = cluster.tasks.keys().cloned().collect();
            self.backup = Some(Backup { stored: cluster.stored.clone(), tasks, volumes });
            return self.say("back up the masters");
        };
        for name in Vec::from_iter(cluster.tasks.keys().filter(|it| !backup.tasks.contains(it)).cloned()) {
            cluster.set(&name, ended("the masters do not know it"));
        }
        let later = cluster.masters.volumes.values_mut().filter(|it| !backup.volumes.contains(&it.uid));
        for volume in later.filter(|volume| volume.state == VolumeState::Ready) {
            volume.state = VolumeState::Unclaimed;
        }
        if backup.stored.is_none() {
            cluster.masters.reserved.clear();
        }
        (cluster.stored, cluster.generation) = (backup.stored, cluster.generation + 1);
        cluster.fail_over();
        self.say("restore the masters");
    }

    /// Does what an operator would: repairs the agents, starts what is stopped, and follows the engine's advice.
    fn finish(&mut self) {
        self.heal();
        for round in 0..14 {
            self.advance(150);
            if !self.is_installed() {
                self.install();
                continue;
            }
            self.refresh();
            let detail = self.cluster.detail();
            let stopped = Vec::from_iter(detail.pods.iter().filter(|pod| pod.state == PodState::Stopped));
            if detail.summary.settled && stopped.is_empty() {
                self.advance(20);
                let running = Vec::from_iter(self.cluster.tasks.keys().cloned());
                running.iter().for_each(|name| self.system.follow(&self.cluster, name));
                assert!(self.system.write(&self.cluster, 0), "a settled installation takes no writes");
                return self.system.check_served(&self.cluster);
            }
            stopped.iter().for_each(|pod| self.send(&pod.name, Verb::Start, false));
            let may_be_stale = self.was_forced && matches!(self.system.kind, Kind::Mirror | Kind::AsyncPair);
            if round > 2 && (self.has_disasters || self.system.may_lose || may_be_stale) {
                self.follow_advice(&detail.pods);
            }
        }
        panic!("it does not settle: {:#?}", self.cluster.detail().pods);
    }

    fn follow_advice(&mut self, pods: &[crate::plan::records::Pod]) {
        let advises =
            |words: &str| pods.iter().find(|it| it.waiting.as_ref().is_some_and(|why| why.contains(words)));
        let lost = advises("no longer exists").or_else(|| advises("is gone")).or_else(|| advises("is lost"));
        match (lost, advises(" promote ")) {
            (Some(pod), _) if pod.state == PodState::Removing => {
                self.send(&pod.name, Verb::Remove { delete_data: false, force: true }, true);
            }
            (Some(pod), _) => self.send(&pod.name, Verb::Replace { delete_data: false }, true),
            (_, Some(pod)) => self.send(&pod.name, Verb::Promote, true),
            _ => {}
        }
    }
}
