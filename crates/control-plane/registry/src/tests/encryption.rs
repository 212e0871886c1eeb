//! The overlay's encryption, against agents that lag, fail and return.

use std::collections::BTreeSet;

use proffer_types::access::{AccessOrder, KeyId, NodeKind};
use proffer_types::features::NETWORK_ENCRYPTION;
use proffer_types::network::encryption::{CLEARTEXT, Encryption, KEY_LIFETIME_MS, State, port};
use proffer_types::network::{NetworkOrder, Peer};
use proffer_types::settings::{Name, SettingOrder};

use super::networks::create;
use super::random::Rng;
use super::*;

impl Lab {
    /// Every agent takes part in its network.
    fn with_overlay() -> Self {
        let mut lab = Self::with_networks();
        let network = lab.order_network(create("shop", "*", "", false)).unwrap();
        lab.order_network(NetworkOrder::Allow { network, from: Peer::Nodes, ports: Vec::new() }).unwrap();
        lab
    }

    fn encrypting_agent(&mut self) -> AgentId {
        let agent = self.overlay_agent("");
        self.attach_with(agent, |it| {
            it.info.features.insert(NETWORK_ENCRYPTION.into());
            it.info.conditions.underlay.failure = None;
        });
        agent
    }

    fn set_encryption(&mut self, is_on: bool) {
        let order =
            SettingOrder { name: Name::NetworkEncryption, value: Some(is_on.to_string()), is_import: false };
        self.run(Command::SetSetting { call: AdminId::default(), order });
    }

    fn expire(&mut self, agent: AgentId) {
        self.lose(agent);
        self.run(Command::RemoveAgent { agent });
    }

    fn confirm(&mut self, agent: AgentId, step: u64) {
        self.attach_with(agent, |it| it.info.conditions.encryption.step = step);
    }

    fn settle(&mut self, agents: &[AgentId]) -> State {
        for agent in agents.iter().cycle().take(12 * agents.len()) {
            self.confirm(*agent, self.registry.encryption().step);
        }
        self.run(Command::Tick);
        self.registry.encryption().state()
    }
}

#[derive(Default)]
struct Machine {
    agent: AgentId,
    installed: Encryption,
    /// The agents to which it still sends through the old mesh.
    exceptions: BTreeSet<AgentId>,
    /// Its probes of new keys fail.
    is_blocked: bool,
    /// Encryption was switched off in the middle of a rotation while it was away, which does not wait for it.
    is_left_behind: bool,
}

impl Machine {
    fn install(&mut self, lab: &Lab) {
        let state = *lab.registry.encryption();
        let behind =
            lab.registry.agents().filter(|it| state.keeps_mesh_for(it.info.conditions.encryption.step));
        let others = behind.map(|it| it.id).filter(|id| *id != self.agent);
        (self.installed, self.exceptions, self.is_left_behind) = (state, others.collect(), false);
    }

    fn confirmation(&self) -> u64 {
        let has_failed = self.is_blocked && self.installed.on_trial().is_some();
        if has_failed { 0 } else { self.installed.step - u64::from(!self.exceptions.is_empty()) }
    }

    fn sends_to(&self, other: &Self) -> u64 {
        if self.exceptions.contains(&other.agent) { self.installed.from } else { self.installed.sending() }
    }
}

#[derive(Default)]
struct Model {
    machines: Vec<Machine>,
    /// The administrator was told that it is on, and has not switched it off since.
    is_promised: bool,
    /// The keys that a rotation was to replace.
    distrusted: u64,
    seen: BTreeSet<State>,
}

