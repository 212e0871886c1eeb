//! Jobs: work that ends, with Metronome's JSON. No I/O, clock or randomness.
//!
//! A [`Job`] is a definition, a [`Run`] is one execution of it, and an attempt is one task of a run. [`Jobs`] holds what is
//! stored, and [`Tasks`] what the masters report. [`Jobs::advance`] derives the next facts to store from both. Only from
//! stored facts do [`kills`], [`wants`] and [`place`] derive what to do, so a failover repeats nothing and loses nothing.

mod advance;
mod avoid;
mod cron;
mod definition;
mod displace;
mod edit;
mod explain;
mod forecast;
mod guarantee;
mod indexes;
pub mod limits;
pub mod metronome;
mod output;
mod parents;
mod parse;
mod place;
mod policy;
mod queue;
mod report;
mod run;
mod state;
pub mod status;
mod stored;
mod tasks;
#[cfg(test)]
mod tests;
mod trouble;
mod unreachable;

pub use advance::Room;
pub use cron::Timetable;
pub use definition::{Concurrency, Definition, Job, Layout, Schedule};
pub use displace::Displacer;
pub use edit::Refusal;
pub use explain::fit_warning;
pub use guarantee::Guarantee;
pub use jiff::tz::{TimeZoneDatabase as Zones, db as system_zones};
pub use parse::{Parsed, parse_job, parse_schedule};
pub use place::{Launch, Offer, kills, place};
pub use policy::Policy;
pub use queue::{Want, requests, wants};
pub use report::Report;
pub use run::Run;
pub use state::{Entry, Jobs, Record, Scheduled};
pub use stored::writes;
pub use tasks::{Task, TaskName, Tasks};
pub use trouble::Trouble;
pub use unreachable::GIVE_UP_MS;
