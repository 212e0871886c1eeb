//! `/proffer/v1/apply`: admits the manifest of a set. It is accepted together with its projects, or nothing is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use proffer_deployments::{Desired, Request};
use proffer_marathon::preview::Action;
use proffer_marathon::project::{ApplyPlan, ApplyRequest, Prune, RolloutRequest, Step};
use proffer_marathon::{Document, PathId, parse_document};
use proffer_projects::{Members, Observed, Revision, Set, Submission, obstacles, parents_first};
use serde_json::{Value, json};

use super::admission::{self, Admission, Created};
use super::{ProjectCall, body, role_of, rollouts, secrets, steps};
use crate::View;
use crate::api::call::Call;
use crate::api::fault::{Fault, Reply, ok};
use crate::api::{change, dry_run, jobs, services};

pub(in crate::api) async fn route(call: &Call) -> Reply {
    if !call.is_dry_run() {
        call.only("POST")?;
    }
    call.access.require_any_role()?;
    let request: ApplyRequest = body(call)?;
    if request.set.is_none() && (request.prune || request.adopt) {
        return Err(Fault::rule("/set", "pruning and adopting need the name of a set"));
    }
    let mut groups = BTreeMap::new();
    for group in request.projects.iter().map(|it| &it.group) {
        if groups.insert(group.clone(), role_of(group)?).is_some() {
            return Err(Fault::rule("/projects", format!("the project {group} is defined twice")));
        }
    }
    let projects = groups.iter().map(|(group, role)| Ok((group, ProjectCall::new(call, group, role)?)));
    let projects = projects.collect::<Result<BTreeMap<_, _>, Fault>>()?;
    // In the order of their groups, so that two requests cannot wait for each other.
    let mut locks = Vec::new();
    for project in projects.values() {
        locks.push(admission::lock(*project).await);
    }
    let with_copies =
        request.projects.iter().filter(|it| admission::may_leave_copies(projects[&it.group], &it.manifest));
    let with_copies = Vec::from_iter(with_copies.map(|it| projects[&it.group]));
    let result = Box::pin(admit(call, request, &projects)).await;
    join_all(with_copies.into_iter().map(secrets::sweep)).await;
    ok(&result?)
}

/// A stage of the set and, if that is a project, a stage of that project.
type Position = (usize, usize);

/// A set that is being admitted.
struct Candidate<'a> {
    call: &'a Call,
    set: Set,
    /// Each with the id above which an equal revision is joined.
    projects: Vec<(Admission<'a>, u64)>,
    document: Document,
    /// The departed services whose ports or names a stage takes, each with that position.
    replaced: BTreeMap<PathId, Position>,
    plan: ApplyPlan,
}

async fn admit<'a>(
    call: &'a Call,
    mut request: ApplyRequest,
    projects: &BTreeMap<&PathId, ProjectCall<'a>>,
) -> Result<ApplyPlan, Fault> {
    let members =
        steps::observe(&call.services, &call.view, |it| Members::of(it, |role| call.access.sees(role)));
    let (mut kept, mut plan) = (ids(&request)?, ApplyPlan::default());
    label(&mut request, &members, &kept, &mut plan.warnings)?;
    let inactive = request.projects.iter().flat_map(|it| &it.manifest.inactive);
    kept.extend(inactive.flat_map(|id| [id.to_string(), proffer_compose::job_id(id)]));

    let ApplyRequest { set: name, prune, wait, services, jobs, projects: manifests, .. } = request;
    let document = read(&services)?;
    let set = Set { name, waits: wait || prune, prunes: prune, services, ..Set::default() };
    let departed =
        BTreeMap::from_iter(members.departed(&set, &kept).map(|(id, role)| (id.clone(), role.to_owned())));
    let mut candidate =
        Candidate { call, set, projects: Vec::new(), document, replaced: BTreeMap::new(), plan };
    for mut it in manifests {
        it.manifest.prune = if prune { Prune::WhenHealthy } else { Prune::Never };
        let mut admission = Admission::new(projects[&it.group], it.manifest, None)?;
        admission.find_orphans(|id| departed.contains_key(id), "run `proffer apply --set NAME --prune`")?;
        candidate.set.projects.push((it.group, 0));
        candidate.projects.push((admission, it.since.unwrap_or(u64::MAX)));
    }
    Box::pin(candidate.check_jobs(jobs)).await?;
    candidate.find_roles(&departed)?;
    let pruned = members.pruned(&candidate.set, &kept, &mut candidate.plan.warnings);
    candidate.plan.pruned = pruned.map_err(|why| Fault::new(409, why))?;
    candidate.plan.pruned.iter().try_for_each(|id| call.access.require(&departed[id]))?;
    candidate.find_replaced();
    Box::pin(candidate.check_services()).await?;
    if !call.is_dry_run() {
        Box::pin(candidate.submit()).await?;
    }
    let projects = candidate.projects.into_iter().map(|(it, _)| it.plan).collect();
    Ok(ApplyPlan { projects, ..candidate.plan })
}

