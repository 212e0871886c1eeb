//! From a definition as people write it to the canonical app or pod: legacy forms, defaults, then rules.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::common::named;
use crate::lenient::{self, Warnings, mismatch};
use crate::{
    App, Artifact, Container, ContainerType, Decimal, HealthProtocol, Invalid, InvalidKind, Labels, Mode,
    Network, NetworkMode, PathId, Pod, PortDefinition, PortMapping, Protocol, UnreachableStrategy,
    UpgradeStrategy, Version, Warning, limits, resident, validate,
};

/// Keys that only GET returns, or that have no effect in Marathon either.
const IGNORED: [&str; 15] = [
    "tasks",
    "tasksStaged",
    "tasksRunning",
    "tasksHealthy",
    "tasksUnhealthy",
    "tasksStats",
    "taskStats",
    "deployments",
    "lastTaskFailure",
    "readinessCheckResults",
    "version",
    "versionInfo",
    "residency",
    "$schema",
    "tasksUnknown",
];
const ARCHIVES: [&str; 6] = [".tar", ".gz", ".tgz", ".tbz2", ".txz", ".zip"];
pub(crate) const NETWORK_NAME: &str = "must name a network that `proffer network list` shows";

/// Parses an app, also inside `{"app": …}`. A relative id is resolved in the group `base`.
pub fn parse_app(value: &Value, base: &PathId) -> Result<(App, Vec<Warning>), Invalid> {
    let warnings = Warnings::default();
    Ok((app(value, "", base, &warnings)?, warnings.into_vec()))
}

/// Parses a pod, or the `spec` of a pod's status. A relative id is resolved in the group `base`.
pub fn parse_pod(value: &Value, base: &PathId) -> Result<(Pod, Vec<Warning>), Invalid> {
    let warnings = Warnings::default();
    Ok((pod(value, "", base, &warnings)?, warnings.into_vec()))
}

/// Applies a partial update: each top-level key of `patch` that is not `null` replaces that of `old`. The id stays.
pub fn merge(old: &App, patch: &Value) -> Result<(App, Vec<Warning>), Invalid> {
    let (patch, path) = unwrap(patch, "", "app");
    let entries = as_object(patch, &path)?;
    let Ok(Value::Object(mut merged)) = serde_json::to_value(old) else {
        unreachable!("an app is an object")
    };
    let given = |pointer: &str| patch.pointer(pointer).is_some_and(|value| !is_empty(value));
    let network = patch.pointer("/container/docker/network").or_else(|| patch.pointer("/networks/0/mode"));
    let leaves_host = network.and_then(Value::as_str).is_some_and(|mode| !mode.eq_ignore_ascii_case("host"));
    // A key of the patch also displaces the old keys that say the same in another form.
    for (key, displaced) in [
        ("args", given("/cmd")),
        ("cmd", given("/args")),
        ("fetch", given("/uris")),
        ("networks", given("/container/docker/network") || given("/ipAddress")),
        ("portDefinitions", patch["ports"].is_array() || leaves_host),
    ] {
        if displaced {
            merged.remove(key);
        }
    }
    let replaces = |(key, value): &(&String, &Value)| {
        !(value.is_null() || *key == "id" || (*key == "networks" && is_empty(value)))
    };
    merged.extend(entries.iter().filter(replaces).map(|(key, value)| (key.clone(), value.clone())));
    let warnings = Warnings::default();
    Ok((app(&Value::Object(merged), &path, &PathId::root(), &warnings)?, warnings.into_vec()))
}

/// The version to go back to, if the body has nothing but `version` and perhaps `id`.
pub fn rollback_version(value: &Value) -> Result<Option<Version>, Invalid> {
    let only = |(key, value): (&String, &Value)| key == "id" || key == "version" || value.is_null();
    if !value.as_object().is_some_and(|object| object.iter().all(only)) {
        return Ok(None);
    }
    lenient::read(&value["version"], "/version", &Warnings::default())
}

fn is_empty(value: &Value) -> bool {
    value.is_null()
        || value == ""
        || value.as_array().is_some_and(Vec::is_empty)
        || value.as_object().is_some_and(Map::is_empty)
}

fn unwrap<'a>(value: &'a Value, path: &str, key: &str) -> (&'a Value, String) {
    match value.get(key) {
        Some(inner @ Value::Object(_)) if inner.get("id").is_some() => (inner, format!("{path}/{key}")),
        _ => (value, path.into()),
    }
}

pub(crate) fn as_object<'a>(value: &'a Value, path: &str) -> Result<&'a Map<String, Value>, Invalid> {
    value.as_object().ok_or_else(|| Invalid::new(InvalidKind::Type, path, mismatch(value, "an object")))
}

