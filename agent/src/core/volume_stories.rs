//! Launches with persistent volumes.

use proffer_disks::volumes::{Access, Held, Inventory, Job, Step, Transfer};
use proffer_types::event::Group;
use proffer_types::volume::{Mount, VolumeGoal, VolumeInfo, VolumeName, VolumeRecord};

use super::*;

const NOTHING: [&str; 0] = [];
const IN_USE: &str = "waiting for volume db/a: another task still uses it";

pub(super) fn short(job: &Job) -> String {
    let step = |step: &Step| match step {
        Step::Create(volume) => format!("create {}", volume.name),
        Step::Grow(volume) => format!("grow {}", volume.name),
        Step::Destroy(volume) => format!("destroy {}", volume.name),
    };
    job.steps.iter().map(step).chain(["scan".into()]).collect::<Vec<_>>().join(", ")
}

fn name(name: &str) -> VolumeName {
    format!("db/{name}").parse().unwrap()
}

/// The volume `shared` is the only one that is.
fn info(volume: &str) -> VolumeInfo {
    let (disk, labels) = Default::default();
    VolumeInfo { name: name(volume), uid: 7, bytes: 1 << 20, disk, shared: volume == "shared", labels }
}

fn inventory(volumes: &[&str]) -> Inventory {
    let held = |volume: &&str| Held { info: info(volume), used_bytes: None, enforced: false };
    Inventory { held: volumes.iter().map(held).collect(), ..Inventory::default() }
}

fn records(volumes: &[&str], goal: VolumeGoal) -> AgentOrder {
    AgentOrder::Volumes(volumes.iter().map(|volume| VolumeRecord { info: info(volume), goal }).collect())
}

/// Launch 100 has the order number 1.
fn mounting(launch: u64, volumes: &[&str]) -> LaunchOrder {
    let mut order = LaunchOrder { role: Role::new("db").unwrap(), ..order(launch - 99, launch) };
    let mount = |volume: &&str| Mount { volume: name(volume), path: (*volume).into(), writable: true };
    Arc::make_mut(&mut order.spec).container.persistent = volumes.iter().map(mount).collect();
    order
}

fn starts(effects: &[String]) -> Vec<&str> {
    effects.iter().filter_map(|effect| effect.strip_prefix("launch ")).collect()
}

fn destroys(effects: &[String]) -> bool {
    effects.iter().any(|effect| effect.contains("destroy"))
}

impl Story {
    /// An agent that holds these volumes, and has their records.
    fn holding(volumes: &[&str]) -> Self {
        let mut story = Self::open();
        story.orders(5, vec![records(volumes, VolumeGoal::Keep)]);
        story.scanned(inventory(volumes));
        story
    }

    /// The same with the volume `a`, on which launch 100 runs.
    fn in_use() -> Self {
        let mut story = Self::holding(&["a", "b"]);
        assert_eq!(starts(&story.mount(100, &["a"])), ["100"]);
        story.event(started(100));
        story
    }

    fn scanned(&mut self, inventory: Inventory) -> Vec<String> {
        self.core.on_volumes(inventory);
        self.effects()
    }

    fn mount(&mut self, launch: u64, volumes: &[&str]) -> Vec<String> {
        self.orders(5, vec![AgentOrder::Launch(Box::new(mounting(launch, volumes)))])
    }

    fn exit(&mut self, launch: u64) -> Vec<String> {
        self.event(ended(launch, end(Some(0), None)))
    }

    fn status(&self, launch: u64) -> &Status {
        self.core.launch(LaunchId(launch)).unwrap().status.unwrap()
    }

    /// Restarts the agent, opens a session, and scans. Returns all effects since the session opened.
    fn restart_with(&mut self, goal: VolumeGoal) -> Vec<String> {
        self.restart();
        assert_eq!(starts(&self.effects()), NOTHING);
        let mut effects = self.attach(5);
        effects.extend(self.orders(5, vec![records(&["a"], goal)]));
        effects.extend(self.scanned(inventory(&["a"])));
        effects
    }
}

#[test]
fn a_launch_waits_until_its_volume_is_created() {
    let mut story = Story::holding(&[]);
    let launch = AgentOrder::Launch(Box::new(mounting(100, &["a"])));
    assert_eq!(
        story.orders(5, vec![records(&["a"], VolumeGoal::Create), launch]),
        ["write launch 100", "write 100 1:STAGING", "send 100 1:STAGING", "create db/a, scan"]
    );
    assert_eq!(story.status(100).message, "waiting for volume db/a: it is being created");
    assert_eq!(starts(&story.scanned(inventory(&["a"]))), ["100"]);
}

