//! Levels of the log: what may be in it.
//!
//! A program that meets an entry that it does not know must stop. So while masters of different versions work together, the
//! log holds only what all of them know. Each master says which level its program knows; the replicated state has the
//! level in force. It rises when an operator finishes an upgrade, and never falls: from then on, programs of earlier
//! versions refuse the log.

use crate::RequestId;
use crate::access::{AccessOrder, Action, Policy};
use crate::claim::ClaimOrder;
use crate::command::{Command, Operation};
use crate::maintenance::{NO_DEADLINE, ServiceOrder};
use crate::settings::Name;

/// The level of every log that was written before there were levels.
pub const FIRST: u32 = 1;
/// The highest level that this program knows. 2 added changes of the masters, and agents that are out of service; 3 adds
/// keys, accounts and secrets, and tasks that are refused because an account may not launch them; 4 adds other cluster
/// keys, and images of containers with what came with them; 5 adds volumes, downloads, several health checks, and the digests
/// of images; 6 adds tasks with more than about 8 KiB of files or data; 7 adds everything that is new in version 0.3,
/// and each later release has one more.
pub const KNOWN: u32 = V0_6;
/// The id of the request that raises a new cluster to the highest version.
pub const FOUNDING_REQUEST: RequestId = RequestId(1);
/// The framework label in which `proffer-services` reports its [`KNOWN`] version for `finish-upgrade`, since 0.5.
pub const LABEL: &str = "cluster_version";
/// The level of logs that can have keys, accounts and secrets.
pub const ACCESS: u32 = 3;
/// The level of logs that can have another cluster key than the first.
pub const KEYS: u32 = 4;
/// The level of logs that can have tasks with images.
pub const IMAGES: u32 = 4;
/// The level of logs that can have tasks with volumes, and digests of images.
pub const VOLUMES: u32 = 5;
/// The level of logs in which each byte of a task's files and data counts once towards the limit of its spec.
pub const LARGE_FILES: u32 = 6;
/// The cluster version of release 0.3. A release has one version for all of its new commands and fields.
pub const V0_3: u32 = 7;
/// The cluster version of release 0.4.
pub const V0_4: u32 = 8;
/// The cluster version of release 0.5.
pub const V0_5: u32 = 9;
/// The cluster version of release 0.6.
pub const V0_6: u32 = 10;

impl Command {
    /// The lowest level whose programs know this command and apply it alike.
    pub fn level(&self) -> u32 {
        match self {
            Self::Accept { parts, .. } => {
                let operations = || parts.iter().flat_map(|part| &part.operations);
                let converts = operations().any(|operation| matches!(operation, Operation::Convert(_)));
                let specs = operations().flat_map(Operation::specs).map(|spec| spec.level());
                specs.chain(converts.then_some(V0_3)).max().unwrap_or(FIRST)
            }
            Self::OpenSession { info, .. } | Self::UpdateFramework { info, .. } if info.revocable => V0_3,
            Self::RegisterAgent { info, .. } => info.level(),
            Self::AttachAgent(attach) => attach.info.level(),
            Self::ChangeAccess { order, .. } => match order {
                AccessOrder::ReplaceKey { .. }
                | AccessOrder::Reseal(_)
                | AccessOrder::TrustMasters { .. } => KEYS,
                AccessOrder::Grant { grant, .. } | AccessOrder::Withdraw { grant, .. }
                    if grant.permissions.contains(&crate::access::Permission::ProjectSecrets) =>
                {
                    V0_6
                }
                AccessOrder::Grant { grant, .. } | AccessOrder::Withdraw { grant, .. }
                    if grant.is_modified() =>
                {
                    V0_5
                }
                AccessOrder::Grant { grant, .. } | AccessOrder::Withdraw { grant, .. }
                    if grant.policy == Policy::Logs =>
                {
                    V0_3
                }
                AccessOrder::Audited {
                    action:
                        Action::CallFramework
                        | Action::ViewVolumes
                        | Action::ChangeVolumes
                        | Action::ReadVolume
                        | Action::ChangeRoles,
                    ..
                } => V0_3,
                AccessOrder::PutMachine(_)
                | AccessOrder::NoteUnknownAgent(_)
                | AccessOrder::FinishRestore => V0_4,
                AccessOrder::Provider(_) => V0_6,
                _ => ACCESS,
            },
            Self::Claim { order: ClaimOrder::Move { .. }, .. }
            | Self::OrderService { order: ServiceOrder::Drain { deadline_ms: NO_DEADLINE, .. }, .. } => V0_5,
            Self::ClaimName { .. }
            | Self::Preempt(_)
            | Self::PutState { .. }
            | Self::Claim { .. }
            | Self::SetRoles { .. }
            | Self::ReportVolumes { .. } => V0_3,
            Self::ChangeNetwork { order: crate::network::NetworkOrder::RotateKeys, .. } => V0_6,
            Self::ChangeNetwork { .. } => V0_4,
            Self::SetSetting { order, .. } if order.name >= Name::Defaults => V0_6,
            Self::NoteContact { .. } | Self::ResumeAgents(_) | Self::SetSetting { .. } => V0_5,
            // Proposed only when every master has said that it knows the new level.
            Self::Upgrade { .. }
            | Self::AddMaster { .. }
            | Self::RemoveMaster { .. }
            | Self::MoveMaster { .. }
            | Self::ForgetMaster { .. }
            | Self::OrderService { .. }
            | Self::AgentDue { .. } => 2,
            Self::Form { .. }
            | Self::Tick
            | Self::MarkUnreachable { .. }
            | Self::RemoveAgent { .. }
            | Self::OpenSession { .. }
            | Self::Reconnect { .. }
            | Self::Disconnect { .. }
            | Self::Kill { .. }
            | Self::Acknowledge { .. }
            | Self::Teardown { .. }
            | Self::AdminKill { .. }
            | Self::AdminTeardown { .. }
            | Self::Complete { .. }
            | Self::UpdateFramework { .. }
            | Self::ShutdownExecutor { .. }
            | Self::Statuses { .. } => FIRST,
        }
    }
}
