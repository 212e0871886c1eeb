//! Constraints, roles, ports, and the explanation of what does not fit.

use proffer_marathon::status::{Cause, Shortfall, Status};
use serde_json::{Value, json};

use super::cluster::{Cluster, agent};
use super::{app, path};
use crate::*;

fn constrained(instances: u32, constraint: Value) -> Cluster {
    let mut cluster = Cluster::new(3, 20);
    cluster.deploy(app("/a", "v1", instances, json!({"constraints": [constraint]})));
    cluster
}

/// Agents n0 and n2 are in zone z0, and n1 is in z1.
#[test]
fn constraints_decide_where_instances_run() {
    for (instances, constraint, spread) in [
        (4, json!(["hostname", "UNIQUE"]), [1, 1, 1]),
        (3, json!(["@zone", "UNIQUE"]), [1, 1, 0]),
        (9, json!(["zone", "MAX_PER", "2"]), [1, 2, 1]),
        (8, json!(["zone", "GROUP_BY"]), [2, 4, 2]),
        (6, json!(["zone", "GROUP_BY", "3"]), [1, 2, 1]),
        (4, json!(["hostname", "GROUP_BY", "2"]), [2, 2, 0]),
        (4, json!(["zone", "CLUSTER"]), [2, 0, 2]),
        (2, json!(["zone", "CLUSTER", "z1"]), [0, 2, 0]),
        (2, json!(["hostname", "LIKE", "n[12]"]), [0, 1, 1]),
        (2, json!(["hostname", "CLUSTER", "10.0.0.1"]), [0, 2, 0]),
        (2, json!(["hostname", "UNLIKE", "10.0.0.[01]"]), [0, 0, 2]),
        (3, json!(["rack", "UNLIKE", "r1"]), [1, 1, 1]),
        (3, json!(["rack", "UNIQUE"]), [0, 0, 0]),
    ] {
        let cluster = constrained(instances, constraint.clone());
        assert_eq!(cluster.spread(), spread, "{constraint}");
        let fits = spread.iter().sum::<usize>() == instances as usize;
        let spec = &cluster.desired.tree().get(&path("/a")).unwrap().spec;
        assert_eq!(can_ever_fit(spec, &cluster.actual).is_ok(), fits, "{constraint}");
        assert_eq!(cluster.why("/a").cause, if fits { Cause::None } else { Cause::NoAgentFits });
    }
}

#[test]
fn an_upgrade_prefers_free_agents_and_is_not_blocked_by_unique() {
    let unique = json!({"constraints": [["hostname", "UNIQUE"]]});
    let mut cluster = constrained(2, json!(["hostname", "UNIQUE"]));
    cluster.put([app("/a", "v2", 2, unique)]);
    assert_eq!(cluster.spread(), [1, 2, 1], "the free agent, and then the other zone");
    cluster.settle();
    assert_eq!(cluster.census(), "v2=2");
}

#[test]
fn scaling_down_keeps_groups_even() {
    let mut cluster = Cluster::new(2, 20);
    cluster.deploy(app("/a", "sick", 8, json!({"constraints": [["zone", "GROUP_BY"]]})));
    // The unhealthy ones, which would otherwise go first, are all in one zone.
    for task in cluster.tasks_of("/a") {
        cluster.report(&task, |status| status.healthy = Some(status.agent.0 == 0));
    }
    for (size, spread) in [(6, [4, 2]), (4, [4, 0])] {
        let mut guarded = cluster.clone();
        guarded.try_edit(true, |edit| assert!(edit.scale(&path("/a"), size))).unwrap();
        guarded.settle();
        assert_eq!(guarded.spread(), spread, "the floor comes before even groups");
    }
    cluster.try_edit(true, |edit| assert!(edit.scale(&path("/a"), 2))).unwrap();
    cluster.settle();
    assert_eq!(cluster.spread(), [2, 0]);
    let mut cluster = Cluster::new(2, 20);
    cluster.deploy(app("/a", "v1", 8, json!({"constraints": [["zone", "GROUP_BY"]]})));
    for size in [6, 4, 2] {
        cluster.try_edit(true, |edit| assert!(edit.scale(&path("/a"), size))).unwrap();
        cluster.settle();
        assert_eq!(cluster.spread(), [size as usize / 2; 2]);
    }
}

