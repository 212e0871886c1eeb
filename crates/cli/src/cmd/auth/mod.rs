//! `proffer auth`

pub(crate) mod advice;
mod create;
pub(crate) mod keys;
pub(crate) mod machines;
mod providers;
mod status;
pub(crate) mod tokens;

use std::collections::BTreeSet;

use proffer_client::AdminClient;
use proffer_client::access::{
    self, Account, CheckAccessRequest, CheckAccessResponse, Order, RemoveAccount, ReplaceKeys,
    RequireEncryption, RevokeNode, RevokeToken, RotateAuthority,
};
use proffer_identity::token::Token;
use proffer_types::access::{NodeKind, Protection};
use proffer_types::record::{Grant, GrantExpression};
use serde_json::json;

use super::Cluster;
use crate::args::access::{AuthVerb, CheckArgs, GrantArgs, JoinTokenArgs, TokenVerb};
use crate::fail::{Code, Failure};
use crate::render::{Out, text};

/// How much of a key is shown, and enough to name it.
const KEY_DIGITS: usize = 16;
const AFTER_ROTATION: &str = "Existing tokens pin the previous CA and work until it is retired: replace them (`proffer auth \
                              status` marks them), then run `proffer auth retire-ca`";

pub(crate) async fn auth(cluster: &Cluster, verb: AuthVerb, out: &Out) -> Result<u8, Failure> {
    match verb {
        AuthVerb::JoinToken(args) => join_token(cluster, &args, out).await?,
        AuthVerb::Token(TokenVerb::Create(args)) => create::create(&cluster.admin, args, out).await?,
        AuthVerb::Grant(args) => {
            let (account, grant) = given(&args);
            let before = match access::get(&cluster.admin).await.map_err(Failure::from) {
                // The denial to report and to audit is that of the grant.
                Err(failure) if failure.code == Code::Denied => Vec::new(),
                read => read?.accounts,
            };
            tokens::grant(&cluster.admin, &account, &grant).await?;
            warn_if_modifiers_dropped(before.iter().find(|it| it.name == account), &grant);
            warn_if_shared(&account, &grant);
            warn_if_not_withheld(&cluster.admin, &account, &[args.grant]).await;
            let sentence = format!("{account} has {grant}{}", as_users(&grant.users));
            out.said(
                &json!({ "account": account, "grant": grant.to_string(), "users": grant.users, "permissions": permissions(&grant) }),
                &sentence,
            )?;
        }
        AuthVerb::Provider(verb) => Box::pin(providers::run(cluster, verb, out)).await?,
        AuthVerb::Withdraw(args) => {
            let (account, grant) = given(&args);
            access::change(&cluster.admin, Order::Withdraw(tokens::change_grant(&account, &grant))).await?;
            let sentence = format!("{account} no longer has {grant}{}", as_users(&grant.users));
            out.said(
                &json!({ "account": account, "withdrawn": grant.to_string(), "users": grant.users }),
                &sentence,
            )?;
        }
        AuthVerb::Revoke { which } => revoke(cluster, &which, out).await?,
        AuthVerb::Status => status::status(cluster, out).await?,
        AuthVerb::CanI(args) => {
            let answer = check(cluster, &args).await?;
            out.said(&record(&answer), if answer.allowed { "yes" } else { "no" })?;
            return Ok(if answer.allowed { 0 } else { Code::Denied.number() });
        }
        AuthVerb::Explain(args) => {
            let answer = check(cluster, &args).await?;
            out.said(&record(&answer), &explanation(&args, &answer))?;
        }
        AuthVerb::Ca => keys::authorities(cluster, out).await?,
        AuthVerb::RecoveryKey => keys::recovery_key(out)?,
        AuthVerb::RotateKey => {
            let has_backups = super::backups::is_active(cluster).await;
            access::change(&cluster.admin, Order::ReplaceKeys(ReplaceKeys { stolen: false })).await?;
            if has_backups {
                Box::pin(super::backups::for_current_key(cluster)).await;
            }
            let sentence = format!(
                "rotated the cluster key and the CA. Save the new key (`sudo proffer auth recovery-key`): new backups need it, \
                 and older ones need the previous key. {AFTER_ROTATION}{}",
                providers::new_pin(cluster).await
            );
            out.said(&json!({ "rotated": true }), &sentence)?;
        }
        AuthVerb::RotateCa => {
            access::change(&cluster.admin, Order::RotateAuthority(RotateAuthority {})).await?;
            let sentence = format!("rotated the CA. {AFTER_ROTATION}{}", providers::new_pin(cluster).await);
            out.said(&json!({ "rotated": true }), &sentence)?;
        }
        AuthVerb::RetireCa => keys::retire(cluster, out).await?,
        AuthVerb::RequireTls { force } => {
            access::change(&cluster.admin, Order::RequireEncryption(RequireEncryption { force })).await?;
            out.said(
                &json!({ "encryption": Protection::Required.name() }),
                "connections without TLS are now rejected",
            )?;
        }
    }
    Ok(0)
}

