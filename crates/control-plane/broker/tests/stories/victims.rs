//! The choice of victims: `preemption::plan` on a registry.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_broker::preemption::{Obstacle, Plan, Situation, Want, plan};
use proffer_registry::Registry;
use proffer_types::claim::Conversion;
use proffer_types::command::{AcceptPart, AdminId, CallId, Command, Entry, Launch, Member, Operation};
use proffer_types::demand::{Demand, Shape};
use proffer_types::preemption::PreemptionOrder;
use proffer_types::quota::{Limit, parse_guarantee};
use proffer_types::record::{ExecutorSpec, Lifetime, TaskSpec};
use proffer_types::roles::{RoleChange, RoleOrder};
use proffer_types::volume::{Labels, Mount, NewVolume};
use proffer_types::{
    AgentId, AgentInfo, BootId, Caller, ClusterTime, ExecutorId, FrameworkId, FrameworkInfo, Offer, OfferId,
    Quantities, RequestId, Resources, Role, VolumeName, features,
};

use crate::harness::{spec, task};

fn role(name: &str) -> Role {
    Role::new(name).expect(name)
}

fn resources(text: &str) -> Resources {
    Resources::parse(text).expect(text)
}

fn shape(text: &str, count: u32) -> Shape {
    Shape::new(resources(text), count)
}

fn demand(name: &str, shapes: &[Shape], gang: bool) -> Want {
    let demand = Some(Demand { shapes: shapes.to_vec(), gang });
    Want { framework: FrameworkId(0), role: role(name), demand, least: Quantities::default() }
}

fn want(name: &str, text: &str, count: u32) -> Want {
    demand(name, &[shape(text, count)], false)
}

struct Lab {
    registry: Registry,
    agents: Vec<AgentId>,
}

impl Lab {
    /// Agents `host0`, `host1` and so on.
    fn new(agents: &[&str]) -> Self {
        let mut lab = Self { registry: Registry::new(), agents: Vec::new() };
        for (n, total) in agents.iter().enumerate() {
            let features =
                ["task_group", features::EXECUTOR, features::PERSISTENT_VOLUMES].map(str::to_owned).into();
            let info = AgentInfo {
                hostname: format!("host{n}"),
                resources: resources(total),
                features,
                ..Default::default()
            };
            lab.apply(Command::RegisterAgent {
                instance: RequestId(n as u128 + 1),
                info,
                boot_id: BootId(1),
            });
        }
        lab.agents = lab.registry.agents().map(|agent| agent.id).collect();
        lab
    }

    fn apply(&mut self, command: Command) {
        let entry = Entry { term: 1, time: ClusterTime(0), wall_ms: 1, caller: Caller::anonymous(), command };
        self.registry.apply(self.registry.applied() + 1, 1, &entry);
    }

    fn request(&self) -> RequestId {
        RequestId(u128::from(self.registry.applied()) + 100)
    }

    fn quota(&mut self, name: &str, guarantee: &str, limit: &str) {
        let change = RoleChange {
            role: role(name),
            guarantee: Some(parse_guarantee(guarantee).expect(guarantee)),
            limit: Some(Limit::parse(limit).expect(limit)),
            ..RoleChange::default()
        };
        let call = AdminId { request: self.request(), time: ClusterTime(0) };
        self.apply(Command::SetRoles { call, order: RoleOrder { changes: vec![change], force: true } });
        assert!(self.registry.role(&role(name)).is_some());
    }

    /// A new framework performs the operations.
    fn operate(&mut self, agent: usize, name: &str, operations: Vec<Operation>) {
        let info = FrameworkInfo { roles: vec![role(name)], ..FrameworkInfo::default() };
        self.apply(Command::OpenSession { framework: None, origin: self.request(), info });
        let (framework, session) =
            self.registry.frameworks().map(|it| (it.id, it.session)).last().expect("one");
        let agent = self.agents[agent];
        let offered = self
            .registry
            .agent(agent)
            .and_then(|agent| agent.free())
            .expect("an agent")
            .available_to(&role(name));
        let parts = vec![AcceptPart { agent, role: role(name), offered, operations }];
        let call = CallId { framework, session, seq: 1, done_below: 0, content: 1 };
        self.apply(Command::Accept { call, atomic: true, parts });
        let answer = self.registry.answer(session, 1).expect("an answer");
        assert!(answer.rejected.is_none(), "{answer:?}");
    }

