//! Persistent volumes.

use proffer_types::access::{
    AccessOrder, Authority, KeyId, MachineRecord, NodeKind, Protection, UnknownAgent,
};
use proffer_types::claim::{ClaimOrder, Conversion, MOVE_LEASE_MS, MoveStep};
use proffer_types::limits::{RECOVERY_VOLUMES_MS, UNKNOWN_AGENTS_MAX};
use proffer_types::maintenance::ServiceOrder;
use proffer_types::volume::{NewVolume, VolumeCondition as Condition, VolumeInfo, VolumeState as State};
use proffer_types::{Attribution, Master};

use super::claims::*;
use super::*;

const PG: &str = "db/pg";

fn create_on(agent: Option<AgentId>, volume: NewVolume) -> ClaimOrder {
    ClaimOrder::Create { volume, agent, disk: None, restore: false }
}

fn restore_on(agent: AgentId) -> ClaimOrder {
    ClaimOrder::Create { volume: new_volume(PG, GIB), agent: Some(agent), disk: None, restore: true }
}

fn destroy_pg() -> ClaimOrder {
    ClaimOrder::Destroy { name: name(PG), agent: None }
}

fn adopt_pg() -> ClaimOrder {
    ClaimOrder::Adopt { name: name(PG), agent: None }
}

impl Lab {
    fn info(&self, text: &str) -> VolumeInfo {
        self.registry.volume(&name(text)).expect("the volume exists").info.clone()
    }

    fn mount(&mut self, framework: FrameworkId, agent: AgentId, task: &str) -> Option<Refusal> {
        self.operate(framework, (agent, "db"), vec![run(mounting(&[PG]), task)])[0]
    }

    fn launch_of(&self, framework: FrameworkId, task: &str) -> LaunchId {
        self.registry.task_by_name(framework, &task_id(task)).expect("the task exists").launch_id
    }

    fn remove(&mut self, agent: AgentId) {
        let order = ServiceOrder::Remove { with_tasks: true };
        self.run(Command::OrderService { call: AdminId::default(), agent, order });
    }
}

/// A framework, and an agent with the ready volume `db/pg`.
fn setup(shared: bool) -> (Lab, FrameworkId, AgentId) {
    let mut lab = Lab::default();
    let (framework, agent) = (lab.framework(), lab.volume_agent(r(NODE)));
    let volume = NewVolume { shared, ..new_volume(PG, GIB) };
    assert_eq!(lab.operate(framework, (agent, "db"), vec![create(volume)]), [None]);
    lab.holds(agent, &[(lab.info(PG), Condition::Ready)]);
    (lab, framework, agent)
}

#[test]
fn an_exclusive_volume_has_one_user_until_that_is_terminal() {
    let (mut lab, framework, agent) = setup(false);
    let pair = group(vec![(mounting(&[PG]), "x"), (mounting(&[PG]), "y")]);
    let outcomes = lab.operate(framework, (agent, "db"), vec![pair]);
    assert_eq!(outcomes, [Some(Refusal::Group), Some(Refusal::InUse)]);
    let stale = lab.offer(agent, "db");
    assert_eq!(lab.mount(framework, agent, "a"), None);
    let launch = lab.launch_of(framework, "a");

    lab.kill(framework, "a", None);
    lab.report(launch, 1, TaskState::Killing);
    assert_eq!(lab.mount(framework, agent, "b"), Some(Refusal::InUse));
    let operations = vec![run(mounting(&[PG]), "b"), destroy(PG)];
    let changes =
        lab.accept(framework, vec![AcceptPart { agent, role: role("db"), offered: stale, operations }]);
    assert_eq!(answer(&changes).outcomes, [Some(Refusal::AgentUnavailable), Some(Refusal::InUse)]);
    lab.lose(agent);
    assert_eq!(lab.claim(destroy_pg()), Err(Refusal::InUse));
    lab.run(Command::Upgrade { call: AdminId::default(), level: proffer_types::level::KNOWN });
    assert_eq!(lab.claim(ClaimOrder::Grow { name: name(PG), bytes: 2 * GIB }), Ok(()));

    lab.attach(agent);
    lab.report(launch, 2, TaskState::Killed);
    assert_eq!(lab.mount(framework, agent, "b"), None);
}

