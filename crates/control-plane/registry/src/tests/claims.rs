//! Dynamic reservations, and the helpers of all tests with claims.

use proffer_types::claim::{ClaimOrder, Conversion};
use proffer_types::volume::{Labels, Mount, NewVolume, VolumeCondition, VolumeInfo, VolumeState};
use proffer_types::{Attribution, VolumeName, features};

use super::*;

pub(super) const GIB: u64 = 1 << 30;
pub(super) const NODE: &str = "cpus:4;mem:4GiB;disk:10GiB;ports:[1-10]";

pub(super) fn role(path: &str) -> Role {
    Role::new(path).expect(path)
}

pub(super) fn name(text: &str) -> VolumeName {
    text.parse().expect(text)
}

/// No labels for an empty text.
pub(super) fn labels(value: &str) -> Labels {
    (!value.is_empty()).then(|| ("for".to_owned(), value.to_owned())).into_iter().collect()
}

pub(super) fn reserved(amounts: &str, path: &str, label: &str) -> Resources {
    r(amounts).reserve(&role(path), &labels(label)).expect(amounts)
}

pub(super) fn new_volume(text: &str, bytes: u64) -> NewVolume {
    NewVolume { name: name(text), bytes, shared: false, labels: Labels::new() }
}

pub(super) fn reserve(resources: Resources, label: &str) -> Operation {
    Operation::Convert(Conversion::Reserve { resources, labels: labels(label) })
}

pub(super) fn unreserve(resources: Resources) -> Operation {
    Operation::Convert(Conversion::Unreserve { resources })
}

pub(super) fn create(volume: NewVolume) -> Operation {
    Operation::Convert(Conversion::Create { volume, from: Attribution::unreserved() })
}

pub(super) fn destroy(text: &str) -> Operation {
    Operation::Convert(Conversion::Destroy { name: name(text) })
}

pub(super) fn mounting(volumes: &[&str]) -> TaskSpec {
    let mut spec = spec("cpus:0.1");
    let mount =
        |(n, text): (usize, &&str)| Mount { volume: name(text), path: format!("v{n}"), writable: true };
    spec.container.persistent = volumes.iter().enumerate().map(mount).collect();
    spec
}

pub(super) fn run(spec: TaskSpec, task: &str) -> Operation {
    Operation::Launch(one(spec, task))
}

impl Lab {
    /// An attached agent that supports volumes.
    pub(super) fn volume_agent(&mut self, resources: Resources) -> AgentId {
        let agent = self.register("cpus:1");
        self.attach_with(agent, |attach| {
            attach.info.resources = resources;
            attach.info.features.insert(features::PERSISTENT_VOLUMES.into());
        });
        agent
    }

    /// What the allocator would offer.
    pub(super) fn offer(&self, agent: AgentId, path: &str) -> Resources {
        self.agent_record(agent).free().unwrap_or_default().available_to(&role(path))
    }

    pub(super) fn operate(
        &mut self,
        framework: FrameworkId,
        (agent, path): (AgentId, &str),
        operations: Vec<Operation>,
    ) -> Vec<Option<Refusal>> {
        let part = AcceptPart { agent, role: role(path), offered: self.offer(agent, path), operations };
        answer(&self.accept(framework, vec![part])).outcomes.clone()
    }

    /// Applies an operator's order, which must end as the leader's check before it says.
    pub(super) fn claim(&mut self, order: ClaimOrder) -> Result<(), Refusal> {
        let expected = self.registry.check_order(&order, ClusterTime(self.time).max(self.registry.time()));
        let changes = self.run(Command::Claim { call: AdminId::default(), order });
        assert_eq!(answer(&changes).outcomes, Vec::from_iter(expected.err().map(Some)));
        expected
    }

    pub(super) fn holds(&mut self, agent: AgentId, volumes: &[(VolumeInfo, VolumeCondition)]) -> Vec<Change> {
        let attachment = self.agent_record(agent).attachment;
        let changes = self.run(Command::ReportVolumes { agent, attachment, volumes: volumes.to_vec() });
        assert!(!self.registry.is_news_of_volumes(agent, volumes), "the leader would propose it for ever");
        changes
    }

    pub(super) fn states(&self, text: &str) -> Vec<VolumeState> {
        self.registry.volumes_named(&name(text)).map(|volume| volume.state).collect()
    }
}

fn setup() -> (Lab, FrameworkId, AgentId) {
    let mut lab = Lab::default();
    let (framework, agent) = (lab.framework(), lab.volume_agent(r(NODE)));
    (lab, framework, agent)
}

