//! What a change would do: the records of a dry run, and the difference between two definitions.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

/// The result of a dry run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Preview {
    /// The services that the request names or changes.
    pub services: Vec<Effect>,
    /// The groups that it creates, removes or changes the settings of.
    pub groups: Vec<Effect>,
    /// The running deployments that it ends.
    pub replaces: Vec<String>,
    /// Whether it is refused without `force`, because of those deployments.
    pub needs_force: bool,
    /// The persistent volumes that it detaches.
    pub kept_volumes: Vec<String>,
    /// Ignored keys and labels, and services that can never fit.
    pub warnings: Vec<String>,
    /// As `?expect=`, refuses any change of these services unless they still have their present versions.
    pub basis: String,
    /// As `?expect=`, also refuses a change whose resulting definitions differ from those of this dry run.
    pub fingerprint: String,
}

/// What happens to one service or group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Effect {
    /// Its absolute id.
    pub id: String,
    /// The role of a service or job after the change.
    pub role: String,
    /// The kind of change.
    pub action: Action,
    /// How many instances it has before the change.
    pub instances: u32,
    /// The fields that differ. A removal lists none.
    pub fields: Vec<Field>,
}

/// A kind of change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Action {
    /// Nothing changes.
    #[default]
    Unchanged,
    /// It is new.
    Create,
    /// It changes without a restart.
    Update,
    /// Its instances are replaced.
    Restart,
    /// It is removed.
    Remove,
}

impl Effect {
    /// What happens, as the rest of a sentence that starts with the id.
    pub fn summary(&self) -> String {
        let instances = format!("{} instance{}", self.instances, if self.instances == 1 { "" } else { "s" });
        match self.action {
            Action::Unchanged => "is unchanged".into(),
            Action::Create => "is created".into(),
            Action::Update => "is updated without a restart".into(),
            Action::Restart if self.fields.is_empty() => format!("is restarted ({instances})"),
            Action::Restart => "is updated, and its instances are replaced".into(),
            Action::Remove if self.instances == 0 => "is removed".into(),
            Action::Remove => format!("is removed, with its {instances}"),
        }
    }
}

/// A field that differs between two definitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Field {
    /// Such as `env.RELEASE` or `healthChecks[0].path`.
    pub path: String,
    /// The value before; null if it was not set.
    pub old: Value,
    /// The value after; null if it is not set.
    pub new: Value,
}

impl Field {
    /// For output that ends up in the logs of CI: only numbers, flags and images keep their values.
    #[must_use]
    pub fn concealed(self) -> Self {
        let is_image = ["docker.image", "].image.id"].iter().any(|end| self.path.ends_with(end));
        let conceal = |value: Value| match value {
            Value::String(_) | Value::Array(_) | Value::Object(_) if !is_image => HIDDEN.into(),
            other => other,
        };
        Self { old: conceal(self.old), new: conceal(self.new), path: self.path }
    }
}

/// Stands for a value that is left out.
pub const HIDDEN: &str = "(hidden)";

/// The fields that differ between two JSON documents. Objects and lists of objects are compared member by member.
pub fn difference(old: &Value, new: &Value) -> Vec<Field> {
    let mut fields = Vec::new();
    compare("", old, new, &mut fields);
    fields
}

fn compare(path: &str, old: &Value, new: &Value, fields: &mut Vec<Field>) {
    if old == new {
        return;
    }
    let both = |test: fn(&Value) -> bool| [old, new].into_iter().all(|it| it.is_null() || test(it));
    let is_nested =
        |list: &Value| list.as_array().is_some_and(|it| it.iter().all(|it| it.is_object() || it.is_array()));
    let before = fields.len();
    if both(Value::is_object) {
        let objects = [old, new].into_iter().filter_map(Value::as_object);
        for key in objects.flat_map(|object| object.keys()).collect::<BTreeSet<_>>() {
            let dot = if path.is_empty() { "" } else { "." };
            compare(&format!("{path}{dot}{key}"), &old[key], &new[key], fields);
        }
    } else if both(is_nested) {
        let length = |list: &Value| list.as_array().map_or(0, Vec::len);
        for index in 0..length(old).max(length(new)) {
            compare(&format!("{path}[{index}]"), &old[index], &new[index], fields);
        }
    }
    // Also a list or an object that is empty, and exists on one side only.
    if fields.len() == before {
        fields.push(Field { path: path.to_owned(), old: old.clone(), new: new.clone() });
    }
}

/// Identifies the present state of some services by their ids and versions, in any order.
pub fn basis<'a>(services: impl IntoIterator<Item = (&'a str, String)>) -> String {
    digest(BTreeSet::from_iter(services).into_iter().map(|(id, version)| format!("{id} {version}")))
}

/// A short hash of lines of text.
pub fn digest(lines: impl IntoIterator<Item = String>) -> String {
    let hash = lines.into_iter().fold(Sha256::new(), |hash, line| hash.chain_update(line + "\n"));
    hash.finalize().iter().take(12).map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn differences_name_the_innermost_field() {
        let old = json!({"env": {"A": "1", "B": "2"}, "args": ["a"], "checks": [{"path": "/"}], "mem": 1});
        let new = json!({"env": {"A": {"secret": "s"}}, "args": ["a", "b"], "checks": [{"path": "/up"}, {}], "mem": 1});
        let lines = difference(&old, &new).into_iter().map(|it| format!("{} {} {}", it.path, it.old, it.new));
        assert_eq!(
            Vec::from_iter(lines),
            [
                r#"args ["a"] ["a","b"]"#,
                r#"checks[0].path "/" "/up""#,
                "checks[1] null {}",
                r#"env.A "1" {"secret":"s"}"#,
                r#"env.B "2" null"#
            ]
        );
        assert_eq!(difference(&old, &old), []);
    }
}