pub(crate) fn id(value: &Value, path: &str, base: &PathId) -> Result<PathId, Invalid> {
    let id = match value {
        Value::String(text) => PathId::parse(text.trim(), base),
        Value::Null => Err("is required".into()),
        other => Err(mismatch(other, "a string")),
    };
    id.map_err(|message| Invalid::new(InvalidKind::Type, path, message))
}

/// Sorted and without duplicates.
pub(crate) fn dependencies(
    texts: &[String],
    path: &str,
    base: impl Fn(&str) -> PathId,
) -> Result<Vec<PathId>, Invalid> {
    if texts.len() > limits::DEPENDENCIES {
        return Err(Invalid::rule(
            path,
            format!("has {} entries; the limit is {}", texts.len(), limits::DEPENDENCIES),
        ));
    }
    let ids = texts
        .iter()
        .enumerate()
        .map(|(index, text)| id(&text.as_str().into(), &format!("{path}({index})"), &base(text)));
    Ok(Vec::from_iter(ids.collect::<Result<std::collections::BTreeSet<_>, _>>()?))
}

/// A copy of a definition, from which the keys that the canonical types lack are taken out.
struct Input<'a> {
    value: Value,
    path: &'a str,
    warnings: &'a Warnings,
}

impl<'a> Input<'a> {
    fn new(value: &Value, path: &'a str, warnings: &'a Warnings) -> Result<Self, Invalid> {
        let kept = as_object(value, path)?.iter().filter(|(key, _)| !IGNORED.contains(&key.as_str()));
        Ok(Self { value: kept.map(|(key, value)| (key.clone(), value.clone())).collect(), path, warnings })
    }

    fn remove(&mut self, pointer: &str) -> Value {
        let (parent, key) = pointer.rsplit_once('/').expect("a pointer starts with a slash");
        self.value
            .pointer_mut(parent)
            .and_then(|parent| parent.as_object_mut()?.remove(key))
            .unwrap_or_default()
    }

    fn take<T: DeserializeOwned>(&mut self, pointer: &str) -> Result<Option<T>, Invalid> {
        lenient::read(&self.remove(pointer), &format!("{}{pointer}", self.path), self.warnings)
    }

    fn refuse<T>(&self, pointer: &str, message: &str) -> Result<T, Invalid> {
        Err(Invalid::rule(format!("{}{pointer}", self.path), message))
    }

    fn refuse_key(&mut self, pointer: &str, message: &str) -> Result<(), Invalid> {
        if is_empty(&self.remove(pointer)) { Ok(()) } else { self.refuse(pointer, message) }
    }

    fn refuse_external_volumes(&self, pointer: &str) -> Result<(), Invalid> {
        for (index, volume) in
            self.value.pointer(pointer).and_then(Value::as_array).into_iter().flatten().enumerate()
        {
            if !volume["external"].is_null() {
                let message = "external volumes are not supported; use a persistent volume";
                return self.refuse(&format!("{pointer}({index})/external"), message);
            }
        }
        Ok(())
    }

    /// Gives a service with persistent volumes their defaults, where the input has no value at the pointer.
    fn fill_resident(
        &self,
        upgrade: (&str, &mut UpgradeStrategy),
        unreachable: (&str, &mut UnreachableStrategy),
    ) {
        let is_missing = |pointer: &str| self.value.pointer(pointer).is_none_or(Value::is_null);
        if is_missing(&format!("{}/minimumHealthCapacity", upgrade.0)) {
            upgrade.1.minimum_health_capacity = resident::UPGRADE.minimum_health_capacity;
        }
        if is_missing(&format!("{}/maximumOverCapacity", upgrade.0)) {
            upgrade.1.maximum_over_capacity = resident::UPGRADE.maximum_over_capacity;
        }
        if is_missing(unreachable.0) {
            *unreachable.1 = UnreachableStrategy::Disabled;
        }
    }

