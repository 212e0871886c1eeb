//! An agent's consents and conditions, as current and released programs read and write them.

use proffer_types::access::Subtree;
use proffer_types::agent::firewall::Chain;
use proffer_types::agent::{Conditions, Underlay};
use proffer_types::canonical::digest;
use proffer_types::command::{Command, Entry};
use proffer_types::event::{AgentReport, Hello};
use proffer_types::host_access::Consent;
use proffer_types::{AgentInfo, AttributeValue, BootId, Caller, ClusterTime, Epoch, RequestId, level};
use proffer_wire::agent::v1 as pb;
use proffer_wire::log::{decode_entry, encode_entry};
use proffer_wire::{from_proto, to_proto};

fn plain(attributes: &[(&str, &str)], features: &[&str]) -> AgentInfo {
    AgentInfo {
        attributes: attributes
            .iter()
            .map(|&(name, text)| (name.into(), AttributeValue::parse(text)))
            .collect(),
        features: features.iter().map(|&name| name.into()).collect(),
        ..AgentInfo::default()
    }
}

fn typed() -> AgentInfo {
    let fuse = Consent { device: Some("/dev/fuse".into()), roles: Subtree::parse("eng").unwrap() };
    let overlaps = ["10.0.0.0/8", "172.16.0.0/12"].map(|text| text.parse().unwrap()).into();
    AgentInfo {
        consents: [fuse, Consent { device: None, roles: Subtree::All }].into(),
        conditions: Box::new(Conditions {
            cannot_start_tasks: Some("the disk is full".into()),
            low_disk: None,
            tasks_hold_more: vec!["cpus".into(), "mem".into()],
            reservations_withheld: true,
            device_problems: vec!["no driver".into(), "a bad spec".into()],
            missing_features: Default::default(),
            firewall_drops: vec![
                Chain::new("docker", "ip", "filter", "FORWARD"),
                Chain::new("nft", "inet", "a b", "c"),
            ],
            underlay: Underlay { mtu: Some(9_000), overlaps, failure: Some("no VXLAN".into()) },
            ..Conditions::default()
        }),
        ..plain(&[("rack", "a1")], &["checks"])
    }
}

/// The same agent in version 0.4.
fn released() -> AgentInfo {
    let attributes = [
        ("rack", "a1"),
        ("cannot_start_tasks", "the disk is full"),
        ("tasks_hold_more", "cpus, mem"),
        ("reservations_withheld", "reserved resources are not offered until `proffer admin finish-upgrade`"),
        ("device_problem.1", "no driver"),
        ("device_problem.2", "a bad spec"),
        ("firewall_drops", "docker ip filter FORWARD; nft inet a?b c"),
        ("network_mtu", "9000"),
        ("network_overlaps", "10.0.0.0/8 172.16.0.0/12"),
        ("network_failure", "no VXLAN"),
    ];
    plain(&attributes, &["checks", "device:%2Fdev%2Ffuse@eng", "privileged"])
}

fn logged(info: AgentInfo, level: u32) -> Vec<u8> {
    let command = Command::RegisterAgent { instance: RequestId(1), info, boot_id: BootId(1) };
    let entry = Entry { term: 1, time: ClusterTime(0), wall_ms: 0, caller: Caller::anonymous(), command };
    encode_entry(&entry, level).into()
}

fn read(bytes: &[u8]) -> AgentInfo {
    let Command::RegisterAgent { info, .. } = decode_entry(bytes).unwrap().command else {
        panic!("another command")
    };
    info
}

/// What a master makes of a Hello after `change`.
fn received(info: AgentInfo, change: fn(&mut pb::AgentInfo)) -> Result<AgentInfo, String> {
    let (instance, boot_id, epoch_seen) = (RequestId(1), BootId(1), Epoch::default());
    let hello =
        Hello { agent: None, instance, info, boot_id, last_seq: 0, digest: 0, epoch_seen, cluster: None };
    let mut message = to_proto::agent_message(None, None, &[AgentReport::Hello(Box::new(hello))]);
    let Some(pb::agent_item::Item::Hello(hello)) = &mut message.items[0].item else { panic!("no hello") };
    change(hello.info.as_mut().unwrap());
    let mut message = from_proto::agent_message(message).map_err(|error| error.to_string())?;
    let AgentReport::Hello(hello) = message.reports.remove(0) else { panic!("no hello") };
    Ok(hello.info)
}

