//! The stored form of everything in [`Desired`] but the tree.
//!
//! | Key | Value |
//! |---|---|
//! | `deploy:ID` | a deployment |
//! | `facts:shop_web` | whether the service is held, its stable version, the instances that must stop, the numbers of resident ones, wiped volumes, pins and their account, former host directories, its size before a teardown, the instance that moves to another agent |
//! | `hostnames:shop_db` | the host names of its replicas, with their storage. Release 0.5 leaves this key alone |
//! | `delay:shop_web` | its last failure and its backoff |
//! | `earlier:shop_web:MILLISECONDS` | a version that is still in use |

use std::sync::Arc;

use proffer_marathon::{Options, PathId, Service, Tree};
use serde::Serialize;

use crate::Desired;
use crate::desired::Shared;

type Writes = Vec<(String, Option<Vec<u8>>)>;

impl Desired {
    /// The keys that differ from `old`, with their values. `None` deletes a key.
    pub fn writes_since(&self, old: &Desired) -> Writes {
        let mut writes = Vec::new();
        diff(&old.deployments, &self.deployments, |id| format!("deploy:{id}"), &mut writes);
        diff(&old.facts, &self.facts, |id| format!("facts:{}", id.safe()), &mut writes);
        diff(&old.failures, &self.failures, |id| format!("delay:{}", id.safe()), &mut writes);
        diff(&old.host_names, &self.host_names, |id| format!("hostnames:{}", id.safe()), &mut writes);
        diff(&old.earlier, &self.earlier, |(id, at)| format!("earlier:{}:{}", id.safe(), at.0), &mut writes);
        writes
    }

    /// Whether the tree is certainly that of `old`.
    pub fn same_tree(&self, old: &Desired) -> bool {
        Arc::ptr_eq(&self.tree, &old.tree)
    }

    /// Restores what [`writes_since`](Self::writes_since) has stored. Other keys are ignored.
    pub fn load(
        tree: Tree,
        options: Options,
        entries: impl IntoIterator<Item = (String, Vec<u8>)>,
    ) -> Result<Desired, String> {
        let mut desired = Desired::new(options);
        desired.tree = Arc::new(tree);
        for (key, value) in entries {
            desired
                .load_entry(&key, &value)
                .map_err(|error| format!("cannot read the stored key {key}: {error}"))?;
        }
        Ok(desired)
    }

    fn load_entry(&mut self, key: &str, value: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
        match key.split_once(':') {
            Some(("deploy", _)) => drop(self.begin(serde_json::from_slice(value)?)),
            Some(("facts", id)) => {
                let facts = Arc::new(serde_json::from_slice(value)?);
                Arc::make_mut(&mut self.facts).insert(PathId::from_safe(id)?, facts);
            }
            Some(("delay", id)) => {
                let failures = Arc::new(serde_json::from_slice(value)?);
                Arc::make_mut(&mut self.failures).insert(PathId::from_safe(id)?, failures);
            }
            Some(("hostnames", id)) => {
                let names = Arc::new(serde_json::from_slice(value)?);
                Arc::make_mut(&mut self.host_names).insert(PathId::from_safe(id)?, names);
            }
            Some(("earlier", _)) => {
                let service: Service = serde_json::from_slice(value)?;
                Arc::make_mut(&mut self.earlier)
                    .insert((service.id().clone(), service.version), Arc::new(service));
            }
            _ => {}
        }
        Ok(())
    }
}

fn diff<K: Ord, V: Serialize>(
    old: &Shared<K, V>,
    new: &Shared<K, V>,
    name: impl Fn(&K) -> String,
    writes: &mut Writes,
) {
    if Arc::ptr_eq(old, new) {
        return;
    }
    for (key, value) in new.iter() {
        if !old.get(key).is_some_and(|old| Arc::ptr_eq(old, value)) {
            writes.push((name(key), Some(serde_json::to_vec(&**value).expect("all keys are strings"))));
        }
    }
    writes.extend(old.keys().filter(|key| !new.contains_key(key)).map(|key| (name(key), None)));
}
