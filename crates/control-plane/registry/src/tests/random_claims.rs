//! Random histories of reservations and volumes, with stale offers, changing agents and recoveries.

use std::collections::BTreeSet;

use proffer_types::claim::{ClaimOrder, Conversion, MoveStep};
use proffer_types::maintenance::ServiceOrder;
use proffer_types::volume::{NewVolume, VolumeCondition, VolumeInfo};
use proffer_types::{Master, Quantities};

use super::claims::*;
use super::random::Rng;
use super::*;

const ROLES: [&str; 3] = ["db", "db/sub", "ops"];
const AMOUNTS: [&str; 5] = ["cpus:1", "cpus:0.5;disk:1GiB", "disk:2GiB", "ports:[1-2]", "cpus:1;ports:[2-3]"];
const NODES: [&str; 5] =
    [NODE, NODE, "cpus:2;disk:3GiB;ports:[2-4]", "cpus:2;cpus(db):2;disk(db):6GiB", "cpus:1"];

struct World {
    rng: Rng,
    lab: Lab,
    framework: FrameworkId,
    /// The last offer of each role, which may be stale.
    offers: Vec<(AgentId, &'static str, Resources)>,
    /// Every volume that there ever was.
    known: Vec<(AgentId, VolumeInfo)>,
}

impl World {
    fn of<T: Clone>(&mut self, all: &[T]) -> T {
        self.rng.pick(all).expect("there is a choice")
    }

    fn node(&mut self) -> Resources {
        let extra = Resources::extra_disk("ssd", self.rng.below(2) * 4 * GIB);
        r(self.of(&NODES)).checked_add(&extra).unwrap()
    }

    fn volume(&mut self, path: &str) -> NewVolume {
        let text = format!("{path}/{}", self.of(&["a", "b"]));
        NewVolume { shared: self.rng.chance(30), ..new_volume(&text, (1 + self.rng.below(3)) * GIB) }
    }

    fn operation(&mut self, path: &str, offered: &Resources) -> Operation {
        let volume = self.volume(path);
        let from =
            self.rng.pick(offered.entries()).map(|entry| entry.attribution.clone()).unwrap_or_default();
        let amounts: Quantities = r(self.of(&AMOUNTS)).part(&Default::default());
        let resources = Resources::of(from.clone(), amounts.intersection(&offered.part(&from)));
        let task = format!("t{}", self.rng.next());
        Operation::Convert(match self.rng.below(9) {
            0 | 1 => Conversion::Reserve { resources, labels: labels(self.of(&["", "x"])) },
            2 => Conversion::Unreserve { resources },
            3 => Conversion::Create { volume, from },
            4 => Conversion::Grow { name: volume.name, bytes: volume.bytes },
            5 => Conversion::Destroy { name: volume.name },
            6 => return run(TaskSpec { resources, ..spec("") }, &task),
            _ => return run(mounting(&[&volume.name.to_string()]), &task),
        })
    }

    fn order(&mut self, agent: AgentId, path: &str) -> ClaimOrder {
        let (role, labels) = (role(path), labels(self.of(&["", "x"])));
        let (resources, volume) = (r(self.of(&AMOUNTS)), self.volume(path));
        let maybe = self.rng.chance(50).then_some(agent);
        match self.rng.below(9) {
            0 => ClaimOrder::Reserve { agent, role, resources, labels },
            1 => ClaimOrder::Unreserve { agent, role, resources, labels },
            2 => ClaimOrder::Unreserve { agent, role, resources: r(""), labels },
            3 | 4 => ClaimOrder::Create { volume, agent: maybe, disk: None, restore: self.rng.chance(25) },
            5 => ClaimOrder::Grow { name: volume.name, bytes: volume.bytes },
            6 => ClaimOrder::Destroy { name: volume.name, agent: maybe },
            _ => ClaimOrder::Adopt { name: volume.name, agent: maybe },
        }
    }

    fn move_order(&mut self, to: AgentId) -> Option<ClaimOrder> {
        let name =
            self.rng.pick(&Vec::from_iter(self.lab.registry.volumes().map(|it| it.info.name.clone())))?;
        let step = match (self.lab.registry.volume_move(&name).map(|it| it.copy.info.uid), self.rng.below(8))
        {
            (None, _) | (_, 0) => MoveStep::Start { to, disk: None, force: self.rng.chance(30) },
            (Some(uid), 1) => MoveStep::Renew(uid),
            (uid, 2) => MoveStep::Cancel(uid),
            (Some(uid), _) => MoveStep::Commit(uid),
        };
        Some(ClaimOrder::Move { name, step })
    }

    fn report(&mut self, agent: AgentId) -> Vec<(VolumeInfo, VolumeCondition)> {
        let records: Vec<_> = self.lab.agent_record(agent).claims.with_copies().cloned().collect();
        let mut held = Vec::new();
        for volume in records {
            let is_destroying = volume.state == proffer_types::volume::VolumeState::Destroying;
            let usual = if is_destroying { VolumeCondition::Deleted } else { VolumeCondition::Ready };
            held.push((volume.info, if self.rng.chance(85) { usual } else { self.of(VolumeCondition::ALL) }));
        }
        let stray = self.rng.pick(&self.known).filter(|_| self.rng.chance(15));
        held.extend(stray.map(|(_, info)| (info, VolumeCondition::Ready)));
        held
    }