#[test]
fn only_services_that_accept_the_public_role_use_public_agents() {
    let mut cluster = Cluster::with(vec![agent(0, 2, "*"), agent(1, 2, "slave_public")], 1);
    cluster.deploy(app("/private", "a", 3, json!({})));
    assert_eq!((cluster.spread(), &cluster.plan.roles), (vec![2, 0], &[super::role("services")].into()));
    assert_eq!(
        cluster.why("/private").agents[1].short,
        ["role: reserved for slave_public, which acceptedResourceRoles lacks"]
    );
    cluster.deploy(app("/public", "b", 1, json!({"acceptedResourceRoles": ["slave_public"]})));
    assert_eq!(cluster.spread(), [2, 1]);
    assert!(
        cluster.tasks[&cluster.tasks_of("/public")[0]].resources.keys().eq([&super::role("slave_public")])
    );
}

#[test]
fn offers_in_other_roles_are_not_used() {
    let mut cluster = Cluster::new(0, 0);
    cluster.put([app("/a", "a", 1, json!({"acceptedResourceRoles": ["*", "slave_public"]}))]);
    cluster.actual.set_agent(agent(0, 4, "*"));
    for (role, launches) in [("slave_public/services", 0), ("eng", 0), ("services", 1)] {
        let offers =
            [Offer { role: super::role(role), resources: agent(0, 4, "*").free, ..Offer::default() }];
        assert_eq!(
            place(&cluster.plan.wants, &offers, &mut cluster.actual, cluster.now).len(),
            launches,
            "{role}"
        );
    }
}

#[test]
fn ports_keep_their_order_and_avoid_the_service_ports() {
    let mut node = agent(0, 9, "*");
    let ports = proffer_cluster::port_ranges([80, 8080, 8443, 31000, 31001].into_iter().chain(10000..=20000));
    node.total.values_mut().for_each(|amounts| *amounts = amounts.clone().with_ports(ports.clone()));
    let mut cluster = Cluster::with(vec![node], 1);
    let ports = [8443, 0, 8080, 0].map(|port| json!({"containerPort": 0, "hostPort": port}));
    let container = json!({"docker": {"image": "web"}, "portMappings": ports});
    let spec =
        |cmd| app("/a", cmd, 1, json!({"container": container, "networks": [{"mode": "container/bridge"}]}));
    cluster.put([spec("v1")]);
    assert_eq!(cluster.why("/a").cause, Cause::Fetching);
    cluster.settle();
    let held = cluster.tasks.values().next().unwrap().status.ports.clone().unwrap();
    assert_eq!(held, [8443, 31000, 8080, 31001]);
    assert_eq!(ports_in_order(&spec("v1"), None, &[8080, 8443, 31000, 31001]), held);

    cluster.deploy(spec("v2"));
    let why = cluster.why("/a");
    assert_eq!(why.agents[0].short, ["port 8443: in use", "port 8080: in use"]);
    assert!(
        why.ever
            && why.would_help.unwrap().contains("or a minimumHealthCapacity of 0, so that an old instance")
    );
}

#[test]
fn the_explanation_lists_everything_that_is_short_and_the_smallest_remedy() {
    let mut cluster = Cluster::with(vec![agent(0, 1, "*"), agent(1, 4, "*"), agent(2, 4, "*")], 1);
    cluster.deploy(app("/filler", "a", 2, json!({"cpus": 3.5})));
    cluster.deploy(app("/web", "b", 2, json!({"cpus": 2, "constraints": [["zone", "LIKE", "z[12]"]]})));
    let why = cluster.why("/web");
    let row = |host: &str, short: &[&str]| Shortfall {
        host: host.into(),
        short: short.iter().map(|it| it.to_string()).collect(),
    };
    let (cpus, zone) = ("cpus: 2 wanted, 0.5 free, 4 in all", "constraint zone LIKE z[12]: z0");
    let rows = [
        row("n1", &[cpus]),
        row("n2", &[zone, cpus]),
        row("n0", &[zone, "cpus: 2 wanted, 1 free, 1 in all"]),
    ];
    assert_eq!((why.cause, why.missing, why.ever, &why.agents[..]), (Cause::NoAgentFits, 2, true, &rows[..]));
    assert!(why.would_help.unwrap().starts_with("1.5 cpus free on n1, or a guarantee"));
    assert_eq!(cluster.status("/web"), Status::Waiting);
    let offers = &queue(&cluster.desired, &cluster.actual, cluster.now)[0].offers;
    let summary = offers.last_offers();
    assert_eq!(
        (summary[1], summary[4]),
        ((Rejection::UnfulfilledConstraint, 2, 3), (Rejection::InsufficientCpus, 1, 1))
    );
    assert_eq!(
        offers.last_unused[&AgentId(0)].reasons,
        [Rejection::UnfulfilledConstraint, Rejection::InsufficientCpus]
    );

    let warning = can_ever_fit(&app("/big", "c", 1, json!({"cpus": 8})), &cluster.actual).unwrap_err();
    assert!(warning.ends_with("It needs cpus of at most 4, or a larger agent"), "{warning}");
    let warning = can_ever_fit(&app("/many", "c", 10, json!({})), &cluster.actual).unwrap_err();
    assert!(warning.contains("room for 9 of its 10 instances"), "{warning}");
}

