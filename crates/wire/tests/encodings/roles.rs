//! The settings of roles in requests, the log and snapshots.

use proffer_types::call::Call;
use proffer_types::command::{Command, Entry};
use proffer_types::level::KNOWN;
use proffer_types::snapshot::Segment;
use proffer_types::{Caller, ClusterTime};
use proffer_wire::admin::v1 as pb;
use proffer_wire::common::v1::Quota;
use proffer_wire::{Malformed, from_proto, to_proto};

fn quota(kind: &str, amount: u64) -> Option<Quota> {
    Some(Quota { amounts: [(kind.to_owned(), amount)].into() })
}

fn named(role: &str) -> pb::RoleChange {
    pb::RoleChange { role: role.into(), ..pb::RoleChange::default() }
}

fn parse(roles: Vec<pb::RoleChange>) -> Result<Call, Malformed> {
    let call = Some(pb::AdminCall { request_id: vec![1; 16].into(), cluster_time_ms: 1 });
    from_proto::set_roles(pb::SetRolesRequest { call, roles, force: true })
}

#[test]
fn settings_round_trip_with_zero_limits_and_absent_fields() {
    let full = pb::RoleChange {
        weight: Some(0.25),
        guarantee: quota("fpga", 2_000),
        limit: quota("gpus", 0),
        lend: Some(false),
        ..named("eng/web")
    };
    let given = vec![full, pb::RoleChange { limit: Some(Quota::default()), ..named("*") }];
    let Ok(Call::SetRoles { call, order }) = parse(given.clone()) else { panic!("refused") };
    assert_eq!(Vec::from_iter(order.changes.iter().map(to_proto::role_change)), given);
    let stored =
        order.changes.iter().map(|change| (change.role.clone(), change.applied_to(&Default::default())));
    let segment = Segment::Roles(stored.collect());
    assert_eq!(from_proto::segment(&to_proto::segment(&segment, KNOWN)), Ok(segment));
    let command = Command::SetRoles { call, order };
    let entry = Entry { term: 1, time: ClusterTime(2), wall_ms: 3, caller: Caller::master(), command };
    assert_eq!(from_proto::entry(&to_proto::entry(&entry, KNOWN)), Ok(entry));
}

#[test]
fn invalid_settings_are_refused_with_their_field() {
    let weights = [0.0, -1.0, 0.0009, 1e7, f64::NAN, f64::INFINITY];
    let weights = weights.map(|weight| (pb::RoleChange { weight: Some(weight), ..named("a") }, "weight"));
    let roles = ["", "/a", "a//b", "a b", "a/..", "first"].map(|role| (named(role), "role"));
    let quotas = [
        (pb::RoleChange { guarantee: quota("ports", 1), ..named("a") }, "guarantee"),
        (pb::RoleChange { limit: quota("cpus", u64::MAX), ..named("a") }, "limit"),
    ];
    for (change, field) in weights.into_iter().chain(roles).chain(quotas) {
        let refusal = parse(vec![named("first"), change.clone()]).expect_err(field).to_string();
        assert!(refusal.starts_with(&format!("roles[1].{field}: ")), "{change:?}: {refusal}");
    }
}
