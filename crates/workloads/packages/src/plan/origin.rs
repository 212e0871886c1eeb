//! Generated values follow the data: each volume carries what they derive from, and an installation takes that over.

use std::collections::BTreeMap;

use crate::plan::Installation;

/// What the generated values in one volume derive from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The installation's seed.
    pub seed: [u8; 32],
    /// The name that the volume had first, on which its pod's own ids depend.
    pub scope: String,
}

/// What is known about the origin of an existing volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Provenance {
    /// Its label tells.
    Known(Origin),
    /// The engine created it without a label, so it belongs to the stored installation, if there is one.
    Unlabeled,
    /// It cannot be found out, for this reason.
    Unknown(String),
}

impl Installation {
    /// The origin of the volume that is created for a claim.
    pub fn origin(&self, claim: &str) -> Origin {
        Origin { seed: self.seed, scope: self.scopes.get(claim).map_or(claim, String::as_str).to_owned() }
    }

    /// Takes over the generated values of existing volumes, and returns a warning for each kind of volume that has others.
    /// `before` is the stored installation of this name. A running one keeps its seed while any volume has it.
    pub fn inherit(&mut self, volumes: &BTreeMap<String, Provenance>, before: Option<&Self>) -> Vec<String> {
        let known = |(name, provenance): (&String, &Provenance)| {
            let origin = match (provenance, before) {
                (Provenance::Known(origin), _) => Ok(origin.clone()),
                (Provenance::Unlabeled, Some(before)) => Ok(before.origin(name)),
                (Provenance::Unlabeled, None) => Err("no record of them exists".to_owned()),
                (Provenance::Unknown(why), _) => Err(why.clone()),
            };
            (name.clone(), origin)
        };
        let used = Vec::from_iter(volumes.iter().filter(|(name, _)| self.would_mount(name)).map(known));
        let seeds = Vec::from_iter(used.iter().filter_map(|(_, it)| it.as_ref().ok()).map(|it| it.seed));
        let is_running = before.is_some_and(|before| !before.is_uninstalled());
        let rank = |seed: &&[u8; 32]| {
            let is_own = **seed == self.seed;
            (is_own && is_running, seeds.iter().filter(|other| other == seed).count(), is_own)
        };
        // Of equals, `max_by_key` returns the last, which is to be the first volume.
        self.seed = seeds.iter().rev().max_by_key(rank).copied().unwrap_or(self.seed);

        let mut others: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (name, origin) in used {
            match origin {
                Ok(Origin { seed, scope }) if seed == self.seed => {
                    _ = if scope == name {
                        self.scopes.remove(&name)
                    } else {
                        self.scopes.insert(name, scope)
                    };
                }
                Ok(_) => others
                    .entry("the volumes come from different installations".into())
                    .or_default()
                    .push(name),
                Err(why) => others.entry(why).or_default().push(name),
            }
        }
        let plan = &self.release().plan;
        if plan.generate.is_empty() && plan.pod.values().all(|pod| pod.generate.is_empty()) {
            return Vec::new();
        }
        let warning = |(why, names): (String, Vec<String>)| {
            format!(
                "the generated passwords and ids of {} may differ from those that the data in {} was created with: {why}. \
                 Change the passwords in the data to those of `proffer package show {0} -o json`",
                self.name,
                names.join(", ")
            )
        };
        others.into_iter().map(warning).collect()
    }

    /// Whether a pod mounts this volume, now or after scaling up.
    fn would_mount(&self, volume: &str) -> bool {
        self.parse_claim(volume).is_some_and(|(id, incarnation)| {
            incarnation == self.pods.get(&id).map_or(0, |pod| pod.incarnation)
        })
    }
}
