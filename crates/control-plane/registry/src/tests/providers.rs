//! Identity providers: accounts have exactly the grants of their rules, and sessions are bounded.

use std::collections::{BTreeMap, BTreeSet};

use proffer_types::access::provider::{Claims, Identity, LEASE_MS, Provider, ProviderOrder, Rule, Session};
use proffer_types::access::{AccessOrder, AccountToken, TokenId};
use proffer_types::limits::{ACCOUNTS_MAX, TOKENS_PER_ACCOUNT};
use proffer_types::maintenance::Moment;
use proffer_types::record::Grant;

use super::random::Rng;
use super::*;

const PROVIDERS: [&str; 2] = ["corp", "lab"];
const GROUPS: [&str; 3] = ["eng", "ads", "ops"];
const GRANTS: [&str; 3] = ["operator:eng", "viewer:ads", "admin:/"];
const PEOPLE: [&str; 3] = ["ann", "bob", "cy"];
const SESSION_MS: u64 = 4 * LEASE_MS;

fn group(name: &str) -> Claims {
    [("groups".into(), name.into())].into()
}

fn grant(text: &str) -> Grant {
    Grant::parse(text).unwrap()
}

impl Lab {
    fn secured() -> Self {
        let mut lab = Self { time: 10, ..Self::default() };
        lab.run(Command::Upgrade { call: AdminId::default(), level: proffer_types::level::KNOWN });
        lab
    }

    fn now(&self) -> Moment {
        Moment { at: ClusterTime(self.time), wall_ms: 1_700_000_000_000 + self.time }
    }

    /// Whether it succeeds.
    fn provides(&mut self, order: ProviderOrder) -> bool {
        answer(&self.access(AccessOrder::Provider(Box::new(order)))).rejected.is_none()
    }

    fn put_provider(&mut self, name: &str, issuer: &str) -> bool {
        self.provides(ProviderOrder::Put(Provider {
            name: name.into(),
            issuer: issuer.into(),
            ..Provider::default()
        }))
    }

    fn set_rule(&mut self, provider: &str, members: &str, given: &str, present: bool) -> bool {
        let rule = Rule { claims: group(members), grant: grant(given) };
        self.provides(ProviderOrder::SetRule { provider: provider.into(), rule, present })
    }

    fn session_token(&self) -> AccountToken {
        let session =
            Session { refresh: vec![1], confirmed: self.now(), ends: self.now().plus_ms(SESSION_MS) };
        let (id, until) = (TokenId(self.index), Some(session.lease()));
        AccountToken { id, secret: [1; 32], until, from: Vec::new(), browser: false, session: Some(session) }
    }

    fn sign_in(&mut self, provider: &str, label: &str, subject: &str, groups: &[&str]) -> Option<TokenId> {
        let matched = groups.iter().copied().map(group).collect();
        let identity = Identity { provider: provider.into(), subject: subject.into(), matched };
        let (account, token) = (format!("{provider}:{label}").into(), self.session_token());
        let id = token.id;
        self.provides(ProviderOrder::SignIn {
            account,
            issuer: "first".into(),
            identity,
            token,
            proof: String::new(),
        })
        .then_some(id)
    }

    fn renew(&mut self, token: TokenId, groups: &[&str]) -> bool {
        let matched = Some(groups.iter().copied().map(group).collect());
        self.provides(ProviderOrder::Renew { token, matched, refresh: vec![2], confirmed: self.now() })
    }

    fn with_engineers() -> Self {
        let mut lab = Self::secured();
        assert!(lab.put_provider("corp", "first") && lab.set_rule("corp", "eng", "operator:eng", true));
        lab
    }
}

#[test]
fn a_name_does_not_pass_to_another_subject_or_issuer() {
    let mut lab = Lab::with_engineers();
    lab.account("corp:local", "admin:/");
    assert!(lab.sign_in("corp", "ann", "1", &["eng"]).is_some());
    assert_eq!(lab.sign_in("corp", "ann", "2", &["eng"]), None);
    assert_eq!(lab.sign_in("corp", "local", "2", &["eng"]), None);
    assert!(!lab.put_provider("corp", "second"));
    assert!(lab.provides(ProviderOrder::Remove { provider: "corp".into() }));
    assert!(lab.put_provider("corp", "second") && lab.set_rule("corp", "eng", "operator:eng", true));
    assert_eq!(lab.sign_in("corp", "ann", "1", &["eng"]), None, "it was verified for the first issuer");
    assert_eq!(Vec::from_iter(lab.registry.access().accounts().map(|it| &*it.name)), ["corp:local"]);
}