#[test]
fn a_launch_fails_if_its_volume_cannot_be_used() {
    let fails = |story: &Story, cause: &str| {
        let status = story.status(100);
        assert_eq!((status.state, status.reason), (TaskState::Failed, Reason::ContainerRefused));
        assert!(status.message.contains("db/a") && status.message.contains(cause), "{status:?}");
        assert!(!story.records.iter().any(|record| matches!(record, Record::Assigned { .. })));
    };
    let mut unknown = Story::holding(&["b"]);
    unknown.mount(100, &["b", "a"]);
    fails(&unknown, "not on this agent");

    let mut deleted = Story::holding(&["a"]);
    deleted.core.on_volumes_tick();
    assert_eq!(deleted.effects(), ["scan"]);
    let effects = [deleted.scanned(inventory(&[])), deleted.mount(100, &["a"])].concat();
    assert!(!effects.iter().any(|effect| effect.contains("create")), "{effects:?}");
    fails(&deleted, "its directory is gone");

    let mut full = Story::holding(&[]);
    full.orders(5, vec![records(&["a"], VolumeGoal::Create)]);
    full.mount(100, &["a"]);
    let failed = vec![(Step::Create(info("a")), "no space left".into())];
    full.scanned(Inventory { failed, ..Inventory::default() });
    fails(&full, "no space left");

    let mut foreign = Story::holding(&["a"]);
    let order = LaunchOrder { role: Role::new("web").unwrap(), ..mounting(100, &["a"]) };
    foreign.orders(5, vec![AgentOrder::Launch(Box::new(order))]);
    fails(&foreign, "does not belong to role web");
}

#[test]
fn an_exclusive_volume_passes_on_only_when_its_container_is_empty() {
    let mut story = Story::in_use();
    assert_eq!(starts(&[story.mount(101, &["a"]), story.mount(102, &["a"])].concat()), NOTHING);
    assert_eq!(story.status(101).message, IN_USE);
    assert_eq!(starts(&story.mount(103, &["b"])), ["103"]);

    let stopping = story.orders(5, vec![kill(5, 100, 0)]);
    let stuck = story.event(Event::StuckKill { launch: LaunchId(100), processes: 1 });
    story.core.on_volumes_tick();
    let later = [story.effects(), story.scanned(inventory(&["a", "b"]))].concat();
    assert_eq!(starts(&[stopping, stuck, later].concat()), NOTHING);
    assert_eq!(story.status(101).task_seq, 1, "the cause is reported once");

    assert_eq!(starts(&story.exit(100)), ["101"]);
    assert_eq!(starts(&story.exit(101)), ["102"]);
}

#[test]
fn a_shared_volume_has_many_users() {
    let mut story = Story::holding(&["shared"]);
    assert_eq!(
        starts(&[story.mount(100, &["shared"]), story.mount(101, &["shared"])].concat()),
        ["100", "101"]
    );
}

#[test]
fn a_task_that_the_masters_forgot_keeps_its_volume_until_it_exits() {
    let mut story = Story::in_use();
    story.orders(5, vec![AgentOrder::Forget { launch: LaunchId(100) }]);
    assert_eq!(starts(&story.mount(101, &["a"])), NOTHING);
    assert_eq!(starts(&story.restart_with(VolumeGoal::Keep)), NOTHING);
    assert_eq!(starts(&story.exit(100)), ["101"]);
}

#[test]
fn a_volume_stays_in_use_across_a_restart_of_the_agent() {
    let mut story = Story::in_use();
    story.mount(101, &["a"]);
    // The supervisor of launch 100 has not responded yet.
    assert_eq!(starts(&story.restart_with(VolumeGoal::Keep)), NOTHING);
    assert_eq!(starts(&story.event(started(100))), NOTHING);
    assert_eq!(story.status(101).message, IN_USE);
    assert_eq!(starts(&story.exit(100)), ["101"]);
}

#[test]
fn a_launch_that_comes_back_unstarted_asks_for_its_volume_again() {
    let mut story = Story::holding(&["a"]);
    story.mount(100, &["a"]);
    story.orders(5, vec![records(&["a"], VolumeGoal::Destroy)]);
    let effects = story.event(Event::NotStarted { launch: LaunchId(100) });
    assert!(starts(&effects).is_empty() && destroys(&effects), "{effects:?}");
    assert_eq!(story.status(100).reason, Reason::ContainerRefused);
}

