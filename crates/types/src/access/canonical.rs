//! The canonical encoding of these records, for the hash of the replicated state.

use super::provider::{Identity, Provider, Rule, Session};
use super::{
    Account, AccountToken, Authority, JoinToken, KeyId, MachineRecord, Network, Node, NodeKind, NodeRole,
    Policy, Protection, Secret, Subtree, TokenId, UnknownAgent,
};
use crate::canonical::{Canonical, Sink};
use crate::record::Grant;
use crate::snapshot::AccessMeta;

macro_rules! in_order {
    ($($name:ty { $($field:ident),* $(,)? })*) => {
        $(impl Canonical for $name {
            fn encode(&self, out: &mut dyn Sink) {
                $(self.$field.encode(out);)*
            }
        })*
    };
}

in_order! {
    Authority { number, certificate, cross, key, sealed_with }
    JoinToken { id, secret, node, uses, until, revoked }
    Provider { name, issuer, audience, for_pipelines, client_secret, ca, scopes, dashboard, session_ms, recheck_ms, rules }
    Rule { claims, grant }
    Identity { provider, subject, matched }
    Session { refresh, confirmed, ends }
    MachineRecord { name, is_new, token, fenced_until }
    UnknownAgent { key, hostname, address }
    Secret { role, name, version, sealed, sealed_with, wall_ms }
}

impl Canonical for Account {
    fn encode(&self, out: &mut dyn Sink) {
        let Self { name, revision, grants, tokens, identity } = self;
        ((name, revision), (grants, tokens)).encode(out);
        // States from before this field keep their hash.
        identity.iter().for_each(|identity| (u8::MAX, identity).encode(out));
    }
}

impl Canonical for AccountToken {
    fn encode(&self, out: &mut dyn Sink) {
        let Self { id, secret, until, from, browser, session } = self;
        ((id, secret), (until, (from, browser))).encode(out);
        // States from before this field keep their hash.
        session.iter().for_each(|session| (u8::MAX, session).encode(out));
    }
}

impl Canonical for Grant {
    fn encode(&self, out: &mut dyn Sink) {
        let Self { policy, roles, users, permissions } = self;
        // States from before this field keep their hash. No policy has the number of this tag.
        if self.is_modified() {
            u8::MAX.encode(out);
            Vec::from_iter(permissions.iter().map(|it| it.number())).encode(out);
        }
        policy.encode(out);
        roles.encode(out);
        users.encode(out);
    }
}

impl Canonical for Node {
    fn encode(&self, out: &mut dyn Sink) {
        let Self { key, name, role, token, later_tokens, revoked } = self;
        (key, name).encode(out);
        (role, token).encode(out);
        revoked.encode(out);
        // States from before this field keep their hash.
        if !later_tokens.is_empty() {
            later_tokens.encode(out);
        }
    }
}

impl Canonical for AccessMeta {
    fn encode(&self, out: &mut dyn Sink) {
        let Self {
            protection,
            authorities,
            last_master,
            last_version,
            master_authority,
            previous_ca_tokens,
            machines,
            unknown_agents,
            providers,
        } = self;
        (protection, authorities).encode(out);
        (last_master, last_version).encode(out);
        // States from before there was such a number have the hash that they always had.
        if *master_authority > 0 {
            master_authority.encode(out);
        }
        if !previous_ca_tokens.is_empty() {
            previous_ca_tokens.encode(out);
        }
        if !machines.is_empty() || unknown_agents.is_some() {
            (60u8, machines).encode(out);
            unknown_agents.encode(out);
        }
        if !providers.is_empty() {
            (100u8, providers).encode(out);
        }
    }
}

macro_rules! as_number {
    ($($name:ty),*) => {
        $(impl Canonical for $name {
            fn encode(&self, out: &mut dyn Sink) {
                (*self as u8).encode(out);
            }
        })*
    };
}

as_number!(Protection, NodeKind, Policy);

impl Canonical for TokenId {
    fn encode(&self, out: &mut dyn Sink) {
        self.0.encode(out);
    }
}

impl Canonical for KeyId {
    fn encode(&self, out: &mut dyn Sink) {
        self.0.encode(out);
    }
}

impl Canonical for [u8; 32] {
    fn encode(&self, out: &mut dyn Sink) {
        out.put(self);
    }
}

impl Canonical for NodeRole {
    fn encode(&self, out: &mut dyn Sink) {
        match self {
            Self::Master(id) => (0u8, id).encode(out),
            Self::Agent(id) => (1u8, id).encode(out),
        }
    }
}

impl Canonical for Subtree {
    fn encode(&self, out: &mut dyn Sink) {
        match self {
            Self::All => 0u8.encode(out),
            Self::Below(role) => (1u8, role).encode(out),
        }
    }
}

impl Canonical for Network {
    fn encode(&self, out: &mut dyn Sink) {
        (self.to_string(), self.bits()).encode(out);
    }
}