#[test]
fn a_shared_volume_stays_offered_and_is_not_destroyed_under_its_users() {
    let (mut lab, framework, agent) = setup(true);
    let operations = vec![run(mounting(&[PG]), "a"), run(mounting(&[PG]), "b"), destroy(PG)];
    assert_eq!(lab.operate(framework, (agent, "db"), operations), [None, None, Some(Refusal::InUse)]);
    assert_eq!(lab.mount(framework, agent, "c"), None);
    assert_eq!(lab.claim(ClaimOrder::Grow { name: name(PG), bytes: 2 * GIB }), Ok(()));
    for task in ["a", "b", "c"] {
        assert_eq!(lab.claim(destroy_pg()), Err(Refusal::InUse));
        lab.report(lab.launch_of(framework, task), 1, TaskState::Finished);
    }
    assert_eq!(lab.claim(destroy_pg()), Ok(()));
}

#[test]
fn only_its_own_role_mounts_or_changes_a_volume() {
    let (mut lab, framework, agent) = setup(true);
    let grow = Operation::Convert(Conversion::Grow { name: name(PG), bytes: 2 * GIB });
    for path in ["db/sub", "dbx", "*"] {
        assert_eq!(lab.offer(agent, path).volumes().count(), 0, "{path}");
        // Even if the volume were in the offer.
        let operations =
            vec![run(mounting(&[PG]), "a"), grow.clone(), destroy(PG), create(new_volume("db/b", GIB))];
        let part = AcceptPart { agent, role: role(path), offered: lab.offer(agent, "db"), operations };
        assert_eq!(answer(&lab.accept(framework, vec![part])).outcomes, [Some(Refusal::OtherRole); 4]);
    }
    lab.claim(create_on(None, new_volume("db/sub/own", GIB))).unwrap();
    let volume = lab.registry.volume(&name(PG)).unwrap().resources();
    let as_resource = TaskSpec { resources: volume, ..spec("") };
    let by_executor = TaskSpec { container: mounting(&[PG]).container, ..run_by("cpus:1", "e", "cpus:1") };
    let operations = vec![run(mounting(&["db/sub/own"]), "a"), run(as_resource, "b"), run(by_executor, "c")];
    let refusals = [Refusal::OtherRole, Refusal::InvalidSpec, Refusal::InvalidSpec];
    assert_eq!(lab.operate(framework, (agent, "db"), operations), refusals.map(Some));
}

#[test]
fn bad_creations_are_refused_and_change_nothing() {
    let (mut lab, framework, first) = setup(false);
    let (agent, old) = (lab.volume_agent(r(NODE)), lab.agent(NODE));
    for (on, volume, by_framework, by_operator) in [
        (first, new_volume(PG, GIB), Refusal::VolumeExists, Refusal::VolumeExists),
        (agent, new_volume(PG, GIB), Refusal::VolumeExists, Refusal::VolumeExists),
        (agent, new_volume("db/b", 11 * GIB), Refusal::NotOffered, Refusal::NoRoom),
        (agent, new_volume("db/b", 0), Refusal::InvalidOperation, Refusal::InvalidOperation),
        (agent, new_volume("db/b", u64::MAX), Refusal::InvalidOperation, Refusal::InvalidOperation),
        (old, new_volume("db/b", GIB), Refusal::FeatureUnknown, Refusal::FeatureUnknown),
    ] {
        assert_eq!(lab.operate(framework, (on, "db"), vec![create(volume.clone())]), [Some(by_framework)]);
        assert_eq!(lab.claim(create_on(Some(on), volume)), Err(by_operator));
    }
    assert_eq!(lab.registry.volumes().count(), 1);
    let part = |agent| AcceptPart {
        agent,
        role: role("db"),
        offered: r("disk:1GiB"),
        operations: vec![create(new_volume("db/b", GIB))],
    };
    let changes = lab.accept(framework, vec![part(first), part(agent)]);
    assert_eq!(answer(&changes).outcomes, [None, Some(Refusal::VolumeExists)]);
}