#[test]
fn a_person_gets_nothing_that_outlasts_their_membership() {
    let mut lab = Lab::with_engineers();
    lab.sign_in("corp", "ann", "1", &["eng"]).unwrap();
    let token = AccountToken { until: None, session: None, ..lab.session_token() };
    for order in [
        AccessOrder::AddToken { account: "corp:ann".into(), token },
        AccessOrder::Grant { account: "corp:ann".into(), grant: grant("admin:/") },
    ] {
        assert_eq!(rejected(&lab.access(order)), Rejection::AccessChanged);
    }
}

#[test]
fn another_sign_in_or_a_renewal_fails_no_call_under_way() {
    let mut lab = Lab::with_engineers();
    let token = lab.sign_in("corp", "ann", "1", &["eng"]).unwrap();
    let before = lab.caller("corp:ann");
    assert!(lab.renew(token, &["eng"]) && lab.sign_in("corp", "ann", "1", &["eng"]).is_some());
    assert_eq!(lab.caller("corp:ann"), before);
    assert!(lab.set_rule("corp", "eng", "viewer:ads", true));
    assert_ne!(lab.caller("corp:ann"), before);
}

#[test]
fn full_tables_give_up_what_is_oldest() {
    let mut lab = Lab::with_engineers();
    let first = lab.sign_in("corp", "0", "0", &["eng"]).unwrap();
    for _ in 0..TOKENS_PER_ACCOUNT {
        lab.sign_in("corp", "0", "0", &["eng"]).unwrap();
    }
    assert!(lab.registry.access().account_of_token(first).is_none());
    let template = lab.registry.access().account("corp:0").unwrap().clone();
    let others = (1..ACCOUNTS_MAX).map(|number| proffer_types::access::Account {
        name: format!("local-{number:05}").into(),
        identity: None,
        tokens: Vec::new(),
        ..template.clone()
    });
    others.for_each(|account| lab.registry.access.put_account(account));
    assert_eq!(lab.sign_in("corp", "1", "1", &["eng"]), None, "the only person has a session");
    lab.time += SESSION_MS;
    assert!(lab.sign_in("corp", "1", "1", &["eng"]).is_some());
    assert!(lab.registry.access().account("corp:0").is_none());
}

#[test]
fn the_jobs_of_a_large_pipeline_keep_their_sessions() {
    let mut lab = Lab::secured();
    let ci =
        Provider { name: "ci".into(), issuer: "first".into(), for_pipelines: true, ..Provider::default() };
    assert!(lab.provides(ProviderOrder::Put(ci)) && lab.set_rule("ci", "eng", "operator:eng", true));
    let jobs = Vec::from_iter((0..300).map(|_| lab.sign_in("ci", "shop", "1", &["eng"]).unwrap()));
    assert!(jobs.iter().all(|token| lab.registry.access().account_of_token(*token).is_some()));
}

#[test]
fn a_person_includes_no_other_account() {
    let mut lab = Lab::with_engineers();
    for name in ["ann", "bob"] {
        lab.sign_in("corp", name, name, &["eng"]).unwrap();
    }
    let access = lab.registry.access();
    assert_eq!(access.included_accounts(access.account("corp:ann").unwrap()), []);
}

/// What an administrator expects.
#[derive(Default)]
struct Model {
    providers: BTreeSet<&'static str>,
    /// Provider, group and grant.
    rules: BTreeSet<(&'static str, &'static str, &'static str)>,
    /// By provider and person, as last confirmed.
    groups: BTreeMap<Person, Vec<&'static str>>,
    /// With the times of the sign-in and of the last confirmation.
    sessions: BTreeMap<TokenId, (Person, u64, u64)>,
}

type Person = (&'static str, &'static str);

impl Model {
    fn grants(&self, provider: &str, groups: &[&str]) -> BTreeSet<Grant> {
        self.rules
            .iter()
            .filter(|it| it.0 == provider && groups.contains(&it.1))
            .map(|it| grant(it.2))
            .collect()
    }

