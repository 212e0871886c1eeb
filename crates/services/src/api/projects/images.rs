//! Reads what a project's images declare, which its translation needs.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use proffer_marathon::project::{ImageFacts, Images, SecretValue, WantedImage};
use proffer_marathon::{Spec, parse_app};
use proffer_types::access::Permission;
use proffer_wire::admin::v1::InspectImageRequest;
use proffer_wire::common::v1::PullSecret;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::{ProjectCall, cluster_version, observe, secrets};
use crate::api::fault::Fault;
use crate::api::images;
use crate::task_spec;

const AT_ONCE: usize = 4;
/// From the arrival of a request, for whose response the masters wait 30 s.
const TIMEOUT: Duration = Duration::from_secs(28);
pub(super) const CLI_ADVICE: &str = "--force deploys it without the volumes that the image declares";

/// Refuses a new image that cannot be read, unless the request is forced or a dry run. `advice` says how to force it.
pub(super) async fn read(
    project: ProjectCall<'_>,
    wanted: Vec<WantedImage>,
    advice: &str,
) -> Result<Images, Fault> {
    let (call, mut all) = (project.call, Images::default());
    let is_lenient = call.is_dry_run() || call.flag("force", false)?;
    let each = stream::iter(&wanted).map(|it| {
        Box::pin(inspect(project, &it.app, it.pull_secret.as_ref().filter(|_| !call.is_dry_run())))
    });
    for (image, result) in wanted.iter().zip(each.buffered(AT_ONCE).collect::<Vec<_>>().await) {
        let name = &image.name;
        let why = match result? {
            Ok(Some(facts)) => {
                all.facts.insert(name.clone(), facts);
                continue;
            }
            Err(_) if call.is_dry_run() && image.pull_secret.is_some() => {
                all.warnings.push(format!("the image {name} is read only once its pull secret is stored"));
                continue;
            }
            Ok(None) => format!("no agent can inspect the image {name} yet"),
            Err(why) if is_lenient || image.is_deployed => why,
            Err(why) => {
                let advice =
                    format!("correct its name, its pull secret or the agents' credentials; {advice}");
                return Err(Fault::conflict(why, advice));
            }
        };
        all.warnings.push(format!("{why}; its HEALTHCHECK is not run, and new VOLUME paths are not kept"));
    }
    Ok(all)
}

/// What an app's image declares, or why it cannot be read; `None` if no agent can be asked. `login` replaces its pull secret.
pub(super) async fn inspect(
    project: ProjectCall<'_>,
    app: &Value,
    login: Option<&SecretValue>,
) -> Result<Result<Option<ImageFacts>, String>, Fault> {
    let ProjectCall { call, group, role } = project;
    let spec = Spec::from(parse_app(app, group)?.0);
    let docker = spec.as_app().and_then(|app| app.docker());
    if cluster_version(call).await? < proffer_types::level::V0_5 {
        return Ok(Ok(None));
    }
    let image = docker.map_or("", |it| &it.image);
    let mut request =
        InspectImageRequest { image: image.into(), role: role.to_string(), ..Default::default() };
    if docker.is_some_and(|it| it.pull_config.is_some()) {
        call.access.require_for_tasks(&task_spec::needs(&spec)?)?;
        let secret = task_spec::sample(&spec)?.pop().and_then(|task| task.container.pull_secret);
        request.pull_secret = secret.map(|it| PullSecret { role: it.role.to_string(), name: it.name });
    }
    let (actual, mut staged) = (observe(call).await?.0, None);
    // Agents get only stored secrets.
    if let Some(value) = login.filter(|_| request.pull_secret.is_some()) {
        call.access.require_in_role(Permission::ProjectSecrets, role)?;
        let lock = call.services.locks.share(group).await;
        let name = secrets::stage(project, value).await?;
        request.pull_secret = Some(PullSecret { role: role.to_string(), name: name.clone() });
        staged = Some((name, lock));
    }
    let deadline = Instant::now()
        + TIMEOUT.saturating_sub(Duration::from_millis(crate::now_ms().saturating_sub(call.now)));
    let found = timeout_at(deadline, Box::pin(images::inspect(call, &actual, &spec, request))).await;
    if let Some((name, _lock)) = staged {
        secrets::discard(project, name).await;
    }
    let found = found.unwrap_or_else(|_| Err(format!("cannot read the image {image}: {}", images::SILENT)));
    Ok(found.map(|found| {
        found.map(|it| ImageFacts {
            volumes: it.volumes,
            health_check: serde_json::from_str(&it.health_check).unwrap_or_default(),
            rlimits: it.rlimits,
        })
    }))
}
