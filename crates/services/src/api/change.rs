//! The path of every write: edit the tree, check the caller's permissions, start a deployment, and commit.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_client::api::Response;
use proffer_client::networks::{NamedNetwork, admits};
use proffer_deployments::{Deployment, Desired, Refusal, Request, can_ever_fit};
use proffer_marathon::preview::{Field, difference};
use proffer_marathon::status::Changed;
use proffer_marathon::{Edit, Options, PathId, Service, Spec, Tree, Warning};
use proffer_projects::Write;
use serde_json::json;

use super::access::Access;
use super::call::{Call, Kind};
use super::fault::{Fault, reply};
use super::{dry_run, events, names, successors, volumes};
use crate::View;

/// Proxies and clients limit the size of headers.
const WARNING_HEADERS_MAX: usize = 16;

/// A change while it is being made.
pub(super) struct Draft<'a> {
    /// The state before the change.
    pub tree: &'a Tree,
    pub edit: Edit,
    pub access: &'a Access,
    pub options: &'a Options,
    named: Vec<PathId>,
    pub warnings: Vec<String>,
}

impl<'a> Draft<'a> {
    fn new(view: &'a View, now: u64, access: &'a Access) -> Self {
        let mut draft = Self {
            tree: view.desired.tree(),
            edit: view.desired.edit(now),
            access,
            options: view.desired.options(),
            named: Vec::new(),
            warnings: Vec::new(),
        };
        view.desired.earlier_configurations().for_each(|earlier| draft.edit.reserve_ports(&earlier.spec));
        draft
    }

    /// A service that exists and that the caller may change.
    pub(super) fn existing(&mut self, kind: Kind, id: &PathId) -> Result<&'a Arc<Service>, Fault> {
        let service = self.access.find(self.tree, kind, id)?;
        self.access.require(service.spec.role())?;
        self.named.push(id.clone());
        Ok(service)
    }

    /// The service with this id, or the visible services in the group with this id. The caller may change all of them.
    pub(super) fn members(&mut self, id: &PathId) -> Result<Vec<PathId>, Fault> {
        let inside = self.tree.services_in(id).filter(|it| !id.is_root() && self.access.sees(it.spec.role()));
        let mut ids = Vec::from_iter(inside.map(|service| service.id().clone()));
        if ids.is_empty() {
            ids.push(id.clone());
        }
        ids.iter().try_for_each(|id| self.existing(Kind::Any, id).map(drop))?;
        Ok(ids)
    }

    /// Checks that the caller may write this id, before any other error could reveal what it holds.
    pub(super) fn claim(&mut self, id: &PathId) -> Result<Option<&'a Arc<Service>>, Fault> {
        self.access.require_in(self.tree, self.options, &id.parent())?;
        let found = self.tree.get(id);
        found.map_or(Ok(()), |service| self.access.require(service.spec.role()))?;
        self.named.push(id.clone());
        Ok(found)
    }

    /// Creates a service, or replaces one of the same kind.
    pub(super) fn put(&mut self, spec: Spec) -> Result<(), Fault> {
        if self.claim(spec.id())?.is_some_and(|old| old.spec.as_app().is_some() != spec.as_app().is_some()) {
            let message = format!("'{}' exists, and an app and a pod cannot share an id", spec.id());
            return Err(Fault::rule("/id", message));
        }
        self.edit.put(spec);
        Ok(())
    }

    pub(super) fn create(&mut self, spec: Spec) -> Result<(), Fault> {
        if let Some(old) = self.claim(spec.id())? {
            let kind = if old.spec.as_app().is_some() { "An app" } else { "A pod" };
            return Err(Fault::new(409, format!("{kind} with id [{}] already exists.", spec.id())));
        }
        self.edit.put(spec);
        Ok(())
    }

    pub(super) fn warn(&mut self, warnings: impl IntoIterator<Item = Warning>) {
        self.warnings.extend(warnings.into_iter().map(|warning| warning.to_string()));
    }
}

/// A committed change, or the result of a dry run.
pub(super) struct Outcome {
    pub deployment: Arc<Deployment>,
    pub old: Tree,
    pub new: Tree,
    /// The services that the request names or changes.
    pub named: BTreeSet<PathId>,
    /// Those of them that the scaling of their group has left out.
    pub skipped: Vec<PathId>,
    pub kept_volumes: Vec<String>,
    pub warnings: Vec<String>,
    /// The running deployments that it ends.
    pub replaces: Vec<String>,
    /// Whether a dry run had to assume `force`.
    pub needs_force: bool,
    /// What else the removal of a group takes with it.
    pub parts: Option<super::projects::removal::Parts>,
}