#[test]
fn operations_use_what_earlier_ones_made_and_fail_alone() {
    let (mut lab, framework, agent) = setup();
    let kept = reserved("cpus:1;ports:[5]", "db", "pg");
    let too_much = reserved("cpus:9", "db", "big");
    let operations = vec![
        reserve(r("cpus:9"), "big"),
        run(TaskSpec { resources: too_much, ..spec("") }, "a"),
        reserve(r("cpus:1;ports:[5]"), "pg"),
        create(new_volume("db/pg", GIB)),
        run(TaskSpec { resources: kept.clone(), ..mounting(&["db/pg", "db/pg"]) }, "b"),
    ];
    let part = AcceptPart { agent, role: role("db"), offered: r(NODE), operations };
    let command = Command::Accept { call: lab.call(framework), atomic: false, parts: vec![part] };
    let first = lab.run(command.clone());
    let refused = Some(Refusal::NotOffered);
    assert_eq!(answer(&first).outcomes, [refused, refused, None, None, None]);
    let volume = lab.registry.volume(&name("db/pg")).unwrap();
    assert_eq!(
        lab.task(answer(&first).first_launch).resources,
        kept.checked_add(&volume.resources()).unwrap()
    );
    assert_eq!(lab.offer(agent, "db"), r("cpus:3;mem:4GiB;disk:9GiB;ports:[1-4,6-10]"));
    // A retry changes nothing, and learns the same outcomes.
    assert_eq!(lab.run(command), [Change::Answered { answer: answer(&first).clone(), repeated: true }]);
}

#[test]
fn an_atomic_accept_reserves_and_creates_nothing_if_its_task_is_refused() {
    let (mut lab, framework, agent) = setup();
    let operations =
        vec![reserve(r("cpus:1"), ""), create(new_volume("db/pg", GIB)), run(spec("cpus:9"), "a")];
    let parts = vec![AcceptPart { agent, role: role("db"), offered: r(NODE), operations }];
    let call = lab.call(framework);
    assert_eq!(rejected(&lab.run(Command::Accept { call, atomic: true, parts })), Rejection::Atomic);
    assert_eq!((lab.offer(agent, "*"), lab.registry.volumes().count()), (r(NODE), 0));
}

#[test]
fn a_reservation_is_refined_down_the_tree_and_undone_by_its_own_role() {
    let mut lab = Lab::default();
    let (framework, agent) = (lab.framework(), lab.agent("cpus:1;cpus(eng):4"));
    let refined = reserved("cpus(eng):3", "eng/web", "");
    assert_eq!(lab.operate(framework, (agent, "eng/web"), vec![reserve(r("cpus(eng):3"), "")]), [None]);
    let cpus = |lab: &Lab| {
        ["*", "eng", "eng/db", "eng/web/a"].map(|path| lab.offer(agent, path).cpus_milli() / 1_000)
    };
    assert_eq!(cpus(&lab), [1, 2, 2, 5]);
    for (path, operation, refusal) in [
        ("*", reserve(r("cpus:1"), ""), Refusal::InvalidOperation),
        ("eng", reserve(r("cpus(eng):1"), ""), Refusal::InvalidOperation),
        ("eng", reserve(r(""), ""), Refusal::InvalidOperation),
        ("eng", reserve(r("cpus:1"), &"x".repeat(2_000)), Refusal::InvalidOperation),
        ("eng", unreserve(r("cpus(eng):1")), Refusal::NotReserved),
        ("eng", unreserve(refined.clone()), Refusal::OtherRole),
        ("eng/web/a", unreserve(refined.clone()), Refusal::OtherRole),
    ] {
        assert_eq!(
            lab.operate(framework, (agent, path), vec![operation.clone()]),
            [Some(refusal)],
            "{operation:?}"
        );
    }
    assert_eq!(lab.operate(framework, (agent, "eng/web"), vec![unreserve(refined)]), [None]);
    assert_eq!(cpus(&lab), [1, 5, 5, 5]);
    assert!(lab.agent_record(agent).claims.reservations.is_empty());
}