    /// Launches `NAME=RESOURCES` for each word, oldest first.
    fn run(&mut self, agent: usize, name: &str, tasks: &str) {
        let launch = |word: &str| word.split_once('=').map(|(id, size)| launch(id, spec(size))).expect(word);
        self.operate(agent, name, tasks.split(' ').map(launch).collect());
    }

    fn plan(&self, wants: &[Want]) -> Plan {
        plan(&self.registry, wants, &Situation::default())
    }

    fn names(&self, plan: &Plan) -> String {
        let launches = plan.victims.iter().flat_map(|victim| &victim.launches);
        let names: BTreeSet<_> =
            launches.map(|it| self.registry.task(*it).expect("live").task_id.as_str()).collect();
        Vec::from_iter(names).join(" ")
    }

    fn victims(&self, want: Want) -> String {
        self.names(&self.plan(&[want]))
    }

    /// Commits the notices of a plan, and if `kill` its kills.
    fn commit(&mut self, plan: &Plan, kill: bool) {
        let notices =
            plan.victims.iter().flat_map(|it| it.launches.iter().map(|launch| (*launch, it.role.clone())));
        let kills = plan.victims.iter().map(|victim| victim.launches[0]).filter(|_| kill).collect();
        let order =
            PreemptionOrder { notices: notices.collect(), kills, grace_max_ms: 1_000, ..Default::default() };
        self.apply(Command::Preempt(order));
    }

    fn killed(&self) -> Vec<&str> {
        self.registry
            .launches()
            .filter(|task| task.kill.is_some())
            .map(|task| task.task_id.as_str())
            .collect()
    }
}

fn launch(id: &str, spec: TaskSpec) -> Operation {
    Operation::Launch(Launch { spec: Arc::new(spec), tasks: vec![Ok(task(id))] })
}

/// Two agents with four tasks of `batch` each, from `a`, the oldest, to `h`.
fn filled() -> Lab {
    let mut lab = Lab::new(&["cpus:4", "cpus:4"]);
    lab.run(0, "batch", "a=cpus:1 b=cpus:1 c=cpus:1");
    lab.run(1, "batch", "d=cpus:1 e=cpus:1 f=cpus:1 g=cpus:1");
    lab.run(0, "batch", "h=cpus:1");
    lab
}

#[test]
fn the_youngest_tasks_that_make_the_shape_fit_are_taken() {
    let mut lab = filled();
    assert_eq!(lab.plan(&[want("web", "cpus:1", 1)]).victims, []);
    lab.quota("web", "cpus:5", "");
    assert_eq!(lab.victims(want("web", "cpus:1", 2)), "g h");
    assert_eq!(lab.victims(want("web", "cpus:2", 1)), "f g");
    assert_eq!(lab.victims(want("web", "cpus:1.5", 2)), "e f g");
    let too_many = lab.plan(&[want("web", "cpus:2", 9)]);
    assert_eq!(
        (lab.names(&too_many).as_str(), too_many.unmet[&role("web")]),
        ("d e f g", Obstacle::Guarantee)
    );
    let too_large = lab.plan(&[want("web", "cpus:5", 1)]);
    assert_eq!((too_large.victims.len(), too_large.unmet[&role("web")]), (0, Obstacle::NoVictims));
}

#[test]
fn services_are_taken_last() {
    let mut lab = Lab::new(&["cpus:2", "cpus:1"]);
    lab.run(0, "eng/ci", "job=cpus:1");
    for (agent, id) in [(0, "api"), (1, "shop")] {
        lab.operate(
            agent,
            "eng/ci",
            vec![launch(id, TaskSpec { lifetime: Lifetime::Service, ..spec("cpus:1") })],
        );
    }
    lab.quota("eng/web", "cpus:2", "");
    assert_eq!(lab.victims(want("eng/web", "cpus:1", 1)), "job");
    assert_eq!(lab.victims(want("eng/web", "cpus:1", 2)), "job shop");
}

#[test]
fn tasks_that_do_not_help_or_are_not_needed_are_spared() {
    let mut lab = Lab::new(&["cpus:4;mem:4GiB;ports:[80-81]"]);
    lab.quota("web", "cpus:4", "");
    lab.run(0, "batch", "port=mem:1GiB;ports:[80-81] large=cpus:3 small=cpus:1 memory=mem:1GiB");
    assert_eq!(lab.victims(want("web", "cpus:3", 1)), "large");
    assert_eq!(lab.victims(want("web", "cpus:1", 3)), "large");
    assert_eq!(lab.victims(want("web", "cpus:1;ports:[80-80]", 2)), "port small");
    assert_eq!(lab.victims(demand("web", &[Shape { ports: 1, ..shape("cpus:1", 1) }], false)), "port small");
}

