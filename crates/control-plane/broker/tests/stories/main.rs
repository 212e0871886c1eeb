//! Stories of one leader: calls go in, proposals are applied at once or held, effects come out.

mod access;
mod agents;
mod answers;
mod backlog;
mod demand;
mod executors;
mod frameworks;
mod groups;
mod harness;
mod offers;
mod preemption;
mod quota;
mod reservations;
mod resume;
mod revocable;
mod rights;
mod settings;
mod standby;
mod suspicion;
mod victims;
mod volumes;
