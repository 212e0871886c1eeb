//! Whether a service gets Docker's defaults. One that release 0.5 has deployed keeps its own, so that adding it again restarts nothing.

use proffer_marathon::PathId;
use serde_json::{Value, json};

use crate::field::Field;
use crate::project::Context;

/// The key in `x-proffer`.
pub(crate) const KEY: &str = "docker_defaults";

/// The Docker parameter that records them in a definition.
pub(crate) fn parameter() -> Value {
    json!({"key": "docker-defaults", "value": "true"})
}

pub(crate) fn are_in(app: &Value) -> bool {
    app["container"]["docker"]["parameters"].as_array().is_some_and(|all| all.contains(&parameter()))
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defaults {
    Docker,
    /// Those of release 0.5, because of an upgrade.
    Inherited,
    /// The same, because the file says so.
    Chosen,
}

impl Defaults {
    pub(crate) fn of(context: &Context<'_>, service: &Field<'_>, id: &PathId, is_job: bool) -> Self {
        let survey = &context.input.survey;
        // The survey has no jobs, and a project's first job runs before it has any service.
        let of_project = || !is_job || survey.deployed.values().all(are_in);
        let are_new =
            survey.deployed.get(id).map_or_else(|| !survey.has_0_5_defaults && of_project(), are_in);
        match service.get("x-proffer").get(KEY).flag() {
            Some(true) => Self::Docker,
            Some(false) => Self::Chosen,
            None if are_new => Self::Docker,
            None => Self::Inherited,
        }
    }

    /// Whether they are Docker's. Otherwise it warns that `field` differs from Docker as `difference` says.
    pub(crate) fn apply(self, field: &Field<'_>, difference: &str) -> bool {
        if self == Self::Inherited {
            field.warn(format!(
                "{difference}, as in release 0.5; for Docker's behaviour, set x-proffer.{KEY} to true"
            ));
        }
        self == Self::Docker
    }
}
