//! Named networks: their subnets, rules, blocks and addresses.

use core::net::Ipv4Addr;
use std::collections::BTreeSet;

use proffer_types::network::{
    ADDRESS_VARIABLE, Definition, Membership, NetworkOrder, Peer, PortRange, Settings,
};
use proffer_types::{Master, MasterId, features};

use super::*;
use crate::NetworkError;

pub(super) fn create(name: &str, role: &str, subnet: &str, by_team: bool) -> NetworkOrder {
    let roles = vec![Role::new(role).unwrap()];
    let definition =
        Definition { name: name.into(), roles, subnet: subnet.parse().ok(), ..Definition::default() };
    let settings = Settings { pool: "10.64.0.0/16".parse().ok(), per_team: 2, ..Settings::default() };
    NetworkOrder::Create { definition, settings, by_team }
}

fn member(network: &str) -> TaskSpec {
    let mut spec = spec("cpus:0.01");
    spec.join_network(&Membership::new(network));
    spec
}

impl Lab {
    pub(super) fn with_networks() -> Self {
        let mut lab = Self::default();
        lab.run(Command::Upgrade { call: AdminId::default(), level: proffer_types::level::KNOWN });
        lab
    }

    /// Returns the id of the newest network.
    pub(super) fn order_network(&mut self, order: NetworkOrder) -> Result<u64, NetworkError> {
        let checked = self.registry.check_network_order(&order);
        let changes = self.run(Command::ChangeNetwork { call: AdminId::default(), order });
        assert_eq!(answer(&changes).rejected.is_some(), checked.is_err());
        checked.map(|_| self.registry.networks().last().map_or(0, |network| network.id))
    }

    pub(super) fn overlay_agent(&mut self, own_routes: &str) -> AgentId {
        let agent = self.register("cpus:100");
        self.attach_with(agent, |attach| {
            attach.info.address = Some([192, 0, 2, agent.0 as u8].into());
            attach.info.features.insert(features::NAMED_NETWORKS.into());
            attach.info.conditions.underlay.overlaps =
                own_routes.split_whitespace().map(|route| route.parse().unwrap()).collect();
        });
        agent
    }

    fn join(&mut self, framework: FrameworkId, agent: AgentId, role: &str) -> Result<LaunchId, Refusal> {
        let mut launch = one(member("shop"), &format!("t{}", self.registry.applied()));
        launch.tasks[0].as_mut().unwrap().env.insert(ADDRESS_VARIABLE.into(), "10.9.9.9".into());
        let part = AcceptPart { role: Role::new(role).unwrap(), ..part(agent, "cpus:1", vec![launch]) };
        let changes = self.accept(framework, vec![part]);
        answer(&changes).outcomes[0].map_or_else(|| Ok(answer(&changes).first_launch), Err)
    }

    fn address(&self, launch: LaunchId) -> Ipv4Addr {
        self.task(launch).network().unwrap().1.unwrap()
    }
}

#[test]
fn teams_take_subnets_from_the_pool_within_their_cap() {
    let mut lab = Lab::with_networks();
    lab.overlay_agent("");
    let mut order = |name, role, subnet, by_team| {
        let id = lab.order_network(create(name, role, subnet, by_team)).map_err(|error| error.to_string())?;
        Ok::<_, String>(lab.registry.network(id).unwrap().overlay().unwrap().subnet.to_string())
    };
    assert_eq!(order("shop", "eng", "", true).unwrap(), "10.64.0.0/18");
    assert_eq!(order("shop", "ops", "10.64.64.0/24", true).unwrap(), "10.64.64.0/24");
    assert_eq!(order("b", "eng/web", "", true).unwrap(), "10.64.128.0/18");
    for (name, role, subnet, by_team, cause) in [
        ("shop", "eng/web", "", false, "exists"),
        ("shop", "*", "", false, "exists"),
        ("c", "eng", "", true, "limit of 2"),
        ("c", "ops", "10.0.0.0/24", true, "in the pool"),
        ("c", "ops", "10.64.128.0/17", true, "no larger"),
        ("c", "ops", "10.0.0.0/8", false, "overlaps 10.64.0.0/18"),
        ("c", "ops", "192.0.2.0/24", false, "address of agent"),
    ] {
        let why = order(name, role, subnet, by_team).unwrap_err();
        assert!(why.contains(cause), "{why}");
    }
    assert_eq!(order("c", "eng", "", false).unwrap(), "10.64.192.0/18");
    assert!(order("d", "ops", "", true).unwrap_err().contains("no free subnet"));
}

#[test]
fn rules_go_with_their_source_and_are_removed_only_as_a_whole() {
    let mut lab = Lab::with_networks();
    let [network, source] = ["a", "b"].map(|name| lab.order_network(create(name, "eng", "", true)).unwrap());
    let (from, ports) = (Peer::Network(source), |text| PortRange::parse_list(text).unwrap());
    lab.order_network(NetworkOrder::Allow { network, from, ports: ports("80-90,443") }).unwrap();
    lab.order_network(NetworkOrder::Allow { network, from: Peer::Nodes, ports: Vec::new() }).unwrap();
    let refused = lab.order_network(NetworkOrder::Deny { network, from, ports: ports("85") });
    assert!(matches!(refused, Err(NetworkError::NoRule(_))));
    lab.order_network(NetworkOrder::Deny { network, from, ports: ports("443") }).unwrap();
    let rules = |lab: &Lab| lab.registry.network(network).unwrap().overlay().unwrap().allow.len();
    assert_eq!(rules(&lab), 2);
    lab.order_network(NetworkOrder::Remove(source)).unwrap();
    assert_eq!(rules(&lab), 1);
}

