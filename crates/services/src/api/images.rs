//! Asks agents about images: what they declare, and whether their tags have moved.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use proffer_cluster::{AgentState, Fit, Requirement};
use proffer_deployments::Actual;
use proffer_marathon::{PathId, Spec};
use proffer_types::features;
use proffer_wire::admin::v1::{InspectImageRequest, InspectImageResponse};
use proffer_wire::common::v1::PullSecret;
use tokio::time::{Instant, timeout, timeout_at};

use super::call::Call;
use super::change::Draft;
use super::fault::Fault;
use crate::task_spec;

/// Agents can differ in their credentials, mirrors and cached images.
const AGENTS_MAX: usize = 3;
const AGENT_TIMEOUT: Duration = Duration::from_secs(9);
/// For all tags of a request: if their digests decide what is deployed, and if they only yield a warning.
const PULL_TIMEOUT: Duration = Duration::from_secs(20);
const WARNING_TIMEOUT: Duration = Duration::from_secs(3);
const TAGS_AT_ONCE: usize = 8;
const SILENT: &str = "its registry does not respond";

/// Prefers the agents that run the service. `None` if no agent can be asked.
pub(super) async fn inspect(
    call: &Call,
    actual: &Actual,
    spec: &Spec,
    request: InspectImageRequest,
) -> Result<Option<InspectImageResponse>, String> {
    let (needs, required) = ([Requirement::feature(features::RUN_OPTIONS)], task_spec::features(spec));
    let (can_inspect, fit) = (Fit::new([0; 4], 0, &[], &needs), Fit::of(spec, &required));
    let mut agents = Vec::from_iter(
        actual.agents().filter(|it| it.state() != AgentState::Away && can_inspect.violations(it).is_empty()),
    );
    // Credentials go only where a task could take them.
    agents.retain(|it| request.pull_secret.is_none() || fit.violations(it).is_empty());
    let running = std::collections::BTreeSet::from_iter(actual.instances(spec.id()).map(|it| it.agent));
    agents.sort_by_cached_key(|agent| (!running.contains(&agent.id), fit.lacks(agent, &agent.total).len()));
    let (admin, mut first_error) = (call.services.jobs.admin.clone().with_deadline(AGENT_TIMEOUT), None);
    for agent in agents.into_iter().take(AGENTS_MAX) {
        let why = match timeout(
            AGENT_TIMEOUT,
            admin.inspect_image(InspectImageRequest { agent_id: agent.id.0, ..request.clone() }),
        )
        .await
        {
            Ok(Ok(found)) => return Ok(Some(found)),
            Ok(Err(error)) => error.refused().map_or_else(|| error.to_string(), |it| it.message.clone()),
            Err(_) => SILENT.into(),
        };
        first_error
            .get_or_insert_with(|| format!("{} cannot read the image {}: {why}", agent.host, request.image));
    }
    first_error.map_or(Ok(None), Err)
}

/// A tag that a deployed service keeps, and that may no longer mean the image that it runs.
pub(super) struct Moved {
    id: PathId,
    image: String,
    container: String,
    always_pulls: bool,
    /// The registry's digest, or why that is not known.
    now: Result<String, String>,
}

/// Resolves each distinct tag once.
pub(super) async fn find_moved(call: &Call, specs: &[Spec], pulls: bool) -> Vec<Moved> {
    let mut users = BTreeMap::<_, Vec<_>>::new();
    for new in specs.iter().filter(|it| it.tags().next().is_some()) {
        // The deployed definition's credentials are used.
        let is_allowed =
            |spec| task_spec::needs(spec).is_ok_and(|it| call.access.require_for_tasks(&it).is_ok());
        let Some(old) = call
            .view
            .desired
            .tree()
            .get(new.id())
            .filter(|it| call.access.changes(it.spec.role()) && is_allowed(&it.spec))
        else {
            continue;
        };
        let tasks = task_spec::sample(&old.spec).unwrap_or_default();
        for tag in new.tags().filter(|it| pulls || old.digest(it.container).is_some()) {
            if let Some(task) = tasks.iter().find(|it| it.container.image == tag.image) {
                let secret =
                    task.container.pull_secret.as_ref().map(|it| (it.role.to_string(), it.name.clone()));
                users
                    .entry((tag.image.to_owned(), old.spec.role().to_owned(), secret))
                    .or_default()
                    .push((old, tag));
            }
        }
    }
    let decides = pulls || users.values().flatten().any(|(_, tag)| tag.always_pulls);
    let (deadline, mut checks) =
        (Instant::now() + if decides { PULL_TIMEOUT } else { WARNING_TIMEOUT }, Vec::new());
    for ((image, role, secret), users) in users {
        checks.push(Box::pin(async move {
            let pull_secret = secret.map(|(role, name)| PullSecret { role, name });
            let request =
                InspectImageRequest { image, role, pull_secret, digest_only: true, ..Default::default() };
            let found = timeout_at(deadline, inspect(call, &call.view.actual, &users[0].0.spec, request))
                .await
                .unwrap_or_else(|_| Err(SILENT.into()));
            let now = found.and_then(|it| {
                it.map(|it| it.digest).ok_or_else(|| "no agent of release 0.5 or later can be asked".into())
            });
            let moved = users
                .into_iter()
                .filter(|(old, tag)| now.is_err() || old.digest(tag.container) != now.as_ref().ok());
            Vec::from_iter(moved.map(|(old, tag)| Moved {
                id: old.id().clone(),
                image: tag.image.into(),
                container: tag.container.into(),
                always_pulls: tag.always_pulls,
                now: now.clone(),
            }))
        }));
    }
    stream::iter(checks).buffered(TAGS_AT_ONCE).concat().await
}

/// Restarts the services that follow their tags, and warns of the others.
pub(super) fn follow(draft: &mut Draft<'_>, moved: Vec<Moved>, pulls: bool) -> Result<(), Fault> {
    if moved.is_empty() {
        return Ok(());
    }
    let next = draft.edit.clone().finish()?;
    for Moved { id, image, container, always_pulls, now } in moved {
        let [old, new] = [draft.tree, &next].map(|tree| tree.get(&id).map(|it| it.last_config_change_at));
        let note = match now {
            Ok(digest) if old != new || pulls || always_pulls => {
                if old == new {
                    draft.edit.restart(&id);
                }
                draft.edit.set_digest(&id, container, digest.clone());
                format!("the tag {image} has moved: new instances run the digest {digest:.19}")
            }
            Ok(digest) => format!(
                "the tag {image} has moved to the digest {digest:.19}, which is not deployed: add --pull, or run `proffer service restart {id}`"
            ),
            Err(_) if old != new => continue,
            Err(why) if pulls => {
                return Err(Fault::new(
                    409,
                    format!("nothing was changed, because the tag of {id} cannot be checked: {why}"),
                ));
            }
            Err(why) => format!("it keeps its image; cannot check whether the tag has moved: {why}"),
        };
        draft.warnings.push(format!("{id}: {note}"));
    }
    Ok(())
}
