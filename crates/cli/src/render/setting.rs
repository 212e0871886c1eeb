//! Cluster-wide settings.

use proffer_records::ClusterSetting;

use super::network::cell;
use super::{Cell, Record};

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
        let Self { name, value, source, warning } = self.clone();
        vec![
            ("setting", name),
            ("value", value),
            ("source", source),
            ("warning", warning.unwrap_or_default()),
        ]
    }
}
