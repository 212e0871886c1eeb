//! Random histories with devices.

use super::super::stories::devices::gpus;
use super::*;

/// Inputs that are mostly about devices.
fn with_devices() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => any::<u8>().prop_map(Step::Devices),
        1 => (any::<u8>(), any::<u8>()).prop_map(|(a, b)| Step::Broken(a & b)),
        1 => Just(Step::Time(500)),
        20 => step(),
    ]
}

/// How many devices the node has.
const DEVICES: u8 = 3;

impl World {
    pub(super) fn check_devices(&mut self, order: &LaunchOrder) {
        let launch = order.launch;
        let recorded = self.records.iter().rev().find_map(|record| match record {
            Record::Devices(grants) => grants.iter().find(|(of, _)| *of == launch),
            _ => None,
        });
        let own = recorded.map(|(_, devices)| devices.clone()).unwrap_or_default();
        let distinct: BTreeSet<&String> = own.iter().map(|grant| &grant.key).collect();
        assert_eq!(distinct.len() as u64 * 1_000, device_amount(&order.resources, "gpus"), "{launch:?}");
        for (other, devices) in self.devices.iter().filter(|(other, _)| **other != launch) {
            let runs = matches!(self.containers.get(other), Some(Container::Delivered | Container::Running));
            let shared = devices.iter().find(|grant| runs && distinct.contains(&grant.key));
            assert_eq!(shared, None, "a device has two users: {launch:?} and {other:?}");
        }
        let before = self.devices.insert(launch, own.clone());
        assert!(
            before.is_none_or(|before| before == own),
            "{launch:?} was delivered with other devices before"
        );
    }

    pub(super) fn tell_devices(&self, core: &mut Core) {
        if let Some(broken) = self.broken {
            core.on_devices(gpus(DEVICES, broken));
        }
    }
}

fn run_with_devices(steps: Vec<Step>) {
    run_in(World { term: 1, broken: Some(0), ..World::default() }, steps);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    /// No device has two users, and every launch that waits for one gets it or ends.
    #[test]
    fn no_history_shares_or_leaks_a_device(steps in prop::collection::vec(with_devices(), 1..120)) {
        run_with_devices(steps);
    }
}

#[test]
fn a_crash_at_any_effect_of_a_launch_neither_shares_nor_leaks_a_device() {
    use Step::*;
    for effect in 0..60 {
        run_with_devices(vec![
            Crash(effect),
            Devices(1),
            Progress(0, 1),
            Devices(0),
            Devices(2),
            Progress(1, 1),
            Devices(1),
            Progress(0, 1),
            Progress(2, 1),
        ]);
    }
}
