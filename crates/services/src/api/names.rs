//! Keeps a service from taking the DNS name of another role's service, as `/web-shop` would that of `/shop/web`.

use std::collections::BTreeMap;

use proffer_marathon::{Invalid, Tree};
use proffer_types::discovery::names_of_path;

/// Refuses a new service that has a name of a service in another role.
pub(super) fn check(old: &Tree, new: &Tree) -> Result<(), Invalid> {
    let added = new.services().iter().filter(|(id, _)| old.get(id).is_none());
    let names = added
        .flat_map(|(id, service)| names_of_path(id.as_str()).into_iter().map(move |name| (name, service)));
    let names = BTreeMap::from_iter(names);
    if names.is_empty() {
        return Ok(());
    }
    for (id, other) in new.services() {
        for name in names_of_path(id.as_str()) {
            if let Some(service) = names.get(&name).filter(|service| service.spec.role() != other.spec.role())
            {
                let message = format!(
                    "'{}' would have the DNS name {name}, which a service of another role has; choose another id",
                    service.id()
                );
                return Err(Invalid::rule("/id", message));
            }
        }
    }
    Ok(())
}
