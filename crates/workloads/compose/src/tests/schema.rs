//! The JSON Schema for editors.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{defaults, extension, keys};

#[test]
fn the_schema_describes_exactly_the_keys_that_are_parsed() {
    let schema: Value =
        serde_json::from_str(include_str!("../../../../../docs/compose.schema.json")).unwrap();
    for (name, parsed) in [
        ("service", BTreeSet::from_iter(extension::FIELDS.into_iter().chain([defaults::KEY]))),
        ("route", keys::ROUTE.known().collect()),
        ("autoscale", keys::AUTOSCALE.known().collect()),
        ("volume", keys::VOLUME_EXTENSION.known().collect()),
    ] {
        let properties = schema["definitions"][name]["properties"].as_object().unwrap();
        assert_eq!(BTreeSet::from_iter(properties.keys().map(String::as_str)), parsed, "{name}");
        assert!(properties.values().all(|it| it["description"].is_string()), "{name}");
    }
}
