//! Random identities, rights and secrets.

use std::sync::Arc;

use proffer_types::access::provider::{Claims, Identity, Provider, ProviderOrder, Rule, Session};
use proffer_types::access::{
    AccessOrder, AccountToken, Authority, JoinToken, KeyId, Network, Node, NodeKind, NodeRole, Policy,
    Protection, Secret, Subtree, TokenId,
};
use proffer_types::record::Grant;
use proffer_types::{Action, AgentId, FrameworkId, MasterId};

use super::Dice;

impl Dice {
    pub(super) fn authority(&mut self) -> Authority {
        Authority {
            number: self.number() as u32,
            certificate: self.digest().to_vec(),
            cross: self.some(40, |dice| dice.next() as u8),
            key: self.digest().to_vec(),
            sealed_with: self.number() as u32,
        }
    }

    /// For the lists of tokens that came with version 7.
    pub(super) fn token_ids(&mut self) -> Vec<TokenId> {
        if self.version > 6 { self.some(3, |dice| TokenId(dice.number())) } else { Vec::new() }
    }

    pub(super) fn node(&mut self) -> Node {
        Node {
            key: KeyId(self.digest()),
            name: self.text(),
            role: match self.flag() {
                true => NodeRole::Master(MasterId(self.number())),
                false => NodeRole::Agent(self.maybe(|dice| AgentId(dice.number()))),
            },
            token: self.maybe(|dice| TokenId(dice.number())),
            later_tokens: self.token_ids(),
            revoked: self.flag(),
        }
    }

    pub(super) fn join_token(&mut self) -> JoinToken {
        JoinToken {
            id: TokenId(self.number()),
            secret: self.digest(),
            node: self.of(&[NodeKind::Master, NodeKind::Agent]),
            uses: self.number() as u32,
            until: self.moment(),
            revoked: self.flag(),
        }
    }

    pub(super) fn grant(&mut self) -> Grant {
        Grant::new(
            self.of(&Policy::ALL[..if self.version > 6 { 5 } else { 4 }]),
            self.maybe(Self::role).map_or(Subtree::All, Subtree::Below),
            self.some(2, Self::word),
        )
    }

    pub(super) fn account_token(&mut self) -> AccountToken {
        AccountToken {
            id: TokenId(self.number()),
            secret: self.digest(),
            until: self.maybe(Self::moment),
            from: self.some(2, |dice| {
                Network::parse(dice.of(&["10.1.0.0/16", "::/0", "fd00::1", "0.0.0.0/0"])).unwrap()
            }),
            browser: self.flag(),
            session: (self.version > 8 && self.flag()).then(|| Session {
                refresh: self.digest().to_vec(),
                confirmed: self.moment(),
                ends: self.moment(),
            }),
        }
    }

    pub(super) fn secret(&mut self) -> Secret {
        Secret {
            role: self.role(),
            name: self.word().into(),
            version: self.number(),
            sealed: self.some(60, |dice| dice.next() as u8),
            sealed_with: self.number() as u32,
            wall_ms: self.number(),
        }
    }

    pub(super) fn machine(&mut self) -> proffer_types::access::MachineRecord {
        proffer_types::access::MachineRecord {
            name: self.word(),
            is_new: self.flag(),
            token: self.maybe(|dice| TokenId(dice.number())),
            fenced_until: proffer_types::ClusterTime(self.number()),
        }
    }

    pub(super) fn unknown_agent(&mut self) -> proffer_types::access::UnknownAgent {
        proffer_types::access::UnknownAgent {
            key: KeyId(self.digest()),
            hostname: self.text(),
            address: self.word(),
        }
    }

    fn conditions(&mut self) -> Claims {
        self.some(3, |dice| (dice.word(), dice.text())).into_iter().collect()
    }

    fn rule(&mut self) -> Rule {
        Rule { claims: self.conditions(), grant: self.grant() }
    }

    pub(super) fn provider(&mut self) -> Provider {
        Provider {
            name: self.word().into(),
            issuer: self.text(),
            audience: self.text(),
            for_pipelines: self.flag(),
            client_secret: self.digest().to_vec(),
            ca: self.text(),
            scopes: self.some(3, Self::word),
            dashboard: self.text(),
            session_ms: self.number(),
            recheck_ms: self.number(),
            rules: self.some(3, Self::rule).into_iter().collect(),
        }
    }

    pub(super) fn identity(&mut self) -> Identity {
        let matched = self.some(3, Self::conditions).into_iter().collect();
        Identity { provider: self.word().into(), subject: self.text(), matched }
    }

    fn provider_order(&mut self) -> ProviderOrder {
        match self.below(5) {
            0 => ProviderOrder::Put(self.provider()),
            1 => ProviderOrder::Remove { provider: self.word().into() },
            2 => ProviderOrder::SetRule {
                provider: self.word().into(),
                rule: self.rule(),
                present: self.flag(),
            },
            3 => ProviderOrder::SignIn {
                account: self.word().into(),
                issuer: self.text(),
                identity: self.identity(),
                token: self.account_token(),
                proof: self.text(),
            },
            _ => ProviderOrder::Renew {
                token: TokenId(self.number()),
                matched: self.maybe(|dice| dice.identity().matched),
                refresh: self.digest().to_vec(),
                confirmed: self.moment(),
            },
        }
    }

    pub(super) fn access_order(&mut self) -> AccessOrder {
        let account = Arc::from(self.word());
        let kinds = match self.version {
            ..=4 => 15,
            5..=7 => 18,
            8 => 21,
            _ => 26,
        };
        match self.below(kinds) {
            21.. => AccessOrder::Provider(Box::new(self.provider_order())),
            18 => AccessOrder::PutMachine(self.machine()),
            19 => AccessOrder::NoteUnknownAgent(self.unknown_agent()),
            20 => AccessOrder::FinishRestore,
            15 => AccessOrder::ReplaceKey {
                authority: self.authority(),
                masters: self.some(3, |dice| MasterId(dice.number())),
            },
            16 => AccessOrder::Reseal(self.secret()),
            17 => AccessOrder::TrustMasters { from: self.number() as u32 },
            0 => AccessOrder::AddAuthority(self.authority()),
            1 => AccessOrder::RetireAuthorities { below: self.number() as u32 },
            2 => AccessOrder::Protect(self.of(&Protection::ALL)),
            3 => AccessOrder::AddJoinToken(self.join_token()),
            4 => AccessOrder::Admit {
                key: KeyId(self.digest()),
                kind: self.of(&[NodeKind::Master, NodeKind::Agent]),
                name: self.text(),
                token: self.maybe(|dice| TokenId(dice.number())),
                master: self.maybe(|dice| MasterId(dice.number())),
            },
            5 => AccessOrder::RevokeNode { key: KeyId(self.digest()) },
            6 => AccessOrder::RevokeToken { token: TokenId(self.number()) },
            7 => AccessOrder::Grant { account, grant: self.grant() },
            8 => AccessOrder::Withdraw { account, grant: self.grant() },
            9 => AccessOrder::AddToken { account, token: self.account_token() },
            10 => AccessOrder::RemoveAccount { account },
            11 => AccessOrder::GiveFramework { framework: FrameworkId(self.number()), account },
            12 => AccessOrder::PutSecret(self.secret()),
            13 => AccessOrder::DeleteSecret { role: self.role(), name: account },
            _ => AccessOrder::Audited {
                action: self.of(&Action::ALL[..self.known([0, 0, 0, 20, 21, 21])]),
                object: self.text(),
            },
        }
    }
}
