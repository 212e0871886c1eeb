//! Services whose instances are not always restarted, as with Compose's `restart: "no"` and `on-failure`.

use proffer_marathon::status::Cause;
use proffer_marathon::{PathId, Version};
use serde::{Deserialize, Serialize};

use crate::assess::{Assessment, Mode};
use crate::{Desired, Failure, Obstacle, State};

/// How the instances of one configuration have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Exits {
    config: Version,
    succeeded: u32,
    failed: u32,
}

impl Desired {
    fn exits(&self, id: &PathId) -> Option<Exits> {
        let service = self.tree.get(id).filter(|it| it.spec.settings().restarts.is_some())?;
        let config = service.last_config_change_at;
        let known = self.failures.get(id).and_then(|it| it.exits).filter(|it| it.config == config);
        Some(known.unwrap_or(Exits { config, succeeded: 0, failed: 0 }))
    }

    pub(crate) fn exits_after(&self, failure: &Failure) -> Option<Exits> {
        let mut exits = self.exits(&failure.task.instance.service)?;
        if failure.has_exited && failure.task.instance.config() == exits.config {
            let count =
                if failure.state == State::Finished { &mut exits.succeeded } else { &mut exits.failed };
            *count = count.saturating_add(1);
        }
        Some(exits)
    }

    /// The instances that are not restarted: those that have succeeded, and those that have failed too often.
    pub fn exited(&self, id: &PathId) -> (u32, u32) {
        let Some((exits, service)) = self.exits(id).zip(self.tree.get(id)) else { return (0, 0) };
        let (size, restarts) = (service.spec.instances(), service.spec.settings().restarts.unwrap_or(0));
        (exits.succeeded.min(size), exits.failed.saturating_sub(restarts.saturating_mul(size)).min(size))
    }
}

impl Assessment<'_> {
    /// Withholds the replacements of instances that have exited.
    pub(crate) fn honour_exits(&mut self) {
        let Some(target) = self.target.filter(|it| it.spec.settings().restarts.is_some()) else { return };
        let (succeeded, failed) = self.desired.exited(self.id);
        if succeeded + failed == 0 {
            return;
        }
        let room =
            self.size().saturating_sub(succeeded + failed + self.count(|it| it.current && it.is_active()));
        for want in self.wants.iter_mut().chain(self.delayed.iter_mut().map(|(want, _)| want)) {
            if want.service.last_config_change_at == target.last_config_change_at {
                want.count = want.count.min(room);
                want.vacancies.truncate(room as usize);
            }
        }
        self.wants.retain(|want| want.count > 0);
        self.delayed.retain(|(want, _)| want.count > 0);
        (self.succeeded, self.good_new) = (succeeded, self.good_new + succeeded);
        if self.mode == Mode::Active && self.good_new >= self.size() {
            self.victims.extend(
                self.members.iter().filter(|it| !it.current && !it.ending).map(|it| it.instance.id.uuid),
            );
        }
        if let Some(last) = self.desired.last_failure(self.id).filter(|_| failed > 0) {
            self.has_given_up = true;
            self.residents.obstacles.push(Obstacle {
                cause: Cause::Backoff,
                message: format!(
                    "It has failed ({}), and its restart policy allows no further start.",
                    last.message
                ),
                help: Some(format!("a fix for that failure, and `proffer service restart {}`", self.id)),
            });
        }
    }
}