#[test]
fn constraints_and_gangs_decide_where_and_whether() {
    let mut lab = filled();
    lab.quota("web", "cpus:8", "");
    let constraints = vec!["hostname=host0".parse().expect("a constraint")];
    assert_eq!(lab.victims(demand("web", &[Shape { constraints, ..shape("cpus:2", 1) }], false)), "c h");
    let spread = |count| [Shape { one_per_agent: true, ..shape("cpus:1", count) }];
    assert_eq!(lab.victims(demand("web", &spread(3), false)), "g h");
    assert_eq!(lab.victims(demand("web", &spread(2), true)), "g h");
    let impossible = lab.plan(&[demand("web", &spread(3), true)]);
    assert!(impossible.victims.is_empty() && impossible.places.is_empty(), "{impossible:?}");
}

#[test]
fn without_demand_the_rest_of_the_guarantee_is_freed_on_few_agents() {
    let mut lab = filled();
    lab.quota("web", "cpus:5", "");
    let vague = Want { demand: None, ..want("web", "cpus:1", 1) };
    assert_eq!(lab.victims(vague.clone()), "d e f g h");
    assert_eq!(lab.victims(Want { least: parse_guarantee("cpus:2").expect("amounts"), ..vague }), "d e f g");
}

#[test]
fn no_role_is_taken_below_its_guarantee() {
    let mut lab = Lab::new(&["cpus:5;mem:8GiB"]);
    lab.run(0, "batch", "a=cpus:2;mem:1GiB b=cpus:2;mem:1GiB c=cpus:1;mem:1GiB");
    lab.quota("web", "cpus:4", "");
    lab.quota("batch", "cpus:3;mem:4GiB", "");
    assert_eq!(lab.victims(want("web", "cpus:1", 4)), "c");
    assert_eq!(lab.victims(want("web", "cpus:2", 2)), "b");
    lab.quota("batch", "cpus:5;mem:1GiB", "");
    assert_eq!(lab.victims(want("web", "cpus:1", 1)), "", "borrowed memory is no reason to take CPUs");
}

#[test]
fn a_kill_that_a_newer_guarantee_forbids_is_not_applied() {
    let mut lab = filled();
    lab.quota("web", "cpus:2", "");
    let plan = lab.plan(&[want("web", "cpus:1", 2)]);
    lab.quota("batch", "cpus:7", "");
    lab.commit(&plan, true);
    assert_eq!(lab.killed(), ["h"]);
}

#[test]
fn nested_roles_take_from_siblings_once_their_parent_is_full() {
    let mut lab = Lab::new(&["cpus:5"]);
    lab.run(0, "eng/ci", "a=cpus:1 b=cpus:1 c=cpus:1");
    lab.run(0, "batch", "x=cpus:1 y=cpus:1");
    lab.quota("eng", "cpus:4", "");
    lab.quota("eng/web", "cpus:3", "");
    lab.quota("ops", "cpus:3", "");
    assert_eq!(lab.victims(want("eng/web", "cpus:1", 9)), "b c y");
    assert_eq!(lab.victims(want("eng/ci", "cpus:1", 9)), "y");
    assert_eq!(lab.victims(want("ops", "cpus:1", 9)), "x y");
}

#[test]
fn siblings_yield_under_their_parents_limit_although_agents_are_free() {
    let mut lab = Lab::new(&["cpus:2", "cpus:8"]);
    lab.run(0, "eng/ci", "a=cpus:1 b=cpus:1");
    lab.quota("eng", "", "cpus:2");
    lab.quota("eng/web", "cpus:1", "");
    assert_eq!(lab.victims(want("eng/web", "cpus:1", 1)), "b");
}

