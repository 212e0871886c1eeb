//! Pulls a pod's new images before an update stops its task. A task that exits at once does that.

use proffer_types::Quantities;
use proffer_types::record::TaskSpec;
use sha2::{Digest, Sha256};

use crate::plan::actual::{Failures, Pull};
use crate::plan::{AgentState, Launch, Operation, PodId, Step, Survey, TaskName};

/// An update continues without the pull if no offer for it arrives in this time, as under a quota.
const OFFER_MS: u64 = 30_000;
const CPUS_MILLI: u64 = 10;
const MEM_BYTES: u64 = 32 << 20;

/// A pull that an update waits for.
pub(crate) struct Pulling<'a> {
    /// The launch, and the times from and until which to attempt it.
    pub step: Option<(Step, u64, u64)>,
    pub failures: Option<&'a Failures>,
}

impl<'a> Survey<'a> {
    /// The task that pulls the images of the target release, if the pod serves with other ones.
    pub(crate) fn pull_task(&self, id: &PodId) -> Option<(TaskName, TaskSpec)> {
        let installation = self.installation;
        let pod = installation.pods.get(id).filter(|pod| pod.is_member() && pod.proven)?;
        let (old, new) = (installation.definition(id).1, installation.release().shapes.get(&id.kind)?);
        if (&old.image, &old.mounts) == (&new.image, &new.mounts)
            || (new.image.is_empty() && new.mounts.is_empty())
        {
            return None;
        }
        let (agent, mut spec) = (pod.place.as_ref()?.agent, TaskSpec::default());
        let wanted = self.render(id, installation.target).ok()?.spec;
        (spec.argv, spec.user) = (vec!["true".into()], wanted.user);
        spec.resources = Quantities::scalars(CPUS_MILLI, MEM_BYTES, 0, 0).into();
        spec.container.image = installation.pinned(&new.image);
        spec.container.no_entrypoint = wanted.container.no_entrypoint;
        spec.container.volumes = wanted.container.volumes;
        let digest = Sha256::digest(serde_json::json!([agent.0, installation.target, new.image]).to_string());
        let fingerprint = digest[..5].iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        Some((
            TaskName { package: installation.name.clone(), pod: id.clone(), epoch: 0, fingerprint, nonce: 0 },
            spec,
        ))
    }

    /// `None` if the pod's update does not have to wait for a pull.
    pub(crate) fn pulling(&self, id: &PodId) -> Option<Pulling<'a>> {
        let (task, spec) = self.pull_task(id).filter(|_| self.ready(id).is_some())?;
        let pull = self.actual.pulls.get(&task);
        let failures = pull.and_then(|pull| pull.failures.as_ref());
        match pull {
            Some(Pull { succeeded: true, .. }) => return None,
            Some(Pull { task: Some(_), .. }) => return Some(Pulling { step: None, failures }),
            _ => {}
        }
        let (agent, claim) =
            (self.installation.pods[id].place.as_ref()?.agent, format!("{}.pull", self.claim(id)));
        let until_ms = match failures {
            Some(_) => u64::MAX,
            None => self.installation.changed_ms.max(self.actual.since_ms.unwrap_or(0)) + OFFER_MS,
        };
        let has_room = self.agent(id).is_some_and(|agent| {
            agent.state() == AgentState::Open
                && agent.unreserved().contains(&Quantities::scalars(CPUS_MILLI, MEM_BYTES, 0, 0))
        });
        let step = Step { agent, claim, operation: Operation::Launch(Box::new(Launch { task, spec })) };
        let step =
            (has_room && self.now < until_ms).then(|| (step, failures.map_or(0, |it| it.retry_ms), until_ms));
        (step.is_some() || failures.is_some()).then_some(Pulling { step, failures })
    }

    /// The tasks that pull images which no update waits for any longer.
    pub(crate) fn obsolete_pulls(&self) -> impl Iterator<Item = &'a TaskName> {
        let own = self
            .actual
            .pulls
            .iter()
            .filter(|(key, pull)| key.package == self.installation.name && !pull.kill_sent);
        let obsolete = own.filter(|(key, pull)| {
            pull.task.is_some() && self.pull_task(&key.pod).is_none_or(|(wanted, _)| wanted != **key)
        });
        obsolete.filter_map(|(_, pull)| pull.task.as_ref())
    }
}
