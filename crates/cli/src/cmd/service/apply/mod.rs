//! `proffer apply`: checks everything with dry runs, deploys projects, services and jobs, and prunes last.

mod input;
mod sets;

use std::collections::{BTreeMap, BTreeSet};

use proffer_compose::Project;
use proffer_marathon::PathId;
use proffer_marathon::preview::{Action, Effect, Field, Preview};
use proffer_marathon::status::Changed;
use serde::Serialize;
use serde_json::{Value, json};

use self::input::Input;
use self::sets::{Member, Members};
use super::api::{self, request};
use super::{compose, preview, submit, wait};
use crate::args::Format;
use crate::args::apply::ApplyArgs;
use crate::args::service::AddArgs;
use crate::cmd::{Cluster, job};
use crate::fail::{Code, Failure};
use crate::render::text::clean;
use crate::render::{self, Out, tell, warn};

/// What the dry runs have found, and later the result.
#[derive(Default, Serialize)]
struct Plan {
    services: Vec<Effect>,
    jobs: Vec<Effect>,
    /// As `service add` reports each.
    projects: Vec<Value>,
    /// In the order of their removal.
    pruned: Vec<String>,
    deployments: Vec<String>,
    kept_volumes: Vec<String>,
    dry_run: bool,
    /// The pruned services that have a port or name that a new one needs.
    #[serde(skip)]
    replaced: Vec<String>,
    /// Whether the new service is in a project, and so is deployed before the others.
    #[serde(skip)]
    project_replaces: bool,
}

struct Apply<'a> {
    cluster: &'a Cluster,
    args: &'a ApplyArgs,
    input: Input,
    existing: Members,
}

pub(crate) async fn apply(cluster: &Cluster, mut args: ApplyArgs, out: &Out) -> Result<u8, Failure> {
    // Until its successor works, a renamed service is the one that serves.
    args.change.wait.wait |= args.prune;
    let add = |text: &str, it: Failure| Failure { what: format!("{}\n  {text}", it.what), ..it };
    let apply = Apply::read(cluster, &args).await.map_err(|it| add("nothing was changed", it))?;
    let mut plan = Box::pin(apply.check()).await.map_err(|it| add("nothing was changed", it))?;
    if !args.dry_run {
        for effect in plan.services.iter_mut().chain(&mut plan.jobs) {
            let fields = std::mem::take(&mut effect.fields).into_iter();
            effect.fields =
                fields.filter(|_| effect.action != Action::Create).map(Field::concealed).collect();
        }
    }
    if out.format() == Format::Table && !out.is_quiet() {
        out.text(&plan.text())?;
    }
    if !args.dry_run {
        Box::pin(apply.perform(&mut plan))
            .await
            .map_err(|it| add("the files are only partly applied; applying them again continues", it))?;
    }
    let kept = plan.kept_volumes.iter().map(|name| format!("volume {} is kept\n", clean(name)));
    let last = if args.dry_run { "dry run: nothing was applied" } else { "applied" };
    out.said(&plan, &(String::from_iter(kept) + last)).map(|()| 0)
}

impl Plan {
    fn text(&self) -> String {
        let mut lines = Vec::from_iter(self.services.iter().flat_map(|it| render::preview::effect("", it)));
        lines.extend(self.jobs.iter().flat_map(|it| render::preview::effect("job ", it)));
        let of_projects = |key| {
            self.projects.iter().filter_map(move |it| it[key].as_array()).flatten().filter_map(Value::as_str)
        };
        lines.extend(of_projects("secrets").map(|name| format!("secret {name} is stored")));
        lines.extend(
            of_projects("storage")
                .map(str::to_owned)
                .chain(of_projects("jobs").map(|id| format!("job {id} is run"))),
        );
        lines.extend(self.pruned.iter().map(|id| format!("{} is pruned", title(id))));
        lines.iter().map(|line| clean(line) + "\n").collect()
    }
}

fn is_service(id: &str) -> bool {
    id.starts_with('/')
}

fn title(id: &str) -> String {
    if is_service(id) { id.into() } else { format!("job {id}") }
}

fn removals<'a>(ids: impl IntoIterator<Item = &'a String>) -> String {
    ids.into_iter().filter(|id| is_service(id)).map(|id| format!("&remove={id}")).collect()
}

fn in_time(code: u8) -> Result<(), Failure> {
    if code == 0 { Ok(()) } else { Err(Failure::new(Code::Timeout, "a deployment has not finished")) }
}

