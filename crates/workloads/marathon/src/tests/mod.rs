mod canonical;
mod definitions;
mod edits;
mod labels;
mod resident;
mod values;

use serde_json::{Value, json};

use crate::{App, Invalid, PathId, Warning, parse_app};

fn id(text: &str) -> PathId {
    text.parse().unwrap()
}

fn with(mut base: Value, extra: Value) -> Value {
    base.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    base
}

/// The smallest valid app, with further keys.
fn try_app(extra: Value) -> Result<(App, Vec<Warning>), Invalid> {
    parse_app(&with(json!({"id": "web", "cmd": "serve"}), extra), &PathId::root())
}

fn app(extra: Value) -> App {
    try_app(extra).unwrap().0
}

fn paths(invalid: &Invalid) -> Vec<&str> {
    invalid.problems.iter().map(|problem| &*problem.path).collect()
}
