//! A package's options: defaults, `--set`, and the validated result.

use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::{Error, Package, schema};

const PATH_DEPTH_MAX: usize = 16;

/// One option that can be set.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Setting {
    /// Its path, as in `broker.mem`.
    pub key: String,
    /// Its JSON Schema type.
    #[serde(rename = "type")]
    pub kind: String,
    /// `null` if it has none.
    pub default: Value,
    /// What it means.
    pub description: String,
}

/// Merges objects recursively. Other values of `over` replace those of `base`.
pub fn merge(base: &mut Value, over: &Value) {
    match (base, over) {
        (Value::Object(base), Value::Object(over)) => {
            over.iter().for_each(|(key, value)| merge(base.entry(key).or_insert(Value::Null), value));
        }
        (base, over) => over.clone_into(base),
    }
}

impl Package {
    /// The defaults of `config.json` with `given` merged over them.
    ///
    /// # Errors
    /// Every unknown, missing or invalid option, one per line.
    pub fn options(&self, given: &Value) -> Result<Value, Error> {
        let given = if given.is_null() { &json!({}) } else { given };
        if !given.is_object() {
            return Err(Error::new(format!("the options must be a JSON object, not {given}")));
        }
        let (mut options, mut problems) = (self.defaults(), Vec::new());
        merge(&mut options, given);
        let known: Vec<String> = self.settings().into_iter().map(|setting| setting.key).collect();
        schema::undeclared(self.schema(), given, "", &known, &mut problems);
        schema::check(self.schema(), &options, "", &mut problems);
        if problems.is_empty() { Ok(options) } else { Err(Error::new(problems.join("\n"))) }
    }

    /// The default options, which may lack required ones.
    pub fn defaults(&self) -> Value {
        defaults(self.schema()).unwrap_or_else(|| json!({}))
    }

    /// All options, sorted by key.
    pub fn settings(&self) -> Vec<Setting> {
        let mut found = Vec::new();
        collect(self.schema(), "", &mut found);
        found.sort_by(|a, b| a.key.cmp(&b.key));
        found
    }

    /// Merges `KEY=VALUE` into `given`. The value is JSON, unless the option is a string or it does not parse.
    ///
    /// # Errors
    /// If it has no `=`, or the key is not a path.
    pub fn set(&self, given: &mut Value, assignment: &str) -> Result<(), Error> {
        let is_path =
            |key: &str| key.split('.').count() <= PATH_DEPTH_MAX && !key.split('.').any(str::is_empty);
        let (key, text) = (assignment.split_once('=').map(|(key, text)| (key.trim(), text)))
            .filter(|(key, _)| is_path(key))
            .ok_or_else(|| Error::new(format!("`{assignment}` is not KEY=VALUE, as in broker.mem=1024")))?;
        let declared = key.split('.').fold(self.schema(), |schema, name| &schema["properties"][name]);
        let parsed = serde_json::from_str(text).ok().filter(|_| declared["type"] != "string");
        merge(
            given,
            &key.rsplit('.').fold(parsed.unwrap_or_else(|| text.into()), |value, name| json!({name: value})),
        );
        Ok(())
    }
}

fn defaults(schema: &Value) -> Option<Value> {
    let Some(properties) = schema["properties"].as_object() else { return schema.get("default").cloned() };
    let own = properties.iter().filter_map(|(key, schema)| Some((key.clone(), defaults(schema)?)));
    let mut all = Value::Object(own.collect::<Map<_, _>>());
    if schema["default"].is_object() {
        merge(&mut all, &schema["default"]);
    }
    Some(all)
}

fn collect(schema: &Value, path: &str, found: &mut Vec<Setting>) {
    for (key, schema) in schema["properties"].as_object().into_iter().flatten() {
        let key = schema::join(path, key);
        if schema["properties"].is_object() {
            collect(schema, &key, found);
            continue;
        }
        let text = |field: &str| schema[field].as_str().unwrap_or_default().to_owned();
        let default = schema["default"].clone();
        found.push(Setting { key, kind: text("type"), default, description: text("description") });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::tests::package;

    fn example() -> Package {
        let schema = json!({"properties": {
            "broker": {"type": "object", "properties": {
                "count": {"type": "integer", "default": 1, "minimum": 0, "maximum": 9},
                "name": {"type": "string", "default": "b", "pattern": "^[a-z0-9]+$", "maxLength": 4},
                "mode": {"enum": ["a", "b"]},
                "racks": {"type": "array", "items": {"type": "string"}},
                "labels": {"type": "object"},
            }},
            "tls": {"properties": {"key": {}, "cert": {}}, "dependencies": {"key": ["cert"]}},
            "size": {"oneOf": [{"type": "integer"}, {"enum": ["auto"]}], "not": {"enum": [13]}},
        }});
        package(&[("config.json", &schema.to_string())]).unwrap()
    }

    fn with(assignments: &[&str]) -> Result<Value, String> {
        let (package, mut given) = (example(), json!({}));
        let set = assignments.iter().try_for_each(|assignment| package.set(&mut given, assignment));
        set.and_then(|()| package.options(&given)).map_err(|error| error.message)
    }

    #[test]
    fn values_are_merged_over_defaults_and_typed_by_the_schema() {
        let options =
            with(&["broker.name=12", "broker.racks=[\"a=b\"]", "broker.labels.any=x", "size=auto"]).unwrap();
        let broker = json!({"count": 1, "name": "12", "racks": ["a=b"], "labels": {"any": "x"}});
        assert_eq!(options, json!({"broker": broker, "tls": {}, "size": "auto"}));
    }

    #[test]
    fn each_mistake_names_the_option_and_the_fix() {
        for (assignment, message) in [
            ("brokers.count=3", "brokers.count: no such option; did you mean broker.count?"),
            ("count=3", "count: no such option; did you mean broker.count?"),
            ("broker.count=many", "broker.count: got \"many\", expected an integer"),
            ("broker.count=1.5", "broker.count: got 1.5, expected an integer"),
            ("broker.count=-1", "broker.count: got -1, expected at least 0"),
            ("broker.count=10", "broker.count: got 10, expected at most 9"),
            ("broker.name=a\nb", "broker.name: got \"a\\nb\", expected a match of ^[a-z0-9]+$"),
            ("broker.name=abcde", "broker.name: got \"abcde\", expected at most 4 characters"),
            ("broker.mode=c", "broker.mode: got \"c\", expected one of \"a\", \"b\""),
            ("broker.racks=[1]", "broker.racks[0]: got 1, expected a string"),
            ("tls.key=k", "tls.cert: required; add --set tls.cert=VALUE"),
            ("size=13", "size: the package does not allow 13"),
            ("size=x", "size: \"x\" must have exactly one of the forms that the package allows"),
            ("broker.count", "`broker.count` is not KEY=VALUE, as in broker.mem=1024"),
        ] {
            assert_eq!(with(&[assignment]).unwrap_err(), message);
        }
    }
}
