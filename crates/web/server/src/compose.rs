//! The form that deploys a pasted Compose file. It sends the requests of `proffer service add`, as the caller.
//!
//! Everything is checked before the first change. What needs local files, or a client that waits between steps, is left to the CLI.

use axum::response::Response;
use proffer_client::api::Request;
use proffer_compose::{INITIAL_VOLUME_BYTES, Pasted, Placement, Project};
use proffer_marathon::preview::{Preview, digest};
use proffer_marathon::project::{Identity, ImageFacts, RolloutRequest, StoragePlan, StorageRequest};
use proffer_marathon::{Spec, parse_app};
use proffer_pages::data::Frame;
use proffer_pages::{self as html, Form, FormKind, Page, Typed, service_url};
use proffer_queries::seen::Seen;
use proffer_types::event::Refused;
use proffer_types::{Action, ErrorReason, Object, Role};
use proffer_wire::operations::Value::{Boolean, Integer, Text};
use proffer_wire::operations::{Given, Rpc};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::problem::Problem;
use super::query::invalid;
use super::routes::Call;
use super::service_pages::{get, may_act, send, sentences};
use super::{Connection, Fault, background, forms, orders};

const IMAGES_AT_ONCE: usize = 4;

/// A change of a network or a volume, and the sentence that previews it.
type Order = (Rpc, Given, String);

/// `/ui/compose`, for the project `group` unless that is empty.
pub(super) fn page(frame: Frame, connection: &Connection, group: &str) -> Page {
    let mut form = Form::new(FormKind::Compose, Typed::default());
    form.typed.set("project", group.trim_start_matches('/'));
    html::form(&Frame { may_act: may_act(connection, None), ..frame }, &form)
}

/// Previews the form, or deploys what its last preview has shown.
pub(super) async fn submit(call: &Call, registry: &Seen) -> Result<Response, Fault> {
    let mut form = forms::submitted(call, FormKind::Compose);
    let typed = &form.typed;
    let pasted = Pasted::new(typed.get("project").trim(), typed.get("file"), typed.get("variables"));
    let (force, is_preview) = (!typed.get("force").is_empty(), !typed.get("preview").is_empty());
    let next =
        Submission { call, registry, form: &mut form, pasted, force, is_preview, warnings: Vec::new() }
            .run()
            .await;
    forms::respond(call, form, next).await
}

async fn post<T: DeserializeOwned>(call: &Call, target: &str, body: Value) -> Result<T, Fault> {
    let request = Request::new("POST", target).with_json(body.to_string());
    Ok(Box::pin(send(&call.web, &call.connection, request)).await?.parse()?)
}

fn conflict(cause: impl Into<String>, remedy: impl Into<String>) -> Fault {
    Problem::new(409, ErrorReason::Refused, cause).advice(remedy).into()
}

struct Submission<'a> {
    call: &'a Call,
    registry: &'a Seen,
    form: &'a mut Form,
    pasted: Pasted,
    force: bool,
    is_preview: bool,
    warnings: Vec<String>,
}