impl Outcome {
    /// Adds the deployment's id and the warnings to a response.
    pub(super) fn headers(&self, response: Response) -> Response {
        let more = self.warnings.len().saturating_sub(WARNING_HEADERS_MAX);
        let more = (more > 0).then(|| format!("{more} more warnings; `proffer service add` prints all"));
        let warnings = self.warnings.iter().take(WARNING_HEADERS_MAX).chain(&more);
        warnings.fold(
            response.with_header("marathon-deployment-id", &self.deployment.id),
            |response, text| {
                let ascii = text.chars().take(500).map(|c| if (' '..='~').contains(&c) { c } else { '?' });
                response.with_header("proffer-warning", &String::from_iter(ascii))
            },
        )
    }

    /// Marathon's response to a write.
    pub(super) fn response(&self, status: u16) -> Response {
        self.headers(reply(
            status,
            &json!({"version": self.deployment.version, "deploymentId": self.deployment.id}),
        ))
    }

    pub(super) fn record(&self) -> Changed {
        let created = self.named.iter().filter(|id| self.old.get(id).is_none());
        let fields = self.deployment.changes.keys().filter_map(|id| {
            let all = difference(&self.old.get(id)?.spec.to_json(), &self.new.get(id)?.spec.to_json());
            (!all.is_empty()).then(|| (id.to_string(), all.into_iter().map(Field::concealed).collect()))
        });
        Changed {
            fields: fields.collect(),
            deployment: (!self.deployment.changes.is_empty()).then(|| self.deployment.id.clone()),
            version: self.deployment.version.to_string(),
            services: self.named.iter().map(PathId::to_string).collect(),
            created: created.map(PathId::to_string).collect(),
            skipped: self.skipped.iter().map(PathId::to_string).collect(),
            kept_volumes: self.kept_volumes.clone(),
            warnings: self.warnings.clone(),
        }
    }
}

/// A tree that the caller may deploy.
pub(super) struct Target {
    pub tree: Tree,
    pub named: Vec<PathId>,
    warnings: Vec<String>,
    /// Why it would disable a route or a service that is serving.
    pub outage: Option<String>,
}

