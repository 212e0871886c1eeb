//! Renders the task and the hooks of one pod.

use std::collections::BTreeMap;

use crate::template::{Escape, render};
use proffer_cluster::port_ranges;
use proffer_types::Quantities;
use proffer_types::container::{
    Check, Download, File, HealthCheck, Probe, ProbePort, Rlimit, RlimitValue, Volume, VolumeSource, absolute,
};
use proffer_types::discovery::NamedPort;
use proffer_types::network::Membership;
use proffer_types::record::TaskSpec;
use proffer_types::text::unhex;
use proffer_types::volume::Mount;
use serde_json::Value;

use crate::plan::format::{self, Argument, HookKind, PodType};
use crate::plan::release::text;
use crate::plan::{Installation, PodId, Release};

const GRACE_SECONDS: u32 = 30;
const HOOK_SECONDS: u32 = 60;
/// A JVM on a busy node can take a minute to start.
const HEALTH_GRACE_SECONDS: u32 = 120;
/// Stored in the volume, so the fact survives whatever happens to the masters, and moves with a backup.
const ONCE_MARKER: &str = ".proffer-once";
/// The bits of a fingerprint from this one on are those of `follower_env`, and 0 without it.
const FOLLOWER_BIT: u32 = 40;

/// A pod's task, with plain amounts of resources.
#[derive(Clone, Debug)]
pub(crate) struct Rendered {
    pub spec: TaskSpec,
    /// The size of its volume; 0 without one.
    pub disk_bytes: u64,
    pub fingerprint: u64,
    once: Vec<String>,
}

impl Rendered {
    /// Whether a task of `self` can keep running as one of `other`. `once` has no effect on a task that runs.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (&self.spec, self.fingerprint) == (&other.spec, other.fingerprint)
    }

    /// Whether a task with this fingerprint differs at most in `follower_env`.
    pub(crate) fn suits_leader(&self, fingerprint: u64) -> bool {
        (self.fingerprint ^ fingerprint).trailing_zeros() >= FOLLOWER_BIT
    }

    pub(crate) fn has_once(&self) -> bool {
        !self.once.is_empty()
    }

    /// The spec with `once` before the program. The script has only argument numbers, so no value becomes shell code.
    pub(crate) fn launched(&self) -> TaskSpec {
        let mut spec = self.spec.clone();
        let Some(Mount { path, .. }) = self.spec.container.persistent.first().filter(|_| self.has_once())
        else {
            return spec;
        };
        let marker = absolute(path).join(ONCE_MARKER).to_string_lossy().into_owned();
        let last = self.once.len() + 1;
        let once = Vec::from_iter((2..=last).map(|number| format!("\"${{{number}}}\""))).join(" ");
        let script = format!(
            "if [ ! -e \"$1\" ]; then {once} || {{ code=$?; echo \"proffer: once exited with $code\" >&2; exit $code; }}; \
             : >\"$1\"; sync \"$1\" 2>/dev/null; fi; shift {last}; exec \"$@\""
        );
        let shell =
            |script: String| vec!["/bin/sh".into(), "-c".into(), script, "once".into(), marker.clone()];
        spec.argv = [shell(script), self.once.clone(), spec.argv].concat();
        let probe = Probe::Command(shell("[ -e \"$1\" ]".into()));
        spec.readiness.get_or_insert(Check { probe, delay_ms: 0, interval_ms: 1_000, timeout_ms: 20_000 });
        spec
    }
}

/// Renders for the pods of one release.
pub(crate) struct Renderer<'a> {
    installation: &'a Installation,
    release: &'a Release,
    /// Changed in place for each pod, because it holds all pods.
    context: Value,
}

impl<'a> Renderer<'a> {
    pub(crate) fn new(
        installation: &'a Installation,
        release: &'a Release,
        ready: Option<&dyn Fn(&PodId) -> bool>,
    ) -> Self {
        Self { installation, release, context: installation.context(release, ready) }
    }

