//! What tasks run, and what became of them.

use bytes::Bytes;
use proffer_types::checks::CheckResult;
use proffer_types::host_access::HostAccess;
use proffer_types::network::Membership;
use proffer_types::preemption::Reclaim;
use proffer_types::record::{Assignment, Link, Status, TaskSpec};
use proffer_types::{TaskLaunch, TaskState, legacy};

use super::{container, resources};
use crate::common::v1 as pb;

/// A spec with everything filled in.
pub fn task_spec(spec: &TaskSpec) -> pb::TaskSpec {
    pb::TaskSpec {
        argv: spec.argv.clone(),
        env: spec.env.clone(),
        user: spec.user.clone(),
        resources: resources(&spec.resources),
        kill_grace_ms: Some(spec.kill_grace_ms),
        pids_max: (spec.pids_max > 0).then_some(spec.pids_max),
        needs: spec.needs.clone(),
        // The reader may be a released master or agent.
        labels: legacy::labels::encode(spec).into_owned(),
        membership: spec.membership.as_ref().map(membership),
        host_access: (spec.host_access != HostAccess::default()).then(|| host_access(&spec.host_access)),
        discovery: super::discovery::discovery(&spec.discovery),
        lifetime: spec.lifetime as i32,
        traffic: super::discovery::traffic(&spec.traffic),
        run_options: super::options::run_options(&spec.options),
        container: container::container(&spec.container),
        burst: container::burst(spec.burst),
        health_check: spec.health.as_ref().map(container::health_check),
        readiness_check: spec.readiness.as_ref().map(container::check),
        max_completion_ms: spec.max_completion_ms,
        executor: spec.executor.as_ref().map(|executor| {
            Box::new(pb::ExecutorSpec {
                executor_id: executor.id.as_str().into(),
                spec: Some(Box::new(task_spec(&executor.spec))),
            })
        }),
        data: Bytes::copy_from_slice(&spec.data),
        more_health_checks: spec.more_health.iter().map(container::health_check).collect(),
        report_checks: spec.report_checks.iter().map(container::check).collect(),
    }
}

/// A place in a named network.
pub fn membership(membership: &Membership) -> pb::NetworkMembership {
    let Membership { network, aliases, ports, unpublished, .. } = membership.clone();
    pb::NetworkMembership { network, aliases, ports: ports.into_iter().map(u32::from).collect(), unpublished }
}

/// Shared devices, capabilities and privileges.
pub fn host_access(access: &HostAccess) -> pb::HostAccess {
    let HostAccess { devices, cap_add, cap_drop, privileged, host_pid, .. } = access.clone();
    pb::HostAccess { devices, cap_add, cap_drop, privileged, host_pid }
}

pub(super) fn assignment(assignment: &Assignment) -> pb::NetworkAssignment {
    let link = match &assignment.link {
        Link::Overlay(address) => pb::network_assignment::Link::OverlayAddress(address.to_bits()),
        Link::Cni(config) => pb::network_assignment::Link::CniConfig(config.clone()),
    };
    pb::NetworkAssignment { network_id: assignment.network, link: Some(link) }
}

/// One task of a launch.
pub fn task_launch(task: &TaskLaunch) -> pb::TaskLaunch {
    let (array_index, array_count) = task.array.unwrap_or_default();
    pb::TaskLaunch {
        task_id: task.task_id.as_str().into(),
        name: task.name.clone(),
        env: task.env.clone(),
        array_index,
        array_count,
    }
}

/// A state's number.
pub fn task_state(state: TaskState) -> i32 {
    state.number().into()
}

/// The role that needs a task's resources, and the length of its notice.
pub(super) fn preemption(status: &Status) -> (String, Option<u64>) {
    match status.reclaim() {
        Some(Reclaim::Notice { role, kill_in_ms }) => (role.to_string(), Some(kill_in_ms)),
        Some(Reclaim::Preempted { role }) => (role.to_string(), None),
        _ => (String::new(), None),
    }
}

/// A status.
pub fn status(status: &Status) -> pb::Status {
    let (preempted_for, preemption_notice_ms) = preemption(status);
    pb::Status {
        master_seq: status.master_seq,
        task_seq: status.task_seq,
        state: task_state(status.state),
        reason: status.reason_word().into(),
        preempted_for,
        preemption_notice_ms,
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
        network_address: status.network_address().map(|address| address.to_string()).unwrap_or_default(),
        data: legacy::data::of_executor(&status.payload).into(),
        devices: status.devices().to_vec(),
        checks: status.checks().iter().map(check_result).collect(),
        image_digest: status
            .image
            .map(|digest| format!("sha256:{}", proffer_types::text::hex(&digest)))
            .unwrap_or_default(),
    }
}

pub(super) fn check_result(result: &CheckResult) -> pb::CheckResult {
    pb::CheckResult {
        kind: result.kind.number().into(),
        index: result.index,
        passing: result.passing,
        consecutive_failures: result.consecutive_failures,
        code: result.code,
        last_failure: result.last_failure.clone(),
        first_success_ms: result.first_success_ms,
        last_success_ms: result.last_success_ms,
        last_failure_ms: result.last_failure_ms,
    }
}

/// The status of a task that the cluster does not know.
pub fn unknown_status() -> pb::Status {
    pb::Status {
        state: pb::TaskState::Unknown.into(),
        reason: proffer_types::Reason::Reconciliation.name().into(),
        source: pb::Source::Master.into(),
        message: "the cluster has no record of this task: it never existed, or its terminal status was acknowledged".into(),
        ..Default::default()
    }
}
