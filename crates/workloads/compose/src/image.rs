//! What a service gets from its image: anonymous volumes and a health check.

use std::collections::BTreeMap;
use std::path::Path;

use proffer_marathon::project::{ImageFacts, Survey, WantedImage};
use proffer_marathon::{App, PathId, Spec, labels, parse_app};
use serde_json::{Value, json};

use crate::field::{Field, scalar};
use crate::project::Context;
use crate::storage::resolve;

impl crate::Project {
    pub fn images(&self, survey: &Survey) -> Vec<WantedImage> {
        let docker = |app: &Value, key: &str| app["container"]["docker"][key].clone();
        let mut users = BTreeMap::<String, Vec<&Value>>::new();
        for app in self.apps() {
            users.entry(docker(app, "image").as_str().unwrap_or_default().into()).or_default().push(app);
        }
        let wanted = |(name, apps): (String, Vec<&Value>)| {
            let app = *apps.iter().find(|it| !docker(it, "pullConfig").is_null()).unwrap_or(&apps[0]);
            let source =
                docker(app, "pullConfig")["secret"].as_str().map(|key| &app["secrets"][key]["source"]);
            let is_source = |name: &&String| {
                source.is_some_and(|it| it == *name || *it == format!("{}/{name}", self.role()))
            };
            let runs = |app: &&Value| {
                survey.deployed.values().any(|old| old["id"] == app["id"] && docker(old, "image") == name)
            };
            let pull_secret = self.secrets.keys().find(is_source).map(|name| self.secrets[name].clone());
            let is_deployed = apps.iter().all(runs);
            WantedImage { name, app: app.clone(), pull_secret, is_deployed }
        };
        users.into_iter().map(wanted).collect()
    }
}

/// Gives each `healthcheck` the settings of its image that it does not state.
pub(crate) fn inherit_health_checks(project: &mut Value, input: &crate::Input) {
    for service in
        project.get_mut("services").and_then(Value::as_object_mut).into_iter().flat_map(|it| it.values_mut())
    {
        let Some(ImageFacts { health_check, .. }) =
            service["image"].as_str().and_then(|it| input.images.get(it))
        else {
            continue;
        };
        let own = &service["healthcheck"];
        if health_check["Test"][1].is_null() || !(own.is_null() || own.is_object()) {
            continue;
        }
        let mut merged = json!({"test": health_check["Test"], "retries": health_check["Retries"]});
        for (key, name) in [
            ("interval", "Interval"),
            ("timeout", "Timeout"),
            ("start_period", "StartPeriod"),
            ("start_interval", "StartInterval"),
        ] {
            merged[key] = json!(health_check[name].as_u64().map(|ns| ns.div_ceil(1_000_000_000)));
        }
        crate::merge::merge(&mut merged, service["healthcheck"].take());
        service["healthcheck"] = merged;
    }
}

impl Context<'_> {
    fn facts(&self, service: &Field<'_>) -> Option<&ImageFacts> {
        self.input.images.get(service.value["image"].as_str()?)
    }

    pub(crate) fn deployed(&self, id: &PathId) -> Option<App> {
        Some(parse_app(self.input.survey.deployed.get(id)?, &PathId::root()).ok()?.0)
    }

    /// The paths of the image's `VOLUME` instructions. If it could not be read, the service keeps the volumes that it has.
    pub(crate) fn image_volumes(&self, service: &Field<'_>, id: &PathId) -> Vec<String> {
        let Some(facts) = self.facts(service) else {
            let deployed = self.deployed(id).map(Spec::from);
            return deployed
                .iter()
                .flat_map(Spec::claims)
                .filter(|it| it.is_anonymous())
                .map(|it| it.path.into())
                .collect();
        };
        let paths = facts.volumes.iter().map(|path| resolve(Path::new("/"), path));
        let is_reserved = |path: &Path| {
            Path::new("/mnt").starts_with(path)
                || ["/proc", "/sys", "/dev"].iter().any(|it| path.starts_with(it))
        };
        paths.filter(|path| !is_reserved(path)).map(|path| path.to_string_lossy().into_owned()).collect()
    }

    pub(crate) fn warn_of_limits(&self, service: &Field<'_>) {
        for (name, limit) in service.get("ulimits").entries() {
            let Some(most) = self.facts(service).and_then(|it| it.rlimits.get(name)) else { continue };
            let hard = scalar(limit.value.get("hard").unwrap_or(limit.value));
            if hard.is_some_and(|text| text.parse().unwrap_or(u64::MAX) > *most) {
                limit.warn(format!("is lowered to {most}, the agent's own limit"));
            }
        }
    }

    /// The deployed definition, if `app` would restart it only to give it volumes, and so lose what its container holds.
    /// Release 0.4 kept anonymous and image volumes there.
    pub(crate) fn retained(&self, service: &Field<'_>, id: &PathId, app: &Value) -> Option<Value> {
        let old = self
            .deployed(id)
            .filter(|_| self.input.survey.running.contains(id) && !self.input.start_empty)?;
        let (new, of_image) = (parse_app(app, &PathId::root()).ok()?.0, self.image_volumes(service, id));
        let is_exposed = |path: &&String| match old.volumes().iter().find(|it| it.container_path == **path) {
            Some(volume) => volume.host_path.as_ref().is_some_and(|it| !it.starts_with('/')),
            None => {
                let mounts = old.labels.settings().mounts.iter().map(|it| &it.path);
                let mut outer = mounts.chain(
                    old.volumes().iter().filter(|it| it.persistent.is_some()).map(|it| &it.container_path),
                );
                of_image.contains(path) && !outer.any(|it| Path::new(path).starts_with(it))
            }
        };
        let path = new
            .volumes()
            .iter()
            .filter(|it| it.persistent.is_some())
            .map(|it| &it.container_path)
            .find(is_exposed)?;
        if essence(&old, &new) != essence(&new, &new) {
            service.warn(format!(
                "starts with a new volume at {path}; what its present container holds there is lost"
            ));
            return None;
        }
        service.warn(format!("keeps its deployed ports, mounts, secrets and checks: its container holds {path} without a volume, and any restart loses those files. Save them with `proffer service exec`, and then add the project with --start-empty"));
        let mut kept = self.input.survey.deployed[id].clone();
        (kept["instances"], kept["dependencies"]) = (app["instances"].clone(), app["dependencies"].clone());
        Some(kept)
    }
}

/// The parts of a definition that all releases translate alike. `new` says which files are in volumes, and which ports are assigned.
fn essence(app: &App, new: &App) -> Value {
    let is_uploaded =
        |path: &str| new.labels.settings().mounts.iter().any(|it| Path::new(path).starts_with(&it.path));
    let own = app.labels.iter().filter(|(key, _)| match key.strip_prefix(labels::FILE) {
        Some(path) => !is_uploaded(path),
        None if key.ends_with("_PUBLISH") => false,
        None => {
            !key.starts_with("PROFFER_")
                || [labels::ALIASES, labels::SEGMENTS, labels::INTERNAL].contains(&key.as_str())
        }
    });
    let (ports, stated) = (app.ports(), new.ports());
    let ports = ports.iter().enumerate().map(|(at, it)| {
        (
            it.container_port,
            stated.get(at).map(|new| new.service_port == 0 || new.service_port == it.service_port),
        )
    });
    json!([
        app.docker(),
        app.args,
        app.env,
        app.user,
        app.cpus,
        app.mem,
        app.gpus,
        app.networks,
        app.resource_limits,
        Vec::from_iter(own),
        Vec::from_iter(ports)
    ])
}
