//! Cluster-wide settings.

use proffer_records::ClusterSetting;
use proffer_types::network::encryption::State;

use super::network::cell;
use super::{Cell, Record};

/// The value on one line.
pub(crate) fn value(setting: &ClusterSetting) -> String {
    if let Some(state) =
        setting.state.as_ref().filter(|it| ![State::On, State::Off].map(State::name).contains(&it.as_str()))
    {
        return super::text::clean(&format!("{} ({})", setting.value, state.replace('_', " ")));
    }
    match setting.value.matches("-----BEGIN CERTIFICATE-----").count() {
        0 => super::text::clean(&setting.value),
        1 => "1 certificate".into(),
        count => format!("{count} certificates"),
    }
}

/// Which traffic between tasks is encrypted in this state of `network-encryption`.
pub(crate) fn traffic(state: &str) -> String {
    const REST: &str = "Not encrypted: host and bridge tasks, CNI networks, connections that leave named networks, and those to a \
                        hostPort that do not come from the edge proxy";
    match State::from_name(state) {
        Some(State::On) => format!("named networks are encrypted between nodes. {REST}"),
        Some(State::Rotating) => {
            format!("named networks are encrypted between nodes, and get new keys. {REST}")
        }
        Some(State::SwitchingOn) => {
            "not encrypted between tasks yet: network-encryption waits for agents".into()
        }
        Some(State::SwitchingOff) => {
            "not encrypted between tasks: network-encryption is being switched off".into()
        }
        _ => "not encrypted between tasks".into(),
    }
}

impl Record for ClusterSetting {
    const PLURAL: &'static str = "settings";
    const COLUMNS: &'static [&'static str] = &["SETTING", "VALUE", "SOURCE", "WARNING"];
    const OPTIONAL: &'static [&'static str] = &["WARNING"];

    fn id(&self) -> String {
        self.name.clone()
    }

    fn row(&self, _now_ms: u64) -> Vec<Cell> {
        self.details().iter().map(|(_, value)| cell(value)).collect()
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let Self { name, source, warning, .. } = self.clone();
        vec![
            ("setting", name),
            ("value", value(self)),
            ("source", source),
            ("warning", warning.unwrap_or_default()),
        ]
    }
}
