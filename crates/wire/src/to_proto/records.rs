//! Parts that records of the log and of snapshots share.

use std::borrow::Cow;

use bytes::Bytes;
use proffer_types::agent::Conditions;
use proffer_types::command::CallId;
use proffer_types::container::{Burst, Container};
use proffer_types::host_access::HostAccess;
use proffer_types::preemption::Reclaim;
use proffer_types::record::{Payload, Status, TaskSpec};
use proffer_types::resources::{Attribution, DiskKind, Ranges, Resources, ScalarKind};
use proffer_types::{AgentInfo, AttributeValue, Caller, FrameworkInfo, LaunchId, legacy, level};

use super::conditions::{conditions, consent};
use super::{container, tasks};
use crate::log::v1 as pb;

pub(crate) fn sixteen(number: u128) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

pub(crate) fn caller(caller: &Caller) -> pb::Caller {
    pb::Caller {
        principal: (*caller.principal).to_owned(),
        kind: caller.kind.number().into(),
        revision: caller.revision,
    }
}

pub(crate) fn call_id(call: &CallId) -> pb::CallId {
    pb::CallId {
        framework: call.framework.0,
        session: call.session.0,
        seq: call.seq,
        done_below: call.done_below,
        content: call.content,
    }
}

fn ranges(ranges: &Ranges) -> pb::Ranges {
    pb::Ranges { bounds: ranges.iter().flat_map(|(first, last)| [first, last]).collect() }
}

pub(crate) fn resources(resources: &Resources) -> pb::Resources {
    let entry = |entry: &proffer_types::resources::Entry| {
        let (quantities, custom) = (&entry.quantities, entry.quantities.custom());
        pb::resources::Entry {
            attribution: attribution(&entry.attribution),
            cpus: quantities.scalar(ScalarKind::Cpus),
            memory: quantities.scalar(ScalarKind::Memory),
            disk: quantities.scalar(ScalarKind::Disk),
            gpus: quantities.scalar(ScalarKind::Gpus),
            ports: (!quantities.ports().is_empty()).then(|| ranges(quantities.ports())),
            scalars: custom.map(|c| c.scalars.clone()).unwrap_or_default(),
            ranges: custom
                .map(|c| c.ranges.iter().map(|(kind, given)| (kind.clone(), ranges(given))).collect())
                .unwrap_or_default(),
            sets: custom
                .map(|c| {
                    let items = |set: &std::collections::BTreeSet<String>| set.iter().cloned().collect();
                    c.sets.iter().map(|(kind, set)| (kind.clone(), pb::Texts { items: items(set) })).collect()
                })
                .unwrap_or_default(),
            copies: if entry.copies == 1 { 0 } else { entry.copies },
        }
    };
    pb::Resources { entries: resources.entries().iter().map(entry).collect() }
}

pub(super) fn attribution(attribution: &Attribution) -> Option<pb::Attribution> {
    use pb::attribution::{Disk, Volume};
    let parts = attribution.parts()?;
    Some(pb::Attribution {
        reservation: parts.reservation.iter().map(|role| role.as_str().into()).collect(),
        volume: parts
            .volume
            .as_ref()
            .map(|v| Volume { id: v.id.clone(), container_path: v.container_path.clone() }),
        disk: parts.disk.as_ref().map(|d| Disk {
            kind: match d.kind {
                DiskKind::Path => 1,
                DiskKind::Mount => 2,
                DiskKind::Block => 3,
                DiskKind::Raw => 4,
            },
            id: d.id.clone(),
        }),
        revocable: parts.revocable,
        shared: parts.shared,
        dynamic: super::resources::dynamic(parts),
    })
}

pub(crate) fn status(status: &Status, level: u32) -> pb::Status {
    let common = pb::Status {
        master_seq: status.master_seq,
        task_seq: status.task_seq,
        state: status.state.number().into(),
        reason: status.reason.number().into(),
        source: status.source.number().into(),
        message: legacy::message::encode(status).into_owned(),
        exit_code: status.exit_code,
        signal: status.signal,
        memory_peak_bytes: status.memory_peak_bytes,
        isolation: status.isolation.clone(),
        wall_ms: status.wall_ms,
        healthy: status.healthy,
        ready: status.ready,
        output_dropped_bytes: status.output_dropped_bytes,
        image: status.image.map(|digest| digest.to_vec().into()).unwrap_or_default(),
        ..pb::Status::default()
    };
    let data = || legacy::data::encode(&status.payload).into();
    if level < level::V0_5 {
        return pb::Status { data: data(), ..common };
    }
    let (preempted_for, preemption_notice_ms) = tasks::preemption(status);
    let evicted = status.reclaim() == Some(Reclaim::Evicted);
    let common = pb::Status { preempted_for, preemption_notice_ms, evicted, ..common };
    match &status.payload {
        Payload::None | Payload::Data(_) => pb::Status { data: data(), ..common },
        Payload::MesosDetails(details) => {
            pb::Status { mesos_details: Some(details.clone().into()), ..common }
        }
        Payload::Observed(observed) => pb::Status {
            checks: observed.checks.iter().map(tasks::check_result).collect(),
            network_address: observed.address.map(u32::from),
            devices: observed.devices.clone(),
            ..common
        },
    }
}