#[test]
fn an_operator_s_volume_goes_where_there_is_room_and_returns_its_space() {
    let mut lab = Lab::default();
    lab.agent("cpus:1;disk:100GiB");
    let [small, large] = ["disk:5GiB", "disk:8GiB"].map(|disk| lab.volume_agent(r(disk)));
    let own = lab.volume_agent(r("disk(logs):2GiB"));
    for (text, expected) in [(PG, large), ("db/b", small), ("logs/a", own)] {
        let size = if expected == own { GIB } else { 4 * GIB };
        lab.claim(create_on(None, new_volume(text, size))).unwrap();
        assert_eq!(lab.registry.volume(&name(text)).unwrap().agent, expected, "{text}");
    }
    assert_eq!(lab.claim(create_on(None, new_volume("db/c", 5 * GIB))), Err(Refusal::NoRoom));
    let grow = |bytes| ClaimOrder::Grow { name: name(PG), bytes };
    let outcomes = [9 * GIB, GIB, u64::MAX, 7 * GIB].map(|bytes| lab.claim(grow(bytes)).err());
    assert_eq!(
        outcomes,
        [Some(Refusal::NoRoom), Some(Refusal::InvalidOperation), Some(Refusal::InvalidOperation), None]
    );
    assert_eq!(lab.offer(large, "*"), r("disk:1GiB"));
    lab.claim(destroy_pg()).unwrap();
    lab.claim(ClaimOrder::Destroy { name: name("logs/a"), agent: None }).unwrap();
    assert_eq!([lab.offer(large, "*"), lab.offer(own, "logs")], [r("disk:8GiB"), r("disk(logs):2GiB")]);
}

#[test]
fn a_volume_in_a_reservation_grows_from_it_and_returns_to_it() {
    let mut lab = Lab::default();
    let (framework, agent) = (lab.framework(), lab.volume_agent(r(NODE)));
    let space = reserved("disk:3GiB", "db", "pg");
    let from: Attribution = space.entries()[0].attribution.clone();
    let operations = vec![
        reserve(r("disk:3GiB"), "pg"),
        Operation::Convert(Conversion::Create { volume: new_volume(PG, GIB), from }),
        Operation::Convert(Conversion::Grow { name: name(PG), bytes: 3 * GIB }),
        unreserve(space.clone()),
    ];
    assert_eq!(
        lab.operate(framework, (agent, "db"), operations),
        [None, None, None, Some(Refusal::NotOffered)]
    );
    let remove = ClaimOrder::Unreserve { agent, role: role("db"), resources: r(""), labels: labels("pg") };
    assert_eq!(lab.claim(remove), Err(Refusal::InUse));
    assert_eq!(lab.operate(framework, (agent, "db"), vec![destroy(PG), unreserve(space)]), [None, None]);
    assert_eq!(lab.offer(agent, "*"), r(NODE));
}

#[test]
fn a_name_is_taken_until_the_agent_has_deleted_the_data() {
    let (mut lab, _, agent) = setup(false);
    let old = lab.info(PG);
    lab.claim(destroy_pg()).unwrap();
    for report in [vec![], vec![(old.clone(), Condition::Ready)], vec![(old.clone(), Condition::Failed)]] {
        assert_eq!(lab.holds(agent, &report), []);
        assert_eq!(lab.claim(create_on(None, new_volume(PG, GIB))), Err(Refusal::VolumeExists));
    }
    lab.holds(agent, &[(old.clone(), Condition::Deleted)]);
    assert_eq!(lab.claim(destroy_pg()), Err(Refusal::UnknownVolume));
    lab.claim(create_on(None, new_volume(PG, GIB))).unwrap();
    assert_ne!(lab.info(PG).uid, old.uid);
    assert_eq!(lab.holds(agent, &[(old, Condition::Deleted)]), []);
}