impl<'a> Apply<'a> {
    async fn read(cluster: &'a Cluster, args: &'a ApplyArgs) -> Result<Self, Failure> {
        let mut input = Input::read(args)?;
        let services = api::services(cluster).await?.into_iter().filter(|it| it.kind != "package");
        let mut existing = Members::from_iter(
            services.map(|it| (it.id, Member { role: it.role, set: it.set, parents: Vec::new() })),
        );
        existing.extend(
            job::jobs(cluster)
                .await?
                .into_iter()
                .map(|it| (it.id, Member { role: it.role, set: it.set, parents: it.dependencies })),
        );
        let sets = sets::assign(input.sources.keys(), &existing, args)?;
        for id in input.sources.keys().filter(|id| args.set.is_some() && !sets.contains_key(*id)) {
            warn(&format!(
                "{} was not created by this set, and will never be pruned; --adopt adds it",
                title(id)
            ));
        }
        input.services.iter_mut().for_each(|it| sets::label_services(it, &PathId::root(), &sets));
        input.jobs.iter_mut().for_each(|(id, job)| sets::label(job, sets.get(id)));
        input.projects.iter_mut().for_each(|(files, _)| files.sets.clone_from(&sets));
        Ok(Self { cluster, args, input, existing })
    }

    /// What is in the cluster, and not in the files.
    fn absent(&self) -> impl Iterator<Item = (&String, &Member)> {
        let inactive = self.input.projects.iter().flat_map(|(_, it)| &it.inactive);
        let inactive =
            BTreeSet::from_iter(inactive.flat_map(|id| [id.to_string(), proffer_compose::job_id(id)]));
        self.existing
            .iter()
            .filter(move |(id, _)| !self.input.sources.contains_key(*id) && !inactive.contains(*id))
    }

    /// A project prunes by itself, to hand over volumes in order, if everything that it could remove is the set's.
    fn project_args(&self, project: &Project, dry_run: bool) -> AddArgs {
        let prefixes =
            [format!("{}/", project.group), format!("{}.", proffer_compose::job_id(&project.group))];
        let mut left = self.absent().filter(|(id, _)| prefixes.iter().any(|it| id.starts_with(it)));
        let prune =
            self.args.prune && left.all(|(_, it)| it.set == self.args.set && it.role == project.role());
        let ApplyArgs { pull, change, .. } = *self.args;
        AddArgs {
            files: input::file_args("".as_ref()),
            prune,
            overwrite_files: false,
            start_empty: false,
            pull,
            dry_run,
            change,
        }
    }