#[test]
fn groups_and_executors_go_as_wholes_and_volumes_stay() {
    let mut lab = Lab::new(&["cpus:6;disk:1GiB"]);
    lab.quota("web", "cpus:6", "");
    let member = |id| Member { spec: Arc::new(spec("cpus:1")), task: Ok(task(id)) };
    let executor = ExecutorSpec { id: ExecutorId::new("e").expect("a name"), spec: Arc::new(spec("cpus:1")) };
    let run_by = TaskSpec { argv: Vec::new(), executor: Some(executor), ..spec("cpus:1") };
    lab.operate(0, "batch", vec![launch("e1", run_by.clone()), launch("e2", run_by)]);
    lab.operate(0, "batch", vec![Operation::LaunchGroup(vec![member("g1"), member("g2")])]);
    let name: VolumeName = "batch/data".parse().expect("a name");
    let volume = NewVolume { name: name.clone(), bytes: 1 << 29, shared: false, labels: Labels::new() };
    let mut stateful = spec("cpus:1");
    stateful.container.persistent = vec![Mount { volume: name, path: "data".into(), writable: true }];
    let create = Operation::Convert(Conversion::Create { volume, from: Default::default() });
    lab.operate(0, "batch", vec![create, launch("db", stateful)]);
    assert_eq!(lab.victims(want("web", "cpus:1", 1)), "g1 g2");
    assert_eq!(lab.victims(want("web", "cpus:6", 1)), "");
    let plan = lab.plan(&[want("web", "cpus:3", 1)]);
    lab.commit(&plan, true);
    assert_eq!(lab.killed(), ["e", "e1", "e2"]);
}

#[test]
fn free_reserved_and_offered_resources_come_before_kills() {
    let mut lab = Lab::new(&["cpus:2;cpus(web):1", "cpus:1"]);
    lab.quota("web", "cpus:3", "");
    lab.run(0, "batch", "a=cpus:1 b=cpus:1");
    let offer = Offer {
        allotment: None,
        id: OfferId::default(),
        framework: FrameworkId(1),
        role: role("batch"),
        agent: lab.agents[1],
        resources: resources("cpus:1"),
        unavailability: None,
    };
    let situation = Situation { offers: vec![offer], ..Situation::default() };
    let outcome = |count| {
        let plan = plan(&lab.registry, &[want("web", "cpus:1", count)], &situation);
        (plan.rescinds.len(), lab.names(&plan))
    };
    assert_eq!(
        [1, 2, 3, 4].map(outcome),
        [(0, ""), (1, ""), (1, "b"), (1, "b")].map(|(n, it)| (n, it.to_owned()))
    );
}

/// On random clusters, a plan whose notices and kills are committed needs nothing further, and `apply` agrees with it.
#[test]
fn plans_are_stable_while_they_are_carried_out() {
    let mut kills = 0;
    for seed in 0..300u64 {
        let mut state = seed;
        let mut below = |n: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % n
        };
        let roles = ["a", "a/x", "a/y", "b", "c"];
        let mut lab = Lab::new(&["cpus:8"; 3]);
        for agent in 0..3 {
            let mut left = 8 - below(2);
            while left > 0 {
                let size = (1 + below(3)).min(left);
                left -= size;
                lab.run(agent, roles[below(5) as usize], &format!("t{agent}-{left}=cpus:{size}"));
            }
        }
        lab.quota("a", &format!("cpus:{}", 8 + below(6)), "");
        lab.quota("a/x", &format!("cpus:{}", 1 + below(7)), "");
        lab.quota("b", &format!("cpus:{}", 1 + below(10)), "");
        let wants = ["a/x", "b"].map(|name| match below(4) {
            0 => Want { demand: None, ..want(name, "cpus:1", 1) },
            n => demand(name, &[shape(&format!("cpus:{}", 1 + below(3)), 1 + below(4) as u32)], n == 1),
        });
        let mut plan = lab.plan(&wants);
        // A plan may improve on the one before, but not for long.
        for round in 0.. {
            lab.commit(&plan, false);
            let launches = lab.registry.launches().map(|task| task.launch_id);
            let withdrawals =
                launches.filter(|it| plan.victims.iter().all(|victim| victim.launches != [*it])).collect();
            lab.apply(Command::Preempt(PreemptionOrder { withdrawals, ..Default::default() }));
            let situation = Situation { earmarks: plan.places.clone(), ..Situation::default() };
            let next = proffer_broker::preemption::plan(&lab.registry, &wants, &situation);
            let is_same = lab.names(&next) == lab.names(&plan);
            assert!(is_same || round < 3, "seed {seed}: {} then {}", lab.names(&plan), lab.names(&next));
            plan = next;
            if is_same {
                break;
            }
        }
        lab.commit(&plan, true);
        assert_eq!(lab.killed().len(), plan.victims.len(), "seed {seed}");
        kills += plan.victims.len();
        let situation = Situation { earmarks: plan.places, ..Situation::default() };
        assert_eq!(
            lab.names(&proffer_broker::preemption::plan(&lab.registry, &wants, &situation)),
            "",
            "seed {seed}"
        );
    }
    assert!(kills > 300, "{kills}");
}