#[test]
fn a_stored_requirement_for_a_device_waits_for_an_agents_consent() {
    let stored = json!(["checks", "device:%2Fdev%2Ffuse@eng%2Fml"]);
    let required: Vec<proffer_cluster::Requirement> = serde_json::from_value(stored.clone()).unwrap();
    assert_eq!(json!(required), stored);
    let mut cluster = Cluster::new(0, 0);
    cluster.put([app("/a", "a", 1, json!({}))]);
    let config = cluster.desired.tree().get(&path("/a")).unwrap().last_config_change_at;
    cluster.actual.set_needs(&path("/a"), config, required);
    let sharing = |number, roles| {
        let roles = proffer_types::access::Subtree::parse(roles).unwrap();
        let consents =
            [proffer_types::host_access::Consent { device: Some("/dev/fuse".into()), roles }].into();
        Agent { features: Some(["checks".to_owned()].into()), consents, ..agent(number, 4, "*") }
    };
    cluster.masters.join(sharing(0, "ops"));
    cluster.cycle();
    let lack = "the agent does not share the device /dev/fuse with role eng/ml (--shared-devices)";
    assert_eq!(cluster.why("/a").agents[0].short, [lack]);
    cluster.masters.join(sharing(1, "eng"));
    cluster.cycle();
    assert_eq!(cluster.tasks.len(), 1);
}

#[test]
fn agents_without_a_needed_feature_are_not_used() {
    let mut cluster = Cluster::new(0, 0);
    cluster.put([app("/a", "a", 1, json!({}))]);
    let config = cluster.desired.tree().get(&path("/a")).unwrap().last_config_change_at;
    cluster.actual.set_needs(&path("/a"), config, vec![proffer_cluster::Requirement::feature("images")]);
    cluster.masters.join(Agent { features: Some(["checks".to_owned()].into()), ..agent(0, 4, "*") });
    cluster.cycle();
    let why = cluster.why("/a");
    assert!(
        !why.ever
            && why.agents[0].short == ["the agent lacks the feature images"]
            && cluster.tasks.is_empty()
    );
}

#[test]
fn only_a_new_or_larger_want_revives_offers() {
    let mut cluster = Cluster::new(1, 1);
    cluster.deploy(app("/a", "a", 2, json!({})));
    assert!(cluster.plan.revive.is_empty() && !cluster.plan.roles.is_empty());
    let mut edit = cluster.desired.edit(cluster.now);
    edit.scale(&path("/a"), 3);
    let (desired, _) = cluster.desired.submit(edit.finish().unwrap(), &cluster.request(true)).unwrap();
    assert!(plan(&desired, &cluster.actual, cluster.now).revive.contains(&super::role("services")));
}

