//! The encodings of releases up to 0.4, which had no fields for some settings and facts.
//!
//! They remain in the SDK's frozen types, in data below cluster version [`V0_5`](crate::level::V0_5), and in messages whose
//! reader may be a released program. No other module knows them, and nothing new is added to them.

mod accessors;
pub mod agent;
mod convert;
pub mod data;
pub mod grants;
pub mod labels;
pub mod message;

use std::collections::BTreeMap;

pub use labels::Spelling;

use crate::network::{ADDRESS_VARIABLE, CNI_VARIABLE, ID_VARIABLE};
use crate::record::{Assignment, Link, TaskSpec};

/// The assignment of a launch that has it only in its variables. Masters overwrite those for every member of a network.
pub fn assignment(spec: &TaskSpec, env: &BTreeMap<String, String>) -> Option<Box<Assignment>> {
    spec.membership.as_ref()?;
    let link = match env.get(ADDRESS_VARIABLE) {
        Some(address) => Link::Overlay(address.parse().ok()?),
        None => Link::Cni(env.get(CNI_VARIABLE)?.clone()),
    };
    Some(Box::new(Assignment { network: env.get(ID_VARIABLE)?.parse().ok()?, link }))
}

/// Whether a task is an instance of a per-agent service. `proffer-services` passes a service's labels as variables.
pub fn is_per_agent(spec: &TaskSpec) -> bool {
    let label = spec.env.get("MARATHON_APP_LABEL_PROFFER_PER_AGENT");
    label.is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::Membership;

    #[test]
    fn only_a_member_has_an_assignment() {
        for link in [Link::Overlay([10, 0, 0, 9].into()), Link::Cni("macvlan".into())] {
            let forged = [(ID_VARIABLE, "1"), (ADDRESS_VARIABLE, "10.0.0.1"), (CNI_VARIABLE, "other")];
            let mut env = forged.map(|(name, value)| (name.into(), value.into())).into();
            let (given, mut spec) = (Assignment { network: 7, link }, TaskSpec::default());
            spec.needs.push(crate::features::NAMED_NETWORKS.into());
            assert_eq!(assignment(&spec, &env), None);
            spec.join_network(&Membership::new("shop"));
            given.export(&mut env);
            assert_eq!(assignment(&spec, &env), Some(Box::new(given)));
        }
    }
}
