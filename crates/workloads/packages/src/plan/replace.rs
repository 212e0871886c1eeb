//! Replacing a pod. It keeps its volume until the other pods have taken over its data, or its lead.

use crate::plan::copies::{Data, Replication};
use crate::plan::format::HookKind;
use crate::plan::installation::{Goal, Pod};
use crate::plan::{Error, Installation, PodId, Survey};

impl Pod {
    pub(crate) fn cancel_replacement(&mut self) {
        if std::mem::take(&mut self.replacing) {
            self.doomed.remove(&self.incarnation);
        }
    }
}

impl Installation {
    pub(crate) fn replace(&mut self, id: &PodId, delete_data: bool, accepts_loss: bool) -> Result<(), Error> {
        if !accepts_loss {
            self.check_adoption(id)?;
        }
        self.check_discard(id, accepts_loss)?;
        let hands_over = !accepts_loss && self.needs_hand_over(id)?;
        let pod = self.pods.entry(id.clone()).or_default();
        pod.cancel_replacement();
        pod.doomed.extend(delete_data.then_some(pod.incarnation));
        pod.replacing = hands_over;
        if !hands_over {
            self.renew(id).reincarnate();
        }
        Ok(())
    }

    /// Refuses to abandon a volume that can be recovered, unless the other pods have complete copies.
    fn check_adoption(&self, id: &PodId) -> Result<(), Error> {
        let pod = &self.pods[id];
        let is_copied = self.replication(&id.kind) != Replication::None
            && self.hand_over_hook(id).is_none()
            && !self.lacks_safe_copy(&id.kind);
        if !pod.adoptable || pod.data == Data::New || is_copied {
            return Ok(());
        }
        let claim = self.claim(id, pod.incarnation);
        Err(Error::Conflict(format!(
            "{id} would start empty, although an agent still has its volume. Recover the data with `proffer volume adopt \
             {claim}`, or add --accept-data-loss"
        )))
    }

    /// The hook that moves the data that only this pod has. Followers and the members of a quorum have complete copies.
    pub(crate) fn hand_over_hook(&self, id: &PodId) -> Option<HookKind> {
        let (definition, _) = self.definition(id);
        let is_copy = definition.quorum || self.replication(&id.kind) == Replication::Leader;
        let hooks = [HookKind::BeforeReplace, HookKind::BeforeRemove];
        hooks.into_iter().find(|hook| !is_copy && definition.hook(*hook).is_some())
    }

    /// Whether the pod has something to hand over. It is an error if it has, and cannot.
    fn needs_hand_over(&self, id: &PodId) -> Result<bool, Error> {
        let (pod, name, kind) = (&self.pods[id], &self.name, &id.kind);
        let has_hook = self.hand_over_hook(id).is_some();
        let is_shared = has_hook || self.replication(kind) != Replication::None;
        let is_empty = pod.data == Data::New || (pod.data == Data::Joining && is_shared && !has_hook);
        let why = if pod.lost || is_empty {
            return Ok(false);
        } else if !is_shared {
            format!(
                "{id} has the only copy of its data, and {name} cannot move it. Move the volume with `proffer volume move`"
            )
        } else if !self.peers(id).any(|(_, it)| it.is_member() && it.started) {
            format!("{id} has the only copy of its data. Add and start another {kind} pod to take it over")
        } else if pod.unreachable || !(has_hook || self.must_pass_lead(id)) {
            return Ok(false);
        } else if pod.goal == Goal::Stop {
            format!("{id} may have data that no other pod has, and must run to hand it over. Start it")
        } else if !pod.data.is_current() {
            format!(
                "{id} may have data that no other pod has, and must run to hand it over. Reactivate its agent if that \
                 is drained, and wait until `proffer package show {name}` lists its data as current"
            )
        } else {
            return Ok(true);
        };
        Err(Error::Conflict(format!("{why}, or add --accept-data-loss")))
    }

    /// Refuses a change after which a pod would hand its data over to pods that leave.
    pub(crate) fn check_hand_overs(&self) -> Result<(), Error> {
        for (id, _) in self.pods.iter().filter(|(_, pod)| pod.replacing) {
            if self.peers(id).any(|(_, it)| it.replacing || it.goal == Goal::Empty)
                || !self.peers(id).any(|(_, it)| it.is_member())
            {
                return Err(Error::Conflict(format!(
                    "no other {} pod can be removed or replaced together with {id}, which hands its data over to them; \
                     wait for the earlier change, which `proffer package show {}` lists",
                    id.kind, self.name
                )));
            }
        }
        Ok(())
    }

    /// The installation once the replacements that were ordered since `before` have handed their data over.
    #[must_use]
    pub fn after_hand_overs(&self, before: &Self) -> Self {
        let mut next = self.clone();
        for (id, _) in before.pods.iter().filter(|(_, pod)| !pod.replacing) {
            if self.pods.get(id).is_some_and(|pod| pod.replacing) {
                next.renew(id).reincarnate();
            }
        }
        next
    }
}

impl Survey<'_> {
    pub(crate) fn replacements(&self, next: &mut Installation) {
        let installation = self.installation;
        for (id, pod) in installation.pods.iter().filter(|(_, pod)| pod.replacing) {
            let is_done = match installation.hand_over_hook(id) {
                Some(hook) => self.is_done(id, hook, self.task(id).map(|it| it.0)),
                None => {
                    pod.data == Data::Stale
                        && !installation.lacks_safe_copy(&id.kind)
                        && installation.leaders.get(&id.kind).is_some_and(|it| it.confirmed)
                }
            };
            if is_done {
                next.renew(id).reincarnate();
            }
        }
    }
}