async fn join_token(cluster: &Cluster, args: &JoinTokenArgs, out: &Out) -> Result<(), Failure> {
    let node = if args.agent { NodeKind::Agent } else { NodeKind::Master };
    let pin = tokens::pin(&access::get(&cluster.admin).await?)?;
    let masters = cluster.admin.masters().await?;
    let made = tokens::join_token(&cluster.admin, pin, node, args.uses, args.ttl).await?;
    let addresses: Vec<&str> = masters.iter().map(|master| master.addr.as_str()).collect();
    let command = format!("proffer join {} {}", addresses.join(","), *made.text);
    let until = made.until_ms.map(text::time);
    let record =
        json!({ "id": made.id, "for": node.name(), "token": *made.text, "until": until, "command": command });
    let printed = out.said(&record, &command);
    if printed.is_err() {
        // Nobody has seen it, and it expires if this fails too.
        let _ = access::change(&cluster.admin, Order::RevokeToken(RevokeToken { id: made.id })).await;
    }
    printed
}

fn given(args: &GrantArgs) -> (String, Grant) {
    (args.account.clone(), args.grant.with_users(args.as_user.clone()))
}

fn permissions(grant: &Grant) -> Vec<&'static str> {
    grant.permissions.iter().map(|permission| permission.name()).collect()
}

/// A grant replaces the one with the same policy, role and users, and does not inherit its modifiers.
fn warn_if_modifiers_dropped(before: Option<&Account>, new: &Grant) {
    let Some(account) = before else { return };
    let held = account.grants.iter().filter_map(|it| it.to_record().ok());
    for warning in held.filter_map(|old| dropped_modifiers(&text::clean(&account.name), &old, new)) {
        crate::render::tell!("proffer: warning: {warning}");
    }
}

fn dropped_modifiers(account: &str, old: &Grant, new: &Grant) -> Option<String> {
    let replaces = (old.policy, &old.roles) == (new.policy, &new.roles)
        && BTreeSet::from_iter(&old.users) == BTreeSet::from_iter(&new.users);
    let mut dropped = old.modifiers();
    dropped.retain(|(permission, added)| new.permissions.contains(permission) != *added);
    if !replaces || dropped.is_empty() {
        return None;
    }
    let effects = Vec::from_iter(dropped.iter().map(|(permission, added)| match added {
        true => format!("no longer gives {account} {permission}"),
        false => format!("gives {account} {permission}, which was withheld"),
    }));
    let changed = BTreeSet::from_iter(dropped.iter().map(|(permission, _)| *permission));
    let kept = Grant { permissions: &new.permissions ^ &changed, ..new.clone() };
    Some(format!(
        "this grant replaces {old} and {}\n  to keep the earlier modifiers: proffer auth grant {account} {kept}{}",
        effects.join(", and "),
        user_flag(&new.users)
    ))
}

