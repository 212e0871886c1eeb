//! Settings and facts are typed fields. Their old encodings as strings are confined to the modules that translate them.

use anyhow::Result;

use crate::workspace;

const LEGACY: &str = "crates/types/src/legacy/";
const LABEL_TABLE: &str = "crates/workloads/marathon/src/labels/table.rs";
/// Each piece of source text, and the paths that may contain it.
const CONFINED: &[(&[&str], &[&str])] = &[
    (
        &[
            "\"proffer.network",
            "\"proffer.devices",
            "\"proffer.cap-",
            "\"proffer.privileged",
            "\"proffer.pid",
        ],
        &[LEGACY],
    ),
    (&["\\0proffer.", "preempted for role \"", "\"evicted: "], &[LEGACY]),
    (&["\"device_problem.", "\"network_mtu\""], &[LEGACY]),
    // Errors about a malformed message name the fields, which have the names of the attributes.
    (
        &["\"cannot_start_tasks\"", "\"network_overlaps\"", "\"network_failure\"", "\"firewall_drops\""],
        &[LEGACY, "crates/wire/src/from_proto/conditions.rs"],
    ),
    // `explain` has a cause of the same name.
    (
        &["\"tasks_hold_more\""],
        &[LEGACY, "crates/wire/src/from_proto/conditions.rs", "crates/web/queries/src/explain.rs"],
    ),
    // Tasks are still told their address in variables, and released constants keep their paths.
    (
        &[
            "\"PROFFER_IP\"",
            "\"PROFFER_NETWORK_ID\"",
            "\"PROFFER_CNI_CONFIG\"",
            "ADDRESS_VARIABLE",
            "CNI_VARIABLE",
            "PUBLISH_LABEL",
        ],
        &[LEGACY, "crates/types/src/network/", "crates/types/src/record/task.rs"],
    ),
];

pub(super) fn check() -> Result<Vec<String>> {
    let mut problems = Vec::new();
    let table = std::fs::read_to_string(workspace::root().join(LABEL_TABLE))?;
    let keys = label_keys(&table);
    for file in workspace::tracked()? {
        let path = file.to_string_lossy();
        let is_test = ["tests", "stories", "xtask"].iter().any(|word| path.contains(word));
        if path.ends_with(".rs") && !is_test {
            problems.extend(strays(&path, &std::fs::read_to_string(workspace::root().join(&file))?, &keys));
        }
    }
    Ok(problems)
}

/// Environment variables of tasks that have the name of a label, and the files that name them.
const VARIABLES: [(&str, &str); 2] = [
    ("\"PROFFER_ROLE\"", "agent/src/core/container.rs"),
    ("\"PROFFER_ROLE\"", "crates/wire/src/from_proto/container.rs"),
];

/// The string literals in the rows of the table of labels, with their quotes.
fn label_keys(table: &str) -> Vec<&str> {
    let literals = table.lines().filter_map(|line| Some(line.split_once(" = ")?.1.split_once(": ")?.0));
    literals.filter(|it| it.starts_with("\"PROFFER_")).collect()
}

fn strays(path: &str, source: &str, label_keys: &[&str]) -> Vec<String> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or(source);
    let mut found = Vec::new();
    let labels = [(label_keys, &[LABEL_TABLE][..])];
    for (texts, homes) in
        CONFINED.iter().chain(&labels).filter(|(_, homes)| !homes.iter().any(|home| path.starts_with(home)))
    {
        let used =
            texts.iter().filter(|text| product.contains(**text) && !VARIABLES.contains(&(**text, path)));
        found.extend(
            used.map(|text| {
                format!("{path} contains `{text}`: use the typed field, which {} fills", homes[0])
            }),
        );
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encoding_is_allowed_only_in_its_module_and_in_tests() {
        let code = r#"spec.labels.get("proffer.privileged")"#;
        assert_eq!(strays("agent/src/a.rs", code, &[]).len(), 1);
        assert!(strays("crates/types/src/legacy/a.rs", code, &[]).is_empty());
        assert!(strays("agent/src/a.rs", &format!("#[cfg(test)]\nmod tests {{ {code} }}"), &[]).is_empty());
        let keys = label_keys(r#"    GANG = "PROFFER_GANG": Jobs, KeepsRunning;"#);
        assert_eq!(strays("agent/src/a.rs", r#"labels["PROFFER_GANG"]"#, &keys).len(), 1);
    }
}
