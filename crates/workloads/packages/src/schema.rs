//! Validation of options against the subset of JSON Schema that packages use.
//!
//! Unlike a general validator, it rejects undeclared keys by default and suggests the intended one.

use serde_json::{Map, Value};

use crate::nearest;

/// Appends the problems of `value`, the option at `path`.
pub(crate) fn check(schema: &Value, value: &Value, path: &str, problems: &mut Vec<String>) {
    let subject = if path.is_empty() { "the options" } else { path };
    let mut fail = |what: String| problems.push(format!("{subject}: {what}"));
    if let Some(expected) = schema["type"].as_str().and_then(|kind| mismatch(kind, value)) {
        return fail(format!("got {value}, expected {expected}"));
    }
    if let Some(allowed) = schema["enum"].as_array().filter(|allowed| !allowed.contains(value)) {
        let allowed: Vec<String> = allowed.iter().map(Value::to_string).collect();
        fail(format!("got {value}, expected one of {}", allowed.join(", ")));
    }
    let length = value.as_str().map(|text| text.chars().count() as f64);
    for (actual, lowest, highest, unit) in
        [(value.as_f64(), "minimum", "maximum", ""), (length, "minLength", "maxLength", " characters")]
    {
        let Some(actual) = actual else { continue };
        if let Some(bound) = schema[lowest].as_f64().filter(|bound| actual < *bound) {
            fail(format!("got {value}, expected at least {bound}{unit}"));
        }
        if let Some(bound) = schema[highest].as_f64().filter(|bound| actual > *bound) {
            fail(format!("got {value}, expected at most {bound}{unit}"));
        }
    }
    if let (Some(pattern), Some(text)) = (schema["pattern"].as_str(), value.as_str()) {
        match fancy_regex::Regex::new(pattern).and_then(|regex| regex.is_match(text)) {
            Ok(true) => {}
            Ok(false) => fail(format!("got {value}, expected a match of {pattern}")),
            Err(error) => fail(format!("the package's pattern {pattern} cannot be used: {error}")),
        }
    }
    let accepts = |schema: &&Value| {
        let mut found = Vec::new();
        check(schema, value, path, &mut found);
        found.is_empty()
    };
    if schema["oneOf"].as_array().is_some_and(|schemas| schemas.iter().filter(accepts).count() != 1) {
        fail(format!("{value} must have exactly one of the forms that the package allows"));
    }
    if schema.get("not").filter(accepts).is_some() {
        let why = schema["not"]["description"].as_str().map(|why| format!(": {why}")).unwrap_or_default();
        fail(format!("the package does not allow {value}{why}"));
    }
    for part in schema["allOf"].as_array().into_iter().flatten() {
        check(part, value, path, problems);
    }
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        check(&schema["items"], item, &format!("{path}[{index}]"), problems);
    }
    if let Some(object) = value.as_object() {
        check_object(schema, value, object, path, problems);
    }
}

fn check_object(
    schema: &Value,
    value: &Value,
    object: &Map<String, Value>,
    path: &str,
    problems: &mut Vec<String>,
) {
    let mut required: Vec<&Value> = schema["required"].as_array().into_iter().flatten().collect();
    for (key, item) in object {
        let declared = schema["properties"].get(key).unwrap_or_else(|| &schema["additionalProperties"]);
        check(declared, item, &join(path, key), problems);
        match &schema["dependencies"][key] {
            Value::Array(keys) => required.extend(keys),
            Value::Null => {}
            dependent => check(dependent, value, path, problems),
        }
    }
    for key in required.into_iter().filter_map(Value::as_str).filter(|key| !object.contains_key(*key)) {
        problems.push(format!("{0}: required; add --set {0}=VALUE", join(path, key)));
    }
}

/// Appends the keys of `given` that `schema` does not declare. `known` has the paths of all options.
pub(crate) fn undeclared(
    schema: &Value,
    given: &Value,
    path: &str,
    known: &[String],
    problems: &mut Vec<String>,
) {
    let is_open = matches!(schema["additionalProperties"], Value::Bool(true) | Value::Object(_));
    let is_free_form =
        !path.is_empty() && schema.get("properties").is_none() && schema["additionalProperties"] != false;
    for (key, value) in given.as_object().into_iter().flatten() {
        let mut path = join(path, key);
        if let Some(declared) = schema["properties"].get(key) {
            undeclared(declared, value, &path, known, problems);
        } else if !is_open && !is_free_form {
            let mut leaf = value;
            while let Some((key, value)) = leaf.as_object().and_then(|object| object.iter().next()) {
                (path, leaf) = (join(&path, key), value);
            }
            let names = || known.iter().map(String::as_str);
            let similar =
                nearest(&path, names()).or_else(|| names().find(|name| name.ends_with(&format!(".{path}"))));
            let hint = similar.map(|name| format!("; did you mean {name}?")).unwrap_or_default();
            problems.push(format!("{path}: no such option{hint}"));
        }
    }
}

pub(crate) fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

/// What was expected, if `value` is not of that type. Unknown types are hints for forms, and match everything.
fn mismatch(kind: &str, value: &Value) -> Option<&'static str> {
    let (matches, expected) = match kind {
        "string" => (value.is_string(), "a string"),
        "integer" => (value.as_f64().is_some_and(|number| number.fract() == 0.0), "an integer"),
        "number" => (value.is_number(), "a number"),
        "boolean" => (value.is_boolean(), "true or false"),
        "array" => (value.is_array(), "a list"),
        "object" => (value.is_object(), "an object"),
        _ => return None,
    };
    (!matches).then_some(expected)
}