/// Applies `edit` to a copy of the tree, and checks the result.
pub(super) fn target(
    view: &View,
    now: u64,
    access: &Access,
    edit: impl FnOnce(&mut Draft<'_>) -> Result<(), Fault>,
) -> Result<Target, Fault> {
    let (old, options) = (view.desired.tree(), view.desired.options());
    let mut draft = Draft::new(view, now, access);
    edit(&mut draft)?;
    let Draft { edit, named, mut warnings, .. } = draft;
    let tree = edit.finish()?;
    access.check_change(old, &tree, options)?;
    names::check(old, &tree)?;
    if !view.secured && named.iter().filter_map(|id| tree.get(id)).any(|it| !it.spec.secrets().is_empty()) {
        warnings.push(
            "the cluster is not secured: its secrets work only in `proffer dev`, which does not encrypt them"
                .to_owned(),
        );
    }
    for service in tree.changed_since(old).iter().filter_map(|id| tree.get(id)) {
        warnings.extend(unfit(view, &service.spec));
        warnings.extend(volumes::risk(&service.spec));
        // What the caller may not see counts as missing, so that the warning reveals nothing.
        let is_missing = |id: &&PathId| {
            !tree.get(id).into_iter().chain(tree.services_in(id)).any(|it| access.sees(it.spec.role()))
        };
        warnings.extend(service.spec.dependencies().iter().filter(is_missing).map(|id| {
            format!("{}: its dependency {id} was not found; one that does not exist is ignored", service.id())
        }));
    }
    warnings.extend(dependents(old, &tree, access));
    warnings.extend(volumes::other_writers(old, &tree, access));
    let (of_routes, outage) = view.edge.preview(&tree, &view.desired, &view.actual);
    warnings.extend(of_routes);
    // Marathon's clients expect such a change to be accepted.
    warnings.extend(stranded(view, &tree, false));
    let outage = outage.or_else(|| Some(stranded(view, &tree, true)? + ", or use --force"));
    Ok(Target { tree, named, warnings, outage })
}

/// Names the visible services that depend on one that the change removes.
fn dependents(old: &Tree, new: &Tree, access: &Access) -> Vec<String> {
    let exists = |tree: &Tree, id: &PathId| tree.get(id).is_some() || tree.group(id).is_some();
    let all = new.services().values().flat_map(|it| it.spec.dependencies().iter().map(move |id| (it, id)));
    let left = all.filter(|(it, id)| !exists(new, id) && exists(old, id) && access.sees(it.spec.role()));
    left.map(|(it, id)| format!("{id} is removed, but {} depends on it", it.id())).collect()
}

/// Why a service would stop on an agent that cannot start its successor.
fn stranded(view: &View, tree: &Tree, in_project: bool) -> Option<String> {
    tree.changed_since(view.desired.tree()).iter().find_map(|id| {
        let old = view.desired.tree().get(id)?;
        let new = tree.get(id).filter(|it| it.spec.settings().project.is_some() == in_project)?;
        let restarts = old.last_config_change_at != new.last_config_change_at && new.spec.instances() > 0;
        let stays = restarts && old.spec.has_own_data() && new.spec.has_own_data();
        let mut agents = view.actual.running(old).filter_map(|it| view.actual.agent(it.agent));
        let host = &agents.find(|it| stays && (it.draining || it.closed))?.host;
        Some(format!(
            "{id} would stop and not start again, because its data is on {host}, which takes no tasks: \
             end its maintenance, or run `proffer volume move`"
        ))
    })
}

/// Whether the deployment of a service is unlikely to succeed, so that a correction need not wait for it.
fn is_failing(view: &View, id: &PathId, now: u64) -> bool {
    const UNREADY_MS: u64 = 10_000;
    let Some(service) = view.desired.tree().get(id) else { return false };
    let mut unready =
        view.actual.running(service).filter(|it| !it.serves(&service.spec)).flat_map(|it| &it.tasks);
    view.desired.is_failing(id)
        || unfit(view, &service.spec).is_some()
        || (view.desired.is_incomplete(id)
            && unready.any(|it| it.started_ms.is_some_and(|ms| ms + UNREADY_MS <= now)))
}

/// Why an instance would not fit even on an empty cluster.
pub(super) fn unfit(view: &View, spec: &Spec) -> Option<String> {
    (spec.instances() > 0).then(|| can_ever_fit(spec, &view.actual).err()).flatten()
}

/// Checks that tasks of `role` can join a network. The advice is to create it for `owner`.
pub(super) fn require_network(
    networks: &[NamedNetwork],
    name: &str,
    role: &str,
    owner: &str,
) -> Result<(), String> {
    let parsed = proffer_types::Role::new(role).unwrap_or_default();
    match networks.iter().any(|network| network.name == name && admits(network, &parsed)) {
        true => Ok(()),
        false => Err(format!(
            "role {role} has no network `{name}`: create it with `proffer network create {name} --role {owner}`"
        )),
    }
}

impl Call {
    /// Edits the tree and deploys the result.
    pub(super) async fn deploy(
        &self,
        force: bool,
        edit: impl FnOnce(&mut Draft<'_>) -> Result<(), Fault> + Clone + Send + 'static,
    ) -> Result<Outcome, Fault> {
        let (access, may_move) = (self.access.clone(), self.flag("force", false)?);
        let (is_dry_run, pulls) =
            (self.is_dry_run() && !self.flag("strict", false)?, self.flag("pull", false)?);
        // The commit cannot wait for the masters or for agents, so the references are checked on a trial.
        let mut trial = Draft::new(&self.view, self.now, &self.access);
        edit.clone()(&mut trial)?;
        let of_references = Box::pin(successors::check(self, &trial.edit.finish()?)).await?;
        let missing = self.missing_certificates().await;
        self.commit(force, move |view, now, force| {
            let Target { tree, named, mut warnings, outage } = target(view, now, &access, edit)?;
            let no_certificate = super::certificates::newly_missing(view.desired.tree(), &tree, &missing);
            if may_move || is_dry_run {
                warnings.extend(no_certificate);
            } else if let Some(why) = outage.or(no_certificate) {
                return Err(Fault::rule("/labels", why));
            }
            warnings.extend(of_references);
            let request = Request { now, author: access.author(), force, may_move, pulls, named };
            let (desired, deployment) = view.desired.submit(tree, &request)?;
            Ok((desired, deployment, request.named, warnings))
        })
        .await
    }

    /// The cluster's named networks; `None` if the masters do not respond in time.
    pub(super) async fn networks(&self) -> Option<Vec<NamedNetwork>> {
        self.services
            .jobs
            .admin
            .clone()
            .with_deadline(std::time::Duration::from_secs(5))
            .networks()
            .await
            .ok()
    }

    /// Starts a deployment whose target the planner derives.
    pub(super) async fn derive(
        &self,
        force: bool,
        derive: impl Fn(&Desired, &Request) -> Result<(Desired, Arc<Deployment>), Fault> + Send + 'static,
    ) -> Result<Outcome, Fault> {
        let (access, may_move) = (self.access.clone(), self.flag("force", false)?);
        let trial = Request { now: self.now, force: true, may_move, ..Request::default() };
        let warnings =
            Box::pin(successors::check(self, derive(&self.view.desired, &trial)?.0.tree())).await?;
        self.commit(force, move |view, now, force| {
            let request = Request { now, author: access.author(), force, may_move, ..Request::default() };
            let (desired, deployment) = derive(&view.desired, &request)?;
            access.check_change(view.desired.tree(), desired.tree(), desired.options())?;
            Ok((desired, deployment, Vec::new(), warnings))
        })
        .await
    }

    async fn commit(
        &self,
        force: bool,
        submit: impl FnOnce(&View, u64, bool) -> Result<Submitted, Fault> + Send + 'static,
    ) -> Result<Outcome, Fault> {
        let repeated = proffer_marathon::repeated_keys(&self.incoming.request.body);
        let packages = self.services.packages.clone();
        let (is_dry_run, expected) = (self.is_dry_run(), self.parameter("expect").map(str::to_owned));
        // Marathon's clients expect a conflict.
        let corrects = self.segments().starts_with(&["proffer"]);
        let (guard, access) = (self.guard.clone(), self.access.clone());
        // Admission has checked the locks, and a later write would have ended the revision. So any lock is an older one's.
        let force = force || guard.is_some();
        let compute = move |view: &View, now: u64| {
            guard.iter().try_for_each(|it| it.check(view))?;
            // A dry run reports a lock together with the changes, instead of failing.
            let (desired, deployment, named, mut warnings) =
                submit(view, now, force || is_dry_run || corrects)?;
            warnings.extend(repeated.iter().map(ToString::to_string));
            for (id, change) in
                deployment.changes.iter().filter(|(id, _)| view.desired.tree().get(id).is_none())
            {
                super::installations::check_service(&packages.snapshot(), id, &change.role)?;
            }
            let named = named.into_iter().chain(deployment.changes.keys().cloned()).collect();
            let (old, new) = (view.desired.tree().clone(), desired.tree().clone());
            let kept_volumes = volumes::kept(view, &desired, deployment.changes.keys());
            let ended = view.desired.deployments().filter(|it| desired.deployment(&it.id).is_none());
            let replaces = Vec::from_iter(ended.map(|it| it.id.clone()));
            let locked =
                || deployment.changes.keys().filter_map(|id| Some((id, &view.desired.deployment_of(id)?.id)));

            let failing = locked().filter(|(id, _)| !force && corrects && is_failing(view, id, now));
            let failing = BTreeSet::from_iter(failing.map(|(_, it)| it));
            let deployments = Vec::from_iter(
                replaces
                    .iter()
                    .filter(|it| !force && !failing.contains(it) && deployment.reverts.as_ref() != Some(it))
                    .cloned(),
            );
            let needs_force = !deployments.is_empty();
            if needs_force && !is_dry_run {
                return Err(Refusal::Locked {
                    deployments,
                    services: locked().map(|(id, _)| id.clone()).collect(),
                }
                .into());
            }
            warnings.extend(
                failing.iter().map(|id| format!("deployment {id} is failing, so this change replaces it")),
            );
            let mut outcome = Outcome {
                deployment,
                old,
                new,
                named,
                skipped: Vec::new(),
                kept_volumes,
                warnings,
                replaces,
                needs_force,
                parts: None,
            };
            expected.map_or(Ok(()), |expected| dry_run::check(&expected, &outcome))?;
            let Outcome { new: after, deployment, named, .. } = &outcome;
            let write = Write { before: &view.desired, after, deployment, named };
            let mut projects = view.projects.clone();
            match guard {
                Some(guard) => projects.record_step(&guard.step, &write, outcome.record()),
                None => outcome.warnings.extend(projects.overrule(&write, |it| access.changes_project(it))),
            }
            Ok::<_, Fault>(((desired, projects), outcome))
        };
        if is_dry_run {
            return Ok(compute(&self.view, self.now)?.1);
        }
        let outcome = self.services.change_all(compute).await??;
        events::announce(self, &outcome);
        Ok(outcome)
    }

    /// Changes the desired state without a deployment.
    pub(super) async fn adjust(
        &self,
        adjust: impl FnOnce(&View, u64) -> Result<Desired, Fault> + Send + 'static,
    ) -> Result<(), Fault> {
        self.services.change(move |view, now| adjust(view, now).map(|desired| (desired, ()))).await?
    }

    /// Deploys a stored version of a service again.
    pub(super) async fn restore(&self, force: bool, earlier: Arc<Service>) -> Result<Outcome, Fault> {
        self.deploy(force, move |draft| {
            draft.existing(Kind::Any, earlier.id())?;
            draft.edit.restore(&earlier);
            let unknown = earlier.spec.tags().filter(|it| earlier.digest(it.container).is_none());
            draft.warnings.extend(unknown.map(|it| {
                format!(
                    "that version has no stored digest, so it gets the image that the tag {} means now",
                    it.image
                )
            }));
            Ok(())
        })
        .await
    }

    pub(super) async fn restart(&self, kind: Kind, id: PathId) -> Result<Outcome, Fault> {
        self.deploy_with_images(move |draft| {
            draft.existing(kind, &id)?;
            draft.edit.restart(&id);
            Ok(())
        })
        .await
    }

    /// Removing a service is always possible, so `force` is the default.
    pub(super) async fn remove(&self, kind: Kind, id: PathId) -> Result<Outcome, Fault> {
        self.deploy(self.flag("force", true)?, move |draft| {
            draft.existing(kind, &id)?;
            draft.edit.remove(&id);
            Ok(())
        })
        .await
    }
}

/// The new state, its deployment, the services that the request named, and warnings.
type Submitted = (Desired, Arc<Deployment>, Vec<PathId>, Vec<String>);

#[cfg(test)]
mod tests {
    use proffer_types::Caller;
    use proffer_types::record::Rights;

    use super::*;

    /// Deploys an app for each team, service port and list of host names. Returns the last change.
    fn deploy(apps: &[(&str, u16, &str)]) -> Target {
        let (projects, edge, framework, secured, active_since_ms, cell, checks) = Default::default();
        let (desired, actual) = (Desired::new(Options::default()), proffer_deployments::Actual::new(1));
        let mut view =
            View { desired, actual, projects, edge, framework, secured, active_since_ms, cell, checks };
        let (access, mut last) = (Access::new(Caller::default(), Rights::Open), None);
        for (now, (team, port, hosts)) in (1..).zip(apps) {
            let app = json!({
                "id": format!("/{team}/web"), "role": team, "cmd": "x", "instances": 0, "ports": [port],
                "labels": {"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": hosts},
            });
            let app = proffer_marathon::parse_app(&app, &PathId::root()).unwrap().0;
            let target = last.insert(target(&view, now, &access, |draft| draft.put(app.into())).unwrap());
            let request = Request { now, force: true, ..Request::default() };
            view.desired = view.desired.submit(target.tree.clone(), &request).unwrap().0;
        }
        last.unwrap()
    }

    #[test]
    fn a_change_warns_of_a_host_name_in_use() {
        let last = deploy(&[("eng", 0, "a.com"), ("ads", 0, "b.com"), ("eng", 0, "a.com,b.com")]);
        let expected =
            "/eng/web: /labels/HAPROXY_0_VHOST: another service already uses b.com; port 0 is not routed";
        assert_eq!(last.warnings, [expected]);
    }

    #[test]
    fn a_new_writer_is_warned_of_one_in_another_project() {
        let tree = |ids: &[&str]| {
            let service = |id| {
                let volumes = json!([{"containerPath": "/data", "hostPath": "/srv/db", "mode": "RW"}]);
                let app = json!({"id": id, "cmd": "x", "labels": {"PROFFER_PINNED": "true"}, "container": {"volumes": volumes}});
                let app = proffer_marathon::parse_app(&app, &PathId::root()).unwrap().0;
                Arc::new(Service::new(app.into(), Default::default()))
            };
            Tree::from_parts(ids.iter().map(service), [])
        };
        let access = Access::new(Caller::default(), Rights::Open);
        let warnings =
            volumes::other_writers(&tree(&["/a/db"]), &tree(&["/a/db", "/a/web", "/b/db"]), &access);
        assert!(
            matches!(&warnings[..], [only] if only.starts_with("/b/db: /a/db also writes")),
            "{warnings:?}"
        );
    }

    #[test]
    fn the_service_port_of_an_earlier_configuration_is_not_assigned() {
        let last = deploy(&[("ads", 10_000, "b.com"), ("ads", 15_000, "b.com"), ("eng", 0, "a.com")]);
        assert_eq!(last.tree.services()["/eng/web"].spec.ports()[0].service_port, 10_001);
    }
}
