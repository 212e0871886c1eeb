//! Completes a project's input with what only the cluster knows: its volumes, and what its images declare.

use futures_util::{StreamExt, stream};
use proffer_compose::{Project, WantedImage};
use proffer_marathon::labels;
use proffer_marathon::project::ImageFacts;

use super::files::Files;
use super::orphans::call;
use super::shared;
use crate::args::service::AddArgs;
use crate::cmd::Cluster;
use crate::cmd::service::api::{self, request};
use crate::fail::{Code, Failure};
use crate::render::tell;
use crate::render::text::clean;

const IMAGES_AT_ONCE: usize = 4;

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

    const ADVICE: &str = "correct its name, its pull secret or the agents' credentials; --force deploys it without the volumes that the image declares";
    let images = draft.images(&input.survey);
    let inspect = |it: &WantedImage| {
        let request = request("POST", &format!("{route}::image")).with_json(it.app.to_string());
        Box::pin(api::call::<Option<ImageFacts>>(cluster, request))
    };
    let results: Vec<_> = stream::iter(&images).map(inspect).buffered(IMAGES_AT_ONCE).collect().await;
    for (image, mut result) in images.iter().zip(results) {
        let is_unreadable = result.as_ref().is_err_and(|it| it.code == Code::Conflict);
        // Agents get only stored secrets, so this one cannot wait for the rest of the project.
        if let Some(secret) = image.own_secret.as_ref().filter(|_| is_unreadable && !args.dry_run) {
            let mut only = draft.clone();
            only.secrets.retain(|name, _| name == secret);
            shared::check(cluster, draft).await?;
            shared::check_identity(cluster, draft, &input.survey, args.change.force).await?;
            shared::store_identity(cluster, draft).await?;
            super::store_secrets(cluster, &only).await?;
            result = inspect(image).await;
        }
        let why = match result {
            Ok(Some(facts)) => {
                input.images.insert(image.name.clone(), facts);
                continue;
            }
            Ok(None) => format!("no agent can inspect the image {} yet", clean(&image.name)),
            Err(failure) if failure.code != Code::Conflict => return Err(failure),
            Err(_) if args.dry_run && image.own_secret.is_some() => {
                tell!(
                    "proffer: warning: the image {} is read only once its pull secret is stored",
                    clean(&image.name)
                );
                continue;
            }
            Err(failure) if args.dry_run || args.change.force || image.is_deployed => failure.what,
            Err(failure) => return Err(failure.next(ADVICE)),
        };
        tell!("proffer: warning: {why}; its HEALTHCHECK is not run, and new VOLUME paths are not kept");
    }
    Ok(())
}
