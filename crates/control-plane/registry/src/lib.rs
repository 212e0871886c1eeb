//! The replicated state machine of the masters.
//!
//! Only [`Registry::apply`] changes the state. It depends on nothing but the state and the entry: it uses no clock, no
//! randomness, no IO and no hash order. The same log therefore gives the same state, byte for byte, on every master.
//! It cannot fail, and it does not panic on any entry that can be decoded: a command that no longer makes sense changes
//! only the index and the clock, and is reported as [`Change::Rejected`].
//!
//! This crate does not know offers, connections, leaders or retries.

mod access;
mod apply;
mod backlog;
mod change;
mod check;
mod claims;
mod history;
mod names;
mod networks;
mod preemption;
mod recovery;
mod roles;
mod settings;
mod snapshot;
mod state;
mod store;
mod table;
#[cfg(test)]
mod tests;

pub use access::Access;
pub use change::{AccessChange, Change, MastersChange, PreemptionStep};
pub use check::{Difference, Violation};
pub use networks::NetworkError;
pub use preemption::{Account, Accounts, Unit, is_leaving};
pub use roles::{RoleConflict, RoleUsage, accounts_of, amounts, chargeable, charged_to, total_guarantee};
pub use snapshot::Error;
pub use state::{Order, Registry};
pub use store::Store;