/// A modifier applies to one grant only, so another grant on the same roles can defeat it.
async fn warn_if_not_withheld(admin: &AdminClient, account: &str, asked: &[GrantExpression]) {
    for asked in asked.iter().filter(|asked| !asked.withheld.is_empty()) {
        let accounts = access::get(admin).await.unwrap_or_default().accounts;
        let held = accounts.iter().filter(|it| it.name == account).flat_map(|it| &it.grants);
        let overlaps = |it: &Grant| it.roles.contains(&asked.roles) || asked.roles.contains(&it.roles);
        for grant in held.filter_map(|it| it.to_record().ok()).filter(overlaps) {
            for permission in grant.permissions.intersection(&asked.withheld) {
                crate::render::tell!(
                    "proffer: warning: {account} still has {permission} through {grant}{}; withhold it from that grant \
                     too, or withdraw that grant",
                    as_users(&grant.users)
                );
            }
        }
    }
}

/// Ends what is named: a token by its id or its whole text, or an account.
async fn revoke(cluster: &Cluster, which: &str, out: &Out) -> Result<(), Failure> {
    let id = Token::parse(which).map_or_else(|_| which.to_owned(), |token| token.id().to_string());
    let known = access::get(&cluster.admin).await?;
    let of_accounts = known.accounts.iter().flat_map(|account| &account.tokens).map(|token| &token.id);
    let mut found = Vec::new();
    if known.join_tokens.iter().map(|token| &token.id).chain(of_accounts).any(|known| *known == id) {
        let order = Order::RevokeToken(RevokeToken { id: id.clone() });
        found.push((order, id.clone(), format!("the token {id} is revoked")));
    }
    if known.accounts.iter().any(|account| account.name == which) {
        let order = Order::RemoveAccount(RemoveAccount { account: which.into() });
        let sentence = format!("the account {which} is removed, with its grants and tokens");
        found.push((order, which.to_owned(), sentence));
    }
    // Masters' keys end with `master remove`.
    let agents = known.nodes.iter().filter(|node| node.master_id == 0);
    for node in agents.filter(|node| which.len() >= KEY_DIGITS && node.key.starts_with(which)) {
        let order = Order::RevokeNode(RevokeNode { agent_id: 0, key: node.key.clone() });
        found.push((order, node.key.clone(), format!("the key {} is revoked", node.key)));
    }
    let text = text::clean(&id);
    let (order, revoked, sentence) = match (found.pop(), found.is_empty()) {
        (Some(found), true) => found,
        (Some(_), false) => {
            return Err(Failure::new(Code::Conflict, format!("{text} is ambiguous"))
                .next("specify the full token or key"));
        }
        (None, _) => {
            return Err(Failure::new(Code::NotFound, format!("there is no token, account or key {text}"))
                .next("`proffer auth status` lists them"));
        }
    };
    // Read first: the caller may be revoking its own access. A failure must not stand in the way.
    let is_account = matches!(order, Order::RemoveAccount(_));
    let rows =
        if is_account { cluster.admin.frameworks(false).await.unwrap_or_default() } else { Vec::new() };
    let owned = rows.iter().filter(|row| row.principal == which);
    let frameworks: Vec<String> = owned.map(|row| row.id.text(cluster.cell())).collect();
    access::change(&cluster.admin, order).await?;
    let left = match frameworks.as_slice() {
        [] => String::new(),
        list => format!(
            "\nits frameworks are disconnected, and their tasks keep running until the failover timeout: {}\n  \
             to stop them: proffer framework teardown FRAMEWORK\n  \
             to hand them over: proffer framework give FRAMEWORK ACCOUNT",
            list.join(" ")
        ),
    };
    out.said(&json!({ "revoked": revoked, "frameworks": frameworks }), &(sentence + &left))
}

async fn check(cluster: &Cluster, args: &CheckArgs) -> Result<CheckAccessResponse, Failure> {
    let request = CheckAccessRequest {
        action: args.action.name().into(),
        role: args.role.as_ref().map(ToString::to_string).unwrap_or_default(),
        user: args.user.clone().unwrap_or_default(),
        account: args.account.clone().unwrap_or_default(),
    };
    Ok(access::check(&cluster.admin, request).await?)
}

fn record(answer: &CheckAccessResponse) -> serde_json::Value {
    let grant = answer.grant.as_ref().map(|grant| format!("{}:{}", grant.policy, grant.roles));
    let users = answer.grant.as_ref().map(|grant| &grant.users);
    json!({ "allowed": answer.allowed, "caller": answer.caller, "grant": grant, "users": users })
}

