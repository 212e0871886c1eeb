//! Swarm's `deploy.placement` and `deploy.update_config`.

use std::collections::BTreeMap;

use proffer_marathon::labels;
use serde_json::{Value, json};

use crate::field::Field;
use crate::keys;

/// Fractions of instances have this many steps.
const STEPS: u64 = 1_000_000;

/// Each as a field, an operator and a value.
pub(crate) fn constraints(deploy: &Field<'_>, is_job: bool) -> Vec<[String; 3]> {
    let placement = deploy.get("placement");
    keys::PLACEMENT.check(&placement);
    let most = placement.get("max_replicas_per_node").count().filter(|most| *most > 0 && !is_job);
    let most = most.map(|most| ["hostname".into(), "MAX_PER".into(), most.to_string()]);
    placement.get("constraints").items().iter().filter_map(constraint).chain(most).collect()
}

fn constraint(item: &Field<'_>) -> Option<[String; 3]> {
    let (key, is_equal, value) = item.parse("KEY == VALUE or KEY != VALUE", |text| {
        let (key, value) = text.split_once("==").or_else(|| text.split_once("!="))?;
        Some((key.trim().to_owned(), text.contains("=="), value.trim().to_owned()))
    })?;
    let field = match key.as_str() {
        // Jobs that share a host directory need a single known agent.
        "node.hostname" if is_equal => return Some(["hostname".into(), "IS".into(), value]),
        "node.hostname" => "hostname",
        key if let Some(name) =
            key.strip_prefix("node.labels.").or_else(|| key.strip_prefix("engine.labels.")) =>
        {
            name
        }
        "node.platform.os" if is_equal == value.eq_ignore_ascii_case("linux") => return None,
        "node.role" => {
            item.warn("is ignored: agents are neither managers nor workers");
            return None;
        }
        _ => {
            item.refuse(
                "is not supported",
                "use node.hostname, or node.labels.NAME for an agent's attribute",
            );
            return None;
        }
    };
    let is_special = |c: char| r"\.+*?()|[]{}^$".contains(c);
    let escaped =
        String::from_iter(value.chars().flat_map(|c| is_special(c).then_some('\\').into_iter().chain([c])));
    // Swarm ignores the case of values.
    Some([field.into(), if is_equal { "LIKE" } else { "UNLIKE" }.into(), format!("(?i){escaped}")])
}

/// Returns the app's `upgradeStrategy`, and adds the labels for its deployments.
pub(crate) fn update(
    deploy: &Field<'_>,
    instances: u32,
    labels: &mut BTreeMap<String, String>,
) -> Option<Value> {
    let config = Some(deploy.get("update_config")).filter(Field::is_set)?;
    keys::UPDATE.check(&config);
    let choice = |key: &str, words: &[&'static str]| {
        config.get(key).parse(&words.join(" or "), |text| words.iter().copied().find(|word| *word == text))
    };
    match choice("failure_action", &["pause", "rollback", "continue"]) {
        Some("rollback") => drop(labels.entry(labels::AUTO_REVERT.into()).or_insert_with(|| "true".into())),
        Some("continue") => {
            config.get("failure_action").warn("is ignored: an update waits for an instance that fails")
        }
        _ => {}
    }
    if let Some(seconds) = config.get("delay").seconds().max(config.get("monitor").seconds()) {
        labels.entry(labels::MIN_HEALTHY.into()).or_insert_with(|| format!("{seconds}s"));
    }
    let all = instances.max(1);
    let batch =
        config.get("parallelism").count().map_or(1, |count| if count == 0 { all } else { count.min(all) });
    // Rounded up, because the cluster rounds both bounds towards the smaller batch.
    let share = (u64::from(batch) * STEPS).div_ceil(u64::from(all));
    let starts_first = choice("order", &["stop-first", "start-first"]) == Some("start-first");
    let [least, over] =
        if starts_first { [STEPS, share] } else { [STEPS - share, 0] }.map(|it| it as f64 / STEPS as f64);
    Some(json!({"minimumHealthCapacity": least, "maximumOverCapacity": over}))
}