/// The client has printed the warnings, with the names of their files.
fn read(services: &[Value]) -> Result<Document, Fault> {
    Ok(if services.is_empty() { Document::default() } else { parse_document(&json!(services))?.0 })
}

/// Those of all its services and jobs.
fn ids(request: &ApplyRequest) -> Result<BTreeSet<String>, Fault> {
    let mut all = Vec::from_iter(read(&request.services)?.services.iter().map(|it| it.id().to_string()));
    all.extend(request.jobs.iter().map(|job| job["id"].as_str().unwrap_or_default().to_owned()));
    for project in &request.projects {
        let rollout = RolloutRequest { steps: project.manifest.steps.clone(), ..RolloutRequest::default() };
        let manifest = proffer_projects::Manifest::parse(&project.group, &rollout)?;
        all.extend(manifest.apps().map(|(_, it)| it.id().to_string()));
        all.extend(manifest.migrations().map(|it| it.definition.job.id.clone()));
    }
    let mut unique = BTreeSet::new();
    match all.into_iter().find(|id| !unique.insert(id.clone())) {
        Some(id) => Err(Fault::rule("/id", format!("{id} is defined twice"))),
        None => Ok(unique),
    }
}

/// Gives each definition the label of its set.
fn label(
    request: &mut ApplyRequest,
    members: &Members,
    ids: &BTreeSet<String>,
    warnings: &mut Vec<String>,
) -> Result<(), Fault> {
    let sets = members.assign(ids, (&request.set, request.adopt), warnings);
    let sets = sets.map_err(|why| Fault::conflict(why, "--adopt moves it to this set"))?;
    request.services.iter_mut().for_each(|it| sets.label_services(it, &PathId::root()));
    request.jobs.iter_mut().for_each(|it| sets.label_job(it));
    for project in &mut request.projects {
        for step in &mut project.manifest.steps {
            match step {
                Step::Deploy(apps) => apps.iter_mut().for_each(|it| sets.label_services(it, &project.group)),
                Step::Run(job) => sets.label_job(job),
            }
        }
    }
    Ok(())
}

