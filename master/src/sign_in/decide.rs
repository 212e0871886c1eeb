//! Which rules somebody meets, and what their account is called.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_oidc::Claims;
use proffer_records::text::clean;
use proffer_registry::Access;
use proffer_types::access::provider::{self, Identity, Provider};

/// Claims of GitHub and GitLab that tell which run it was, and who started it.
const RUN_CLAIMS: [&str; 7] =
    ["repository_id", "project_id", "run_id", "job_id", "actor", "user_login", "sha"];
/// How many of a claim's values a refusal quotes.
const QUOTED_MAX: usize = 5;

/// The names of the claims in a provider's rules.
pub(super) fn needed(provider: &Provider) -> BTreeSet<String> {
    provider.rules.iter().flat_map(|rule| rule.claims.keys().cloned()).collect()
}

/// The conditions that these claims meet.
pub(super) fn matched(provider: &Provider, claims: &Claims) -> BTreeSet<provider::Claims> {
    let values = |name: String| (name.clone(), BTreeSet::from_iter(claims.values(&name)));
    let values = BTreeMap::from_iter(needed(provider).into_iter().map(values));
    let met = provider
        .rules
        .iter()
        .filter(|rule| rule.claims.iter().all(|(name, value)| values[name].contains(value)));
    met.map(|rule| rule.claims.clone()).collect()
}

/// Fails if no rule matches. The reason quotes only the caller's own claims.
pub(super) fn identity(provider: &Provider, subject: &str, claims: &Claims) -> Result<Identity, String> {
    let matched = matched(provider, claims);
    if matched.is_empty() {
        let describe = |name: &String| match claims.values(name) {
            _ if claims.is_too_large(name) => {
                format!(
                    "too many {name} for a token, so the provider must send only those that are assigned to this application"
                )
            }
            values if values.is_empty() => format!("no claim {name}"),
            values if values.len() > QUOTED_MAX => {
                format!("{name}={} and {} more", values[..QUOTED_MAX].join(","), values.len() - QUOTED_MAX)
            }
            values => format!("{name}={}", values.join(",")),
        };
        let has =
            String::from_iter(needed(provider).iter().map(|name| format!("; it has {}", describe(name))));
        return Err(format!(
            "{} matches no rule of the provider {1}{has}. An administrator adds one with `proffer auth provider grant {1}`",
            label(provider, subject, claims),
            provider.name
        ));
    }
    // Grants belong to an account, so two runs share one only if they meet the same conditions, whatever their subjects.
    let subject = match provider.for_pipelines {
        true => serde_json::json!([label(provider, subject, claims), matched]).to_string(),
        false => subject.into(),
    };
    Ok(Identity { provider: provider.name.clone(), subject, matched })
}

fn label(provider: &Provider, subject: &str, claims: &Claims) -> String {
    let names =
        if provider.for_pipelines { ["repository", "project_path"] } else { ["email", "preferred_username"] };
    names.iter().find_map(|name| claims.text(name)).unwrap_or_else(|| subject.into())
}

/// An account keeps its first name. A name is only a label, so it never passes to another subject while its account exists.
pub(super) fn account_name(
    access: &Access,
    provider: &Provider,
    identity: &Identity,
    claims: &Claims,
) -> Arc<str> {
    if let Some(known) = access.account_of_subject(&identity.provider, &identity.subject) {
        return known.name.clone();
    }
    // Names appear in commands that are advised.
    let safe = |it: char| if it.is_ascii_alphanumeric() || "@._-+".contains(it) { it } else { '.' };
    let label = label(provider, &claims.text("sub").unwrap_or_default(), claims);
    let base = format!("{}:{}", provider.name, String::from_iter(label.chars().take(100).map(safe)));
    let mut names = std::iter::once(base.clone()).chain((2..).map(|number: u64| format!("{base}:{number}")));
    names.find(|name| access.account(name).is_none()).expect("accounts are finite").into()
}

/// Describes a token for the audit log.
pub(super) fn proof(subject: &str, claims: &Claims) -> String {
    let run = RUN_CLAIMS.iter().filter_map(|name| Some(format!(" {name}={:.100}", claims.text(name)?)));
    clean(&format!("sub={subject:.300}{}", String::from_iter(run)))
}

#[cfg(test)]
mod tests {
    use proffer_types::access::provider::Rule;
    use proffer_types::record::Grant;
    use serde_json::{Value, json};

    use super::*;

    fn provider(for_pipelines: bool, conditions: &[Value]) -> Provider {
        let grant = Grant::parse("viewer:eng").unwrap();
        let rule = |claims: &Value| Rule {
            claims: serde_json::from_value(claims.clone()).unwrap(),
            grant: grant.clone(),
        };
        Provider {
            name: "corp".into(),
            for_pipelines,
            rules: conditions.iter().map(rule).collect(),
            ..Provider::default()
        }
    }

    fn admit(provider: &Provider, claims: &Value) -> Result<Identity, String> {
        identity(provider, "7", &claims.as_object().unwrap().clone().into())
    }

    #[test]
    fn a_rule_needs_all_its_claims_exactly() {
        let people = provider(
            false,
            &[json!({"groups": "eng", "realm.roles": "staff"}), json!({"email": "ann@example.com"})],
        );
        for (claims, is_admitted) in [
            (json!({"groups": ["ads", "eng"], "realm": {"roles": ["staff"]}}), true),
            (json!({"groups": "eng", "realm.roles": "staff"}), true),
            (json!({"groups": ["eng"]}), false),
            (json!({"groups": ["Eng", "eng/web", "ads,eng"], "realm": {"roles": ["staff"]}}), false),
            (json!({"email": "ann@example.com", "email_verified": true}), true),
            (json!({"email": "ann@example.com", "email_verified": false}), false),
            (json!({"email": "ann@example.com", "email_verified": "false"}), false),
        ] {
            assert_eq!(admit(&people, &claims).is_ok(), is_admitted, "{claims}");
        }
    }

    #[test]
    fn a_refusal_names_the_cause_and_none_of_the_rules_values() {
        let people = provider(false, &[json!({"groups": "secret-project"})]);
        for (claims, cause) in [
            (json!({}), "no claim groups"),
            (json!({"_claim_names": {"groups": "src1"}}), "too many groups"),
            (json!({"groups": Vec::from_iter(0..500)}), "groups=0,1,2,3,4 and 495 more"),
        ] {
            let why = admit(&people, &claims).unwrap_err();
            assert!(why.contains(cause) && !why.contains("secret-project"), "{why}");
        }
    }

    #[test]
    fn runs_with_different_rights_have_different_accounts() {
        let ci =
            provider(true, &[json!({"repository_id": "1"}), json!({"repository_id": "1", "ref": "main"})]);
        let subject = |branch| {
            admit(&ci, &json!({"repository": "a/b", "repository_id": 1, "ref": branch})).unwrap().subject
        };
        assert_eq!(subject("fix"), subject("feature"));
        assert_ne!(subject("fix"), subject("main"));
    }
}
