//! `/v2/apps`.

use proffer_deployments::{Instance, State};
use proffer_marathon::{Invalid, InvalidKind, PathId, Selector, Service, merge, parse_app, rollback_version};
use serde_json::{Value, json};

use super::call::{Call, Kind, parse_version, path_id};
use super::change::Draft;
use super::fault::{Fault, Reply, ok, reply, wrap};
use super::{deployments, tasks};

pub(super) async fn route(call: &Call, path: &[&str]) -> Reply {
    match (call.method(), path) {
        ("GET", []) => list(call),
        ("POST", []) => create(call).await,
        ("PUT" | "PATCH", []) => update_many(call).await,
        (_, []) => Err(Fault::method("GET, POST, PUT, PATCH")),
        ("POST", [id @ .., "restart"]) => Ok(call.restart(Kind::App, path_id(id)?).await?.response(200)),
        ("GET", [id @ .., "versions"]) => {
            let versions = call.versions(Kind::App, &path_id(id)?).await?;
            ok(&json!({"versions": Vec::from_iter(versions.iter().map(|app| app.version))}))
        }
        ("GET", [id @ .., "versions", version]) if version.contains(':') => {
            let app = call.version(Kind::App, &path_id(id)?, parse_version(version)?).await?;
            ok(&call.access.definition(&app))
        }
        ("GET", [group @ .., "*", "tasks"]) => tasks::list(call, members(call, group)?),
        ("GET", [id @ .., "tasks"]) => tasks::list(call, vec![call.service(Kind::App, &path_id(id)?)?]),
        ("DELETE", [id @ .., "tasks"]) => tasks::kill_of_app(call, &path_id(id)?, None).await,
        // `tasks` may also be the name of a group.
        ("DELETE", [id @ .., "tasks", task]) if !exists(call, path) => {
            tasks::kill_of_app(call, &path_id(id)?, Some(task)).await
        }
        ("GET", [group @ .., "*"]) => {
            let embed = Embed::of(call).with_details();
            ok(&wrap("*", Value::from_iter(members(call, group)?.iter().map(|app| embed.render(call, app)))))
        }
        ("GET", id) => {
            let app = call.service(Kind::App, &path_id(id)?)?;
            ok(&wrap("app", Embed::of(call).with_details().render(call, app)))
        }
        ("PUT" | "PATCH", id) => update(call, path_id(id)?).await,
        ("DELETE", id) => Ok(call.remove(Kind::App, path_id(id)?).await?.response(200)),
        _ => Err(Fault::method("GET, PUT, PATCH, DELETE")),
    }
}

fn exists(call: &Call, path: &[&str]) -> bool {
    path_id(path).is_ok_and(|id| call.service(Kind::App, &id).is_ok())
}

fn members<'a>(call: &'a Call, group: &[&str]) -> Result<Vec<&'a Service>, Fault> {
    let group = path_id(group)?;
    super::groups::find(call, &group)?;
    Ok(call.visible(Kind::App).filter(|app| app.id().is_child_of(&group)).map(|app| &**app).collect())
}

fn list(call: &Call) -> Reply {
    let selector = call.parameter("label").map(str::parse::<Selector>).transpose()?;
    let has = |name, text: &str| {
        call.parameter(name).is_none_or(|part| text.to_lowercase().contains(&part.to_lowercase()))
    };
    let apps = call.visible(Kind::App).filter(|app| {
        has("id", app.id().as_str())
            && has("cmd", app.spec.as_app().and_then(|app| app.cmd.as_deref()).unwrap_or_default())
            && selector.as_ref().is_none_or(|selector| selector.matches(&call.access.labels(app)))
    });
    let embed = Embed { counts: true, deployments: true, ..Embed::of(call) };
    ok(&wrap("apps", Value::from_iter(apps.map(|app| embed.render(call, app)))))
}