impl Candidate<'_> {
    /// A dry run that assumes what the projects create.
    fn rehearsal(&self) -> Result<Call, Fault> {
        let mut query = vec![("planned", "true".to_owned()), ("strict", "true".to_owned())];
        for name in ["force", "pull"] {
            query.push((name, self.call.flag(name, false)?.to_string()));
        }
        query.extend(self.projects.iter().flat_map(|(it, _)| it.creations()));
        query.extend(self.replaced_by(self.projects.len()).map(|id| ("remove", id.to_string())));
        Ok(self.call.rehearsal(query))
    }

    fn replaced_by(&self, stage: usize) -> impl Iterator<Item = &PathId> {
        self.replaced.iter().filter(move |(_, own)| own.0 == stage).map(|(id, _)| id)
    }

    async fn check_jobs(&mut self, jobs: Vec<Value>) -> Result<(), Fault> {
        if jobs.is_empty() {
            return Ok(());
        }
        // An invalid job is reported by the dry run.
        let parents = |job: &Value| {
            let all = job["dependencies"].as_array().into_iter().flatten();
            all.filter_map(|it| Some(it["id"].as_str()?.to_owned())).collect()
        };
        let mut by_id = BTreeMap::from_iter(
            jobs.into_iter().map(|it| (it["id"].as_str().unwrap_or_default().to_owned(), it)),
        );
        let order = parents_first(by_id.iter().map(|(id, job)| (id.clone(), parents(job))).collect());
        let jobs = Vec::from_iter(order.iter().filter_map(|id| by_id.remove(id)));
        let found = jobs::rehearse(&self.rehearsal()?, &jobs).await?;
        (self.set.jobs, self.plan.jobs) = (found.definitions, found.effects);
        self.plan.warnings.extend(found.warnings);
        Ok(())
    }

    /// The services just before `end`, without those that are replaced by then and those in `more`.
    fn before<'a>(
        &'a self,
        end: Position,
        more: impl IntoIterator<Item = &'a PathId>,
    ) -> Result<Desired, Fault> {
        let Call { view, access, now, .. } = self.call;
        let mut document =
            if end > (self.projects.len(), 0) { self.document.clone() } else { Document::default() };
        let mut removed = BTreeSet::from_iter(more);
        removed.extend(self.replaced.iter().filter(|(_, at)| **at < end).map(|(id, _)| id));
        for (index, (project, _)) in self.projects.iter().enumerate().take(end.0 + 1) {
            let apps = project.manifest.apps().filter(|(stage, _)| (index, *stage) < end);
            document.services.extend(apps.map(|(_, it)| it.clone()));
            removed.extend(&project.removed);
        }
        let target = change::target(view, *now, access, |draft| services::write(draft, document, removed))?;
        let may_move = self.call.flag("force", false)?;
        if let Some(why) = target.outage.filter(|_| !may_move) {
            return Err(Fault::rule("/labels", why));
        }
        let request =
            Request { now: *now, author: access.author(), force: true, may_move, ..Request::default() };
        Ok(view.desired.submit(target.tree, &request)?.0)
    }

    /// A service's role can depend on its group, so the roles are read from the tree that the set would leave.
    fn find_roles(&mut self, departed: &BTreeMap<String, String>) -> Result<(), Fault> {
        let Call { view, access, now, .. } = self.call;
        let removable = departed.iter().filter(|(_, role)| access.changes(role));
        let removable = removable.filter_map(|(id, _)| view.desired.tree().services().get(id.as_str()));
        let mut document = self.document.clone();
        document
            .services
            .extend(self.projects.iter().flat_map(|(it, _)| it.manifest.apps()).map(|(_, it)| it.clone()));
        let ids = Vec::from_iter(document.services.iter().map(|it| it.id().clone()));
        let edit =
            |draft: &mut change::Draft<'_>| services::write(draft, document, removable.map(|it| it.id()));
        let tree = change::target(view, *now, access, edit)?.tree;
        self.set.roles.extend(ids.iter().filter_map(|id| tree.get(id)).map(|it| it.spec.role().to_owned()));
        self.set.roles.extend(self.plan.jobs.iter().map(|it| it.role.clone()));
        Ok(())
    }

    /// The pruned services and jobs that no project removes by itself.
    fn own_orphans(&self) -> impl Iterator<Item = &String> {
        let of_projects = BTreeSet::from_iter(self.projects.iter().flat_map(|(it, _)| &it.plan.orphans));
        self.plan.pruned.iter().filter(move |id| !of_projects.contains(id))
    }

    fn find_replaced(&mut self) {
        let services = self.call.view.desired.tree().services();
        let all =
            self.plan.pruned.iter().filter_map(|id| services.get(id.as_str())).map(|it| it.id().clone());
        let mut candidates = Vec::from_iter(all);
        let of_projects = self.projects.iter().enumerate();
        let mut positions = BTreeSet::from_iter(
            of_projects.flat_map(|(index, (it, _))| it.manifest.apps().map(move |(stage, _)| (index, stage))),
        );
        positions.extend((!self.set.services.is_empty()).then_some((self.projects.len(), 0)));
        for at in positions {
            let found = obstacles(&candidates, |removed| {
                self.before((at.0, at.1 + 1), removed.iter().copied()).is_ok()
            });
            candidates.retain(|id| !found.contains(id));
            self.replaced.extend(found.into_iter().map(|id| (id, at)));
        }
        // A service that moves to a later project serves until then.
        for (project, _) in &mut self.projects {
            project.plan.orphans.retain(|id| !self.replaced.contains_key(id.as_str()));
        }
        self.set.handovers.extend(self.replaced.iter().map(|(id, (_, stage))| (id.clone(), *stage)));
    }

    async fn check_services(&mut self) -> Result<(), Fault> {
        let mut removed = Vec::new();
        for stage in 0..self.projects.len() {
            removed.extend(self.replaced_by(stage).cloned());
            self.projects[stage].0.removed.extend(removed.iter().cloned());
        }
        // Together, because all must respond before the masters give up on the request.
        let checks = join_all(self.projects.iter_mut().map(|(it, _)| Box::pin(it.check()))).await;
        for (result, (project, _)) in checks.into_iter().zip(&self.projects) {
            result?;
            admission::require_unlocked(&project.plan.preview)?;
            self.plan.services.extend(project.plan.preview.services.iter().cloned());
        }
        let (mut rehearsal, stage) = (self.rehearsal()?, self.projects.len());
        rehearsal.view =
            Arc::new(View { desired: self.before((stage, 0), [])?, ..View::clone(&self.call.view) });
        if !self.set.services.is_empty() {
            // Certificates are found in the body.
            rehearsal.incoming.request.body = json!(self.set.services).to_string().into();
            let removed = self.replaced_by(stage).cloned().collect();
            let preview = dry_run::preview(
                Box::pin(services::put(&rehearsal, self.document.clone(), Vec::new(), removed)).await?,
            );
            admission::require_unlocked(&preview)?;
            self.plan.services.extend(preview.services);
            self.plan.warnings.extend(preview.warnings);
        }
        self.plan.services.retain(|it| it.action != Action::Remove);
        self.plan.services.sort_by(|a, b| a.id.cmp(&b.id));
        let ids = Vec::from_iter(
            self.own_orphans().filter_map(|id| id.starts_with('/').then(|| id.parse::<PathId>().ok())?),
        );
        if !ids.is_empty() {
            let removal = self.call.rehearsal(Vec::new());
            let outcome = Box::pin(
                removal.deploy(true, move |draft| services::write(draft, Document::default(), &ids)),
            )
            .await?;
            self.plan.warnings.extend(outcome.kept_volumes.iter().map(|name| {
                format!("pruning detaches and keeps the volume {name}; under another name, its service starts with an empty one")
            }));
        }
        Ok(())
    }

    /// Creates the projects' networks and volumes, and accepts the set unless the client has files to upload.
    async fn submit(&mut self) -> Result<(), Fault> {
        let mut created = Vec::from_iter(self.projects.iter().map(|_| Created::default()));
        let result = async {
            for ((project, _), created) in self.projects.iter().zip(&mut created) {
                Box::pin(project.prepare(created)).await?;
            }
            if self.projects.iter().any(|(it, _)| it.request.has_uploads) {
                Ok(())
            } else {
                self.accept().await
            }
        };
        let result = Box::pin(result).await;
        // After an unknown outcome, the revisions may be using them.
        if result.as_ref().is_err_and(|fault| fault.0.status != 503) {
            for ((it, _), created) in self.projects.iter().zip(created) {
                created.undo(it.project).await;
            }
        }
        result
    }

    async fn accept(&mut self) -> Result<(), Fault> {
        let (call, mut revisions) = (self.call, Vec::new());
        for (project, since) in &mut self.projects {
            revisions.push((project.revision().await?, *since));
        }
        // Its record counts towards the share of one of its teams.
        let mut teams = self.set.roles.iter().map(|role| proffer_marathon::team_of(role));
        let team = teams.find_map(|it| it.parse::<PathId>().ok().filter(|it| !it.is_root()));
        let first_group = || self.document.groups.first().map(|it| it.id.top());
        let team = team.or_else(first_group).unwrap_or_else(|| "services".parse().expect("it is valid"));
        let orphans = self
            .own_orphans()
            .filter(|id| !self.replaced.contains_key(id.as_str()))
            .cloned()
            .collect::<BTreeSet<_>>();
        let request = RolloutRequest {
            remove: self.replaced.iter().map(|(id, (stage, _))| (id.clone(), *stage)).collect(),
            pull: call.flag("pull", false)?,
            ..RolloutRequest::default()
        };
        if self.set.roles.is_empty() {
            self.set.roles.insert(team.name().into());
        }
        let submission = Submission {
            is_whole: !orphans.is_empty(),
            prune: Prune::WhenHealthy,
            orphans,
            set: Some(self.set.clone()),
            ..rollouts::submission(call, request)?
        };
        let (revision, own, groups) =
            (Revision::new(&team, submission)?, call.services.clone(), self.set.projects.clone());
        let accepted = call.services.change_projects(move |all, view, now| {
            groups.iter().try_for_each(|(group, _)| rollouts::require_free(view, group))?;
            let id = steps::observe(&own, view, |it| {
                all.submit_set(&team, revision, revisions, Observed { now, ..it })
            });
            Ok::<_, Fault>((id, all.clone()))
        });
        let (id, all) = accepted.await??;
        call.services.submitted.notify_one();
        let status = |id| all.get(id).map(|it| it.status.clone());
        self.projects.iter_mut().for_each(|(it, _)| it.plan.rollout = status(it.project.group));
        self.plan.rollout = status(&id);
        self.plan.id = id.clone();
        Ok(())
    }
}