#[test]
fn an_operator_reserves_what_is_free_and_unreserves_what_is_idle() {
    let (mut lab, framework, agent) = setup();
    let add = |path, amounts| ClaimOrder::Reserve {
        agent,
        role: role(path),
        resources: r(amounts),
        labels: labels(""),
    };
    let remove = |amounts, label| ClaimOrder::Unreserve {
        agent,
        role: role("db"),
        resources: r(amounts),
        labels: labels(label),
    };
    lab.launch(framework, agent, "other", "cpus:1;ports:[1]");
    assert_eq!(lab.claim(add("db", "cpus:4")), Err(Refusal::NoRoom));
    assert_eq!(lab.claim(add("db", "ports:[1-2]")), Err(Refusal::NoRoom));
    assert_eq!(lab.claim(add("*", "cpus:1")), Err(Refusal::InvalidOperation));
    assert_eq!(lab.claim(add("db", "cpus:3;ports:[2-3]")), Ok(()));
    assert_eq!(lab.claim(add("ops", "cpus(db):1")), Err(Refusal::InvalidOperation));
    assert_eq!(lab.claim(add("db/pg", "cpus(db):1")), Ok(()));
    assert_eq!(lab.operate(framework, (agent, "db"), vec![run(spec("cpus:1"), "a")]), [None]);
    assert_eq!(lab.claim(remove("", "")), Err(Refusal::InUse));
    assert_eq!(lab.claim(remove("cpus:2", "")), Err(Refusal::InUse));
    assert_eq!(lab.claim(remove("cpus:3", "")), Err(Refusal::NotReserved));
    assert_eq!(lab.claim(remove("", "other")), Err(Refusal::NotReserved));
    assert_eq!(lab.claim(remove("cpus:1;ports:[2-3]", "")), Ok(()));
    assert_eq!(lab.offer(agent, "*"), r("cpus:1;mem:4GiB;disk:10GiB;ports:[2-10]"));
}

#[test]
fn a_stale_offer_cannot_take_what_an_operator_has_reserved() {
    let (mut lab, framework, agent) = setup();
    lab.claim(ClaimOrder::Reserve { agent, role: role("db"), resources: r("cpus:4"), labels: labels("") })
        .unwrap();
    let operations = vec![reserve(r("cpus:1"), ""), run(spec("cpus:1"), "a")];
    let changes =
        lab.accept(framework, vec![AcceptPart { agent, role: role("ops"), offered: r(NODE), operations }]);
    assert_eq!(answer(&changes).outcomes, [Some(Refusal::AgentUnavailable); 2]);
}

#[test]
fn claims_outlast_an_agent_that_declares_less() {
    let mut lab = Lab::default();
    let all = r(NODE).checked_add(&Resources::extra_disk("ssd", 5 * GIB)).unwrap();
    let (framework, agent) = (lab.framework(), lab.volume_agent(all.clone()));
    let on_ssd = Conversion::Create { volume: new_volume("db/fast", GIB), from: Attribution::of_disk("ssd") };
    let operations =
        vec![reserve(r("cpus:3"), ""), create(new_volume("db/pg", 8 * GIB)), Operation::Convert(on_ssd)];
    assert_eq!(lab.operate(framework, (agent, "db"), operations), [None; 3]);
    let (before, claims) = (lab.offer(agent, "db"), lab.agent_record(agent).claims.clone());

    lab.attach_with(agent, |attach| attach.info.resources = r("cpus:2;disk:6GiB"));
    let pg = lab.registry.volume(&name("db/pg")).unwrap().resources();
    assert_eq!(lab.offer(agent, "db"), reserved("cpus:2", "db", "").checked_add(&pg).unwrap());
    let fast = vec![run(mounting(&["db/fast"]), "a")];
    assert_eq!(lab.operate(framework, (agent, "db"), fast), [Some(Refusal::NotOffered)]);

    lab.attach_with(agent, |attach| attach.info.resources = all);
    assert_eq!((lab.offer(agent, "db"), &lab.agent_record(agent).claims), (before, &claims));
}

#[test]
fn an_agent_has_a_limited_number_of_claims() {
    let (mut lab, framework, agent) = setup();
    let volumes = (0..257).map(|n| create(new_volume(&format!("db/v{n}"), 1 << 20)));
    let reservations = (0..257).map(|n| reserve(r("cpus:0.001"), &n.to_string()));
    let outcomes = lab.operate(framework, (agent, "db"), volumes.chain(reservations).collect());
    let refused: Vec<_> =
        outcomes.iter().enumerate().filter_map(|(n, outcome)| Some((n, (*outcome)?))).collect();
    assert_eq!(refused, [(256, Refusal::TooManyClaims), (513, Refusal::TooManyClaims)]);
    assert_eq!(lab.operate(framework, (agent, "db"), vec![destroy("db/v0")]), [None]);

    let agent = lab.volume_agent(r(NODE));
    let long = (0..200).map(|n| reserve(r("cpus:0.001;mem:1MiB"), &format!("{n:1000}")));
    let outcomes = lab.operate(framework, (agent, "db"), long.collect());
    assert_eq!((outcomes[100], outcomes[199]), (None, Some(Refusal::TooManyClaims)));
}
