//! Reservations and persistent volumes. The registry checks sizes and the labels of requests.

use proffer_types::claim::{ClaimOrder, Conversion, Move, MoveStep, Reservation};
use proffer_types::limits::{MESSAGE_BYTES_MAX, REPORTED_VOLUMES_MAX};
use proffer_types::resources::AMOUNT_MAX;
use proffer_types::volume::{
    Mount, NewVolume, PersistentVolume, VolumeCondition, VolumeGoal, VolumeInfo, VolumeRecord, VolumeReport,
    VolumeState, check_component, check_labels,
};
use proffer_types::{AgentId, Attribution, ClusterTime, FrameworkId, VolumeName};

use super::records::{self, each, there};
use super::resources::{Attributions, attribution, resources};
use super::role;
use crate::agent::v1 as agent;
use crate::common::v1 as pb;
use crate::log::v1 as log;
use crate::malformed::{Path, Problems};

const UNKNOWN: &str = "this operation is not supported by this version";

pub(crate) fn volume_name(text: &str, at: Path<'_>, problems: &mut Problems) -> Option<VolumeName> {
    text.parse().map_or_else(|error| problems.invalid(at, error), Some)
}

pub(super) fn mount(given: pb::PersistentMount, at: &Path<'_>, problems: &mut Problems) -> Option<Mount> {
    let volume = volume_name(&given.volume, at.field("volume"), problems)?;
    Some(Mount { volume, path: given.path, writable: given.writable })
}

fn new_volume(given: Option<pb::NewVolume>, at: &Path<'_>, problems: &mut Problems) -> Option<NewVolume> {
    let at = at.field("volume");
    let pb::NewVolume { name, bytes, shared, labels } = there(given, at, problems)?;
    Some(NewVolume { name: volume_name(&name, at.field("name"), problems)?, bytes, shared, labels })
}

fn info(given: Option<pb::VolumeInfo>, at: &Path<'_>, problems: &mut Problems) -> Option<VolumeInfo> {
    let at = at.field("info");
    let pb::VolumeInfo { name, uid, bytes, disk, shared, labels } = there(given, at, problems)?;
    if !(1..=AMOUNT_MAX).contains(&bytes) {
        return problems.invalid(at.field("bytes"), "must be greater than 0 and less than 2^63");
    }
    if let (false, Err(error)) = (disk.is_empty(), check_component(&disk)) {
        return problems.invalid(at.field("disk"), error);
    }
    if let Err(why) = check_labels(&labels) {
        return problems.invalid(at.field("labels"), why);
    }
    Some(VolumeInfo {
        name: volume_name(&name, at.field("name"), problems)?,
        uid,
        bytes,
        disk,
        shared,
        labels,
    })
}

fn known<T>(value: Option<T>, at: Path<'_>, problems: &mut Problems) -> Option<T> {
    value.or_else(|| problems.unsupported(at, "this value is not supported by this version"))
}

