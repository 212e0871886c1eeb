//! The encodings of calls and of the log.

mod agents;
mod calls;
mod claims;
mod grants;
mod legacy;
mod log;
mod networks;
mod roles;
mod streams;
