//! `proffer auth token create`, which takes one request for each grant and one for the token. A failure undoes them.

use proffer_client::AdminClient;
use proffer_client::access::{self, Account, ChangeGrant, Order, RemoveAccount, RevokeToken};
use proffer_types::record::Grant;
use serde_json::json;

use super::tokens;
use crate::args::access::TokenArgs;
use crate::fail::{Code, Failure};
use crate::render::{Out, tell, text};

pub(super) async fn create(admin: &AdminClient, args: TokenArgs, out: &Out) -> Result<(), Failure> {
    let access = access::get(admin).await?;
    let pin = tokens::pin(&access)?;
    let account = &args.account;
    let before = access.accounts.iter().find(|known| known.name == *account);
    if args.grant.is_empty() && before.is_none() {
        let what = format!("account {account} does not exist, and a new account needs at least one grant");
        let next = format!("add a grant: proffer auth token create {account} --grant POLICY:ROLE");
        return Err(Failure::new(Code::NotFound, what).next(next));
    }
    let mut users = args.as_user.clone();
    users.sort();
    users.dedup();
    let asked = Vec::from_iter(args.grant.iter().map(|grant| grant.with_users(users.clone())));
    let notice = before.map(|before| compare(before, &asked)).transpose()?.flatten();
    let (mut granted, mut token) = (Vec::new(), None);
    let steps = async {
        for grant in &asked {
            tokens::grant(admin, account, grant).await?;
            granted.extend(tokens::change_grant(account, grant).grant);
        }
        let made = tokens::account_token(admin, pin, account, args.ttl, &args.from).await?;
        token = Some(made.id.clone());
        let until = made.until_ms.map(text::time);
        out.said(
            &json!({ "id": made.id, "account": account, "token": *made.text, "until": until }),
            &made.text,
        )
    };
    let Err(failure) = steps.await else {
        // Also with --quiet: it is about who can do what.
        notice.into_iter().for_each(|notice| tell!("proffer: {notice}"));
        asked.iter().for_each(|grant| super::warn_if_shared(account, grant));
        asked.iter().for_each(|grant| super::warn_if_modifiers_dropped(before, grant));
        super::warn_if_not_withheld(admin, account, &args.grant).await;
        return Ok(());
    };
    for order in undo(account, before, &granted, token) {
        if access::change(admin, order).await.is_err_and(|error| !error.is_not_found()) {
            let what = format!("{}. The outcome is unknown: {account} may keep the new grants", failure.what);
            return Err(Failure::new(failure.code, what).next("check with `proffer auth status`"));
        }
    }
    Err(failure)
}

/// All tokens of an account have the same grants. Refuses a token that would have more than was `asked` for, and
/// otherwise returns what its author should know.
fn compare(account: &Account, asked: &[Grant]) -> Result<Option<String>, Failure> {
    let name = text::clean(&account.name);
    let held = Vec::from_iter(account.grants.iter().map(|grant| (grant, grant.to_record().ok())));
    let list = |grants: Vec<&access::Grant>| {
        Vec::from_iter(grants.into_iter().map(super::status::grant_text)).join(", ")
    };
    if asked.is_empty() {
        return Ok(Some(format!(
            "the token has the grants of the existing account {name}: {}",
            list(account.grants.iter().collect())
        )));
    }
    let is_asked =
        |held: &Option<Grant>| held.as_ref().is_some_and(|held| asked.iter().any(|it| it.includes(held)));
    let more = Vec::from_iter(held.iter().filter(|(_, parsed)| !is_asked(parsed)).map(|(grant, _)| *grant));
    if !more.is_empty() {
        let what = format!("account {name} already exists, and its token would also have {}", list(more));
        let next = format!(
            "choose another name; or, for a token with all grants of {name}, add grants with `proffer auth grant {name} \
             GRANT` and omit --grant"
        );
        return Err(Failure::new(Code::Conflict, what).next(next));
    }
    let is_held = |asked: &Grant| held.iter().flat_map(|(_, parsed)| parsed).any(|held| held.includes(asked));
    let widens = !account.tokens.is_empty() && !asked.iter().all(is_held);
    Ok(widens.then(|| format!("account {name} already exists: its other tokens have the new grants too")))
}

/// The orders that bring an account back to how it was `before`.
fn undo(
    account: &str,
    before: Option<&Account>,
    granted: &[access::Grant],
    token: Option<String>,
) -> Vec<Order> {
    let Some(before) = before else {
        let remove = Order::RemoveAccount(RemoveAccount { account: account.into() });
        return if granted.is_empty() { Vec::new() } else { vec![remove] };
    };
    let change = |grant: &access::Grant| ChangeGrant { account: account.into(), grant: Some(grant.clone()) };
    let mut orders: Vec<Order> = token.map(|id| Order::RevokeToken(RevokeToken { id })).into_iter().collect();
    for grant in granted.iter().filter(|grant| !before.grants.contains(grant)) {
        orders.push(Order::Withdraw(change(grant)));
        // The new grant may have replaced one with other modifiers, and withdrawing it may also match those with users.
        let base = |grant: &access::Grant| grant.to_record().ok().map(|it| (it.policy, it.roles));
        let is_like = |old: &&access::Grant| base(old) == base(grant);
        orders.extend(before.grants.iter().filter(is_like).map(|old| Order::Grant(change(old))));
    }
    orders
}
