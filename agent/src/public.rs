//! Nodes that face the outside: public agents, which run only what asks to be there, and ordinary agents with an edge proxy.

use std::path::Path;

use anyhow::{Result, bail};
use proffer_types::resources::{Quantities, Ranges};
use proffer_types::team::{EDGE_RESERVATION, EDGE_ROLE};
use proffer_types::{AgentInfo, AttributeValue, Resources, Role};

use crate::volumes::Store;

/// HTTP, HTTPS and Marathon's service ports.
const EDGE_PORTS: [(u64, u64); 3] = [(80, 80), (443, 443), (10_000, 20_000)];
/// Public agents of DC/OS have this attribute, and existing constraints name it.
const ATTRIBUTE: &str = "public_ip";
/// This file in the work directory shows that the agent last ran as an ordinary one.
const ORDINARY_FILE: &str = "ordinary";

/// Refuses to make an agent public while it has volumes whose tasks could then never start again.
pub(crate) fn check_change(work_dir: &Path, public: bool, volumes: &Store) -> Result<()> {
    let file = work_dir.join(ORDINARY_FILE);
    if !public {
        // A full disk must not prevent the start.
        let _ = std::fs::write(file, "");
    } else if file.exists() {
        let held = volumes.run(&Default::default()).held;
        if let Some(volume) = held.iter().find(|it| !it.info.name.role().is_within(&Role::public())) {
            bail!(
                "this agent cannot become public, because no task could then use its volume {}: set `edge = true` instead \
                 to run the edge proxy beside ordinary tasks, or move the volumes first",
                volume.info.name
            );
        }
        std::fs::remove_file(file)?;
    }
    Ok(())
}

/// Reserves everything for `slave_public`. Adds the edge proxy's ports, unless the operator has chosen public ports.
///
/// The edge proxy's own reservation comes on top, so that a task that fits the declared amounts always fits.
pub(crate) fn make_public(info: &mut AgentInfo) {
    let mut all = info.resources.flattened().unreserved_part().cloned().unwrap_or_default();
    if info.resources.filter(|attribution| attribution.role().is_some()).ports().is_empty() {
        let edge = Ranges::new("ports", EDGE_PORTS).expect("they do not overlap");
        all = all.saturating_add(&Quantities::default().with_ports(edge));
    }
    info.resources = Resources::from(all).reserved_for(&Role::public());
    reserve_for_proxy(info, Ranges::default());
    info.attributes.entry(ATTRIBUTE.to_owned()).or_insert_with(|| AttributeValue::Text("true".into()));
}

/// Adds the edge proxy's reservation to an ordinary agent. It gets those of its default ports that the agent does not offer to
/// tasks, unless the operator has reserved ports for it.
pub(crate) fn add_edge(info: &mut AgentInfo) {
    let chosen = info.resources.filter(|attribution| attribution.role().is_some_and(Role::is_edge));
    let ports = |ranges| Quantities::default().with_ports(ranges);
    let defaults = ports(Ranges::new("ports", EDGE_PORTS).expect("they do not overlap"));
    let unused = defaults.without(&ports(info.resources.ports()));
    reserve_for_proxy(
        info,
        if chosen.ports().is_empty() { unused.ports().clone() } else { Ranges::default() },
    );
}

fn reserve_for_proxy(info: &mut AgentInfo, ports: Ranges) {
    let (cpus, memory) = EDGE_RESERVATION;
    let edge = Resources::from(Quantities::scalars(cpus, memory, 0, 0).with_ports(ports));
    let edge = edge.reserved_for(&Role::new(EDGE_ROLE).expect("a valid role"));
    info.resources.add(&edge).expect("the agent has none of these ports");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_with_a_teams_volume_does_not_become_public() {
        use proffer_disks::volumes::{Job, Step};
        use proffer_types::volume::{VolumeInfo, VolumeName};
        let dir = tempfile::tempdir().unwrap();
        let store = Store::new(dir.path(), &[]);
        let starts = |public| check_change(dir.path(), public, &store).is_ok();
        assert!(starts(false) && starts(true));
        let (name, (disk, labels)) =
            (VolumeName::new(Role::new("eng").unwrap(), "db").unwrap(), Default::default());
        let volume = VolumeInfo { name, uid: 7, bytes: 16 << 20, disk, shared: false, labels };
        assert_eq!(store.run(&Job { steps: vec![Step::Create(volume)] }).failed, []);
        assert!(starts(true), "it was public before");
        assert!(starts(false) && !starts(true) && !starts(true));
    }

    #[test]
    fn an_edge_proxy_takes_nothing_from_an_ordinary_agent() {
        for (given, ports) in [
            ("cpus:2;ports:[31000-32000]", ";ports(EDGE):[80,443,10000-20000]"),
            ("cpus(eng):2;ports:[19000-21000]", ";ports(EDGE):[80,443,10000-18999]"),
            ("cpus:2;ports(EDGE):[8080]", ""),
        ] {
            let parse = |text: &str| Resources::parse(&text.replace("EDGE", EDGE_ROLE)).unwrap();
            let mut info = AgentInfo { resources: parse(given), ..AgentInfo::default() };
            add_edge(&mut info);
            assert_eq!(info.resources, parse(&format!("{given};cpus(EDGE):0.11;mem(EDGE):136MiB{ports}")));
        }
    }

    #[test]
    fn everything_is_reserved_with_the_edge_ports() {
        for (given, expected) in [
            ("cpus:2;ports:[19000-21000]", "cpus(slave_public):2;ports(slave_public):[80,443,10000-21000]"),
            (
                "cpus:2;ports:[9];ports(slave_public):[8080]",
                "cpus(slave_public):2;ports(slave_public):[9,8080]",
            ),
        ] {
            let mut info = AgentInfo { resources: Resources::parse(given).unwrap(), ..AgentInfo::default() };
            make_public(&mut info);
            assert_eq!(
                info.resources,
                Resources::parse(&format!("{expected};cpus({EDGE_ROLE}):0.11;mem({EDGE_ROLE}):136MiB"))
                    .unwrap()
            );
        }
    }
}
