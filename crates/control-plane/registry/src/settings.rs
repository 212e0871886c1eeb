//! Cluster-wide settings.

use proffer_types::framework::SERVICES_NAME;
use proffer_types::metadata::Policy;
use proffer_types::settings::{IMPORT_PREFIX, Name, Setting, SettingOrder};

use crate::Registry;

impl Registry {
    /// A setting, including what `proffer-services` has imported.
    pub fn setting(&self, name: Name) -> Setting {
        let stored = self.meta.settings.get(&name).cloned().unwrap_or_default();
        let of_services = || {
            let store = self.store(self.name_owner(SERVICES_NAME).filter(|_| name != Name::NetworkPool)?);
            name.normalize(str::from_utf8(&store.get(&format!("{IMPORT_PREFIX}{name}"))?.value).ok()?).ok()
        };
        Setting { imported: of_services().or(stored.imported), ..stored }
    }

    /// Imported values do not count, because only an administrator may grant access.
    pub fn metadata_policy(&self) -> Policy {
        let set = |name| self.meta.settings.get(&name)?.set.as_deref();
        Policy::new(set(Name::MetadataRoles), set(Name::MetadataAddresses))
    }

    pub(crate) fn set_setting(&mut self, order: &SettingOrder) {
        let setting = self.meta.settings.entry(order.name).or_default();
        match order.is_import {
            true => setting.imported.clone_from(&order.value),
            // If a file still has the old value, it is imported again.
            false => *setting = Setting { set: order.value.clone(), imported: None },
        }
    }
}