async fn create(call: &Call) -> Reply {
    let (app, warnings) = parse_app(&call.body()?, &PathId::root())?;
    let id = app.id.clone();
    let outcome = call.deploy(call.flag("force", false)?, move |draft| {
        draft.warn(warnings);
        draft.create(app.into())
    });
    let outcome = outcome.await?;
    let mut body = outcome.new.get(&id).ok_or_else(|| Kind::App.missing(&id))?.to_json();
    body["deployments"] = json!([{"id": outcome.deployment.id}]);
    body["tasks"] = json!([]);
    add_counts(&mut body, &[]);
    Ok(outcome.headers(reply(201, &body)).with_header("location", &location(call, &id)))
}

fn location(call: &Call, id: &PathId) -> String {
    format!("{}/v2/apps{id}", call.incoming.base_url())
}

/// How a PUT or PATCH treats the stored definition.
#[derive(Clone, Copy)]
struct Update {
    merges: bool,
    creates: bool,
}

impl Update {
    fn of(call: &Call) -> Result<Self, Fault> {
        let creates = call.method() == "PUT";
        Ok(Self { merges: !creates || call.flag("partialUpdate", true)?, creates })
    }

    /// `at` is the place of `body` in the request.
    fn apply(self, draft: &mut Draft<'_>, id: &PathId, mut body: Value, at: &str) -> Result<(), Fault> {
        let old = if self.creates { draft.claim(id)? } else { Some(draft.existing(Kind::App, id)?) };
        if body.get("app").is_some_and(Value::is_object) {
            body = body["app"].take();
        }
        if let Some(object) = body.as_object_mut() {
            object.insert("id".into(), json!(id));
        }
        let base = old.and_then(|old| old.spec.as_app()).filter(|_| self.merges);
        let only_scales = base.is_some()
            && body.as_object().is_some_and(|it| it.len() == 2 && it.contains_key("instances"));
        let parsed = match base {
            Some(old) => merge(old, &body),
            None => parse_app(&body, &id.parent()),
        };
        let (app, warnings) = parsed.map_err(|invalid| invalid.under(at))?;
        if only_scales {
            // This refuses it if the cluster sets the number.
            draft.edit.scale(id, app.instances);
        }
        draft.warn(warnings.into_iter().map(|warning| warning.under(at)));
        draft.put(app.into())
    }
}

async fn update(call: &Call, id: PathId) -> Reply {
    let (body, force, update) = (call.body()?, call.flag("force", false)?, Update::of(call)?);
    if let Some(version) = rollback_version(&body)? {
        let earlier = call.version(Kind::App, &id, version).await?;
        return Ok(call.restore(force, earlier).await?.response(200));
    }
    let named = id.clone();
    let outcome = call.deploy(force, move |draft| update.apply(draft, &named, body, "")).await?;
    Ok(match outcome.old.get(&id) {
        Some(_) => outcome.response(200),
        None => outcome.response(201).with_header("location", &location(call, &id)),
    })
}

async fn update_many(call: &Call) -> Reply {
    let Value::Array(bodies) = call.body()? else {
        return Err(Invalid::new(InvalidKind::Type, "/", "error.expected.jsarray").into());
    };
    let update = Update::of(call)?;
    let outcome = call.deploy(call.flag("force", false)?, move |draft| {
        bodies.into_iter().enumerate().try_for_each(|(index, body)| {
            let at = format!("/({index})");
            let id = body["id"].as_str().ok_or_else(|| "error.path.missing".to_owned()).and_then(str::parse);
            update.apply(draft, &id.map_err(|message| Fault::rule(&format!("{at}/id"), message))?, body, &at)
        })
    });
    Ok(outcome.await?.response(200))
}

/// What is added to an app's definition.
#[derive(Clone, Copy)]
pub(super) struct Embed {
    tasks: bool,
    counts: bool,
    deployments: bool,
    readiness: bool,
    failure: bool,
    statistics: bool,
}

impl Embed {
    pub(super) fn of(call: &Call) -> Self {
        // `failures` is the older name for tasks and the last failure together.
        let tasks = call.embeds("tasks") || call.embeds("failures");
        Self {
            tasks,
            counts: call.embeds("counts"),
            deployments: tasks || call.embeds("deployments"),
            readiness: call.embeds("readiness"),
            failure: call.embeds("lastTaskFailure") || call.embeds("failures"),
            statistics: call.embeds("taskStats"),
        }
    }

