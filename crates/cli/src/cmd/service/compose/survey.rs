//! Completes a project's input with what only the cluster knows: its volumes, and what its images declare.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use proffer_compose::Project;
use proffer_marathon::labels;
use proffer_marathon::project::ImageFacts;
use serde_json::Value;

use super::files::Files;
use super::orphans::call;
use crate::args::service::AddArgs;
use crate::cmd::Cluster;
use crate::cmd::service::api::{self, request};
use crate::fail::{Code, Failure};
use crate::render::tell;
use crate::render::text::clean;

const IMAGES_AT_ONCE: usize = 4;

fn image(app: &Value) -> &str {
    app["container"]["docker"]["image"].as_str().unwrap_or_default()
}

/// A daemon of release 0.4 has no rollouts, and would ignore the isolation of networks.
fn require_old_features(project: &Project) -> Result<(), Failure> {
    let mut keys =
        project.apps().filter_map(|app| app["labels"].as_object()).flat_map(|labels| labels.keys());
    let is_new = |key: &String| {
        [labels::SEGMENTS, labels::INTERNAL].contains(&key.as_str())
            || key.ends_with("_PUBLISH")
            || key.ends_with("_PASSTHROUGH")
    };
    if project.jobs().next().is_none() && !keys.any(is_new) {
        return Ok(());
    }
    Err(Failure::new(
        Code::Conflict,
        "this proffer-services is too old for the project's jobs, networks or ports",
    )
    .next("upgrade it, or use the `proffer` of its release"))
}

/// `draft` is the translation without this knowledge.
pub(super) async fn complete(
    cluster: &Cluster,
    files: &mut Files,
    draft: &Project,
    args: &AddArgs,
) -> Result<(), Failure> {
    let (input, route) = (&mut files.input, format!("projects{}", draft.group));
    input.start_empty = args.start_empty;
    // An older daemon has no such route.
    let Some(survey) = call(cluster, "GET", &format!("{route}::survey")).await? else {
        input.survey.denies_low_ports = true;
        return require_old_features(&files.translate()?);
    };
    input.survey = survey;

    let apps = BTreeMap::from_iter(draft.apps().map(|app| (image(app), app)));
    let calls = stream::iter(apps.values()).map(|app| {
        api::call::<Option<ImageFacts>>(
            cluster,
            request("POST", &format!("{route}::image")).with_json(app.to_string()),
        )
    });
    let mut results = Box::pin(calls.buffered(IMAGES_AT_ONCE).zip(stream::iter(&apps)));
    while let Some((result, (name, app))) = results.next().await {
        // Only a task can use a pull secret.
        let may_continue = args.dry_run
            || args.change.force
            || !app["container"]["docker"]["pullConfig"].is_null()
            || input.survey.deployed.values().any(|old| image(old) == *name);
        let why = match result {
Ok(Some(facts)) => { input.images.insert((*name).into(), facts); continue; }
Ok(None) => format!("no agent can inspect the image {} yet", clean(name)),
Err(failure) if failure.code != Code::Conflict => return Err(failure),
Err(failure) if may_continue => failure.what,
Err(failure) => return Err(failure.next("correct its name or the agents' credentials; --force deploys it without the volumes that the image declares")),
};
        tell!("proffer: warning: {why}; its HEALTHCHECK is not run, and new VOLUME paths are not kept");
    }
    Ok(())
}
