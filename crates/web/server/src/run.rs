//! `POST /api/v1/tasks`: registers a framework on the caller's behalf and launches the tasks, as `proffer run --detach` does.

use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use proffer_client::credentials::Credentials;
use proffer_client::{CallError, Event, EventStream, Handle, Offer, Options, RefusedKind, Scheduler};
use proffer_records::run::plan::{IMAGE_TRIES, Plan, Step, has_tag, share};
use proffer_records::run::{Invalid, Placement, Request, persistent};
use proffer_records::{Launched, LaunchedTask, NewTask, Task, Volume};
use proffer_types::access::RunAs;
use proffer_types::record::TaskSpec;
use proffer_types::{
    Action, ErrorReason, FrameworkId, FrameworkInfo, Object, Quantities, Ranges, Status, TaskId,
};
use proffer_wire::admin::v1::explain_request::Subject;
use proffer_wire::from_proto;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::warn;

use super::Connection;
use super::problem::Problem;
use super::query::invalid;
use super::session::shown_token;
use super::{Fault, Web, gather};
use proffer_queries::seen::Seen;
use proffer_queries::{rows, storage};

/// How long the request waits for offers.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long it may take in total, if calls hang. A master that forwards the request gives up after 30 s.
const LIMIT: Duration = Duration::from_secs(20);
/// How long an agent that failed to start a task is passed over.
const BROKEN_PAUSE: Duration = Duration::from_millis(300);
/// Arrays that are being launched at once. Each may outlive its request.
static ARRAYS: Semaphore = Semaphore::const_new(64);

/// Launches the tasks, or says why there is no room for any. The rest of an array is launched after the response.
pub(super) async fn run(
    web: &Web,
    connection: &Connection,
    parts: &Parts,
    task: NewTask,
) -> Result<Launched, Fault> {
    let (request, info, spec) = checked(&task)?;
    authorize(connection, &request, &spec)?;
    check_volumes(web, connection, &spec).await?;
    let seen = web.seen(connection).await?;
    check_features(&seen, &spec)?;
    let place = task.array.map(|_| ARRAYS.try_acquire()).transpose().map_err(|_| {
        let problem = Problem::new(429, ErrorReason::Busy, "too many arrays are waiting for resources");
        problem.advice("retry later, or use `proffer run --array`")
    })?;
    let plan = Plan::new(&info.name, task.array, has_tag(&spec)).with_volumes_of(&spec);
    let masters: Vec<String> = web.masters.iter().map(|(_, address)| address.clone()).collect();
    let volumes = !spec.container.persistent.is_empty();
    let mut placement = Placement::new(&request, &spec);
    let agents = seen.agents().map(|agent| (agent.id, &agent.info.consents));
    placement
        .require_consent(&spec, &request.role, agents)
        .map_err(|why| Problem::new(400, ErrorReason::FeatureUnknown, why))?;
    drop(seen);
    let demand = placement.update(&plan).map(|demand| (request.role.clone(), demand)).into_iter().collect();
    let options = Options { connect_timeout: PATIENCE, volumes, demand, ..Options::default() };
    let connected = Scheduler::connect_as(credentials(web, connection, parts), &masters, info, options).await;
    let (handle, events) = connected.map_err(|error| unavailable(&error))?;
    let framework = handle.identity().framework;
    let cell = handle.identity().cluster.tag();
    let ports = request.free_ports();
    let mut launcher = Launcher {
        handle,
        events,
        plan,
        placement,
        role: request.role,
        spec: Arc::new(spec),
        ports,
        demand: true,
        refusal: None,
    };
    let Ok(driven) = timeout(LIMIT, launcher.drive(Some(Instant::now() + PATIENCE))).await else {
        let problem =
            Problem::new(503, ErrorReason::OutcomeUnknown, "the leader did not confirm the launch in time");
        return Err(problem
            .advice(format!("check the tasks of {} before you retry", framework.text(cell)))
            .into());
    };
    let tasks = launcher.plan.tasks();
    let first = match (driven, tasks.first()) {
        (Ok(()), Some(first)) => first.to_string(),
        (driven, _) => {
            let problem = match driven.err().or(launcher.refusal) {
                Some(problem) => problem,
                None => no_offer(web, connection, framework, &launcher.placement).await,
            };
            let _ = timeout(PATIENCE, launcher.handle.teardown()).await;
            return Err(problem.into());
        }
    };
    let pending = launcher.plan.total().saturating_sub(tasks.len() as u32);
    if pending > 0 {
        tokio::spawn(async move {
            if let Err(problem) = launcher.drive(None).await {
                warn!(
                    framework = framework.text(cell),
                    error = problem.detail,
                    "cannot launch the rest of an array"
                );
                let _ = timeout(PATIENCE, launcher.handle.teardown()).await;
            }
            drop(place);
        });
    }
    // The tasks exist, so nothing may fail from here on.
    let view = web.master.view(connection.sight()).await.ok();
    let framework_id = framework.text(cell);
    let launched = |task: &TaskId| {
        let record = view.as_ref().and_then(|view| {
            let (task, retired) = rows::find_task(view, framework, task).ok()?;
            Some(Task::new(rows::task_row(view, task, retired), gather::cell(view)))
        });
        LaunchedTask::new(&framework_id, task.as_str(), record.as_ref())
    };
    let tasks = tasks.iter().map(launched).collect();
    Ok(Launched { framework_id, task_id: first, tasks, pending })
}

