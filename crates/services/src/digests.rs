//! Learns from statuses what the tags of images mean, until that is stored with their configurations. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use proffer_cluster::IMAGE_NOT_FOUND;
use proffer_deployments::{Desired, TaskId};
use proffer_marathon::{PathId, Service, Version};
use proffer_types::text::hex;
use proffer_types::{Reason, Status, TaskState};

/// A container of one configuration.
type Key = (PathId, Version, String);

fn key(task: &TaskId) -> Key {
    (task.instance.service.clone(), task.instance.config(), task.container.clone().unwrap_or_default())
}

fn is_current(desired: &Desired, (id, config, _): &Key) -> bool {
    desired.tree().get(id).is_some_and(|it| it.last_config_change_at == *config)
}

#[derive(Debug, Default)]
pub(crate) struct Digests {
    unsaved: BTreeMap<Key, String>,
    /// Their registry has deleted the stored image, so their next launch resolves the tag again.
    deleted: BTreeSet<Key>,
}

impl Digests {
    pub(crate) fn learn(&mut self, desired: &Desired, task: &TaskId, status: &Status) {
        if status.image.is_none() && status.reason != Reason::ImageFailed {
            return;
        }
        let key = key(task);
        let Some(service) = desired
            .configuration(&key.0, key.1)
            .filter(|it| it.spec.tags().any(|tag| tag.container == key.2))
        else {
            return;
        };
        if status.reason == Reason::ImageFailed {
            // During a release or after its rollback, the tag leads to an image that this configuration must not get.
            if status.message.contains(IMAGE_NOT_FOUND)
                && !service.digests.is_restored
                && is_current(desired, &key)
            {
                self.deleted.insert(key);
            }
        } else if let Some(digest) = status
            .image
            .filter(|_| status.state == TaskState::Running)
            .map(|it| format!("sha256:{}", hex(&it)))
            && service.digest(&key.2) != Some(&digest)
            && (self.deleted.remove(&key) || service.digest(&key.2).is_none())
        {
            self.unsaved.entry(key).or_insert(digest);
        }
    }

    /// The digest that a new task must run; `None` if its agent resolves the image.
    pub(crate) fn of<'a>(&'a self, service: &'a Service, task: &TaskId) -> Option<&'a String> {
        let key = key(task);
        let tag = service.spec.tags().find(|it| it.container == key.2)?;
        let is_bound = service.digests.is_restored || !(tag.always_pulls || self.deleted.contains(&key));
        self.unsaved.get(&key).or_else(|| service.digest(&key.2)).filter(|_| is_bound)
    }

    pub(crate) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    pub(crate) fn record_in(&self, desired: &mut Desired) {
        self.unsaved.iter().for_each(|((id, config, container), digest)| {
            desired.record_digest(id, *config, container, digest)
        });
    }

    pub(crate) fn prune(&mut self, stored: &Desired) {
        self.unsaved.retain(|(id, config, container), digest| {
            stored.configuration(id, *config).is_some_and(|it| it.digest(container) != Some(digest))
        });
        self.deleted.retain(|key| is_current(stored, key));
    }
}

#[cfg(test)]
mod tests {
    use proffer_deployments::{InstanceId, Request};
    use proffer_marathon::{Options, parse_app};
    use proffer_types::Source;
    use serde_json::json;

    use super::*;

    /// The tag moves at every step, between edits, restarts, rollbacks and failovers.
    #[test]
    fn a_configuration_keeps_its_first_image_in_random_histories() {
        let id: PathId = "/web".parse().unwrap();
        for seed in 0..100 {
            let (mut desired, mut digests) = (Desired::new(Options::default()), Digests::default());
            let (mut history, mut first) = (Vec::<String>::new(), BTreeMap::new());
            for (step, choice) in
                (1..).zip(proffer_types::canonical::digest(&seed.to_string()).map(usize::from))
            {
                let request = Request { now: u64::from(step), force: true, ..Request::default() };
                let mut edit = desired.edit(request.now);
                match (choice % 5, history.len()) {
                    (0, 1..) => {
                        edit.restore(&serde_json::from_str(&history[choice % history.len()]).unwrap())
                    }
                    (1, 1..) => _ = edit.restart(&id),
                    (2, 1..) => digests = Digests::default(),
                    _ => {
                        let app = json!({"id": id, "mem": 32 + choice % 3, "instances": 1 + choice % 2, "container": {"docker": {"image": "web"}}});
                        edit.put(parse_app(&app, &PathId::root()).unwrap().0);
                    }
                }
                desired = desired.submit(edit.finish().unwrap(), &request).unwrap().0;
                let service = desired.tree().get(&id).unwrap();
                let instance = InstanceId {
                    service: id.clone(),
                    uuid: u128::from(service.last_config_change_at.0) << 80,
                };
                let task = TaskId { instance, container: None, attempt: 1 };
                let image: [u8; 32] = *first.entry(service.last_config_change_at).or_insert([step; 32]);
                let expected = (image[0] != step).then(|| format!("sha256:{}", hex(&image)));
                assert_eq!(digests.of(service, &task), expected.as_ref(), "seed {seed}, step {step}");
                digests.learn(
                    &desired,
                    &task,
                    &Status {
                        image: Some(image),
                        ..Status::new(TaskState::Running, Reason::None, Source::Agent)
                    },
                );
                digests.record_in(&mut desired);
                digests.prune(&desired);
                assert!(!digests.has_unsaved());
                history.push(json!(**desired.tree().get(&id).unwrap()).to_string());
            }
        }
    }
}
