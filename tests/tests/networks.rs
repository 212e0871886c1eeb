//! Named networks, on machines that are network namespaces.
//!
//! Most tasks only sleep. The test opens its sockets inside their namespaces, which also works while no daemon runs.

mod cni;
mod compose;
mod encryption;
mod forged;
mod overlay;
mod published;
mod site;
mod software;
mod speed;
mod stable;
mod workloads;