#[test]
fn a_volume_without_its_data_is_missing_and_never_created_again() {
    let (mut lab, framework, agent) = setup(false);
    let info = lab.info(PG);
    lab.holds(agent, &[]);
    assert_eq!(lab.states(PG), [State::Missing]);
    assert_eq!(lab.mount(framework, agent, "a"), Some(Refusal::VolumeUnavailable));
    assert_eq!(lab.claim(create_on(None, new_volume(PG, GIB))), Err(Refusal::VolumeExists));
    let goal = lab.registry.volume(&name(PG)).unwrap().record().unwrap().goal;
    assert_eq!(goal, proffer_types::volume::VolumeGoal::Keep);

    let volumes = vec![(info.clone(), Condition::Ready)];
    let attachment = lab.agent_record(agent).attachment - 1;
    assert_eq!(rejected(&lab.run(Command::ReportVolumes { agent, attachment, volumes })), Rejection::Stale);
    lab.holds(agent, &[(info, Condition::Ready)]);
    assert_eq!(lab.mount(framework, agent, "a"), None);
}

#[test]
fn a_restored_volume_is_unusable_until_its_data_is_complete() {
    let (mut lab, framework, first) = setup(false);
    let (agent, old) = (lab.volume_agent(r(NODE)), lab.info(PG));
    assert_eq!(lab.claim(restore_on(agent)), Err(Refusal::VolumeExists));
    lab.holds(first, &[]);
    assert_eq!(lab.claim(restore_on(agent)), Ok(()));
    assert_eq!((lab.offer(first, "*"), lab.registry.volumes_on(first).count()), (r(NODE), 0));
    for condition in [Condition::Incomplete, Condition::Failed] {
        lab.holds(agent, &[(lab.info(PG), condition)]);
        assert_eq!(lab.mount(framework, agent, "a"), Some(Refusal::VolumeUnavailable));
    }
    lab.holds(agent, &[(lab.info(PG), Condition::Ready)]);

    // The old data turns up after all.
    lab.holds(first, &[(old, Condition::Ready)]);
    assert_eq!(lab.claim(adopt_pg()), Err(Refusal::VolumeExists));
    assert_eq!(lab.claim(destroy_pg()), Err(Refusal::InvalidOperation), "which of the two?");
    assert_eq!(lab.claim(ClaimOrder::Destroy { name: name(PG), agent: Some(first) }), Ok(()));
    assert_eq!(lab.states(PG), [State::Destroying, State::Ready]);
    assert_eq!(lab.mount(framework, agent, "a"), None);
}

#[test]
fn a_restore_can_use_the_space_of_the_volume_that_it_replaces() {
    let (mut lab, _, agent) = setup(false);
    lab.holds(agent, &[]);
    let order =
        ClaimOrder::Create { volume: new_volume(PG, 10 * GIB), agent: None, disk: None, restore: true };
    assert_eq!((lab.claim(order), lab.states(PG)), (Ok(()), vec![State::Restoring]));
}

#[test]
fn volumes_outlast_their_framework_and_their_agent() {
    let (mut lab, framework, agent) = setup(false);
    let info = lab.info(PG);
    let is_orphan = |lab: &Lab| lab.registry.is_orphan(lab.registry.volume(&name(PG)).unwrap().creator);
    assert!(!is_orphan(&lab));
    lab.teardown(framework);
    assert!(is_orphan(&lab));

    lab.lose(agent);
    assert_eq!(rejected(&lab.run(Command::RemoveAgent { agent })), Rejection::Stale, "it does not expire");
    lab.remove(agent);
    lab.registry = Registry::from_image(lab.registry.image()).unwrap();
    assert_eq!((lab.states(PG), lab.registry.volumes_on(agent).count()), (vec![State::Lost], 1));
    let returned = lab.volume_agent(r(NODE));
    assert_eq!(lab.claim(create_on(None, new_volume(PG, GIB))), Err(Refusal::VolumeExists));

    lab.holds(returned, &[(info.clone(), Condition::Ready)]);
    assert_eq!(lab.claim(adopt_pg()), Ok(()));
    assert_eq!((lab.states(PG), lab.info(PG)), (vec![State::Ready], info));
    lab.remove(returned);
    assert_eq!((lab.claim(destroy_pg()), lab.states(PG)), (Ok(()), vec![]));
}