/// Validates everything that does not depend on the cluster.
fn checked(task: &NewTask) -> Result<(Request, FrameworkInfo, TaskSpec), Problem> {
    let bad = |detail: String| Problem::new(400, ErrorReason::InvalidField, detail);
    let option = |wrong: Invalid| invalid(wrong.option, &wrong.why).advice(wrong.advice);
    let request = task.request().map_err(bad)?;
    let (name, spec) = (request.name().map_err(option)?, request.spec().map_err(option)?);
    // Checked as it will be launched: with ports, as if from an agent that offers all of them.
    let every_port = Ranges::new("ports", [(1, u64::from(u16::MAX))]).expect("a valid range");
    let offer = Quantities::scalars(request.cpus_milli, request.memory_bytes, request.disk_bytes, 0)
        .with_ports(every_port);
    let resources = share(&offer.into(), &spec.resources, request.free_ports());
    let resources = resources.ok_or_else(|| invalid("ports", "a node has at most 65535"))?;
    from_proto::check_spec(&TaskSpec { resources, ..spec.clone() }).map_err(|error| {
        // The fields by their names in this request.
        let names = [
            ("spec.container.working_directory", "workdir"),
            ("spec.container.ports", "publish"),
            ("spec.container.", ""),
            ("spec.argv", "command"),
            ("spec.", ""),
        ];
        bad(names.into_iter().fold(error.to_string(), |text, (path, field)| text.replace(path, field)))
    })?;
    let info = request.framework(&name, &spec, true);
    Ok((request, info, spec))
}

/// The launch is authorized again when the offer is accepted. This reports a missing grant without waiting for an offer.
fn authorize(connection: &Connection, request: &Request, spec: &TaskSpec) -> Result<(), Fault> {
    let role = &request.role;
    connection.may(Action::RunFramework, Object::Role { role, own: true, user: None })?;
    for (role, _) in spec.container.all_secrets() {
        connection.may(Action::UseSecret, Object::Role { role, own: true, user: None })?;
    }
    let checked = connection.sight().check_as(Action::Launch, role, true, RunAs::of(spec, ""));
    Ok(checked.map_err(|denied| proffer_wire::status::denied(&denied))?)
}

/// Refuses a task whose persistent volumes will not be offered, however long it waits.
async fn check_volumes(web: &Web, connection: &Connection, spec: &TaskSpec) -> Result<(), Fault> {
    if spec.container.persistent.is_empty() {
        return Ok(());
    }
    let view = web.master.view(connection.sight()).await?;
    let mut volumes = Vec::new();
    for name in spec.container.persistent.iter().map(|mount| &mount.volume) {
        let unknown = || Problem::new(404, ErrorReason::UnknownVolume, format!("there is no volume {name}"));
        let found = view.registry.volume(name).ok_or_else(unknown)?;
        volumes.push(Volume::new(storage::volume(&view, found), gather::cell(&view)));
    }
    Ok(persistent::check(&volumes).map_err(|why| Problem::new(409, ErrorReason::VolumeUnavailable, why))?)
}