/// With a quadratic step, this would take minutes.
#[test]
fn the_largest_service_is_placed_and_halved() {
    let (mut desired, mut actual, id) = (Desired::default(), Actual::new(1), path("/a"));
    (0..200).for_each(|index| actual.set_agent(agent(index, 60, "*")));
    let offer = |it: &Agent| Offer {
        agent: it.id,
        role: super::role("services"),
        resources: it.free.clone(),
        ..Offer::default()
    };
    let offers: Vec<Offer> = actual.agents().map(offer).collect();
    for size in [10_000, 5000] {
        let mut edit = desired.edit(1);
        edit.put(app("/a", "a", size, json!({"constraints": [["hostname", "GROUP_BY"]]})));
        desired =
            desired.submit(edit.finish().unwrap(), &Request { force: true, ..Request::default() }).unwrap().0;
        let mut first = plan(&desired, &actual, 1);
        while !first.wants.is_empty() {
            assert!(first.revive.contains(&super::role("services")));
            actual.apply(&first, 1);
            assert_eq!(place(&first.wants, &offers, &mut actual, 1).len(), 1000);
            first = plan(&desired, &actual, 1);
        }
        desired = first.desired.unwrap_or(desired);
        for task in plan(&desired, &actual, 1).kill {
            actual.update(Report::new(task, AgentId(0), State::Killed, 1));
        }
        let mut counts = [0; 200];
        actual.instances(&id).for_each(|instance| counts[instance.agent.0 as usize] += 1);
        assert_eq!(counts, [size / 200; 200]);
    }
}

#[test]
fn demand_is_stated_only_for_what_lacks_room() {
    let stated = |cluster: &Cluster| {
        let by_role = requests(&plan(&cluster.desired, &cluster.actual, cluster.now), &cluster.actual);
        Vec::from_iter(
            by_role
                .roles
                .into_values()
                .flatten()
                .flatten()
                .map(|it| (it.resources.cpus_milli(), it.count, it.avoid.len())),
        )
    };
    let mut cluster = Cluster::new(3, 2);
    cluster.deploy(app("/a", "v1", 5, json!({"constraints": [["zone", "CLUSTER", "z1"]]})));
    assert_eq!(stated(&cluster), [(1_000, 3, 2)]);
    // A service that fits needs whole offers, to choose its agents.
    let desired = cluster.desired.clone();
    let mut edit = desired.edit(cluster.now + 1);
    edit.put(app("/b", "v1", 1, json!({})));
    cluster.desired = desired.submit(edit.finish().unwrap(), &Request::default()).unwrap().0;
    assert_eq!(stated(&cluster), []);
}

#[test]
fn an_agent_that_cannot_start_tasks_is_explained_by_its_problem() {
    let problem = Some("the disk is full".to_owned());
    let mut cluster = Cluster::with(vec![Agent { problem, total: Pools::new(), ..agent(0, 4, "*") }], 1);
    cluster.deploy(app("/a", "v1", 2, json!({})));
    let why = cluster.why("/a");
    assert!(
        why.ever && why.message.ends_with("n0 (the agent cannot start tasks: the disk is full)."),
        "{why:?}"
    );
}

#[test]
fn group_by_names_the_agent_that_it_waits_for() {
    let mut cluster = Cluster::new(3, 4);
    cluster.deploy(app("/filler", "v1", 4, json!({"constraints": [["hostname", "IS", "n2"]]})));
    cluster.deploy(app("/a", "v1", 3, json!({"constraints": [["hostname", "GROUP_BY"]]})));
    let message = cluster.why("/a").message;
    assert!(message.contains("GROUP_BY waits for n2 (cpus: 1 wanted, 0 free"), "{message}");
}

#[test]
fn agents_with_gpus_are_the_last_choice_of_services_without() {
    let mut with_gpus = agent(0, 4, "*");
    let gpus = proffer_cluster::quantities([0, 0, 0, 2_000]);
    for pools in [&mut with_gpus.total, &mut with_gpus.free] {
        pools.values_mut().for_each(|amounts| *amounts = amounts.saturating_add(&gpus));
    }
    let mut cluster = Cluster::with(vec![with_gpus, agent(1, 2, "*")], 1);
    cluster.deploy(app("/a", "v1", 2, json!({})));
    assert_eq!(cluster.spread(), [0, 2]);
    cluster.deploy(app("/a", "v1", 3, json!({})));
    assert_eq!(cluster.spread(), [1, 2]);
    cluster.deploy(app("/b", "v1", 3, json!({"gpus": 1})));
    assert_eq!((cluster.spread(), cluster.why("/b").cause), (vec![3, 2], Cause::NoAgentFits));
}