    fn command(&mut self) -> Command {
        let agents: Vec<AgentId> = self.lab.registry.agents().map(|agent| agent.id).collect();
        let (agent, path) = (self.of(&agents), self.of(&ROLES));
        let attachment = self.lab.agent_record(agent).attachment;
        let call = AdminId::default();
        match self.rng.below(120) {
            100..116 if let Some(order) = self.move_order(agent) => Command::Claim { call, order },
            100.. => Command::AgentDue { agent },
            0..40 => {
                let stale = self.rng.pick(&self.offers).filter(|_| self.rng.chance(20));
                let (agent, path, offered) =
                    stale.unwrap_or_else(|| (agent, path, self.lab.offer(agent, path)));
                self.offers.retain(|(_, other, _)| *other != path);
                self.offers.push((agent, path, offered.clone()));
                let operations = (0..=self.rng.below(4)).map(|_| self.operation(path, &offered)).collect();
                let call = CallId { seq: 0, ..self.lab.call(self.framework) };
                let parts = vec![AcceptPart { agent, role: role(path), offered, operations }];
                Command::Accept { call, atomic: self.rng.chance(10), parts }
            }
            40..65 => Command::Claim { call, order: self.order(agent, path) },
            65..80 => Command::ReportVolumes { agent, attachment, volumes: self.report(agent) },
            80..94 => {
                let ends = |task: &Task| (task.launch_id, status(1, TaskState::Finished));
                Command::Statuses {
                    agent,
                    attachment,
                    statuses: self.lab.registry.tasks_on_agent(agent).map(ends).collect(),
                }
            }
            94..98 => {
                let mut attach = self.lab.opening(agent);
                attach.info.resources = self.node();
                Command::AttachAgent(attach)
            }
            98 => Command::MarkUnreachable { agent, attachment },
            _ => Command::OrderService { call, agent, order: ServiceOrder::Remove { with_tasks: true } },
        }
    }
}

/// Returns the refusals and the volume states that occurred.
fn history(seed: u64, steps: usize) -> BTreeSet<String> {
    let mut lab = Lab::default();
    let framework = lab.framework();
    let mut world = World { rng: Rng(seed), lab, framework, offers: Vec::new(), known: Vec::new() };
    let mut seen = BTreeSet::new();
    let mut backup = world.lab.registry.clone();
    for step in 0..steps {
        while world.lab.registry.agents_len() < 3 {
            let node = world.node();
            world.lab.volume_agent(node);
        }
        world.lab.time += 1_000;
        let command = world.command();
        let mut replica = Registry::from_image(world.lab.registry.image()).expect("the state is valid");
        let changes = world.lab.run(command);
        let registry = &world.lab.registry;
        assert_eq!(
            replica.apply(world.lab.index, TERM, world.lab.log.last().unwrap()),
            changes,
            "{seed}, {step}"
        );
        assert_eq!(replica.state_hash(), registry.state_hash(), "{seed}, {step}");
        for agent in registry.agents() {
            seen.extend((!agent.claims.first_uids.is_empty()).then(|| "moved".to_owned()));
            // Nothing is offered twice. Only volumes may exceed a disk that has shrunk.
            let others = agent.total().filter(|given| !given.is_volume()).as_declared();
            assert!(
                agent.info.resources.contains(&others),
                "{seed}, {step}: {others} of {}",
                agent.info.resources
            );
        }
        for change in changes {
            match change {
                Change::VolumeChanged { name, uid, agent, state: Some(state) } => {
                    seen.insert(state.to_string());
                    let volume = registry.volumes_named(&name).find(|volume| volume.info.uid == uid);
                    world.known.extend(volume.map(|volume| (agent, volume.info.clone())));
                }
                Change::Answered { answer, .. } => {
                    seen.extend(answer.outcomes.iter().flatten().map(|why| format!("{why:?}")))
                }
                _ => {}
            }
        }
        match step % 200 {
            100 => backup = registry.clone(),
            150 => {
                let generation = registry.generation() + 1;
                world.lab.registry =
                    backup.clone().recovered(generation, Master::founder(MasterId(1), "a:1".into()));
            }
            _ => {}
        }
    }
    seen
}

#[test]
fn random_histories_with_claims_keep_every_rule() {
    let seen: BTreeSet<String> = (0..12).flat_map(|seed| history(seed, 400)).collect();
    let states = proffer_types::volume::VolumeState::ALL.iter().map(|state| state.name());
    let refusals =
        ["InUse", "VolumeExists", "VolumeUnclaimed", "VolumeUnavailable", "Recovering", "AgentUnavailable"];
    for expected in states.chain(refusals).chain(["moved"]) {
        assert!(seen.contains(expected), "{expected} is not among {seen:?}");
    }
}