#[test]
fn clients_see_the_features_and_attributes_of_version_0_4() {
    let (typed, released) = (typed(), released());
    assert_eq!(*typed.published_attributes(), released.attributes);
    assert_eq!(*typed.published_features(), released.features);
    assert!(released.features.iter().all(|need| typed.satisfies(need)) && !typed.satisfies("privileged@eng"));
    assert_eq!(digest(&typed), digest(&released));
    let healthy = AgentInfo { conditions: Box::default(), ..typed };
    assert!(matches!(healthy.published_attributes(), std::borrow::Cow::Borrowed(_)));
}

#[test]
fn the_log_has_the_fields_only_after_the_upgrade() {
    let (old, new) = (logged(typed(), level::V0_4), logged(typed(), level::V0_5));
    assert_eq!(old, logged(released(), level::V0_4));
    assert_eq!([read(&old), read(&new)], [typed(), typed()]);
    assert!(["%2F", "network_mtu"].iter().all(|text| !String::from_utf8_lossy(&new).contains(text)));
    let healthy = AgentInfo { conditions: Box::default(), ..typed() };
    assert_eq!(read(&logged(healthy.clone(), level::V0_5)), healthy);
}

#[test]
fn unusual_stored_values_keep_their_spelling_and_their_meaning() {
    let features = ["privileged2", "privileged@", "device:100%", "device:"];
    for name in released().attributes.keys().map(String::as_str).chain(["device_problem.x"]) {
        for text in ["", "7", "1400.50", "99999999999", "x 10.0.0.0/8", "nft inet x'y z", "a, , b; "] {
            let old = logged(plain(&[(name, text)], &features), level::V0_4);
            assert_eq!(logged(read(&old), level::V0_4), old, "{name}:{text}");
            assert_eq!(read(&logged(read(&old), level::V0_5)), read(&old), "{name}:{text}");
        }
    }
    let odd = plain(&[("network_overlaps", "x 10.0.0.0/8"), ("network_mtu", "1400.50")], &[]);
    let underlay = read(&logged(odd, level::V0_4)).conditions.underlay;
    assert_eq!((underlay.overlaps.len(), underlay.mtu), (1, Some(1_400)));
}

#[test]
fn a_hello_has_both_encodings_and_the_fields_take_precedence() {
    assert_eq!(received(typed(), |_| {}), Ok(typed()));
    assert_eq!(received(typed(), |info| (info.conditions, info.consents) = (None, Vec::new())), Ok(typed()));
    assert_eq!(received(released(), |_| {}), Ok(plain(&[("rack", "a1")], &["checks"])));
}

#[test]
fn a_hello_with_an_invalid_field_is_refused() {
    let refused =
        |field: &str, change| assert!(received(typed(), change).unwrap_err().contains(field), "{field}");
    refused("consents", |info| info.consents[0].device = Some("/dev/fuse@eng".into()));
    refused("role", |info| info.consents[0].role = Some(String::new()));
    refused("network_overlaps", |info| info.conditions.as_mut().unwrap().network_overlaps[0] = "x".into());
    refused("device_problems", |info| info.conditions.as_mut().unwrap().device_problems[0] = "a\nb".into());
    refused("network_failure", |info| {
        info.conditions.as_mut().unwrap().network_failure = Some("x".repeat(999))
    });
}

#[test]
fn missing_features_are_attributes_until_the_upgrade() {
    let mut info = typed();
    info.conditions.missing_features.insert("images".into(), "no overlayfs".into());
    assert_eq!(received(info.clone(), |_| {}), Ok(info.clone()));
    for level in [level::V0_4, level::V0_5, level::V0_6] {
        let bytes = logged(info.clone(), level);
        assert_eq!(read(&bytes), info);
        assert_eq!(String::from_utf8_lossy(&bytes).contains("missing_feature.images"), level < level::V0_6);
    }
}

#[test]
fn newer_conditions_are_attributes_until_the_upgrade() {
    let (mut low, mut isolated) = (typed(), typed());
    low.conditions.low_disk = Some("/var/lib/proffer/agent".into());
    isolated.conditions.isolated = true;
    for (info, attribute) in [(low, "low_disk_space"), (isolated, "network_isolated")] {
        assert_eq!(received(info.clone(), |_| {}), Ok(info.clone()));
        for level in [level::V0_4, level::V0_5, level::V0_6] {
            let bytes = logged(info.clone(), level);
            assert_eq!(read(&bytes), info);
            assert_eq!(String::from_utf8_lossy(&bytes).contains(attribute), level < level::V0_6);
        }
    }
}
