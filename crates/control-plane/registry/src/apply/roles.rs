//! Commits the settings of roles.

use proffer_types::command::Rejection;
use proffer_types::roles::{RoleOrder, RoleSettings};

use super::Step;
use crate::Change;

impl Step<'_> {
    pub(super) fn set_roles(&mut self, order: &RoleOrder) -> Result<(), Rejection> {
        self.state.check_roles_order(order).map_err(|_| Rejection::RolesConflict)?;
        for change in &order.changes {
            let old = self.state.role(&change.role).cloned().unwrap_or_default();
            let settings = change.applied_to(&old);
            if settings == old {
                continue;
            }
            if settings == RoleSettings::default() {
                self.state.roles.remove(&change.role);
            } else {
                self.state.roles.insert(change.role.clone(), settings.clone());
            }
            self.tell(Change::RoleChanged { role: change.role.clone(), settings: Box::new(settings) });
        }
        Ok(())
    }
}
