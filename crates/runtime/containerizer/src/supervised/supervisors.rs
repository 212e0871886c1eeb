//! Starts supervisors, keeps connecting to them, and notices their end.

use std::time::Instant;

use proffer_lifecycle::Input;
use proffer_types::FrameworkId;

use super::confine::Confinement;
use super::link::{Link, Stage, pin};
use super::machine::Machine;
use super::start::Starting;
use crate::error::chain;
use crate::{Error, InstanceId};

impl Machine {
    pub(super) fn start(&mut self, instance: InstanceId, framework: FrameworkId) {
        match self.spawn(instance, framework) {
            Ok(starting) => drop(self.links.insert(instance, Link::new(instance, Stage::Starting(starting)))),
            Err(error) => self.did_not_start(instance, chain(&error)),
        }
    }

    fn spawn(&self, instance: InstanceId, framework: FrameworkId) -> Result<Starting, Error> {
        let entries = match &self.confinement {
            Confinement::Cgroups(tree) => tree.supervisor_entries()?,
            Confinement::Nothing(_) => Vec::new(),
        };
        self.note_sockets(instance)?;
        Starting::spawn(&self.options, &self.dirs, instance, framework, entries)
    }

    pub(super) fn on_starter(&mut self, instance: InstanceId) {
        let Some(Link { stage: Stage::Starting(starting), .. }) = self.links.get_mut(&instance) else {
            return;
        };
        match starting.outcome() {
            Ok(false) => {}
            Ok(true) => match self.dirs.living(instance).and_then(pin) {
                Some(process) => {
                    self.links.insert(instance, Link::living(instance, process));
                    self.supervisor_started(None);
                }
                None => self.did_not_start(instance, "it exited right after it started".to_owned()),
            },
            Err(complaint) => self.did_not_start(instance, complaint),
        }
    }

    fn did_not_start(&mut self, instance: InstanceId, complaint: String) {
        tracing::error!(%instance, complaint, "a supervisor did not start");
        self.supervisor_started(Some(format!("a supervisor does not start: {complaint}")));
        self.on_dead(instance, Some(complaint));
    }

    pub(super) fn on_dead(&mut self, instance: InstanceId, complaint: Option<String>) {
        self.links.remove(&instance);
        self.lost_answers(instance);
        self.heard.push_back(Input::Dead { instance, complaint });
    }

    /// Looks at starts that are late, and makes the connections that are due.
    pub(super) fn look_at_links(&mut self, now: Instant) {
        let due = self.links.values().filter(|link| link.deadline().is_some_and(|at| at <= now));
        for instance in due.map(|link| link.instance).collect::<Vec<_>>() {
            match self.links.get_mut(&instance) {
                Some(link @ Link { stage: Stage::Away { .. }, .. }) => {
                    link.connect(&self.dirs.socket(instance));
                    let change =
                        if link.connection().is_some() { Input::Connected } else { Input::Disconnected };
                    self.heard.push_back(change(instance));
                }
                _ => self.on_starter(instance),
            }
        }
    }
}
