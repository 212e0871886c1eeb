//! Limits on service definitions. Input past a limit is refused.

/// Instances of one service.
pub const INSTANCES: u32 = 10_000;
/// Instances of one service with persistent volumes.
pub const RESIDENT_INSTANCES: u32 = 1_000;
/// Instances of all services of one team together. A team is a top-level role.
pub const TOTAL_INSTANCES: u64 = 100_000;
/// Apps and pods of one team. The same limit applies to groups.
pub const SERVICES: usize = 10_000;
/// Segments of an id.
pub const DEPTH: usize = 16;
/// Length of an id. A task id adds at most 62 bytes for an app.
pub const ID_BYTES: usize = 192;
/// Length of a task id. It also limits the names of a pod's containers.
pub const TASK_ID_BYTES: usize = 255;
/// A JSON document.
pub const DOCUMENT_BYTES: usize = 16 << 20;
/// The canonical JSON of one app or pod.
pub const SPEC_BYTES: usize = 256 << 10;
/// Ports of one instance.
pub const PORTS: usize = 128;
/// Health checks of an app.
pub const HEALTH_CHECKS: usize = 16;
/// Volumes of a container or pod.
pub const VOLUMES: usize = 32;
/// The name of a persistent volume, without its role.
pub const VOLUME_NAME_BYTES: usize = 200;
/// Downloads of a container.
pub const DOWNLOADS: usize = 64;
/// Problems, and warnings, that are reported for one document.
pub const PROBLEMS: usize = 100;
/// Containers of a pod.
pub const CONTAINERS: usize = 32;
/// Constraints of a service.
pub const CONSTRAINTS: usize = 32;
/// Dependencies of a service or group.
pub const DEPENDENCIES: usize = 256;
/// Length of a constraint's value.
pub const PATTERN_BYTES: usize = 4096;
/// Service ports of one team, which leaves numbers for the others.
pub const TEAM_SERVICE_PORTS: u64 = 30_000;
/// The range from which service ports are assigned.
pub const SERVICE_PORTS: std::ops::RangeInclusive<u16> = 10_000..=20_000;
/// The service ports on which the edge proxy listens. Lower ports need privileges, and tasks get theirs from 31000 on.
pub const EDGE_PORTS: std::ops::RangeInclusive<u16> = 1_024..=30_999;
/// The default ports of SSH, the tunnel, the daemons and tasks. The edge proxy would take them whenever their owners restart.
pub const NODE_PORTS: [(u16, u16); 4] = [(22, 22), (4_789, 4_789), (5_050, 5_052), (31_000, 32_000)];