/// Refuses a task that no agent can run. Without any agent yet, one that registers later may.
fn check_features(registry: &Seen, spec: &TaskSpec) -> Result<(), Problem> {
    let lacking = |need: &&str| {
        !registry.agents().any(|it| {
            it.info.features.contains(*need) && !it.info.conditions.missing_features.contains_key(*need)
        })
    };
    let lacking: Vec<&str> = spec.placement_needs().filter(lacking).collect();
    if lacking.is_empty() || registry.agents_len() == 0 {
        return Ok(());
    }
    let cause =
        registry.agents().find_map(|it| it.info.conditions.explain_missing(&it.info.hostname, &lacking));
    let detail = format!(
        "no agent has the features that the task needs ({}){}",
        lacking.join(", "),
        cause.unwrap_or_default()
    );
    Err(Problem::new(400, ErrorReason::FeatureUnknown, detail)
        .advice("`proffer agent show` lists an agent's features"))
}

async fn no_offer(
    web: &Web,
    connection: &Connection,
    framework: FrameworkId,
    placement: &Placement,
) -> Problem {
    if let Ok(seen) = web.seen(connection).await {
        let agents: Vec<_> =
            seen.agents().map(|agent| (&*agent.info.hostname, agent.info.published_attributes())).collect();
        if let Some(why) = placement.mismatch(agents.iter().map(|(host, attributes)| (*host, &**attributes)))
        {
            return Problem::new(503, ErrorReason::NoOffer, why)
                .advice("`proffer agent show` lists an agent's attributes");
        }
    }
    let why = web.explanation(connection, Subject::FrameworkId(framework.0)).await;
    let why = why.ok().and_then(|why| Some((why.causes.into_iter().next()?, why.advice)));
    let (cause, advice) = why.unwrap_or_default();
    let detail = format!("no agent had room for the task within 10 s. {}. {}", cause.title, cause.text);
    Problem::new(503, ErrorReason::NoOffer, detail).advice(advice.unwrap_or_default())
}

fn unavailable(error: &dyn std::fmt::Display) -> Problem {
    Problem::new(503, ErrorReason::Unavailable, error.to_string())
}

/// The framework belongs to the caller: this master passes on their token and address.
fn credentials(web: &Web, connection: &Connection, parts: &Parts) -> Option<Credentials> {
    let (trust, node) = web.master.tls().filter(|_| connection.is_encrypted())?;
    let token = shown_token(&parts.headers)?;
    Credentials::relaying(trust, &node, &token, connection.from()).ok()
}

/// The scheduler of one request.
struct Launcher {
    handle: Handle,
    events: EventStream,
    plan: Plan,
    placement: Placement,
    role: proffer_types::Role,
    /// Without the ports that are chosen for each task.
    spec: Arc<TaskSpec>,
    ports: u16,
    /// Whether offers are requested or suppressed.
    demand: bool,
    /// The last refusal that another offer might not have met.
    refusal: Option<Problem>,
}