    async fn check(&self) -> Result<Plan, Failure> {
        let mut plan = Plan { dry_run: self.args.dry_run, ..Plan::default() };
        // Even without jobs, because an older daemon would restart services for their set's label.
        let jobs = Value::from_iter(self.input.jobs.iter().map(|(_, job)| job.clone())).to_string();
        let mut route = "dry-run/PUT/jobs?planned".to_owned();
        for (_, project) in &self.input.projects {
            route.extend(
                project.network.iter().map(|name| format!("&network={name}")).chain([project.planned()]),
            );
        }
        let answer: Value =
            api::call(self.cluster, request("POST", &route).with_json(jobs)).await.map_err(|it| {
                if it.code == Code::NotFound {
                    it.next("`proffer apply` needs proffer-services of release 0.5")
                } else {
                    it
                }
            })?;
        answer["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str).for_each(warn);
        plan.jobs = api::items(answer, "jobs")?;

        let (mut all, mut query) =
            (self.input.services.clone(), format!("&strict=true&pull={}", self.args.pull));
        let mut by_projects = BTreeSet::new();
        for (files, project) in &self.input.projects {
            let done = Box::pin(compose::add(self.cluster, files.again(), &self.project_args(project, true)))
                .await?;
            by_projects.extend(api::items::<String>(done.record.clone(), "removed")?);
            query.extend(project.network.iter().map(|name| format!("&network={name}")));
            query += &done.planned;
            all.push(done.definition);
            plan.projects.push(done.record);
        }
        query += &removals(&by_projects);
        let projects = json!(all[self.input.services.len()..]).to_string().into_bytes();
        let (all, left) = (
            json!(all),
            BTreeMap::from_iter(self.absent().filter(|(_, it)| self.args.prune && it.set == self.args.set)),
        );
        let attempt = async |more: String| {
            preview(self.cluster, all.to_string().into_bytes(), self.args.change, &format!("{query}{more}"))
                .await
        };
        let without = async |ids: Vec<&String>| {
            attempt(removals(ids.into_iter().filter(|id| !by_projects.contains(*id)))).await
        };
        let first = if all == json!([]) { Ok(Preview::default()) } else { attempt(String::new()).await };
        let has_conflict = first.as_ref().is_err_and(|it| matches!(it.code, Code::Usage | Code::Conflict));
        let mut planned = match first {
            Err(failure) if has_conflict => without(left.keys().copied().collect())
                .await
                .map_err(|it| if it.code == Code::Conflict { it } else { failure })?,
            other => other?,
        };
        plan.pruned = self
            .prunable(left, planned.services.iter().chain(&plan.jobs).map(|it| it.role.clone()).collect())
            .await?;
        if has_conflict {
            planned = without(plan.pruned.iter().collect()).await?;
            plan.project_replaces = !self.input.projects.is_empty()
                && preview(self.cluster, projects, self.args.change, &query).await.is_err();
            plan.replaced = plan.pruned.iter().filter(|id| is_service(id)).cloned().collect();
            for id in plan.replaced.clone() {
                if without(plan.replaced.iter().filter(|it| **it != id).collect()).await.is_ok() {
                    plan.replaced.retain(|it| *it != id);
                }
            }
        }
        // Those about keys were printed with their files' names.
        planned.warnings.iter().filter(|it| !it.starts_with("/(")).for_each(|it| warn(it));
        if planned.needs_force {
            return Err(Failure::new(Code::Conflict, "a deployment is still changing these services")
                .next("`proffer deployment list` shows it; --force replaces it"));
        }
        plan.services = planned.services.into_iter().filter(|it| it.action != Action::Remove).collect();
        Ok(plan)
    }

    /// Those of `left` that are removed, children first. Fails if one of them cannot be.
    async fn prunable(
        &self,
        mut left: BTreeMap<&String, &Member>,
        roles: BTreeSet<String>,
    ) -> Result<Vec<String>, Failure> {
        for (id, member) in left.extract_if(.., |_, it| !sets::covers(&roles, &it.role)) {
            let kind = if is_service(id) { "service" } else { "job" };
            warn(&format!(
                "{id} is not pruned, because no file uses its role {}; `proffer {kind} remove {id}` removes it",
                member.role
            ));
        }
        let staying =
            self.absent().filter(|(id, _)| !left.contains_key(id)).map(|(id, it)| (id, it.parents.clone()));
        for (child, parents) in
            staying.chain(self.input.jobs.iter().map(|(id, job)| (id, input::parents(job))))
        {
            if let Some(parent) = parents.iter().find(|it| left.contains_key(it)) {
                return Err(Failure::new(
                    Code::Conflict,
                    format!("the job {parent} cannot be pruned, because {child} depends on it"),
                ));
            }
        }
        for id in left.keys().filter(|id| is_service(id)) {
            match api::call::<Preview>(self.cluster, request("GET", &format!("dry-run/DELETE/services{id}")))
                .await
            {
                Err(failure) if failure.code != Code::NotFound => return Err(failure),
                other => {
                    for name in other.unwrap_or_default().kept_volumes {
                        warn(&format!(
                            "pruning {id} detaches and keeps its volume {name}; under another name, the service starts with an empty one"
                        ));
                    }
                }
            }
        }
        Ok(input::parents_first(left.into_iter().map(|(id, it)| (id.clone(), it.parents.clone())).collect())
            .into_iter()
            .rev()
            .collect())
    }

    async fn perform(&self, plan: &mut Plan) -> Result<(), Failure> {
        let (cluster, change) = (self.cluster, self.args.change);
        let mut changes = Vec::new();
        let mut query = format!("&pull={}", self.args.pull);
        if !plan.project_replaces {
            // In one deployment with its successor, so that cancelling that restores it.
            query += &removals(&plan.replaced);
        } else {
            changes.extend(self.prune(plan.replaced.iter()).await?);
        }
        for ((files, project), record) in self.input.projects.iter().zip(&mut plan.projects) {
            let done =
                Box::pin(compose::add(cluster, files.again(), &self.project_args(project, false))).await?;
            if !cluster.quiet {
                tell!("{}", done.text);
            }
            in_time(done.result?)?;
            *record = done.record;
            changes.extend(done.changed);
        }
        if !self.input.services.is_empty() {
            let changed =
                submit(cluster, json!(self.input.services).to_string().into_bytes(), change, &query).await?;
            changes.push(self.wait(changed).await?);
        }
        for ((id, job), _) in
            self.input.jobs.iter().zip(&plan.jobs).filter(|(_, it)| it.action != Action::Unchanged)
        {
            api::call::<Value>(cluster, request("PUT", &format!("jobs/{id}")).with_json(job.to_string()))
                .await?;
        }

        for removed in self.prune(plan.pruned.iter()).await? {
            changes.push(self.wait(removed).await?);
        }
        for changed in changes {
            plan.deployments.extend(changed.deployment);
            plan.kept_volumes.extend(changed.kept_volumes);
        }
        Ok(())
    }

    async fn wait(&self, changed: Changed) -> Result<Changed, Failure> {
        if self.args.change.wait.wait {
            in_time(wait::wait(self.cluster, &changed, self.args.change.wait.timeout).await?)?;
        }
        Ok(changed)
    }

    async fn prune(&self, ids: impl Iterator<Item = &String>) -> Result<Vec<Changed>, Failure> {
        let mut changes = Vec::new();
        for id in ids {
            let route = if is_service(id) { format!("services{id}") } else { format!("jobs/{id}?stop=true") };
            let removal = async {
                // Another set may have adopted it while the deployment ran.
                if api::call::<Value>(self.cluster, request("GET", &route)).await?["set"]
                    != json!(self.args.set)
                {
                    return Err(Failure::new(
                        Code::Conflict,
                        format!("{} has left the set meanwhile", title(id)),
                    ));
                }
                api::call::<Changed>(self.cluster, request("DELETE", &route)).await
            };
            match removal.await {
                Err(failure) if failure.code == Code::NotFound => {}
                other => changes.push(other?),
            }
        }
        Ok(changes)
    }
}
