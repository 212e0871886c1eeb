//! Whether tasks can reach the cloud's metadata service without an administrator's consent.

use proffer_types::settings::Name;
use proffer_types::{Action, Object, features, level};

use crate::seen::Seen;

const HOSTS_MAX: usize = 3;
const OUTSIDE: &str = "Outside a cloud, run `proffer cluster set metadata-addresses none`";

impl Seen {
    /// The gap and its remedy, for a caller who can close it.
    pub fn metadata_warning(&self) -> Option<String> {
        self.sight().check(Action::ChangeMasters, Object::Cluster).ok()?;
        let policy = self.registry.metadata_policy();
        if self.registry.setting(Name::MetadataRoles).set.is_none() && !policy.addresses.is_empty() {
            let first = if self.registry.level() < level::V0_6 {
                "`proffer admin finish-upgrade`, then "
            } else {
                ""
            };
            return Some(format!(
                "Any task on the host network can get its node's cloud credentials from the metadata service. Run {first}\
                 `proffer cluster set metadata-roles none`, or list the roles that need them in place of `none`"
            ));
        }
        policy.denied().first()?;
        let mut open = self.agents().filter(|it| !it.info.features.contains(features::METADATA_FILTER));
        let named = open.by_ref().take(HOSTS_MAX).map(|it| {
            format!("{} (version {}, isolation {})", it.info.hostname, it.info.version, it.info.isolation)
        });
        let mut hosts = Vec::from_iter(named).join(", ");
        if let more @ 1.. = open.count() {
            hosts += &format!(" and {more} more");
        }
        (!hosts.is_empty()).then(|| {
            format!(
                "Tasks of any role can reach the cloud's metadata service on {hosts}. Upgrade an agent before 0.6; \
                 a later one logs the cause at its start. {OUTSIDE}"
            )
        })
    }
}