impl Submission<'_> {
    /// Returns the project's page, once it is deployed.
    async fn run(mut self) -> Result<Option<String>, Fault> {
        let Call { web, connection, .. } = self.call;
        // The translation runs on this master, so it is limited like a page, and not for viewers.
        connection.may(Action::Launch, Object::Any)?;
        let _place = connection.admit(Rpc::ListTasks)?;
        let draft = self.translate().await?;
        self.pasted.input.survey = get(web, connection, &format!("/projects{}::survey", draft.group)).await?;
        self.inspect_images(&draft).await?;
        let project = &self.translate().await?;
        self.check_deployed(project)?;
        let target = format!("/dry-run/POST/services?force={}{}", self.force, project.planned());
        let mut preview: Preview = post(self.call, &target, project.definition()).await?;
        let mut orders = Vec::from_iter(self.network(project)?);
        orders.extend(self.volumes(project).await?);

        // The form creates the project's network itself.
        let advice = format!("proffer network create {} ", project.network.as_deref().unwrap_or_default());
        preview.warnings.retain(|warning| !warning.contains(&advice));
        preview
            .warnings
            .extend(project.warnings.iter().map(ToString::to_string).chain(self.warnings.drain(..)));
        let jobs = project.jobs().filter_map(|job| Some(format!("The job {} is run.", job["id"].as_str()?)));
        self.form.notes = orders.iter().map(|(.., note)| note.clone()).chain(jobs).collect();
        let (basis, is_locked) = (preview.basis.clone(), preview.needs_force);
        let shown = digest([json!([basis, project.steps, self.form.notes]).to_string()]);
        let was_reviewed = self.form.typed.get("expect") == shown;
        self.form.typed.set("expect", shown);
        self.form.preview = Some(preview);
        if self.is_preview {
            return Ok(None);
        }
        if !was_reviewed {
            let problem = Problem::new(
                412,
                ErrorReason::Refused,
                "nothing was deployed: the input or the project has changed since the preview",
            );
            return Err(problem.advice("review what would change now, and deploy it again").into());
        }
        if is_locked {
            return Err(conflict(
                "a deployment is still changing the project's services",
                "wait for it, or select “Force”",
            ));
        }
        self.deploy(project, orders, &basis).await?;
        Ok(Some(service_url(project.group.as_str())))
    }

    fn needs_cli(&self, cause: impl Into<String>, flags: &str) -> Fault {
        conflict(cause, format!("run `{}{flags}`", self.pasted.command()))
    }

    async fn translate(&mut self) -> Result<Project, Fault> {
        let pasted = self.pasted.clone();
        let project = background::run(move || pasted.translate())
            .await?
            .map_err(|it| forms::refuse(self.form, it.0))?;
        if let Some(name) = project.secrets.keys().next() {
            let remedy = format!(
                "store it on the Secrets page and declare it `external: true`, or run `{}`",
                self.pasted.command()
            );
            return Err(conflict(
                format!("this form shows its input, so it does not take the value of the secret {name}"),
                remedy,
            ));
        }
        if matches!(Placement::of(&project), Ok(Some(_))) {
            return Err(
                self.needs_cli("a job mounts a host directory, and this form cannot choose its agent", "")
            );
        }
        Ok(project)
    }

    /// Reads the volumes and health checks that the images declare.
    async fn inspect_images(&mut self, draft: &Project) -> Result<(), Fault> {
        for chunk in draft.images(&self.pasted.input.survey).chunks(IMAGES_AT_ONCE) {
            let mut requests = JoinSet::new();
            for image in chunk {
                let (call, target, image) =
                    (self.call.clone(), format!("/projects{}::image", draft.group), image.clone());
                requests.spawn(async move {
                    (post::<Option<ImageFacts>>(&call, &target, image.app.clone()).await, image)
                });
            }
            for (result, image) in requests.join_all().await {
                let (input, name) = (&mut self.pasted.input, image.name.as_str());
                let may_continue = self.is_preview || self.force || image.is_deployed;
                let why = match result {
                    Ok(Some(facts)) => {
                        input.images.insert(name.into(), facts);
                        continue;
                    }
                    Ok(None) => format!("no agent can inspect the image {name} yet"),
                    Err(Fault::Problem(it)) if it.status == 409 && may_continue => it.detail,
                    Err(Fault::Problem(it)) if it.status == 409 => {
                        return Err(conflict(
                            it.detail,
                            "correct its name, its pull secret or the agents' credentials, or select “Force”",
                        ));
                    }
                    Err(other) => return Err(other),
                };
                self.warnings
                    .push(format!("{why}; its HEALTHCHECK is not run, and new VOLUME paths are not kept"));
            }
        }
        Ok(())
    }

    /// Refuses another project's group, and a rename that would run two services on one directory or port.
    fn check_deployed(&mut self, project: &Project) -> Result<(), Fault> {
        let (survey, prefix) = (&self.pasted.input.survey, format!("{}_", project.group.safe()));
        let exists =
            !survey.deployed.is_empty() || survey.volumes.iter().any(|name| name.starts_with(&prefix));
        if let Some(other) = survey.identity.as_ref().filter(|it| exists && it.name != project.spelling) {
            let cause =
                format!("the project {} already has the group {} and its volumes", other.name, project.group);
            return Err(conflict(cause, "enter that name to update it, or choose another"));
        }
        let spec = |app| Some(Spec::from(parse_app(app, &project.group).ok()?.0));
        let wanted = Vec::from_iter(project.apps().filter_map(spec));
        for old in survey.deployed.values().filter_map(spec) {
            let (id, is_own) = (old.id(), old.settings().project.as_deref() == Some(project.name()));
            if !is_own || project.inactive.contains(id) || wanted.iter().any(|new| new.id() == id) {
                continue;
            }
            let takes = |new: &&Spec| {
                !old.claimed_ports().is_disjoint(&new.claimed_ports())
                    || (!survey.deployed.contains_key(new.id()) && old.common_directory(new).is_some())
            };
            if let Some(new) = wanted.iter().find(takes) {
                let cause =
                    format!("{} takes a port or a directory of {id}, which must be removed first", new.id());
                return Err(self.needs_cli(cause, " --prune"));
            }
            self.warnings
                .push(format!("{id} is no longer in the file, and stays until you remove it on its page"));
        }
        Ok(())
    }

    fn network(&self, project: &Project) -> Result<Option<Order>, Fault> {
        let Some(name) = &project.network else { return Ok(None) };
        let role = Role::new(project.role()).map_err(|why| invalid("project", &why.to_string()))?;
        let found =
            Vec::from_iter(self.registry.networks().filter(|it| it.name == *name && it.admits(&role)));
        if found.iter().flat_map(|it| &it.roles).any(|other| other.team() != role.team()) {
            let cause =
                format!("the network {name} is shared with other teams, whose tasks could reach the project");
            return Err(conflict(cause, "choose another name for the project"));
        }
        if !found.is_empty() {
            return Ok(None);
        }
        self.registry.sight().check_network(&[role]).map_err(Refused::from)?;
        let given = Given([("name", Text(name.clone())), ("roles", Text(project.role().into()))].into());
        Ok(Some((Rpc::CreateNetwork, given, format!("The network {name} is created."))))
    }

    async fn volumes(&self, project: &Project) -> Result<Vec<Order>, Fault> {
        let request = StorageRequest {
            apps: project.apps().cloned().collect(),
            jobs: project.jobs().cloned().collect(),
            inactive: project.inactive.clone(),
            sizes: project
                .volumes
                .iter()
                .map(|(key, it)| (key.clone(), it.bytes.unwrap_or(INITIAL_VOLUME_BYTES)))
                .collect(),
            adopt: project.adopt.clone(),
        };
        let target = format!("/projects{}::storage?force={}{}", project.group, self.force, project.planned());
        let plan: StoragePlan = post(self.call, &target, json!(request)).await?;
        if let Some(id) = plan.suspend.first() {
            return Err(
                self.needs_cli(format!("{id} must stop first, because another service takes its volume"), "")
            );
        }
        if !project.adopt.is_empty() {
            return Err(self.needs_cli("the project must first adopt its volumes from release 0.4", ""));
        }
        let mut orders = Vec::new();
        for (key, bytes) in request.sizes {
            let (name, size) = (format!("{}/{key}", project.role()), proffer_records::text::size(bytes));
            let (text, size_bytes) = (Text(name.clone()), ("size_bytes", Integer(bytes)));
            if let Some(&agent) = plan.create.get(&key) {
                let given =
                    [("name", text), size_bytes, ("agent", Integer(agent)), ("shared", Boolean(true))];
                orders.push((
                    Rpc::CreateVolume,
                    Given(given.into()),
                    format!("The volume {name} is created with {size}."),
                ));
            } else if project.volumes[&key].bytes.is_some()
                && self.registry.volumes().any(|it| it.info.name.to_string() == name && it.info.bytes < bytes)
            {
                orders.push((
                    Rpc::GrowVolume,
                    Given([("volume", text), size_bytes].into()),
                    format!("The volume {name} grows to {size}."),
                ));
            }
        }
        Ok(orders)
    }

    async fn deploy(&self, project: &Project, orders: Vec<Order>, basis: &str) -> Result<(), Fault> {
        let (call, group, force) = (self.call, &project.group, self.force);
        let identity = Identity { name: project.spelling.clone(), ..Identity::default() };
        post::<Value>(call, &format!("/projects{group}::identity"), json!(identity)).await?;
        let incomplete = |fault| match fault {
            Fault::Problem(problem) => {
                let detail = sentences(&problem);
                Problem { detail, ..problem }
                    .advice("new networks and volumes are kept, and deploying again uses them")
                    .into()
            }
            other => other,
        };
        for (rpc, given, _) in orders {
            call.web.order(&call.connection, orders::of(rpc), &given, None).await.map_err(incomplete)?;
        }
        let (target, body) = if project.jobs().next().is_none() {
            (format!("/services?force={force}&expect={basis}"), project.definition())
        } else {
            let Project { steps, only_started, optional, .. } = project.clone();
            let since = self.pasted.input.survey.ended_rollout;
            let request = RolloutRequest { steps, only_started, optional, ..RolloutRequest::default() };
            (format!("/projects{group}::rollout?force={force}&since={since}"), json!(request))
        };
        post::<Value>(call, &target, body).await.map(drop).map_err(incomplete)
    }
}