#[test]
fn after_a_recovery_no_empty_volume_replaces_a_forgotten_one() {
    let mut lab = Lab::default();
    let framework = lab.framework();
    let ([fast, slow, dead], old) = ([(); 3].map(|()| lab.volume_agent(r(NODE))), lab.agent(NODE));
    let backup = lab.registry.clone();
    lab.claim(create_on(Some(slow), new_volume(PG, GIB))).unwrap();
    let info = lab.info(PG);
    let recovered = backup.recovered(1, Master::founder(MasterId(1), "a:1".into()));
    lab.registry = Registry::from_image(recovered.image()).unwrap();
    let try_create =
        |lab: &mut Lab, text| lab.operate(framework, (fast, "db"), vec![create(new_volume(text, GIB))])[0];

    lab.time += RECOVERY_VOLUMES_MS;
    lab.holds(fast, &[]);
    lab.attach(old);
    lab.attach(slow);
    lab.remove(dead);
    assert_eq!(try_create(&mut lab, PG), Some(Refusal::Recovering));
    lab.holds(slow, &[(info.clone(), Condition::Ready)]);
    assert_eq!([PG, "db/new"].map(|text| try_create(&mut lab, text)), [Some(Refusal::VolumeUnclaimed), None]);
    assert_eq!(lab.mount(framework, slow, "a"), Some(Refusal::VolumeUnavailable));
    assert_eq!(lab.claim(adopt_pg()), Ok(()));
    assert_eq!((lab.mount(framework, slow, "a"), lab.info(PG)), (None, info));
}

#[test]
fn after_a_recovery_agents_that_the_backup_lacks_have_time_to_register() {
    let registry = Registry::new().recovered(1, Master::founder(MasterId(1), "a:1".into()));
    let mut lab = Lab { registry, time: RECOVERY_VOLUMES_MS - 1, ..Lab::default() };
    let agent = lab.volume_agent(r(NODE));
    assert_eq!(lab.claim(create_on(None, new_volume("db/new", GIB))), Err(Refusal::Recovering));
    assert_eq!(lab.claim(restore_on(agent)), Ok(()));
    lab.time += 1;
    assert_eq!(lab.claim(create_on(None, new_volume("db/new", GIB))), Ok(()));
}

/// A secured cluster long after its restore, with one agent that has reported.
fn restored() -> (Lab, AgentId) {
    let mut lab = Lab::default();
    let (certificate, cross, key) = (vec![1], Vec::new(), vec![2]);
    lab.orders(AccessOrder::AddAuthority(Authority { number: 1, certificate, cross, key, sealed_with: 1 }));
    lab.orders(AccessOrder::Protect(Protection::Required));
    lab.registry = lab.registry.clone().recovered(1, Master::founder(MasterId(1), "a:1".into()));
    lab.time += 100 * RECOVERY_VOLUMES_MS;
    let agent = lab.volume_agent(r(NODE));
    (lab, agent)
}

fn unknown(number: usize) -> AccessOrder {
    let mut key = KeyId([1; 32]);
    key.0[..8].copy_from_slice(&(number as u64).to_be_bytes());
    AccessOrder::NoteUnknownAgent(UnknownAgent { key, hostname: "late".into(), address: "10.0.0.9".into() })
}