#[test]
fn containers_that_the_checkpoint_lacks_may_use_any_volume_until_recovery_is_complete() {
    let mut story = Story::in_use();
    story.records.clear();
    story.restart();
    story.core.on_connected(RequestId(14));
    let mut list = vec![VolumeRecord { info: info("a"), goal: VolumeGoal::Keep }];
    list.push(VolumeRecord { info: info("b"), goal: VolumeGoal::Destroy });
    story.orders(5, vec![welcome(1), AgentOrder::Volumes(list)]);
    let early = [story.scanned(inventory(&["a", "b"])), story.mount(101, &["a"])].concat();
    assert!(starts(&early).is_empty() && !destroys(&early), "{early:?}");
    let recovered = story.event(Event::Recovered);
    assert!(starts(&recovered) == ["101"] && destroys(&recovered), "{recovered:?}");
}

#[test]
fn a_volume_is_not_deleted_while_a_container_uses_it() {
    let mut story = Story::in_use();
    story.orders(5, vec![AgentOrder::Forget { launch: LaunchId(100) }]);
    assert!(!destroys(&story.orders(5, vec![records(&["a"], VolumeGoal::Destroy)])));
    assert!(!destroys(&story.restart_with(VolumeGoal::Destroy)));
    assert_eq!(story.exit(100).last().unwrap(), "destroy db/a, scan");
}

#[test]
fn only_the_leader_of_an_open_session_has_volumes_deleted() {
    let mut story = Story::in_use();
    story.orders(5, vec![records(&["a"], VolumeGoal::Destroy)]);
    assert_eq!(story.orders(4, vec![records(&["b"], VolumeGoal::Destroy)]), ["reconnect OldLeader"]);
    assert!(!destroys(&story.exit(100)));
    // These masters were restored from a backup.
    story.attach(6);
    let effects = story.orders(6, vec![records(&["a", "b"], VolumeGoal::Keep)]);
    assert_eq!(effects, ["volumes 2"], "each session gets a report");
}

#[test]
fn a_waiting_launch_can_be_killed() {
    let mut story = Story::in_use();
    story.mount(101, &["a"]);
    story.orders(5, vec![kill(3, 101, 0)]);
    assert_eq!(story.status(101).reason, Reason::KilledDuringLaunch);
    assert_eq!(starts(&story.mount(103, &["a"])), NOTHING, "it had no volume to pass on");
    assert_eq!(starts(&story.exit(100)), ["103"]);
}

#[test]
fn a_group_gets_all_of_its_volumes_or_none() {
    let mut story = Story::in_use();
    let group = Some(Group { first: LaunchId(101), size: 2 });
    let members = [mounting(101, &["b"]), mounting(102, &["a"])].map(|it| LaunchOrder { group, ..it });
    assert_eq!(starts(&story.orders(5, vec![AgentOrder::LaunchGroup(members.into())])), NOTHING);
    assert_eq!(starts(&story.mount(103, &["b"])), ["103"]);
    assert_eq!(starts(&story.exit(100)), NOTHING);
    assert_eq!(starts(&story.exit(103)), ["[101, 102]"]);
}

#[test]
fn an_image_is_pulled_while_the_launch_waits_for_its_volume() {
    let mut story = Story::in_use();
    let mut order = mounting(101, &["a"]);
    Arc::make_mut(&mut order.spec).container.image = "app:1".into();
    let effects = story.orders(5, vec![AgentOrder::Launch(Box::new(order))]);
    assert_eq!(effects, ["write launch 101", "make 101 Image"]);
    assert_eq!(starts(&story.exit(100)), NOTHING);
    // The volume was free, but is not kept for a launch that lacks something else.
    assert_eq!(starts(&story.mount(102, &["a"])), ["102"]);
    story.core.on_made(LaunchId(101), Need::Image);
    assert_eq!(starts(&story.effects()), NOTHING);
    assert_eq!(starts(&story.exit(102)), ["101"]);
}

#[test]
fn a_backup_and_a_task_exclude_each_other() {
    let mut story = Story::in_use();
    assert!(matches!(story.core.begin_transfer(&name("a"), 7, Transfer::Backup), Err(Access::Refused(_))));
    story.exit(100);
    assert_eq!(story.core.begin_transfer(&name("a"), 7, Transfer::Backup), Ok(info("a")));
    assert_eq!(starts(&story.mount(101, &["a"])), NOTHING);
    story.core.end_transfer(&name("a"));
    assert_eq!(story.effects(), ["scan"]);
    assert_eq!(starts(&story.scanned(inventory(&["a", "b"]))), ["101"]);
}