/// A service that waits for three agents, which are offered one at a time as to a role with a limit. Returns what each gets.
fn offered_in_turn(
    instances: u32,
    cpus: [u64; 3],
    zones: [&str; 3],
    order: &[usize],
    pause_ms: u64,
) -> [usize; 3] {
    let mut cluster = Cluster::new(0, 0);
    cluster.put([app("/a", "a", instances, json!({}))]);
    let Cluster { desired, mut actual, now, .. } = cluster;
    let agents = [0, 1, 2].map(|n| {
        let zone = (!zones[n].is_empty()).then(|| ("zone".into(), zones[n].into()));
        Agent { attributes: zone.into_iter().collect(), ..agent(n as u64, cpus[n], "*") }
    });
    agents.iter().for_each(|agent| actual.set_agent(agent.clone()));
    let mut counts = [0; 3];
    for (&n, turn) in order.iter().zip(0..) {
        // It has waited for its role's limit first.
        let now = now + 60_000 + turn * pause_ms;
        let (agent, resources) = (agents[n].id, agents[n].free.clone());
        let offer = Offer { agent, role: super::role("services"), resources, ..Offer::default() };
        let plan = plan(&desired, &actual, now);
        counts[n] += place(&plan.wants, &[offer], &mut actual, now).len();
    }
    counts
}

#[test]
fn instances_are_spread_whichever_offer_comes_first() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        assert_eq!(offered_in_turn(3, [8; 3], [""; 3], &order, 0), [1; 3]);
        assert_eq!(offered_in_turn(300, [400; 3], [""; 3], &order, 0), [100; 3]);
        assert_eq!(offered_in_turn(4, [8; 3], ["x", "x", "y"], &order, 0), [1, 1, 2]);
    }
}

#[test]
fn spreading_waits_neither_for_a_full_agent_nor_for_long() {
    assert_eq!(offered_in_turn(6, [8, 1, 0], [""; 3], &[0], 0), [5, 0, 0]);
    assert_eq!(offered_in_turn(6, [8; 3], [""; 3], &[0, 0], 5_000), [6, 0, 0]);
}

#[test]
fn a_service_on_one_host_is_reported_and_its_next_deployment_spreads_it() {
    let only_host = |it: &Cluster| summary(&it.desired, &it.actual, &path("/a"), it.now).unwrap().only_host;
    let mut cluster = Cluster::new(1, 8);
    cluster.deploy(app("/a", "v1", 2, json!({})));
    assert_eq!(only_host(&cluster), None, "there is no other agent");
    cluster.masters.join(agent(1, 8, "*"));
    cluster.cycle();
    assert_eq!(only_host(&cluster).as_deref(), Some("n0"));
    cluster.deploy(app("/a", "v2", 2, json!({})));
    assert_eq!((cluster.spread(), only_host(&cluster)), (vec![1, 1], None));
    assert_eq!(only_host(&constrained(2, json!(["hostname", "CLUSTER"]))), None);
}

#[test]
fn the_last_instance_waits_a_while_for_a_host_that_is_full_of_other_work() {
    let mut cluster = Cluster::new(0, 0);
    cluster.put([app("/a", "a", 3, json!({}))]);
    let Cluster { desired, mut actual, now, .. } = cluster;
    let (empty, full) = (agent(0, 8, "*"), agent(1, 8, "*"));
    let lent = full.free[&super::role("*")].only_scalars();
    actual.set_agent(empty.clone());
    actual.set_agent(Agent {
        free: [(super::role("*"), full.free[&super::role("*")].without(&lent))].into(),
        lent,
        ..full.clone()
    });
    let launched = |actual: &mut Actual, on: &Agent, after_ms| {
        let offer = Offer {
            agent: on.id,
            role: super::role("services"),
            resources: on.free.clone(),
            ..Offer::default()
        };
        place(&plan(&desired, actual, now + after_ms).wants, &[offer], actual, now + after_ms).len()
    };
    assert_eq!([0, 29_000].map(|ms| launched(&mut actual, &empty, ms)), [2, 0]);
    let waiting = plan(&desired, &actual, now);
    let held = &requests(&waiting, &actual).queues[&super::role("services")];
    let excluded = held.iter().map(|it| [empty.id, full.id].map(|id| it.demand.shapes[0].excludes(id)));
    assert_eq!(Vec::from_iter(excluded), [[true, false], [false, true]]);
    assert_eq!(waiting.wake_ms, Some(now + 30_000));
    assert_eq!(launched(&mut actual.clone(), &full, 1), 1);
    assert_eq!(launched(&mut actual, &empty, 30_000), 1);
}
