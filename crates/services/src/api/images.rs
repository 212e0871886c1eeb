//! Asks agents about images: what they declare, and whether their tags have moved.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use proffer_cluster::{AgentState, Fit, Requirement};
use proffer_deployments::Actual;
use proffer_marathon::{Service, Spec, Tag};
use proffer_types::features;
use proffer_wire::admin::v1::{InspectImageRequest, InspectImageResponse};
use tokio::time::{Instant, timeout, timeout_at};

use super::call::Call;
use super::change::{Draft, Outcome, Target, target};
use super::fault::Fault;
use crate::task_spec;

/// Agents can differ in their credentials, mirrors and cached images.
const AGENTS_MAX: usize = 3;
const AGENT_TIMEOUT: Duration = Duration::from_secs(9);
/// For all tags of a request: if their digests decide what is deployed, and if they only yield a warning.
const PULL_TIMEOUT: Duration = Duration::from_secs(20);
const WARNING_TIMEOUT: Duration = Duration::from_secs(3);
const TAGS_AT_ONCE: usize = 8;
pub(super) const SILENT: &str = "its registry does not respond";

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

/// An image, the role that pulls it, and the role and name of its pull secret.
type Source = (String, String, Option<(String, String)>);

fn sources(spec: &Spec) -> impl Iterator<Item = (Tag<'_>, Source)> {
    let tasks = spec.tags().next().and_then(|_| task_spec::sample(spec).ok()).unwrap_or_default();
    spec.tags().map(move |tag| {
        let secret = tasks
            .iter()
            .find(|it| it.container.image == tag.image)
            .and_then(|it| it.container.pull_secret.as_ref());
        (tag, (tag.image.into(), spec.role().into(), secret.map(|it| (it.role.to_string(), it.name.clone()))))
    })
}

/// What a request asks of the tags of its services, and what their registries have said.
#[derive(Clone)]
struct Tags {
    pulls: bool,
    /// Whether a changed definition keeps the images of its unchanged tags.
    keeps: bool,
    force: bool,
    /// Whether the request removes services, which new ones may succeed.
    removes: bool,
    /// The digest, or why it cannot be read. Absent if no agent could be asked.
    found: BTreeMap<Source, Result<String, String>>,
}

impl Call {
    /// As [`Call::deploy`], and decides which images the named services get. `edit` is first tried, to learn their tags.
    pub(super) async fn deploy_with_images(
        &self,
        edit: impl FnOnce(&mut Draft<'_>) -> Result<(), Fault> + Clone + Send + 'static,
    ) -> Result<Outcome, Fault> {
        let (pulls, keeps, force) =
            (self.flag("pull", false)?, self.flag("keepImages", false)?, self.flag("force", false)?);
        let mut tags =
            Tags { pulls, keeps, force, removes: self.parameter("remove").is_some(), found: BTreeMap::new() };
        let Target { tree, named, .. } = target(&self.view, self.now, &self.access, edit.clone())?;
        let (mut wanted, mut decides) = (BTreeMap::new(), pulls);
        for new in named.iter().filter_map(|id| tree.get(id)).filter(|it| it.spec.tags().next().is_some()) {
            let old = self.view.desired.tree().get(new.id());
            // An unchanged definition has not been checked against the caller's right to its secrets.
            if (old.is_some() || self.flag("strict", false)?)
                && task_spec::needs(&new.spec).is_ok_and(|it| self.access.require_for_tasks(&it).is_ok())
            {
                let restarts = old.is_some_and(|it| it.last_config_change_at != new.last_config_change_at);
                for (tag, source) in sources(&new.spec) {
                    decides |= restarts || tag.always_pulls;
                    wanted.insert(source, &new.spec);
                }
            }
        }
        let (deadline, mut checks) =
            (Instant::now() + if decides { PULL_TIMEOUT } else { WARNING_TIMEOUT }, Vec::new());
        for (source, spec) in wanted {
            let (image, role, secret) = source.clone();
            let pull_secret = match secret.map(|(role, name)| self.pull_secret(role, name)) {
                Some(None) => continue,
                other => other.flatten(),
            };
            let request =
                InspectImageRequest { image, role, pull_secret, digest_only: true, ..Default::default() };
            checks.push(Box::pin(async move {
                let found =
                    timeout_at(deadline, Box::pin(inspect(self, &self.view.actual, spec, request))).await;
                Some((source, found.unwrap_or_else(|_| Err(SILENT.into())).transpose()?.map(|it| it.digest)))
            }));
        }
        tags.found.extend(
            stream::iter(checks)
                .buffer_unordered(TAGS_AT_ONCE)
                .collect::<Vec<_>>()
                .await
                .into_iter()
                .flatten(),
        );
        Box::pin(self.deploy(force, move |draft| {
            edit(draft)?;
            if tags.found.is_empty() && !pulls && !keeps {
                return Ok(());
            }
            let next = draft.edit.clone().finish()?;
            named.iter().filter_map(|id| next.get(id)).try_for_each(|new| tags.decide(draft, new))
        }))
        .await
    }
}

impl Tags {
    fn decide(&self, draft: &mut Draft<'_>, new: &Service) -> Result<(), Fault> {
        let (id, old) = (new.id(), draft.tree.get(new.id()));
        let restarts = old.is_none_or(|it| it.last_config_change_at != new.last_config_change_at);
        let stops_first = old.map_or(self.removes, |it| it.spec.instances() > 0 && it.spec.has_own_data());
        for (tag, source) in sources(&new.spec) {
            let (image, same) = (
                tag.image,
                old.filter(|old| {
                    old.spec.tags().any(|it| (it.container, it.image) == (tag.container, tag.image))
                }),
            );
            let mut digest = same.and_then(|it| it.digest(tag.container));
            let follows = self.pulls || tag.always_pulls || (restarts && !self.keeps);
            let refuse =
                |why: &str| Err(Fault::new(409, format!("the tag of {id} cannot be checked: {why}")));
            let note = match self.found.get(&source) {
                None if self.pulls && !restarts => {
                    return refuse("no agent of release 0.5 or later can be asked");
                }
                None if follows => continue,
                Some(Err(why)) if self.pulls && same.is_some() => return refuse(why),
                Some(Err(why)) if same.is_none() && stops_first && !self.force => {
                    return refuse(&format!(
                        "{why}. What runs now would stop first: correct the image, or use --force"
                    ));
                }
                // An agent's cached tag can be much older than what runs.
                Some(Err(why)) if digest.is_some() => {
                    Some(format!("it keeps the image that it runs, because {why}"))
                }
                Some(Err(why)) => Some(why.clone()),
                Some(Ok(now)) if digest.map_or(!self.pulls || restarts, |it| it == now) => None,
                Some(Ok(now)) if follows => {
                    digest = Some(now);
                    if !restarts {
                        draft.edit.restart(id);
                    }
                    Some(format!("the tag {image} has moved: new instances run the digest {now:.19}"))
                }
                Some(Ok(now)) => Some(format!(
                    "the tag {image} has moved to the digest {now:.19}, which is not deployed: add --pull, or run `proffer service restart {id}`"
                )),
                None => None,
            };
            digest.into_iter().for_each(|it| draft.edit.set_digest(id, tag.container.into(), it.clone()));
            draft.warnings.extend(note.map(|note| format!("{id}: {note}")));
        }
        Ok(())
    }
}