fn explanation(args: &CheckArgs, answer: &CheckAccessResponse) -> String {
    let place = args.role.as_ref().map_or_else(|| "the whole cluster".into(), |role| format!("role {role}"));
    let what = format!("{} in {place}{}", args.action.name(), as_users(args.user.as_slice()));
    let caller = text::clean(&answer.caller);
    let grant = answer.grant.as_ref().map(|grant| {
        let policy = format!("{}:{}", grant.policy, grant.roles);
        (text::clean(&policy), as_users(&grant.users), user_flag(&grant.users))
    });
    match (answer.allowed, grant) {
        (true, Some((grant, users, _))) => {
            format!("{caller} has the permission {what}, through the grant {grant}{users}")
        }
        (true, None) => format!("{caller} has the permission {what}, and needs no grant for it"),
        (false, Some((grant, _, users))) => {
            // Callers are named with what they are.
            let account = caller.strip_prefix("account ").unwrap_or(&caller);
            format!(
                "{caller} lacks the permission {what}\nto allow it: proffer auth grant {account} {grant}{users}"
            )
        }
        (false, None) => format!("{caller} lacks the permission {what}, and no grant would allow it"),
    }
}

/// The `--as-user` of an advised command.
fn user_flag(users: &[String]) -> String {
    match text::clean(&users.join(",")) {
        users if users.is_empty() => users,
        users if users == Grant::ANY_USER => format!(" --as-user '{users}'"),
        users => format!(" --as-user {users}"),
    }
}

fn as_users(users: &[String]) -> String {
    if users.is_empty() { String::new() } else { format!(" as user {}", text::clean(&users.join(", "))) }
}

/// Warns of a grant on all of `slave_public`, which covers every team's public tasks.
fn warn_if_shared(account: &str, grant: &Grant) {
    if matches!(&grant.roles, proffer_types::access::Subtree::Below(role) if role.is_public()) {
        crate::render::tell!(
            "proffer: warning: {} has {grant}, which covers the public tasks of all teams and any secret of that role; a \
             team needs only {}:slave_public/ROLE",
            crate::render::text::clean(account),
            grant.policy.name()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_reports_the_modifiers_that_it_drops() {
        let grant = |text, user: &str| GrantExpression::parse(text).unwrap().with_users(vec![user.into()]);
        let old = grant("operator-task.privileged:eng", "(any)");
        let warning = |text, user| dropped_modifiers("bob", &old, &grant(text, user));
        let text = warning("operator-network.change:eng", "(any)").unwrap();
        assert!(text.contains("gives bob task.privileged, which was withheld"), "{text}");
        let advised = text.split(' ').nth_back(2).unwrap();
        assert!(grant(advised, "(any)").permissions.is_empty(), "{text}");
        assert_eq!(warning(advised, "(any)"), None);
        assert_eq!(warning("operator:ads", "(any)"), None);
        assert_eq!(warning("operator+task.privileged:eng", "root"), None);
        let added = grant("operator+task.privileged:eng", "root");
        let lost = dropped_modifiers("bob", &added, &grant("operator:eng", "root")).unwrap();
        assert!(lost.contains("no longer gives bob task.privileged"), "{lost}");
    }

    #[test]
    fn an_explanation_names_the_grant_that_decides_or_would() {
        use clap::Parser;
        let line = "proffer auth explain task.launch eng/web --user postgres".split(' ');
        let crate::args::Verb::Auth(AuthVerb::Explain(args)) = crate::args::Cli::parse_from(line).verb else {
            panic!()
        };
        let users = vec!["postgres".to_owned()];
        let grant = access::Grant { policy: "framework".into(), roles: "eng/web".into(), users };
        let mut answer =
            CheckAccessResponse { allowed: false, caller: "account ci".into(), grant: Some(grant) };
        let text = explanation(&args, &answer);
        assert!(text.ends_with("proffer auth grant ci framework:eng/web --as-user postgres"), "{text}");
        answer.allowed = true;
        assert_eq!(
            explanation(&args, &answer),
            "account ci has the permission task.launch in role eng/web as user postgres, through the grant framework:eng/web as user postgres"
        );
    }
}