    fn select(&mut self, id: &PodId) -> Result<&'a PodType, String> {
        let entry = self.installation.entry(self.release, id, &self.installation.pods[id]);
        self.context["pod"] = entry.ok_or_else(|| format!("{id} has no place"))?;
        self.context["secret"] = self.installation.passwords(self.release);
        Ok(&self.release.plan.pod[&id.kind])
    }

    /// A hook's command and time limit; `None` if the pod has no such hook.
    pub(crate) fn hook(&mut self, id: &PodId, kind: HookKind) -> Result<Option<(Vec<String>, u64)>, String> {
        let Some(hook) = self.select(id)?.hook(kind) else { return Ok(None) };
        let argv = arguments(kind.name(), &hook.command, &self.context).map_err(|why| in_plan(id, &why))?;
        let timeout_ms = u64::from(hook.timeout.unwrap_or(HOOK_SECONDS)) * 1_000;
        Ok((!argv.is_empty()).then_some((argv, timeout_ms)))
    }

    pub(crate) fn task(&mut self, id: &PodId) -> Result<Rendered, String> {
        let definition = self.select(id)?;
        let (mut spec, mut watched) = (TaskSpec::default(), Vec::new());
        for (path, file) in &definition.files {
            let source = file.source();
            let template = self.release.package.file(source).unwrap_or_default();
            let content = match file {
                format::File::Table { raw: true, .. } => template.to_owned(),
                _ => render(template, &self.context, Escape::for_file(source))
                    .map_err(|error| format!("{source}: {error}"))?,
            };
            if matches!(file, format::File::Table { restart: true, .. }) {
                watched.push(content.clone());
            }
            let mode = if source.ends_with(".sh") { 0o755 } else { 0o644 };
            spec.container.files.push(File {
                path: path.clone(),
                content: content.into(),
                mode,
                owner: None,
            });
        }
        let follower_env = variables("follower_env", &definition.follower_env, &self.context)
            .map_err(|why| in_plan(id, &why))?;
        let once = self.fill(id, definition, &mut spec).map_err(|why| in_plan(id, &why))?;
        watched.extend(self.installation.redirections().cloned());
        let mut fingerprint = super::upkeep::fingerprint(&serde_json::json!([spec.argv, spec.env, watched]));
        if !follower_env.is_empty() {
            fingerprint |= super::upkeep::fingerprint(&serde_json::json!(follower_env)) << FOLLOWER_BIT;
            spec.env.extend(follower_env);
        }
        Ok(Rendered { spec, disk_bytes: self.release.shapes[&id.kind].disk_bytes, fingerprint, once })
    }

    /// Sets everything but the files, and returns `once`.
    fn fill(&mut self, id: &PodId, definition: &PodType, spec: &mut TaskSpec) -> Result<Vec<String>, String> {
        spec.env.extend(variables("env", &definition.env, &self.context)?);
        // Those who may only view a task can read the rest.
        self.context.as_object_mut().map(|context| context.remove("secret"));
        let (context, shape, name) = (&self.context, &self.release.shapes[&id.kind], &self.installation.name);
        let mut ports = BTreeMap::new();
        for (index, port) in definition.ports.iter().enumerate() {
            let number = context["pod"]["ports"][port].as_u64();
            let number = number.ok_or_else(|| format!("ports: `{port}` is not reserved yet"))?;
            ports.insert(port.as_str(), number as u16);
            // The numbered variables tell the cluster the order of the ports.
            for variable in [format!("PORT{index}"), format!("PORT_{}", port.to_uppercase())] {
                spec.env.insert(variable, number.to_string());
            }
            let endpoints =
                self.release.plan.endpoints.values().filter(|it| it.pod == id.kind && it.port == *port);
            let vips = endpoints.filter_map(|it| self.installation.vip(it.vip.as_ref())).collect();
            spec.discovery.ports.push(NamedPort { name: port.clone(), vips, ..NamedPort::default() });
        }
        let host = context["pod"]["host"].as_str().unwrap_or_default().to_owned();
        for (variable, value) in
            [("HOST", host), ("POD_NAME", id.to_string()), ("POD_INDEX", id.index.to_string())]
        {
            spec.env.entry(variable.to_owned()).or_insert(value);
        }
        spec.discovery.names = vec![format!("{id}.{name}"), format!("{}.{name}", id.kind)];
        if let Some(network) = &self.installation.network {
            // The reserved ports keep numbering its own, so that templates need no second form.
            let mut membership = Membership::new(network);
            (membership.aliases, membership.unpublished) = (spec.discovery.names.clone(), true);
            spec.join_network(&membership);
            spec.container.hostname = Some(format!("{id}.{name}"))
                .filter(|it| it.len() < 64 && !it.contains('_'))
                .unwrap_or_default();
        }
        let held = port_ranges(ports.values().copied());
        spec.resources = Quantities::scalars(shape.cpus_milli, shape.mem_bytes, 0, shape.gpus_milli)
            .with_ports(held)
            .into();
        spec.argv = arguments("argv", &definition.argv, context)?;
        if spec.argv.is_empty() {
            return Err("argv: it must name a program, because an image's entrypoint is never used".into());
        }
        // Throttled to a small share, a JVM takes minutes to start.
        spec.burst.cpus_milli = Some(0);
        spec.user.clone_from(&shape.user);
        spec.kill_grace_ms = u64::from(definition.stop.grace.unwrap_or(GRACE_SECONDS)) * 1_000;
        if let Some(ready) = &definition.ready {
            let every = if ready.command.is_empty() { 0.25 } else { 1.0 };
            spec.readiness = Some(check("ready", ready, every, &ports, context)?);
        }
        if let Some(health) = &definition.health {
            let check = check("health", health, 10.0, &ports, context)?;
            let grace_ms = u64::from(definition.health_grace.unwrap_or(HEALTH_GRACE_SECONDS)) * 1_000;
            spec.health = Some(HealthCheck { check, grace_ms, failures: 3 });
        }

        let container = &mut spec.container;
        container.image.clone_from(&shape.image);
        container.no_entrypoint = !shape.image.is_empty();
        container.secrets.clone_from(&shape.secrets);
        container.working_directory = text("workdir", &definition.workdir, context)?;
        container.stop_signal = definition.stop.signal.map_or(0, |signal| signal as u8);
        if let Some(soft) = definition
            .open_files
            .or_else(|| container.no_entrypoint.then_some(proffer_types::limits::IMAGE_OPEN_FILES))
        {
            container.rlimits.insert(Rlimit::Nofile, RlimitValue { soft, hard: None });
        }
        if let Some(volume) = &definition.volume {
            let claim = self.installation.claim(id, self.installation.pods[id].incarnation);
            let name = claim.parse().map_err(|error| format!("volume: {error}"))?;
            container.persistent.push(Mount { volume: name, path: volume.path.clone(), writable: true });
        }
        for (path, image) in &shape.mounts {
            let source = VolumeSource::Image(image.clone());
            container.volumes.push(Volume { path: path.clone(), source, writable: false });
        }
        for download in &definition.downloads {
            let field = |template| text("downloads", template, context);
            let (url, sum, path) = (field(&download.url)?, field(&download.sha256)?, field(&download.path)?);
            let sha256 = unhex(&sum);
            if sha256.is_none() && !sum.is_empty() {
                return Err(format!("downloads: the SHA-256 {sum:?} must be 64 hexadecimal digits"));
            }
            if !url.is_empty() {
                container.downloads.push(Download {
                    url,
                    sha256,
                    path,
                    unpack: download.unpack,
                    executable: false,
                });
            }
        }
        arguments("once", &definition.once, context)
    }
}