    fn with_details(self) -> Self {
        Self { tasks: true, counts: true, deployments: true, failure: true, ..self }
    }

    pub(super) fn render(self, call: &Call, app: &Service) -> Value {
        let (view, id) = (&call.view, app.id());
        let instances: Vec<&Instance> = view.actual.instances(id).map(|instance| &**instance).collect();
        let mut value = call.access.definition(app);
        if self.counts {
            add_counts(&mut value, &instances);
        }
        if self.deployments {
            value["deployments"] =
                view.desired.deployment_of(id).iter().map(|it| json!({"id": it.id})).collect();
        }
        if self.tasks {
            value["tasks"] =
                instances.iter().flat_map(|instance| tasks::render(view, app, instance)).collect();
        }
        if self.readiness {
            value["readinessCheckResults"] = deployments::readiness(view, id);
        }
        if let Some(failure) = view.desired.last_failure(id).filter(|_| self.failure) {
            value["lastTaskFailure"] = json!({
                "appId": id,
                "taskId": failure.task.to_string(),
                "state": tasks::state_name(failure.state),
                "message": failure.message,
                "host": view.actual.agent(failure.agent).map_or(&failure.host, |agent| &agent.address),
                "slaveId": view.agent_text(failure.agent),
                "version": failure.task.instance.config(),
                "timestamp": tasks::time(failure.at_ms),
            });
        }
        if self.statistics {
            value["tasksStats"] = statistics(app, &instances, call.now);
        }
        value
    }
}

/// Staged, running, healthy and unhealthy instances.
fn counts(instances: &[&Instance]) -> [usize; 4] {
    let count = |test: fn(&Instance) -> bool| instances.iter().filter(|instance| test(instance)).count();
    [
        count(|it| matches!(it.state(), State::Staging | State::Starting)),
        count(|it| it.state() == State::Running),
        count(|it| it.state() == State::Running && it.healthy() == Some(true)),
        count(|it| it.state() == State::Running && it.healthy() == Some(false)),
    ]
}

fn add_counts(app: &mut Value, instances: &[&Instance]) {
    for (key, count) in
        ["tasksStaged", "tasksRunning", "tasksHealthy", "tasksUnhealthy"].iter().zip(counts(instances))
    {
        app[key] = count.into();
    }
}

fn statistics(app: &Service, instances: &[&Instance], now: u64) -> Value {
    let started = |instance: &Instance| instance.tasks.first().and_then(|task| task.started_ms);
    let mut all = json!({});
    let mut add = |key: &str, test: &dyn Fn(&Instance) -> bool| {
        let chosen: Vec<&Instance> = instances.iter().copied().filter(|instance| test(instance)).collect();
        if chosen.is_empty() {
            return;
        }
        let [staged, running, healthy, unhealthy] = counts(&chosen);
        let mut stats = json!({"counts": {"staged": staged, "running": running, "healthy": healthy, "unhealthy": unhealthy}});
        let mut ages: Vec<u64> =
            chosen.iter().filter_map(|it| started(it)).map(|at| now.saturating_sub(at)).collect();
        ages.sort_unstable();
        if let Some(median) = ages.get(ages.len() / 2) {
            let average = ages.iter().sum::<u64>() / ages.len() as u64;
            stats["lifeTime"] =
                json!({"averageSeconds": average as f64 / 1e3, "medianSeconds": *median as f64 / 1e3});
        }
        all[key] = wrap("stats", stats);
    };
    add("totalSummary", &|_| true);
    add("startedAfterLastScaling", &|it| it.tasks.iter().all(|task| task.staged_ms >= app.last_scaling_at.0));
    add("withLatestConfig", &|it| it.id.config() == app.last_config_change_at);
    add("withOutdatedConfig", &|it| it.id.config() != app.last_config_change_at);
    all
}
