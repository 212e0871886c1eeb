//! Reservations and persistent volumes.

use proffer_types::claim::{ClaimOrder, Conversion, Move, MoveStep, Reservation};
use proffer_types::volume::{
    Labels, Mount, NewVolume, PersistentVolume, VolumeCondition, VolumeInfo, VolumeRecord, VolumeReport,
};
use proffer_types::{AgentId, Attribution, Resources, Role, VolumeName};

use super::records;
use super::resources::{attribution, resources};
use crate::agent::v1 as agent;
use crate::common::v1 as pb;
use crate::log::v1 as log;

pub(super) fn mount(mount: &Mount) -> pb::PersistentMount {
    pb::PersistentMount {
        volume: mount.volume.to_string(),
        path: mount.path.clone(),
        writable: mount.writable,
    }
}

fn new_volume(volume: &NewVolume) -> Option<pb::NewVolume> {
    let NewVolume { name, bytes, shared, labels } = volume.clone();
    Some(pb::NewVolume { name: name.to_string(), bytes, shared, labels })
}

fn info(info: &VolumeInfo) -> Option<pb::VolumeInfo> {
    let VolumeInfo { name, uid, bytes, disk, shared, labels } = info.clone();
    Some(pb::VolumeInfo { name: name.to_string(), uid, bytes, disk, shared, labels })
}

pub(super) fn conversion(conversion: &Conversion) -> pb::Conversion {
    use pb::conversion::{self as of, Conversion as Given};
    let given = match conversion {
        Conversion::Reserve { resources: amounts, labels } => {
            Given::Reserve(of::Reserve { resources: resources(amounts), labels: labels.clone() })
        }
        Conversion::Unreserve { resources: amounts } => {
            Given::Unreserve(of::Unreserve { resources: resources(amounts) })
        }
        Conversion::Create { volume, from } => {
            Given::Create(of::Create { volume: new_volume(volume), from: attribution(from) })
        }
        Conversion::Grow { name, bytes } => Given::Grow(of::Grow { name: name.to_string(), bytes: *bytes }),
        Conversion::Destroy { name } => Given::Destroy(of::Destroy { name: name.to_string() }),
    };
    pb::Conversion { conversion: Some(given) }
}

/// An operator's change of reservations or volumes.
pub fn claim_order(order: &ClaimOrder) -> pb::ClaimOrder {
    use pb::claim_order::{self as of, Order};
    let amounts = |agent: &AgentId, role: &Role, amounts: &Resources, labels: &Labels| of::Amounts {
        agent_id: agent.0,
        role: role.to_string(),
        resources: resources(amounts),
        labels: labels.clone(),
    };
    let named = |name: &VolumeName, agent: &Option<AgentId>| of::Named {
        name: name.to_string(),
        agent_id: agent.map(|agent| agent.0),
    };
    let order = match order {
        ClaimOrder::Reserve { agent, role, resources, labels } => {
            Order::Reserve(amounts(agent, role, resources, labels))
        }
        ClaimOrder::Unreserve { agent, role, resources, labels } => {
            Order::Unreserve(amounts(agent, role, resources, labels))
        }
        ClaimOrder::Create { volume, agent, disk, restore } => Order::Create(of::Create {
            volume: new_volume(volume),
            agent_id: agent.map(|agent| agent.0),
            disk: disk.clone(),
            restore: *restore,
        }),
        ClaimOrder::Grow { name, bytes } => {
            Order::Grow(pb::conversion::Grow { name: name.to_string(), bytes: *bytes })
        }
        ClaimOrder::Destroy { name, agent } => Order::Destroy(named(name, agent)),
        ClaimOrder::Adopt { name, agent } => Order::Adopt(named(name, agent)),
        ClaimOrder::Move { name, step } => {
            Order::Move(of::Move { name: name.to_string(), step: Some(move_step(step)) })
        }
    };
    pb::ClaimOrder { order: Some(order) }
}

pub(super) fn records(records: &[VolumeRecord]) -> agent::VolumeRecords {
    let record = |record: &VolumeRecord| agent::volume_records::Record {
        info: info(&record.info),
        goal: record.goal.number().into(),
    };
    agent::VolumeRecords { records: records.iter().map(record).collect() }
}

pub(super) fn reports(reports: &[VolumeReport]) -> agent::VolumeReports {
    let report = |report: &VolumeReport| agent::volume_reports::Report {
        info: info(&report.info),
        condition: report.condition.number().into(),
        used_bytes: report.used_bytes,
        enforced: report.enforced,
        problem: report.problem.clone(),
    };
    agent::VolumeReports { reports: reports.iter().map(report).collect() }
}

pub(super) fn held((volume, condition): &(VolumeInfo, VolumeCondition)) -> log::report_volumes::Held {
    log::report_volumes::Held { info: info(volume), condition: condition.number().into() }
}

pub(super) fn reservation((attribution, reservation): (&Attribution, &Reservation)) -> log::Reservation {
    let amounts = Resources::of(attribution.clone(), reservation.quantities.clone());
    log::Reservation {
        entry: records::resources(&amounts).entries.pop(),
        creator: reservation.creator.map(|framework| framework.0),
    }
}

pub(super) fn stored(volume: &PersistentVolume) -> log::PersistentVolume {
    log::PersistentVolume {
        info: info(&volume.info),
        agent: volume.agent.0,
        state: volume.state.number().into(),
        reservation: records::attribution(&volume.reservation),
        owns_reservation: volume.owns_reservation,
        creator: volume.creator.map(|framework| framework.0),
        created_wall_ms: volume.created_wall_ms,
    }
}

/// A step of moving a volume.
pub fn move_step(step: &MoveStep) -> pb::MoveStep {
    use pb::move_step::{Start, Step};
    let step = match step.clone() {
        MoveStep::Start { to, disk, force } => Step::Start(Start { agent_id: to.0, disk, force }),
        MoveStep::Renew(uid) => Step::Renew(uid),
        MoveStep::Commit(uid) => Step::Commit(uid),
        MoveStep::Cancel(uid) => Step::Cancel(uid.unwrap_or(0)),
    };
    pb::MoveStep { step: Some(step) }
}

pub(super) fn incoming(incoming: &Move) -> log::VolumeMove {
    let &Move { ref copy, source_uid, expires, cpus_milli, mem_bytes } = incoming;
    log::VolumeMove { copy: Some(stored(copy)), source_uid, expires_ms: expires.0, cpus_milli, mem_bytes }
}