#[test]
fn only_listed_roles_join_and_only_on_agents_without_an_overlap() {
    let mut lab = Lab::with_networks();
    let (agent, clashing, framework) =
        (lab.overlay_agent("172.16.0.0/12"), lab.overlay_agent("10.0.0.0/8"), lab.framework());
    let network = lab.order_network(create("shop", "eng/web", "", true)).unwrap();
    for role in ["eng", "ops", "*"] {
        assert_eq!(lab.join(framework, agent, role), Err(Refusal::UnknownNetwork));
    }
    assert_eq!(lab.join(framework, clashing, "eng/web"), Err(Refusal::NetworkUnavailable));
    let launch = lab.join(framework, agent, "eng/web/api").unwrap();
    assert_eq!(lab.address(launch), Ipv4Addr::new(10, 64, 0, 1));
    assert_eq!(lab.order_network(NetworkOrder::Remove(network)), Err(NetworkError::InUse(1)));
    lab.report(launch, 1, TaskState::Finished);
    lab.order_network(NetworkOrder::Remove(network)).unwrap();
}

#[test]
fn a_block_moves_only_when_it_is_empty_and_its_agent_is_reachable_or_gone() {
    let mut lab = Lab::with_networks();
    let ([first, second, third], framework) = ([(); 3].map(|()| lab.overlay_agent("")), lab.framework());
    lab.order_network(create("shop", "*", "10.70.0.0/25", false)).unwrap();
    let [one, two] = [first, second].map(|agent| lab.join(framework, agent, "*").unwrap());
    assert_eq!(lab.join(framework, third, "*"), Err(Refusal::NetworkFull));
    lab.report(one, 1, TaskState::Finished);
    lab.lose(first);
    assert_eq!(lab.join(framework, third, "*"), Err(Refusal::NetworkFull));
    lab.report(two, 1, TaskState::Finished);
    let moved = lab.join(framework, third, "*").unwrap();
    assert_eq!(lab.address(moved), Ipv4Addr::new(10, 70, 0, 65));
    assert_eq!(lab.join(framework, second, "*"), Err(Refusal::NetworkFull));
    lab.run(Command::RemoveAgent { agent: first });
    lab.join(framework, second, "*").unwrap();
}

#[test]
fn addresses_are_reused_as_late_as_possible_and_a_group_shares_one() {
    let mut lab = Lab::with_networks();
    let (agent, framework) = (lab.overlay_agent(""), lab.framework());
    lab.order_network(create("shop", "*", "10.70.0.0/28", false)).unwrap();
    let shared = |network| {
        let mut spec = member(network);
        spec.container.group_network = true;
        spec
    };
    let launch_group = |lab: &mut Lab, members| {
        let part = AcceptPart { operations: vec![group(members)], ..part(agent, "cpus:1", Vec::new()) };
        answer(&lab.accept(framework, vec![part])).clone()
    };
    let mixed = launch_group(&mut lab, vec![(shared("shop"), "a"), (shared("other"), "b")]);
    assert_eq!(mixed.outcomes, [Some(Refusal::Group), Some(Refusal::InvalidSpec)]);
    let pod = launch_group(&mut lab, vec![(shared("shop"), "a"), (shared("shop"), "b")]).first_launch;
    assert_eq!(lab.address(pod), lab.address(LaunchId(pod.0 + 1)));
    let mut seen = Vec::new();
    for _ in 0..26 {
        let launch = lab.join(framework, agent, "*").unwrap();
        seen.push(lab.address(launch));
        lab.report(launch, 1, TaskState::Finished);
    }
    assert_eq!((BTreeSet::from_iter(&seen[..13]).len(), &seen[..13]), (13, &seen[13..]));
    let names: Vec<String> = (0..14).map(|n| format!("n{n}")).collect();
    let all = many(member("shop"), &names.iter().map(String::as_str).collect::<Vec<_>>());
    let changes = lab.accept(framework, vec![part(agent, "cpus:1", vec![all])]);
    assert_eq!(answer(&changes).outcomes[12..], [None, Some(Refusal::NetworkFull)]);
}

#[test]
fn restored_masters_lease_nothing_until_the_agents_have_reported() {
    let mut lab = Lab::with_networks();
    let ([known, new], framework) = ([(); 2].map(|()| lab.overlay_agent("")), lab.framework());
    lab.order_network(create("shop", "*", "", false)).unwrap();
    lab.join(framework, known, "*").unwrap();
    let restored = Registry::from_image(lab.registry.image()).unwrap();
    assert_eq!(restored.state_hash(), lab.registry.state_hash());
    lab.registry = restored.recovered(1, Master::founder(MasterId(1), "m:1".into()));
    lab.join(framework, known, "*").unwrap();
    assert_eq!(lab.join(framework, new, "*"), Err(Refusal::Recovering));
}
