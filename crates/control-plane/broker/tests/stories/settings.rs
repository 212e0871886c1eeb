//! Cluster-wide settings under leaders with different configurations.

use proffer_broker::Settings;
use proffer_registry::Registry;
use proffer_types::RequestId;
use proffer_types::call::Call;
use proffer_types::command::AdminId;
use proffer_types::settings::{Name, SettingOrder};

use crate::harness::Harness;
use crate::quota::cluster;

/// Restores the state under a leader that has `pool` in its file. Returns the pool in force and the imported one.
fn lead(h: &mut Harness, pool: &str) -> [String; 2] {
    let mut settings = Settings::default();
    settings.networks.pool = pool.parse().ok();
    h.registry = Registry::from_image(h.registry.image()).expect("a valid image");
    h.new_leader_with(settings);
    h.pass(60_000);
    let setting = h.registry.setting(Name::NetworkPool);
    [setting.value(), setting.imported.as_deref()].map(|value| value.unwrap_or_default().to_owned())
}

#[test]
fn a_configured_pool_outlives_its_file_until_an_operator_sets_another() {
    let (mut h, configured, set) = (cluster(0).0, "10.70.0.0/16", "10.80.0.0/16");
    assert_eq!(lead(&mut h, configured), [configured; 2]);
    assert_eq!(lead(&mut h, ""), [configured; 2]);
    let order = SettingOrder { name: Name::NetworkPool, value: Some(set.into()), is_import: false };
    h.call(Call::SetSetting { call: AdminId { request: RequestId(1 << 100), ..AdminId::default() }, order });
    assert_eq!(lead(&mut h, configured), [set, configured]);
    assert_eq!(lead(&mut h, ""), [set, ""]);
}