pub(super) fn conversion(
    given: pb::Conversion,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<Conversion> {
    use pb::conversion::Conversion as Given;
    let mut amounts =
        |list, name| resources(list, &at.field(name), "resources", Attributions::Allowed, problems);
    Some(match given.conversion {
        Some(Given::Reserve(given)) => {
            Conversion::Reserve { resources: amounts(given.resources, "reserve")?, labels: given.labels }
        }
        Some(Given::Unreserve(given)) => {
            Conversion::Unreserve { resources: amounts(given.resources, "unreserve")? }
        }
        Some(Given::Create(given)) => {
            let at = at.field("create");
            let from = given.from.unwrap_or_default();
            Conversion::Create {
                volume: new_volume(given.volume, &at, problems)?,
                from: attribution(from, &at.field("from"), Attributions::Allowed, problems)?,
            }
        }
        Some(Given::Grow(given)) => Conversion::Grow {
            name: volume_name(&given.name, at.field("grow").field("name"), problems)?,
            bytes: given.bytes,
        },
        Some(Given::Destroy(given)) => Conversion::Destroy {
            name: volume_name(&given.name, at.field("destroy").field("name"), problems)?,
        },
        None => return problems.unsupported(*at, UNKNOWN),
    })
}

pub(crate) fn claim_order(
    given: Option<pb::ClaimOrder>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<ClaimOrder> {
    use pb::claim_order::{Amounts, Order};
    let amounts = |given: Amounts, problems: &mut Problems| {
        let role = role(&given.role, at.field("role"), problems)?;
        let resources = resources(given.resources, at, "resources", Attributions::Allowed, problems)?;
        Some((AgentId(given.agent_id), role, resources, given.labels))
    };
    let name = |text: &str, problems: &mut Problems| volume_name(text, at.field("name"), problems);
    Some(match there(given, *at, problems)?.order {
        Some(Order::Reserve(given)) => {
            let (agent, role, resources, labels) = amounts(given, problems)?;
            ClaimOrder::Reserve { agent, role, resources, labels }
        }
        Some(Order::Unreserve(given)) => {
            let (agent, role, resources, labels) = amounts(given, problems)?;
            ClaimOrder::Unreserve { agent, role, resources, labels }
        }
        Some(Order::Create(given)) => ClaimOrder::Create {
            volume: new_volume(given.volume, at, problems)?,
            agent: given.agent_id.map(AgentId),
            disk: given.disk,
            restore: given.restore,
        },
        Some(Order::Grow(given)) => {
            ClaimOrder::Grow { name: name(&given.name, problems)?, bytes: given.bytes }
        }
        Some(Order::Destroy(given)) => {
            ClaimOrder::Destroy { name: name(&given.name, problems)?, agent: given.agent_id.map(AgentId) }
        }
        Some(Order::Move(given)) => ClaimOrder::Move {
            name: name(&given.name, problems)?,
            step: move_step(given.step, at, problems)?,
        },
        Some(Order::Adopt(given)) => {
            ClaimOrder::Adopt { name: name(&given.name, problems)?, agent: given.agent_id.map(AgentId) }
        }
        None => return problems.unsupported(*at, UNKNOWN),
    })
}

pub(super) fn records(
    given: agent::VolumeRecords,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<Vec<VolumeRecord>> {
    each(given.records, at, "records", problems, |given, at, problems| {
        let goal = known(VolumeGoal::from_number(given.goal), at.field("goal"), problems)?;
        Some(VolumeRecord { info: info(given.info, at, problems)?, goal })
    })
}

pub(super) fn reports(
    given: agent::VolumeReports,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<Vec<VolumeReport>> {
    if given.reports.len() > REPORTED_VOLUMES_MAX {
        return problems.invalid(at.field("reports"), format_args!("are more than {REPORTED_VOLUMES_MAX}"));
    }
    each(given.reports, at, "reports", problems, |given, at, problems| {
        let mut problem = given.problem.replace(char::is_control, " ");
        problem.truncate(problem.floor_char_boundary(MESSAGE_BYTES_MAX));
        Some(VolumeReport {
            info: info(given.info, at, problems)?,
            condition: known(VolumeCondition::from_number(given.condition), at.field("condition"), problems)?,
            used_bytes: given.used_bytes,
            enforced: given.enforced,
            problem,
        })
    })
}

pub(super) fn held(
    given: log::report_volumes::Held,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<(VolumeInfo, VolumeCondition)> {
    let condition = known(VolumeCondition::from_number(given.condition), at.field("condition"), problems)?;
    Some((info(given.info, at, problems)?, condition))
}

pub(super) fn reservation(
    given: log::Reservation,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<(Attribution, Reservation)> {
    let at = at.field("entry");
    let entry = records::entry(there(given.entry, at, problems)?, &at, problems)?;
    Some((
        entry.attribution,
        Reservation { quantities: entry.quantities, creator: given.creator.map(FrameworkId) },
    ))
}

pub(super) fn stored(
    given: log::PersistentVolume,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<PersistentVolume> {
    Some(PersistentVolume {
        info: info(given.info, at, problems)?,
        agent: AgentId(given.agent),
        state: known(VolumeState::from_number(given.state), at.field("state"), problems)?,
        reservation: records::attribution(
            given.reservation.unwrap_or_default(),
            at.field("reservation"),
            problems,
        )?,
        owns_reservation: given.owns_reservation,
        creator: given.creator.map(FrameworkId),
        created_wall_ms: given.created_wall_ms,
    })
}

pub(super) fn move_step(
    given: Option<pb::MoveStep>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<MoveStep> {
    use pb::move_step::{Start, Step};
    Some(match there(given.and_then(|it| it.step), at.field("step"), problems)? {
        Step::Start(Start { agent_id, disk, force }) => {
            MoveStep::Start { to: AgentId(agent_id), disk, force }
        }
        Step::Renew(uid) => MoveStep::Renew(uid),
        Step::Commit(uid) => MoveStep::Commit(uid),
        Step::Cancel(uid) => MoveStep::Cancel((uid > 0).then_some(uid)),
    })
}

pub(super) fn incoming(given: log::VolumeMove, at: &Path<'_>, problems: &mut Problems) -> Option<Move> {
    let log::VolumeMove { copy, source_uid, expires_ms, cpus_milli, mem_bytes } = given;
    let copy = stored(there(copy, at.field("copy"), problems)?, at, problems)?;
    Some(Move { copy, source_uid, expires: ClusterTime(expires_ms), cpus_milli, mem_bytes })
}