    /// Marathon and DC/OS write their own default role into every definition that they return.
    fn reset_foreign_role(&self, role: &mut String) {
        if role == "*" || role == "slave_public" {
            self.warnings
                .add(format!("{}/role", self.path), format!("'{role}' is replaced by the default role"));
            role.clear();
        }
    }
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum DockerNetwork {
    Host,
    Bridge,
    User,
    None,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct IpAddress {
    network_name: Option<String>,
    labels: Labels,
    #[serde(rename = "groups")]
    _groups: Vec<String>,
    discovery: Discovery,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Discovery {
    ports: Vec<DiscoveryPort>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct DiscoveryPort {
    number: u16,
    name: Option<String>,
    protocol: Protocol,
    labels: Labels,
}

/// The keys of Marathon 1.4 and earlier.
struct Legacy {
    uris: Vec<String>,
    ports: Option<Vec<u16>>,
    network: Option<DockerNetwork>,
    mappings: Option<Vec<PortMapping>>,
    ip_address: Option<IpAddress>,
}

/// Canonical paths, and where the input had their content.
type Moves = Vec<(&'static str, &'static str)>;

pub(crate) fn app(value: &Value, path: &str, base: &PathId, warnings: &Warnings) -> Result<App, Invalid> {
    let (value, path) = unwrap(value, path, "app");
    let mut input = Input::new(value, &path, warnings)?;
    let id = id(&input.remove("/id"), &format!("{path}/id"), base)?;
    let wanted: Vec<String> = input.take("/dependencies")?.unwrap_or_default();
    input.refuse_external_volumes("/container/volumes")?;
    input.refuse_key("/storeUrls", "the artifact store is not supported; use fetch")?;
    input.refuse_key("/container/appc", "AppC images are not supported; use container.docker.image")?;
    input.refuse_key(
        "/container/docker/credential",
        "is not supported; store the credentials in a secret and use pullConfig",
    )?;
    let legacy = Legacy {
        uris: input.take("/uris")?.unwrap_or_default(),
        ports: input.take("/ports")?,
        network: input.take("/container/docker/network")?,
        mappings: input.take("/container/docker/portMappings")?,
        ip_address: input.take("/ipAddress")?,
    };
    let mut app: App = lenient::read(&input.value, &path, warnings)?;
    // Early versions of Marathon resolved against the app's own id, so `../db` in a file of one app means a sibling.
    app.dependencies = dependencies(&wanted, &format!("{path}/dependencies"), |text| {
        if base.is_root() && text.starts_with("..") { id.clone() } else { base.clone() }
    })?;
    app.id = id;
    let mut moves = Moves::new();
    translate_uris(&mut app, &legacy, &input, &mut moves)?;
    translate_network(&mut app, &legacy, &input)?;
    translate_ports(&mut app, legacy, &input, &mut moves)?;
    fill_app(&mut app, &input);
    if value.pointer("/residency/taskLostBehavior").is_some_and(|it| it == "RELAUNCH_AFTER_TIMEOUT") {
        let message = "has no effect: an instance waits for its persistent volumes until it is wiped";
        warnings.add(format!("{path}/residency/taskLostBehavior"), message);
    }
    validate::app(&app, &path, warnings).map_err(|mut invalid| {
        for problem in &mut invalid.problems {
            if let Some((from, to)) = moves.iter().find(|(from, _)| problem.path.starts_with(from)) {
                let rest = &problem.path[from.len()..];
                // `uris` and `ports` list bare values.
                let rest =
                    if to.starts_with("/container") { rest } else { rest.split('/').next().unwrap_or("") };
                problem.path = format!("{to}{rest}");
            }
        }
        invalid.under(&path)
    })?;
    Ok(app)
}

fn translate_uris(app: &mut App, legacy: &Legacy, input: &Input, moves: &mut Moves) -> Result<(), Invalid> {
    // Marathon up to 1.4 returns both forms.
    if legacy.uris.is_empty() || legacy.uris.iter().eq(app.fetch.iter().map(|artifact| &artifact.uri)) {
        return Ok(());
    }
    if !app.fetch.is_empty() {
        return input.refuse("/uris", "cannot be combined with fetch");
    }
    moves.push(("/fetch", "/uris"));
    app.fetch.extend(legacy.uris.iter().map(|uri| {
        let name = uri.split(['?', '#']).next().unwrap_or("").rsplit('/').next().unwrap_or("");
        let extract = ARCHIVES.iter().any(|suffix| name.ends_with(suffix)) || name.contains(".tar.");
        Artifact { uri: uri.clone(), extract, ..Artifact::default() }
    }));
    Ok(())
}

fn translate_network(app: &mut App, legacy: &Legacy, input: &Input) -> Result<(), Invalid> {
    const NETWORK: &str = "/container/docker/network";
    let ip_address = legacy.ip_address.as_ref();
    let (mode, pointer) = match (legacy.network, ip_address) {
        (Some(DockerNetwork::Host), _) => (NetworkMode::Host, NETWORK),
        (Some(DockerNetwork::Bridge), _) => (NetworkMode::Bridge, NETWORK),
        (Some(DockerNetwork::None), _) => {
            return input.refuse(NETWORK, "NONE is not supported; use HOST or BRIDGE");
        }
        (None | Some(DockerNetwork::User), Some(ip))
            if ip.network_name.as_deref() == Some("mesos-bridge") =>
        {
            (NetworkMode::Bridge, "/ipAddress")
        }
        (Some(DockerNetwork::User), _) => (NetworkMode::Container, NETWORK),
        (None, Some(_)) => (NetworkMode::Container, "/ipAddress"),
        (None, None) if app.networks.is_empty() => (NetworkMode::Host, "/networks"),
        (None, None) => return Ok(()),
    };
    if is_empty(&input.value["networks"]) {
        let name =
            ip_address.and_then(|ip| ip.network_name.clone()).filter(|_| mode == NetworkMode::Container);
        if mode == NetworkMode::Container && name.is_none() {
            return input.refuse("/ipAddress/networkName", NETWORK_NAME);
        }
        app.networks =
            vec![Network { mode, name, labels: ip_address.map(|ip| ip.labels.clone()).unwrap_or_default() }];
    } else if app.networks.iter().any(|network| network.mode != mode) {
        return input.refuse(pointer, "contradicts networks; remove one of them");
    }
    Ok(())
}

fn translate_ports(app: &mut App, legacy: Legacy, input: &Input, moves: &mut Moves) -> Result<(), Invalid> {
    let mut definitions = app.port_definitions.take();
    match (legacy.ports, &definitions) {
        (Some(ports), None) => {
            moves.push(("/portDefinitions", "/ports"));
            definitions =
                Some(ports.into_iter().map(|port| PortDefinition { port, ..Default::default() }).collect());
        }
        (Some(ports), Some(given))
            if !ports.is_empty() && !ports.iter().eq(given.iter().map(|given| &given.port)) =>
        {
            return input.refuse("/ports", "differs from portDefinitions; remove one of them");
        }
        _ => {}
    }

    let mut mappings = app.container.as_mut().and_then(|container| container.port_mappings.take());
    let mut pointer = "/container/portMappings";
    match (legacy.mappings, &mappings) {
        (Some(old), Some(new)) if !old.is_empty() && !new.is_empty() && old != *new => {
            return input
                .refuse("/container/docker/portMappings", "cannot be combined with container.portMappings");
        }
        (Some(old), new) if new.as_ref().is_none_or(Vec::is_empty) => {
            pointer = "/container/docker/portMappings";
            moves.push(("/container/portMappings", pointer));
            mappings = Some(old);
        }
        _ => {}
    }
    if let Some(ports) = legacy.ip_address.map(|ip| ip.discovery.ports).filter(|ports| !ports.is_empty()) {
        if mappings.is_some_and(|mappings| !mappings.is_empty()) {
            return input.refuse("/ipAddress/discovery/ports", "cannot be combined with portMappings");
        }
        let mapping = |DiscoveryPort { number, name, protocol, labels }| PortMapping {
            container_port: number,
            name,
            protocol,
            labels,
            ..Default::default()
        };
        mappings = Some(ports.into_iter().map(mapping).collect());
    }

    let name = Some("default".to_owned());
    if app.networks.iter().all(|network| network.mode == NetworkMode::Host) {
        if mappings.is_some_and(|mappings| !mappings.is_empty()) {
            let message =
                r#"is ignored on the host's network; add "networks": [{"mode": "container/bridge"}]"#;
            input.warnings.add(format!("{}{pointer}", input.path), message);
        }
        app.port_definitions =
            definitions.or_else(|| Some(vec![PortDefinition { name, ..Default::default() }]));
        return Ok(());
    }
    let definitions = definitions.unwrap_or_default();
    let is_named = named(&app.networks).is_some();
    let default = || {
        Vec::from_iter(
            (definitions.is_empty() && !is_named).then(|| PortMapping { name, ..Default::default() }),
        )
    };
    let mut mappings = mappings.unwrap_or_else(default);
    for PortDefinition { port, name, protocol, labels } in definitions.into_iter().skip(mappings.len()) {
        mappings.push(PortMapping { service_port: port, name, protocol, labels, ..Default::default() });
    }
    // Without a container port, the host port provides the number.
    for mapping in mappings.iter_mut().filter(|mapping| !is_named || mapping.container_port == 0) {
        mapping.host_port.get_or_insert(0);
    }
    let container =
        app.container.get_or_insert_with(|| Container { kind: ContainerType::Mesos, ..Default::default() });
    container.port_mappings = Some(mappings);
    app.require_ports = false;
    Ok(())
}

/// Forms write an empty string for a field that is not set.
fn unset_if_empty(text: &mut Option<String>) {
    text.take_if(|text| text.is_empty());
}

/// The defaults that depend on other fields.
fn fill_app(app: &mut App, input: &Input) {
    unset_if_empty(&mut app.cmd);
    unset_if_empty(&mut app.user);
    app.accepted_resource_roles.take_if(|roles| roles.is_empty());
    input.reset_foreign_role(&mut app.role);
    if app.volumes().iter().any(|volume| volume.persistent.is_some())
        || !app.labels.settings().mounts.is_empty()
    {
        input.fill_resident(
            ("/upgradeStrategy", &mut app.upgrade_strategy),
            ("/unreachableStrategy", &mut app.unreachable_strategy),
        );
    }
    if validate::is_single_instance(&app.labels) && input.value["upgradeStrategy"].is_null() {
        app.upgrade_strategy =
            UpgradeStrategy { minimum_health_capacity: Decimal::ZERO, maximum_over_capacity: Decimal::ZERO };
    }
    app.fetch.iter_mut().for_each(|artifact| unset_if_empty(&mut artifact.dest_path));
    app.port_definitions.iter_mut().flatten().for_each(|port| unset_if_empty(&mut port.name));
    if let Some(container) = &mut app.container {
        container.port_mappings.iter_mut().flatten().for_each(|port| unset_if_empty(&mut port.name));
        for volume in &mut container.volumes {
            if volume.persistent.is_some() {
                unset_if_empty(&mut volume.host_path);
                volume.mode.get_or_insert(Mode::Rw);
            } else if volume.host_path.is_some() {
                volume.mode.get_or_insert_default();
            }
        }
    }
    for (index, check) in app.health_checks.iter_mut().enumerate() {
        let ignored = |key: &str, why: &str| {
            input.warnings.add(format!("{}/healthChecks({index})/{key}", input.path), why)
        };
        check.port.take_if(|port| *port == 0);
        if check.protocol == HealthProtocol::Command {
            (check.port, check.port_index) = (None, None);
            continue;
        }
        if check.command.take().is_some() {
            ignored("command", "is ignored because protocol is not COMMAND");
        }
        if check.port.is_none() {
            check.port_index.get_or_insert(0);
        } else if check.port_index.take().is_some() {
            ignored("portIndex", "is ignored because port is set");
        }
    }
    for target in app.check.iter_mut().flat_map(|check| check.http.iter_mut().chain(&mut check.tcp)) {
        if target.port.is_none() {
            target.port_index.get_or_insert(0);
        }
    }
}

pub(crate) fn pod(value: &Value, path: &str, base: &PathId, warnings: &Warnings) -> Result<Pod, Invalid> {
    let (value, path) = unwrap(value, path, "spec");
    let mut input = Input::new(value, &path, warnings)?;
    let id = id(&input.remove("/id"), &format!("{path}/id"), base)?;
    input.refuse_external_volumes("/volumes")?;
    let mut pod = Pod { id, ..lenient::read(&input.value, &path, warnings)? };
    if pod.networks.is_empty() {
        pod.networks = Pod::default().networks;
    }
    unset_if_empty(&mut pod.user);
    input.reset_foreign_role(&mut pod.role);
    if pod.volumes.iter().any(|volume| volume.persistent.is_some()) {
        input.fill_resident(
            ("/scheduling/upgrade", &mut pod.scheduling.upgrade),
            ("/scheduling/unreachableStrategy", &mut pod.scheduling.unreachable_strategy),
        );
    }
    let on_host = pod.networks[0].mode == NetworkMode::Host;
    let is_named = named(&pod.networks).is_some();
    for (index, container) in pod.containers.iter_mut().enumerate() {
        unset_if_empty(&mut container.user);
        container.artifacts.iter_mut().for_each(|artifact| unset_if_empty(&mut artifact.dest_path));
        for (number, endpoint) in container.endpoints.iter_mut().enumerate() {
            if endpoint.protocol.is_empty() {
                endpoint.protocol.push("tcp".into());
            }
            if is_named && endpoint.container_port.is_some_and(|port| port > 0) {
                continue;
            }
            let host_port = *endpoint.host_port.get_or_insert(0);
            if on_host && endpoint.container_port.take().is_some_and(|port| port != host_port) {
                let path = format!("{path}/containers({index})/endpoints({number})/containerPort");
                warnings.add(path, "is ignored on the host's network");
            }
        }
    }
    validate::pod(&pod, &path, warnings).map_err(|invalid| invalid.under(&path))?;
    Ok(pod)
}