#[test]
fn an_unknown_agent_blocks_new_volumes_until_it_has_joined_and_reported() {
    for was_reset in [false, true] {
        let (mut lab, old) = restored();
        lab.orders(unknown(0));
        lab.registry = Registry::from_image(lab.registry.image()).unwrap();
        let try_create = |lab: &mut Lab, text| lab.claim(create_on(Some(old), new_volume(text, GIB)));
        assert_eq!(try_create(&mut lab, PG), Err(Refusal::Recovering));

        let noted = lab.registry.access().unknown_agents().unwrap()[0].key;
        let (key, hostname) = if was_reset { (KeyId([2; 32]), "late") } else { (noted, "renamed") };
        let (kind, name) = (NodeKind::Agent, hostname.to_owned());
        lab.orders(AccessOrder::Admit { key, kind, name, token: None, master: None });
        assert_eq!(try_create(&mut lab, PG), Err(Refusal::Recovering));
        let info = AgentInfo { hostname: hostname.into(), ..lab.agent_record(old).info.clone() };
        let register = Command::RegisterAgent { instance: lab.fresh(), info, boot_id: BootId(1) };
        let changes = lab.run_as(Caller::agent(key), register);
        let [Change::AgentRegistered { agent, .. }, ..] = changes[..] else { panic!("{changes:?}") };
        assert_eq!(try_create(&mut lab, PG), Err(Refusal::Recovering));

        let NewVolume { name, bytes, shared, labels } = new_volume(PG, GIB);
        let held = VolumeInfo { name, uid: 7, bytes, disk: String::new(), shared, labels };
        let report = Command::ReportVolumes { agent, attachment: 0, volumes: vec![(held, Condition::Ready)] };
        lab.run_as(Caller::agent(key), report);
        assert_eq!(
            [PG, "db/new"].map(|text| try_create(&mut lab, text)),
            [Err(Refusal::VolumeUnclaimed), Ok(())]
        );
    }
}

#[test]
fn unknown_agents_are_bounded_and_block_nothing_once_the_restore_is_finished() {
    let (mut lab, _) = restored();
    (0..=UNKNOWN_AGENTS_MAX).for_each(|number| lab.orders(unknown(number)));
    assert_eq!(lab.registry.access().unknown_agents().map(<[_]>::len), Some(UNKNOWN_AGENTS_MAX));
    lab.orders(AccessOrder::FinishRestore);
    lab.orders(unknown(1_000));
    assert_eq!(lab.claim(create_on(None, new_volume(PG, GIB))), Ok(()));
}

#[test]
fn a_machine_gets_no_volume_while_it_may_be_deleted() {
    let mut lab = Lab::default();
    let (framework, agent) = (lab.framework(), lab.volume_agent(r(NODE)));
    let fenced = MachineRecord { name: "node".into(), fenced_until: ClusterTime(100), ..Default::default() };
    lab.orders(AccessOrder::PutMachine(fenced));
    let outcomes = lab.operate(framework, (agent, "db"), vec![create(new_volume(PG, GIB))]);
    assert_eq!(outcomes, [Some(Refusal::AgentUnavailable)]);
    assert_eq!(lab.claim(restore_on(agent)), Err(Refusal::AgentUnavailable));
    lab.time = 100;
    assert_eq!(lab.claim(restore_on(agent)), Ok(()));
}

#[test]
fn a_new_volume_that_meets_an_unknown_one_gives_way() {
    let mut lab = Lab::default();
    let agent = lab.volume_agent(r(NODE));
    lab.claim(create_on(None, new_volume(PG, 8 * GIB))).unwrap();
    let found = VolumeInfo { uid: 999, ..lab.info(PG) };
    lab.holds(agent, &[(found.clone(), Condition::Ready)]);
    assert_eq!(lab.states(PG), [State::Missing, State::Unclaimed]);
    assert_eq!(lab.claim(adopt_pg()), Ok(()));
    assert_eq!((lab.states(PG), lab.info(PG)), (vec![State::Ready], found));
}