    fn step(&mut self, lab: &mut Lab, rng: &mut Rng) {
        let person @ (provider, name) = (rng.pick(&PROVIDERS).unwrap(), rng.pick(&PEOPLE).unwrap());
        let groups = Vec::from_iter(GROUPS.into_iter().filter(|_| rng.chance(50)));
        let rule = (provider, rng.pick(&GROUPS).unwrap(), rng.pick(&GRANTS).unwrap());
        let token = TokenId(rng.below(lab.index));
        let token = rng
            .pick(&Vec::from_iter(self.sessions.keys().copied()))
            .filter(|_| rng.chance(80))
            .unwrap_or(token);
        match rng.below(40) {
            0..=2 => {
                assert!(lab.put_provider(provider, "first"));
                self.providers.insert(provider);
            }
            3 => {
                assert_eq!(
                    lab.provides(ProviderOrder::Remove { provider: provider.into() }),
                    self.providers.remove(provider)
                );
                self.rules.retain(|it| it.0 != provider);
            }
            4..=9 => {
                assert_eq!(lab.set_rule(provider, rule.1, rule.2, true), self.providers.contains(provider));
                self.rules.extend(self.providers.contains(provider).then_some(rule));
            }
            10..=14 => assert_eq!(lab.set_rule(provider, rule.1, rule.2, false), self.rules.remove(&rule)),
            15..=23 => {
                let token = lab.sign_in(provider, name, name, &groups);
                assert_eq!(
                    token.is_some(),
                    !self.grants(provider, &groups).is_empty(),
                    "a member gets in, and nobody else"
                );
                if let Some(token) = token {
                    self.groups.insert(person, groups);
                    self.sessions.insert(token, (person, lab.time, lab.time));
                }
            }
            24..=31 => match (lab.renew(token, &groups), self.sessions.get_mut(&token)) {
                (true, Some(session)) => {
                    session.2 = lab.time;
                    self.groups.insert(session.0, groups);
                }
                (false, session) => {
                    assert!(session.is_none_or(|it| it.1 + SESSION_MS <= lab.time), "a session was lost")
                }
                (true, None) => panic!("an ended session was renewed"),
            },
            32 => {
                lab.access(AccessOrder::RevokeToken { token });
                self.sessions.remove(&token);
            }
            33 => {
                lab.access(AccessOrder::RemoveAccount { account: format!("{provider}:{name}").into() });
                self.sessions.retain(|_, it| it.0 != person);
            }
            34 => lab.registry = Registry::from_image(lab.registry.image()).unwrap(),
            _ => lab.time += rng.below(LEASE_MS),
        }
        let mut sessions = std::mem::take(&mut self.sessions);
        sessions.retain(|_, (person, ..)| !self.grants(person.0, &self.groups[person]).is_empty());
        self.sessions = sessions;
    }

    fn check(&self, lab: &Lab) {
        let mut valid = BTreeMap::new();
        for account in lab.registry.access().accounts() {
            let tokens =
                account.tokens.iter().filter(|it| it.until.is_none_or(|until| !until.has_come(lab.now())));
            valid.extend(tokens.map(|it| (it.id, BTreeSet::from_iter(account.grants.iter().cloned()))));
        }
        let lasting =
            self.sessions.iter().filter(|(_, it)| lab.time < (it.1 + SESSION_MS).min(it.2 + LEASE_MS));
        let expected = lasting.map(|(id, (person, ..))| (*id, self.grants(person.0, &self.groups[person])));
        assert_eq!(valid, expected.collect());
    }
}

#[test]
fn in_random_histories_a_token_has_the_grants_of_its_current_groups() {
    let mut sessions = 0;
    for seed in 0..100 {
        let (mut lab, mut model, mut rng) = (Lab::secured(), Model::default(), Rng(seed));
        lab.account("local", "admin:/");
        for _ in 0..200 {
            model.step(&mut lab, &mut rng);
            model.check(&lab);
        }
        assert_eq!(*lab.registry.access().account("local").unwrap().grants, [grant("admin:/")]);
        sessions += model.sessions.len();
    }
    assert!(sessions > 100, "{sessions}");
}
