//! The state with which a cluster goes on after a disaster.

use std::sync::Arc;

use proffer_types::access::{KeyId, Node, NodeRole, Protection};
use proffer_types::{Master, MasterId, Role, level};

use crate::Registry;
use crate::state::GENERATION_SHIFT;

impl Registry {
    /// How often the cluster was recovered. It is the upper part of every id that is minted now.
    pub fn generation(&self) -> u16 {
        u16::try_from(self.meta.last_id >> GENERATION_SHIFT).expect("the rest of the id has 48 bits")
    }

    /// Ends the tokens of all accounts. Only before [`recovered`](Self::recovered): other masters would not know of it.
    pub fn end_tokens(&mut self) {
        self.access.retain_tokens(self.meta.applied, |_| false);
    }

    /// Deletes a secret that no key decrypts. Only on a state that no master runs with.
    pub fn drop_secret(&mut self, role: &Role, name: &Arc<str>) {
        if let Some(secret) = self.access.secrets.remove(&(role.clone(), name.clone())) {
            let meta = Arc::make_mut(&mut self.access.meta);
            meta.last_version = meta.last_version.max(secret.version);
        }
    }

    /// Registers the key of the master of a [`recovered`](Self::recovered) state. Another key with its id is forgotten, and so
    /// refused like that of any unknown master.
    pub fn register_master_key(&mut self, id: MasterId, key: KeyId, name: String) {
        if self.access.node(key).is_some() {
            return;
        }
        let role = NodeRole::Master(id);
        let before = self.access.nodes().find(|node| node.role == role).map(|node| node.key);
        if let Some(before) = before {
            self.access.nodes.remove(&before);
        }
        let node = Node { key, name, role, token: None, later_tokens: Vec::new(), revoked: false };
        self.access.nodes.insert(key, node);
    }

    /// The same state under a new recovery generation, with a single master. Ids that were minted after this state, and
    /// are lost with it, are never minted again. No master of an earlier version is left that the log must suit.
    ///
    /// What was revoked after this state would be valid again, so nothing short-lived survives: join tokens, and the tokens
    /// of browsers. The keys of all other masters are revoked.
    ///
    /// Volumes that were created after this state are forgotten, so none is created until the agents have reported theirs.
    #[must_use]
    pub fn recovered(mut self, generation: u16, master: Master) -> Self {
        self.meta.last_id = u64::from(generation) << GENERATION_SHIFT;
        let masters = self.meta.masters.iter().map(|master| master.id).filter(|id| *id != master.id);
        self.access.keep_master_ids(masters.collect::<Vec<_>>());
        let lost = self.masters_with_keys().into_iter().filter(|id| *id != master.id);
        for id in lost {
            self.access.revoke_master(id);
        }
        self.access.is_recovered = true;
        self.access.end_short_lived(self.meta.applied);
        let is_secured = self.access.protection() != Protection::Off;
        let access = Arc::make_mut(&mut self.access.meta);
        // A machine that was new at the time of this state may have joined since.
        access.machines.clear();
        // In an insecure cluster, an agent that this state lacks registers by itself.
        if is_secured {
            access.unknown_agents.get_or_insert_default();
        }
        self.meta.masters = vec![master];
        self.meta.level = level::KNOWN;
        self.meta.recovered_at = Some(self.meta.time);
        for agent in self.agents().map(|agent| agent.id).collect::<Vec<_>>() {
            if let Some(record) = self.agents.get_mut(&agent) {
                let claims = Arc::make_mut(&mut record.claims);
                claims.unreported = true;
                // The move may have been committed since, so its expiry must not delete the copy.
                for name in std::mem::take(&mut claims.incoming).into_iter().map(|it| it.copy.info.name) {
                    if claims.named(&name).next().is_none() {
                        self.index.volumes.remove(&(name, agent));
                    }
                }
            }
        }
        self
    }
}
