//! Scenarios with devices and privileges.

use proffer_types::access::Subtree;
use proffer_types::event::Group;
use proffer_types::features;
use proffer_types::host_access::{Consent, HostAccess};

use super::*;

/// GPUs `0`, `1` and so on. Those whose bit is set in `broken` are unusable. Each pair is on a PCI switch.
pub(crate) fn gpus(count: u8, broken: u8) -> Inventory {
    let device = |n: u8| Device {
        name: n.to_string(),
        key: format!("/dev/gpu{n}"),
        is_usable: broken & (1 << n) == 0,
        groups: [Some(format!("switch{}", n / 2)), Some("0".into())],
        edits: Vec::new(),
    };
    let pool = Pool { devices: (0..count).map(device).collect(), is_declared: false };
    Inventory { pools: [("gpus".to_owned(), pool)].into(), ..Inventory::default() }
}

/// The same launch with an amount of GPUs.
pub(crate) fn with_gpus(order: LaunchOrder, amount: &str) -> LaunchOrder {
    LaunchOrder { resources: Resources::parse(&format!("cpus:1;mem:32MiB;gpus:{amount}")).unwrap(), ..order }
}

impl Story {
    fn with_devices(inventory: Inventory) -> Self {
        let mut story = Self::begin();
        story.core.on_devices(inventory);
        story.core.on_connected(RequestId(12));
        story.orders(5, vec![welcome(0), welcome(0)]);
        story
    }

    /// Orders a launch whose order has the same number, and returns the names of its devices.
    fn ask(&mut self, launch: u64, amount: &str) -> String {
        self.orders(5, vec![AgentOrder::Launch(Box::new(with_gpus(order(launch, launch), amount)))]);
        self.device_names(launch)
    }

    fn device_names(&self, launch: u64) -> String {
        self.core.devices_of(LaunchId(launch)).iter().map(|grant| grant.name.as_str()).collect()
    }

    fn newest_status(&self, launch: u64) -> Status {
        self.core.launch(LaunchId(launch)).and_then(|held| held.status).expect("a status").clone()
    }

    fn offered_gpus(&self) -> u64 {
        device_amount(&self.core.offer().resources, "gpus") / 1_000
    }
}

#[test]
fn devices_come_from_the_smallest_group_that_has_enough() {
    let mut story = Story::with_devices(gpus(4, 0));
    assert_eq!([story.ask(1, "1"), story.ask(2, "2"), story.ask(3, "1")], ["0", "23", "1"]);
    let mut story = Story::with_devices(gpus(4, 0));
    assert_eq!([story.ask(1, "1"), story.ask(2, "1"), story.ask(3, "2")], ["0", "1", "23"]);
    let mut story = Story::with_devices(gpus(4, 0b1000));
    assert_eq!([story.ask(1, "1"), story.ask(2, "2")], ["2", "01"], "a whole switch is kept free");
    assert_eq!(Story::with_devices(gpus(4, 0)).ask(1, "3"), "012");
}

#[test]
fn a_device_is_in_use_until_its_container_is_empty() {
    let mut story = Story::with_devices(gpus(1, 0));
    assert_eq!(story.ask(1, "1"), "0");
    story.event(started(1));
    assert_eq!(story.newest_status(1).devices(), ["gpus=0"]);
    story.orders(5, vec![AgentOrder::Forget { launch: LaunchId(1) }]);
    assert_eq!(story.ask(2, "1"), "");
    assert!(story.newest_status(2).message.starts_with("waiting for gpus"));
    story.event(ended(1, end(None, Some(9))));
    assert_eq!(story.device_names(2), "0");
}

#[test]
fn no_device_is_granted_before_recovery_is_over() {
    let mut story = Story::with_devices(gpus(2, 0));
    assert_eq!(story.ask(1, "1"), "0");
    story.records = story.core.records();
    story.records.push(Record::Launch(Box::new(with_gpus(order(2, 2), "1"))));
    story.restart();
    // The spec was regenerated with other indexes.
    let mut renamed = gpus(2, 0);
    let devices = &mut renamed.pools.get_mut("gpus").unwrap().devices;
    (devices[0].key, devices[1].key) = ("/dev/gpu1".into(), "/dev/gpu0".into());
    story.core.on_devices(renamed);
    story.event(started(1));
    assert_eq!(story.device_names(2), "");
    story.event(Event::Recovered);
    assert_eq!(story.core.devices_of(LaunchId(2))[0].key, "/dev/gpu1");
}