impl Launcher {
    /// Returns when all tasks are launched, or at the deadline.
    async fn drive(&mut self, deadline: Option<Instant>) -> Result<(), Problem> {
        while !self.plan.all_launched() && deadline.is_none_or(|deadline| Instant::now() < deadline) {
            if let Some(demand) = self.placement.update(&self.plan) {
                self.handle
                    .set_demand(&self.role, Some(demand))
                    .await
                    .map_err(|error| unavailable(&error))?;
            }
            let wanted = self.plan.wants_offers(self.demand);
            if wanted != self.demand {
                self.demand = wanted;
                let asked = if wanted {
                    self.handle.revive(Vec::new()).await
                } else {
                    self.handle.suppress(Vec::new()).await
                };
                asked.map_err(|error| unavailable(&error))?;
            }
            let event = match deadline {
                Some(deadline) => timeout_at(deadline, self.events.next()).await.ok(),
                None => Some(self.events.next().await),
            };
            match event.transpose().map_err(|error| unavailable(&error))? {
                Some(Event::Offers(offers)) => {
                    for offer in offers {
                        self.on_offer(offer).await?;
                    }
                }
                Some(Event::Disconnected) => self.placement.forget(),
                Some(Event::Update(view)) => self.on_status(&view.task, &view.status)?,
                Some(Event::Synced { changed, gone }) => {
                    changed.iter().try_for_each(|view| self.on_status(&view.task, &view.status))?;
                    gone.iter().for_each(|view| self.plan.on_gone(&view.task));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn on_status(&mut self, task: &TaskId, status: &Status) -> Result<(), Problem> {
        if let Some(pinned) = self.plan.learn_image(&self.spec, status) {
            self.spec = Arc::new(pinned);
        }
        match self.plan.on_status(task, status) {
            // No output is read here.
            Step::Gather => self.plan.gathered(),
            Step::NoImage => {
                let detail =
                    format!("{IMAGE_TRIES} tasks failed before their image was known: {}", status.message);
                return Err(Problem::new(400, ErrorReason::ImageFailed, detail));
            }
            _ => {}
        }
        Ok(())
    }

    async fn on_offer(&mut self, offer: Offer) -> Result<(), Problem> {
        let taken = match self.placement.allows(&offer.hostname, &offer.attributes) {
            true => self.plan.take(offer.agent, &offer.resources, &self.spec.resources, self.ports),
            false => Vec::new(),
        };
        let filter = self.plan.is_broken(offer.agent).then_some(BROKEN_PAUSE);
        if taken.is_empty() {
            let _ = self.handle.decline(vec![offer.id], filter).await;
            return Ok(());
        }
        // Tasks with the same resources share a spec.
        let launches = taken.chunk_by(|(_, one), (_, next)| one == next).map(|alike| {
            let spec = Arc::new(TaskSpec { resources: alike[0].1.clone(), ..(*self.spec).clone() });
            proffer_client::Step::of_spec(
                spec,
                alike.iter().map(|(copy, _)| self.plan.launch(*copy)).collect(),
            )
        });
        let plans =
            vec![launches.fold(proffer_client::Plan::new(vec![offer.id]), proffer_client::Plan::then)];
        let accepted = match self.handle.accept_plans(plans, false, filter).await {
            Ok(accepted) => accepted,
            Err(error) => {
                for (copy, _) in taken {
                    self.plan.refused(copy, false);
                }
                return match error {
                    // The offer was rescinded: another one follows.
                    CallError::Refused(refused)
                        if matches!(refused.kind, RefusedKind::Precondition | RefusedKind::NotFound) =>
                    {
                        Ok(())
                    }
                    CallError::Refused(refused) => Err(Problem::new(400, refused.reason, refused.message)),
                    other => Err(unavailable(&other)),
                };
            }
        };
        for ((copy, _), outcome) in taken.into_iter().zip(accepted.tasks()) {
            let Err(refused) = outcome else {
                self.plan.launched(copy);
                continue;
            };
            self.plan.refused(copy, refused.reason == ErrorReason::TaskIdInUse);
            let problem = |status| Problem::new(status, refused.reason.as_str(), refused.to_string());
            match ErrorReason::from_name(&refused.reason) {
                Some(ErrorReason::Denied) => return Err(problem(403)),
                Some(
                    ErrorReason::InvalidSpec
                    | ErrorReason::UnknownNetwork
                    | ErrorReason::InvalidTaskId
                    | ErrorReason::OtherRole,
                ) => {
                    return Err(problem(400));
                }
                Some(ErrorReason::VolumeUnavailable) => return Err(problem(409)),
                Some(ErrorReason::FeatureUnknown) => {
                    self.refusal = Some(problem(400));
                    self.plan.pass_over(offer.agent);
                }
                _ => self.refusal = Some(problem(409)),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proffer_types::Resources;
    use proffer_types::container::{Network, VolumeSource};
    use serde_json::{Value, json};

    use super::*;

    fn read(body: Value) -> Result<(Request, FrameworkInfo, TaskSpec), Problem> {
        checked(&serde_json::from_value(body).unwrap())
    }

    #[test]
    fn a_command_is_enough() {
        let (_, info, spec) = read(json!({ "command": ["/bin/echo", "hi"] })).unwrap();
        assert_eq!((info.name.as_str(), info.ends_with_tasks), ("echo", true));
        assert_eq!(spec.resources, Resources::parse("cpus:0.1;mem:64MiB").unwrap());
    }

    #[test]
    fn the_options_of_run_reach_the_spec() {
        let (request, info, spec) = read(json!({
            "image": "redis:7.2", "user": "1:2", "no_init": true, "workdir": "/srv", "hostname": "db", "tty": true,
            "publish": ["31080:80", "53/udp"], "stop_signal": "INT", "volumes": ["/srv/a:/a:ro"],
            "secrets": ["eng/db"], "secret_env": ["KEY=eng/key"], "downloads": ["https://h/a.tgz#unverified,unpack"],
            "files": [{ "path": "/a.sh", "content_base64": "/w==\n", "executable": true }, { "path": "/b", "content": "b" }],
        }))
        .unwrap();
        let given = &spec.container;
        assert_eq!(
            (&*info.name, &*spec.user, &*spec.env["PORT0"], request.free_ports()),
            ("redis", "1:2", "31080", 1)
        );
        assert_eq!((given.network, given.ports.len(), given.stop_signal), (Network::Bridge, 2, 2));
        assert_eq!((&*given.working_directory, &*given.hostname), ("/srv", "db"));
        assert!(given.no_init && given.terminal && given.downloads[0].unpack && !given.volumes[0].writable);
        assert_eq!(given.volumes[0].source, VolumeSource::Host("/srv/a".into()));
        assert_eq!(given.all_secrets().map(|(_, name)| name).collect::<Vec<_>>(), ["db", "key"]);
        let files: Vec<_> = given.files.iter().map(|file| (file.content[0], file.mode)).collect();
        assert_eq!(files, [(0xff, 0o755), (b'b', 0o644)]);
    }

    #[test]
    fn the_invalid_field_is_named() {
        for (fields, part) in [
            (json!({ "command": [] }), "command: "),
            (json!({ "command": ["a\0b"] }), "command"),
            (json!({ "name": "a\nb" }), "name: "),
            (json!({ "cpus": 0 }), "cpus: "),
            (json!({ "cpus": 0.0001 }), "cpus: "),
            (json!({ "cpus": -1 }), "cpus: "),
            (json!({ "memory_bytes": 0 }), "memory_bytes: "),
            (json!({ "memory_bytes": u64::MAX }), "resources"),
            (json!({ "role": "/" }), "role: "),
            (json!({ "env": { "A=B": "c" } }), "env"),
            (json!({ "array": 0 }), "array: "),
            (json!({ "constraints": ["zone=a", "a:LIKE:((a{999}){999}){999}"] }), "constraints[1]: "),
            (json!({ "image": "Redis" }), "image: "),
            (json!({ "volumes": ["/proc=/b"] }), "volumes[0]"),
            (json!({ "publish": ["80", "0"] }), "publish[1]: "),
            (json!({ "publish": ["80"], "network": "none" }), "publish: "),
            (json!({ "downloads": ["https://h/a"] }), "downloads[0]: "),
            (json!({ "image": "a", "files": [{ "path": "/a" }] }), "files[0]: "),
            (json!({ "image": "a", "files": [{ "path": "../a", "content": "" }] }), "files[0].path: "),
        ] {
            let mut body = json!({ "command": ["x"] });
            body.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            let problem = read(body).map(drop).unwrap_err();
            assert!(problem.detail.starts_with(part) && problem.status == 400, "{fields}: {problem:?}");
        }
    }
}
