//! What frameworks launch.

use std::sync::Arc;

use proffer_types::container::{Check, Container, HealthCheck, Probe, Volume, VolumeSource};
use proffer_types::record::{ExecutorSpec, TaskSpec};
use proffer_types::{ExecutorId, Resources, features};

pub(super) fn executor_id(pick: u64) -> ExecutorId {
    ExecutorId::new(["x", "y"][pick as usize % 2]).expect("a name")
}

/// One of two executors; now and then one is described otherwise than before.
pub(super) fn executor(pick: u64) -> ExecutorSpec {
    let size = if pick.is_multiple_of(10) { "cpus:0.5;mem:128MiB" } else { "cpus:0.5;mem:256MiB" };
    let spec = TaskSpec {
        argv: vec!["executor".into()],
        resources: Resources::parse(size).expect("resources"),
        kill_grace_ms: 500,
        ..TaskSpec::default()
    };
    ExecutorSpec { id: executor_id(pick / 10), spec: Arc::new(spec) }
}

/// With an image, and with another one as a volume.
pub(super) fn packaged_spec(plain: TaskSpec) -> TaskSpec {
    let volume =
        Volume { path: "/opt".into(), source: VolumeSource::Image("tools:1".into()), writable: false };
    let container = Container { image: "app:1".into(), volumes: vec![volume], ..Container::default() };
    TaskSpec { container, needs: vec![features::IMAGES.into(), features::VOLUMES.into()], ..plain }
}

pub(super) fn health() -> HealthCheck {
    let probe = Probe::Command(vec!["true".into()]);
    let check = Check { probe, delay_ms: 100, interval_ms: 100, timeout_ms: 100 };
    HealthCheck { check, grace_ms: 0, failures: 3 }
}