#[test]
fn a_group_gets_all_its_devices_or_none() {
    let mut story = Story::with_devices(gpus(2, 0));
    story.ask(1, "1");
    let group = Some(Group { first: LaunchId(2), size: 2 });
    let members = [2, 3].map(|launch| LaunchOrder { group, ..with_gpus(order(launch, launch), "1") });
    story.orders(5, vec![AgentOrder::LaunchGroup(members.into())]);
    assert_eq!([story.device_names(2), story.device_names(3)], ["", ""]);
    story.event(ended(1, end(Some(0), None)));
    assert_eq!([story.device_names(2), story.device_names(3)], ["0", "1"]);
}

#[test]
fn half_a_device_is_refused_unless_it_is_only_a_count() {
    let mut story = Story::with_devices(gpus(2, 0));
    story.ask(1, "0.5");
    let status = story.newest_status(1);
    assert_eq!((status.state, status.reason), (TaskState::Failed, Reason::ContainerRefused));
    assert!(status.message.starts_with("gpus: 0.5 is not a whole number"), "{}", status.message);
    let mut story = Story::open();
    story.ask(1, "0.5");
    assert_eq!(story.core.launch(LaunchId(1)).unwrap().phase, Phase::Launching);
}

#[test]
fn an_unusable_device_leaves_the_offer_when_its_task_ends() {
    let mut story = Story::with_devices(gpus(2, 0));
    assert_eq!((story.ask(1, "1").as_str(), story.offered_gpus()), ("0", 2));
    story.event(started(1));
    story.core.on_devices(gpus(2, 0b01));
    assert_eq!(story.effects(), [""; 0], "nothing is killed, and the healthy one is still offered");
    assert_eq!(story.offered_gpus(), 2);
    story.event(ended(1, end(Some(0), None)));
    assert_eq!((story.offered_gpus(), story.core.session_epoch()), (1, None));
}

#[test]
fn a_launch_that_crossed_the_loss_of_a_device_is_dropped() {
    let mut story = Story::with_devices(gpus(2, 0b10));
    story.ask(1, "2");
    assert_eq!(story.newest_status(1).state, TaskState::Dropped);
    assert_eq!(story.ask(2, "1"), "0");
}

#[test]
fn a_declared_count_is_a_limit() {
    let offered = |declared: &str, broken: u8| {
        let mut story = Story::begin();
        story.core.info.resources = Resources::parse(declared).unwrap();
        let mut inventory = gpus(3, broken);
        inventory.pools.get_mut("gpus").unwrap().is_declared = true;
        story.core.on_devices(inventory);
        story.core.resources()
    };
    assert_eq!(offered("cpus:1;gpus:2", 0b001), Resources::parse("cpus:1;gpus:2").unwrap());
    assert_eq!(offered("gpus:1;gpus(eng):1", 0b011), Resources::parse("gpus(eng):1").unwrap());
    assert_eq!(offered("cpus:1", 0), Resources::parse("cpus:1").unwrap());
}

#[test]
fn privileges_and_shared_devices_need_the_agents_consent() {
    let mut story = Story::open();
    let consent = Consent { device: None, roles: Subtree::parse("eng").unwrap() };
    story.core.info.features.insert(features::HOST_ACCESS.to_owned());
    story.core.info.consents.insert(consent);
    let mut outcome = |launch: u64, role: &str, access: &HostAccess| {
        let mut order = LaunchOrder { role: Role::new(role).unwrap(), ..order(launch, launch) };
        Arc::make_mut(&mut order.spec).set_host_access(access);
        story.orders(5, vec![AgentOrder::Launch(Box::new(order))]);
        story.core.launch(LaunchId(launch)).unwrap().status.map(|status| status.message.clone())
    };
    let mut access = HostAccess::default();
    access.privileged = true;
    assert_eq!(outcome(1, "eng/ml", &access), None);
    assert!(outcome(2, "ops", &access).unwrap().contains("--privileged-roles"));
    access.devices.push("/dev/fuse".into());
    assert!(outcome(3, "eng", &access).unwrap().contains("--shared-devices"));
}