/// The first version of the log that had all the fields that it uses.
pub(crate) fn status_version(status: &Status) -> u32 {
    let Status { healthy, ready, output_dropped_bytes, payload, image, .. } = status;
    let checked = healthy.is_some() || ready.is_some();
    match () {
        () if image.is_some() => 3,
        () if checked || output_dropped_bytes.is_some() || *payload != Payload::None => 2,
        () => 1,
    }
}

/// The first version of the log that had all the fields that it uses.
pub(crate) fn spec_version(spec: &TaskSpec) -> u32 {
    let claims = |spec: &TaskSpec| spec.resources.is_dynamic() || !spec.container.persistent.is_empty();
    if claims(spec) || spec.executor.as_ref().is_some_and(|executor| claims(&executor.spec)) {
        return 6;
    }
    match spec.level() {
        level::V0_3.. => return 5,
        level::VOLUMES..=level::LARGE_FILES => return 4,
        level::IMAGES => return 3,
        _ => {}
    }
    let TaskSpec { container, burst, health, readiness, max_completion_ms, executor, data, .. } = spec;
    let newer = *container != Container::default()
        || *burst != Burst::default()
        || (health.is_some() || readiness.is_some())
        || *max_completion_ms > 0
        || executor.is_some()
        || !data.is_empty();
    if newer { 2 } else { 1 }
}

pub(crate) fn launch_status(launch: LaunchId, of: &Status, level: u32) -> pb::LaunchStatus {
    pb::LaunchStatus { launch: launch.0, status: Some(status(of, level)) }
}

pub(crate) fn task_spec(spec: &TaskSpec, level: u32) -> pb::TaskSpec {
    let is_typed = level >= level::V0_5;
    let labels = if is_typed { legacy::labels::beside_fields(spec) } else { legacy::labels::encode(spec) };
    pb::TaskSpec {
        argv: spec.argv.clone(),
        env: spec.env.clone(),
        user: spec.user.clone(),
        resources: Some(resources(&spec.resources)),
        kill_grace_ms: spec.kill_grace_ms,
        pids_max: spec.pids_max,
        needs: spec.needs.clone(),
        labels: labels.into_owned(),
        membership: spec.membership.as_ref().filter(|_| is_typed).map(tasks::membership),
        host_access: (is_typed && spec.host_access != HostAccess::default())
            .then(|| tasks::host_access(&spec.host_access)),
        discovery: super::discovery::discovery(&spec.discovery),
        lifetime: spec.lifetime as i32,
        traffic: super::discovery::traffic(&spec.traffic),
        run_options: super::options::run_options(&spec.options),
        container: container::container(&spec.container),
        burst: container::burst(spec.burst),
        health_check: spec.health.as_ref().map(container::health_check),
        readiness_check: spec.readiness.as_ref().map(container::check),
        max_completion_ms: spec.max_completion_ms,
        executor_id: spec.executor.as_ref().map(|executor| executor.id.as_str().into()).unwrap_or_default(),
        executor: spec.executor.as_ref().map(|executor| Box::new(task_spec(&executor.spec, level))),
        data: Bytes::copy_from_slice(&spec.data),
        more_health_checks: spec.more_health.iter().map(container::health_check).collect(),
        report_checks: spec.report_checks.iter().map(container::check).collect(),
    }
}

pub(crate) fn agent_info(info: &AgentInfo, level: u32) -> pb::AgentInfo {
    use pb::attribute_value::Value;
    let attribute = |value: &AttributeValue| pb::AttributeValue {
        value: Some(match value {
            AttributeValue::Text(text) => Value::Text(text.clone()),
            AttributeValue::Milli(milli) => Value::Milli(*milli),
        }),
    };
    let has_fields = proffer_types::legacy::agent::fits_fields(info, level);
    let (attributes, features) = match has_fields {
        true => (Cow::Borrowed(&info.attributes), Cow::Borrowed(&info.features)),
        false => (info.published_attributes(), info.published_features()),
    };
    pb::AgentInfo {
        hostname: info.hostname.clone(),
        resources: Some(resources(&info.resources)),
        attributes: attributes.iter().map(|(name, value)| (name.clone(), attribute(value))).collect(),
        features: features.iter().cloned().collect(),
        isolation: info.isolation.clone(),
        version: info.version.clone(),
        address: super::ip_address(info.address),
        consents: info.consents.iter().filter(|_| has_fields).map(consent).collect(),
        conditions: (has_fields && *info.conditions != Conditions::default())
            .then(|| conditions(&info.conditions)),
    }
}

pub(crate) fn framework_info(info: &FrameworkInfo) -> pb::FrameworkInfo {
    pb::FrameworkInfo {
        name: info.name.clone(),
        user: info.user.clone(),
        roles: info.roles.iter().map(|role| role.as_str().into()).collect(),
        failover_timeout_ms: info.failover_timeout_ms,
        ends_with_tasks: info.ends_with_tasks,
        hostname: info.hostname.clone(),
        labels: info.labels.clone(),
        revocable: info.revocable,
    }
}