impl Model {
    fn step(&mut self, lab: &mut Lab, rng: &mut Rng) {
        let (state, chosen) =
            (*lab.registry.encryption(), rng.below(self.machines.len().max(1) as u64) as usize);
        match (rng.below(60), self.machines.get_mut(chosen)) {
            (0..3, _) => lab.set_encryption(true),
            (3, _) => lab.set_encryption(false),
            (4, _) if lab.order_network(NetworkOrder::RotateKeys).is_ok() => self.distrusted = state.last,
            (5, _) => {
                lab.time += rng.below(KEY_LIFETIME_MS);
                lab.run(Command::Tick);
            }
            (6, _) | (_, None) => {
                // It gets the current table before its first task.
                let mut machine = Machine { agent: lab.encrypting_agent(), ..Machine::default() };
                machine.install(lab);
                self.machines.push(machine);
            }
            (7 | 8, Some(machine)) => lab.expire(machine.agent),
            (9, Some(machine)) => drop(lab.lose(machine.agent)),
            (10..13, Some(machine)) => machine.is_blocked = rng.chance(30),
            // A restart forgets what was confirmed.
            (13, Some(machine)) => lab.confirm(machine.agent, 0),
            (14..36, Some(machine)) => machine.install(lab),
            (_, Some(machine)) => lab.confirm(machine.agent, machine.confirmation()),
        }
        self.machines.retain(|it| lab.registry.agent(it.agent).is_some());
        let is_wanted = lab.registry.wants_encryption();
        for machine in &mut self.machines {
            machine.is_left_behind |=
                !is_wanted && state.state() == State::Rotating && lab.agent_record(machine.agent).is_silent();
        }
        self.is_promised = is_wanted && (self.is_promised || lab.registry.encryption().state() == State::On);
    }

    fn check(&mut self, lab: &Lab) {
        let state = lab.registry.encryption();
        self.seen.insert(state.state());
        assert!(state.from == state.to || port(9, state.from) != port(9, state.to), "{state:?}");
        assert!(state.state() != State::On || state.to > self.distrusted, "{state:?}");
        let served = || self.machines.iter().filter(|it| !it.is_left_behind);
        for (sender, receiver) in served().flat_map(|one| served().map(move |other| (one, other))) {
            let (sent, accepting) = (sender.sends_to(receiver), receiver.installed);
            assert!(accepting.accepts(sent), "{sent} of {:?} is refused by {accepting:?}", sender.installed);
        }
        let accepts_cleartext = self.machines.iter().any(|it| it.installed.accepts(CLEARTEXT));
        assert!(!(self.is_promised && accepts_cleartext), "{state:?}");
    }
}

#[test]
fn in_random_histories_no_agent_sends_what_another_refuses() {
    let mut seen = BTreeSet::new();
    for seed in 0..1_000 {
        let (mut lab, mut model, mut rng) = (Lab::with_overlay(), Model::default(), Rng(seed));
        for _ in 0..400 {
            model.step(&mut lab, &mut rng);
            model.check(&lab);
        }
        let settled = lab.settle(&Vec::from_iter(model.machines.iter().map(|it| it.agent)));
        assert_eq!(
            settled,
            if lab.registry.wants_encryption() { State::On } else { State::Off },
            "seed {seed}"
        );
        seen.append(&mut model.seen);
    }
    assert_eq!(seen.len(), State::ALL.len());
}

#[test]
fn keys_are_replaced_when_they_expire() {
    let mut lab = Lab::with_overlay();
    let agents = [lab.encrypting_agent()];
    lab.set_encryption(true);
    let generations = [0, KEY_LIFETIME_MS - 1, 1].map(|ms| {
        lab.time += ms;
        assert_eq!(lab.settle(&agents), State::On);
        lab.registry.encryption().to
    });
    assert_eq!(generations, [1, 1, 2]);
}

#[test]
fn an_old_agent_delays_encryption_and_later_gets_no_tasks() {
    let mut lab = Lab::with_overlay();
    let (agents, old) = ([lab.encrypting_agent()], lab.overlay_agent(""));
    lab.set_encryption(true);
    assert_eq!(lab.settle(&agents), State::SwitchingOn);
    lab.expire(old);
    assert_eq!(lab.settle(&agents), State::On);
    let old = lab.overlay_agent("");
    let obstacle = lab.registry.networks().next().unwrap().obstacle(&lab.agent_record(old).info);
    assert!(obstacle.unwrap().contains("upgrade") && !lab.registry.overlay_participants().contains_key(&old));
}

#[test]
fn a_revoked_node_leaves_the_overlay_and_delays_nothing() {
    let mut lab = Lab::with_overlay();
    let ([kept, stolen], key) = ([lab.encrypting_agent(), lab.encrypting_agent()], KeyId([1; 32]));
    lab.admit(1, NodeKind::Agent, None);
    lab.run_as(Caller::agent(key), Command::AttachAgent(lab.opening(stolen)));
    lab.set_encryption(true);
    assert_eq!(lab.settle(&[kept]), State::SwitchingOn);
    lab.orders(AccessOrder::RevokeNode { key });
    assert_eq!(lab.settle(&[kept]), State::On);
    assert_eq!(Vec::from_iter(lab.registry.overlay_participants().into_keys()), [kept]);
}