#[test]
fn the_checks_notice_a_deletion_without_a_destroy_and_a_second_user() {
    let (mut lab, framework, agent) = setup(true);
    let before = lab.registry.clone();
    let spoil = |registry: &Registry, spoil: &dyn Fn(&mut proffer_types::claim::Claims)| {
        let mut spoiled = registry.clone();
        spoil(Arc::make_mut(&mut spoiled.agents.get_mut(&agent).unwrap().claims));
        spoiled
    };
    let rule =
        |after: Registry| Registry::check_volumes_kept(&before, &Command::Tick, &after).unwrap_err().rule;
    let destroying = spoil(&before, &|claims| claims.volumes[0].state = State::Destroying);
    assert_eq!(rule(destroying), "no volume is deleted without a DESTROY");
    assert_eq!(
        rule(spoil(&before, &|claims| claims.volumes.clear())),
        "no volume is forgotten without a DESTROY"
    );

    assert_eq!(["a", "b"].map(|task| lab.mount(framework, agent, task)), [None; 2]);
    let exclusive = spoil(&lab.registry, &|claims| claims.volumes[0].info.shared = false);
    assert_eq!(exclusive.check().unwrap_err().rule, "no exclusive volume has two users");
}

impl Lab {
    fn move_pg(&mut self, step: MoveStep) -> Result<(), Refusal> {
        self.claim(ClaimOrder::Move { name: name(PG), step })
    }

    fn start_move(&mut self) -> (AgentId, VolumeInfo) {
        let to = self.volume_agent(r(NODE));
        self.move_pg(MoveStep::Start { to, disk: None, force: false }).unwrap();
        (to, self.registry.volume_move(&name(PG)).unwrap().copy.info.clone())
    }
}

#[test]
fn a_move_is_committed_only_with_a_copy_and_without_users() {
    let (mut lab, framework, agent) = setup(true);
    assert_eq!(lab.mount(framework, agent, "a"), None);
    let (first, (to, copy), launch) = (lab.info(PG).uid, lab.start_move(), lab.launch_of(framework, "a"));
    assert!(lab.registry.task(launch).unwrap().kill.is_some());
    assert_eq!(lab.mount(framework, agent, "b"), Some(Refusal::VolumeUnavailable));
    assert_eq!(lab.claim(destroy_pg()), Err(Refusal::VolumeUnavailable));
    assert_eq!(lab.move_pg(MoveStep::Commit(copy.uid)), Err(Refusal::VolumeUnavailable));
    lab.holds(to, &[(copy.clone(), Condition::Ready)]);
    assert_eq!(lab.mount(framework, to, "b"), Some(Refusal::NotOffered));
    assert_eq!(lab.move_pg(MoveStep::Commit(copy.uid)), Err(Refusal::InUse));
    let attachment = lab.agent_record(agent).attachment;
    lab.run(Command::Statuses { agent, attachment, statuses: vec![(launch, status(1, TaskState::Killed))] });
    assert_eq!(lab.move_pg(MoveStep::Commit(first)), Err(Refusal::UnknownVolume));
    lab.move_pg(MoveStep::Commit(copy.uid)).unwrap();
    assert_eq!(
        (lab.states(PG), lab.mount(framework, to, "b")),
        (vec![State::Destroying, State::Ready], None)
    );
    assert_eq!(lab.agent_record(to).claims.first_uids[&copy.uid], first);
}

#[test]
fn an_expired_move_deletes_its_copy_only_if_the_original_is_safe() {
    for (event, expected) in
        [("nothing", State::Destroying), ("loss", State::Unclaimed), ("restore", State::Unclaimed)]
    {
        let (mut lab, _, agent) = setup(false);
        let (to, copy) = lab.start_move();
        match event {
            "loss" => lab.remove(agent),
            "restore" => {
                lab.registry = lab.registry.clone().recovered(1, Master::founder(MasterId(1), "a:1".into()))
            }
            _ => {}
        }
        lab.time += MOVE_LEASE_MS;
        lab.run(Command::AgentDue { agent: to });
        lab.holds(to, &[(copy, Condition::Ready)]);
        assert_eq!(Vec::from_iter(lab.registry.volumes_on(to).map(|it| it.state)), [expected], "{event}");
        assert_eq!(*lab.agent_record(to).total(), r(NODE));
    }
}