fn in_plan(id: &PodId, why: &str) -> String {
    format!("plan.toml: pod.{}.{why}", id.kind)
}

/// `None` for a section that is off. An option that is empty stays an empty value.
fn optional(key: &str, template: &str, context: &Value) -> Result<Option<String>, String> {
    let is_section = template.starts_with("{{#") || template.starts_with("{{^");
    Ok(Some(text(key, template, context)?).filter(|value| !(is_section && value.is_empty())))
}

fn variables(
    key: &str,
    templates: &BTreeMap<String, String>,
    context: &Value,
) -> Result<BTreeMap<String, String>, String> {
    let mut all = BTreeMap::new();
    for (name, template) in templates {
        all.extend(optional(key, template, context)?.map(|value| (name.clone(), value)));
    }
    Ok(all)
}

fn arguments(key: &str, templates: &[Argument], context: &Value) -> Result<Vec<String>, String> {
    let mut argv = Vec::new();
    for argument in templates {
        match argument {
            Argument::One(template) => argv.extend(optional(key, template, context)?),
            Argument::List { list } => {
                let items = list.split('.').fold(context, |value, name| &value[name]).as_array();
                let items = items.ok_or_else(|| format!("{key}: `{list}` is not a list"))?;
                argv.extend(items.iter().map(|it| it.as_str().map_or_else(|| it.to_string(), str::to_owned)));
            }
        }
    }
    Ok(argv)
}

fn check(
    key: &str,
    given: &format::Check,
    every: f64,
    ports: &BTreeMap<&str, u16>,
    context: &Value,
) -> Result<Check, String> {
    let port = |name: &str| ProbePort::Number(ports[name]);
    let probe = match (&given.tcp, &given.http) {
        (Some(name), _) => Probe::Tcp { port: port(name) },
        (_, Some(name)) => {
            Probe::Http { port: port(name), path: text(key, given.path.as_deref().unwrap_or("/"), context)? }
        }
        _ => Probe::Command(arguments(key, &given.command, context)?),
    };
    let ms = |seconds: f64| (seconds * 1e3) as u64;
    let (interval_ms, timeout_ms) = (ms(given.every.unwrap_or(every)), ms(given.timeout.unwrap_or(20.0)));
    Ok(Check { probe, delay_ms: 0, interval_ms, timeout_ms })
}
