//! `proffer login`, `proffer logout`, `proffer context` and `proffer whoami`

use std::io::Read;

use proffer_client::access::{self, Order, RevokeToken};
use proffer_client::credentials::TOKEN_VARIABLE;
use proffer_client::{AdminClient, Refused};
use proffer_identity::token::Token;
use proffer_types::ErrorReason;
use serde::Serialize;
use serde_json::json;

use super::Cluster;
use super::interactive::terminal::Keys;
use crate::args::context::{ContextVerb, LoginArgs};
use crate::contexts::{Context, Contexts, variable};
use crate::fail::{Code, Failure};
use crate::render::text::{age, clean, now_ms};
use crate::render::{Cell, Out, Record, tell, warn};

const TOKEN_BYTES_MAX: u64 = 64 << 10;

#[derive(Serialize)]
struct Row {
    name: String,
    current: bool,
    account: String,
    masters: Vec<String>,
}

impl Record for Row {
    const PLURAL: &'static str = "contexts";
    const COLUMNS: &'static [&'static str] = &["CONTEXT", "CURRENT", "ACCOUNT", "MASTERS"];
    const OPTIONAL: &'static [&'static str] = &["MASTERS"];

    fn id(&self) -> String {
        self.name.clone()
    }

    fn row(&self, _: u64) -> Vec<Cell> {
        self.details().into_iter().map(|(_, value)| clean(&value).into()).collect()
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let current = if self.current { "yes" } else { "no" };
        vec![
            ("context", self.id()),
            ("current", current.into()),
            ("account", self.account.clone()),
            ("masters", self.masters.join(",")),
        ]
    }
}

async fn identify(admin: &AdminClient) -> Result<(String, Vec<String>), Failure> {
    let (caller, grants) = access::identify(admin).await?;
    Ok((clean(caller.strip_prefix("account ").unwrap_or(&caller)), grants))
}

async fn read_token() -> Result<Option<String>, Failure> {
    let failed = |why: String| Failure::new(Code::Usage, format!("cannot read the token: {why}"));
    let mut bytes = Vec::new();
    if let Some(mut keys) = Keys::hidden_line() {
        tell!("Paste the token, or press Enter if the cluster is not secured:");
        tokio::select! {
            line = keys.line() => bytes.extend(line),
            _ = tokio::signal::ctrl_c() => return Err(Failure::new(Code::Failed, "cancelled: nothing was changed")),
        }
    } else {
        std::io::stdin()
            .take(TOKEN_BYTES_MAX)
            .read_to_end(&mut bytes)
            .map_err(|error| failed(error.to_string()))?;
    }
    let text = proffer_marathon::decode(&bytes).map_err(failed)?;
    Ok(Some(text.trim_start_matches('\u{feff}').trim().to_owned()).filter(|it| !it.is_empty()))
}

fn warn_of_overrides() {
    for name in
        ["PROFFER_MASTER", TOKEN_VARIABLE, "PROFFER_CONTEXT"].into_iter().filter(|it| variable(it).is_some())
    {
        warn(&format!("{name} overrides this context: run `unset {name}`"));
    }
}

pub(crate) async fn login(args: LoginArgs, out: &Out) -> Result<(), Failure> {
    let mut token = if args.sso { None } else { read_token().await? };
    if args.id_token && token.is_none() {
        return Err(Failure::new(Code::Usage, "standard input has no identity token")
            .next("in GitHub Actions, the job needs `id-token: write`"));
    }
    let (mut until, is_session) = (String::new(), args.sso || args.id_token);
    let name = args.name.clone().unwrap_or_else(|| args.address.0[0].clone());
    // A token is shown only once, so the context may have its only copy.
    if is_session
        && Contexts::load()?.contexts.get(&name).is_some_and(|it| it.token.is_some() && !it.is_session)
    {
        return Err(Failure::new(
            Code::Conflict,
            format!("the context {} has a token, which would be lost", clean(&name)),
        )
        .next(format!("choose another --name, or run `proffer context remove {}`", clean(&name))));
    }
    if is_session {
        let session = Box::pin(super::sign_in::session(&args, token)).await?;
        (token, until) = (Some(session.token), format!(" for {}", age(now_ms(), session.until_ms + 30_000)));
    }
    let mut context = Context { masters: args.address.0, account: String::new(), token, is_session };
    context.authenticate()?;
    let admin = AdminClient::new(&context.masters);
    context.account = identify(&admin).await?.0;
    // So that the context works while the given master is down.
    for master in admin.masters().await.unwrap_or_default() {
        if !context.masters.contains(&master.addr) {
            context.masters.push(master.addr);
        }
    }
    let row = Row {
        name: name.clone(),
        current: true,
        account: context.account.clone(),
        masters: context.masters.clone(),
    };
    Contexts::edit(|all| {
        all.contexts.insert(name.clone(), context);
        all.current = Some(name);
        Ok(())
    })?;
    warn_of_overrides();
    out.said(&row, &format!("logged in as {}{until}; using the context {}", row.account, clean(&row.name)))
}

pub(crate) async fn logout(out: &Out) -> Result<(), Failure> {
    let all = Contexts::load()?;
    let name = all.selected().ok_or_else(|| Failure::new(Code::NotFound, "you are not logged in"))?;
    let stored = all.get(&name)?;
    let Some(token) =
        stored.token.as_deref().filter(|_| stored.is_session).and_then(|it| Token::parse(it).ok())
    else {
        return Err(Failure::new(Code::Conflict, format!("the context {} has no session", clean(&name)))
            .next("`proffer context remove` deletes a context, and `proffer auth revoke` ends a token"));
    };
    stored.authenticate()?;
    let order = Order::RevokeToken(RevokeToken { id: token.id().to_string() });
    let is_unknown = |refused: &Refused| refused.reason == ErrorReason::UnknownToken.name();
    match access::change(&AdminClient::new(&stored.masters), order).await {
        Err(error) if error.refused().is_none() => return Err(error.into()),
        // A session that its provider has not confirmed cannot authenticate, but could resume.
        Err(error) if !error.refused().is_some_and(is_unknown) => {
            warn(&format!("only this machine's copy of the session is deleted: {error}"));
        }
        _ => {}
    }
    remove(&name)?;
    out.said(
        &json!({"name": name, "removed": true}),
        &format!("logged out; context {} removed", clean(&name)),
    )
}

fn remove(name: &str) -> Result<(), Failure> {
    Contexts::edit(|all| {
        all.get(name)?;
        all.contexts.remove(name);
        all.current.take_if(|it| *it == name);
        Ok(())
    })
}

pub(crate) fn context(verb: ContextVerb, out: &Out) -> Result<(), Failure> {
    match verb {
        ContextVerb::List => {
            let all = Contexts::load()?;
            let selected = all.selected();
            out.list(&Vec::from_iter(all.contexts.into_iter().map(|(name, it)| Row {
                current: selected.as_ref() == Some(&name),
                name,
                account: it.account,
                masters: it.masters,
            })))
        }
        ContextVerb::Use { name } => {
            Contexts::edit(|all| {
                all.current = Some(name.clone());
                all.get(&name).map(drop)
            })?;
            warn_of_overrides();
            out.said(&json!({"name": name, "current": true}), &format!("using the context {}", clean(&name)))
        }
        ContextVerb::Remove { name } => {
            remove(&name)?;
            out.said(&json!({"name": name, "removed": true}), &format!("context {} removed", clean(&name)))
        }
    }
}

pub(crate) async fn whoami(cluster: &Cluster, out: &Out) -> Result<(), Failure> {
    let (account, grants) = identify(&cluster.admin).await?;
    let lines = [
        ("account", account.clone()),
        ("grants", grants.join(" ")),
        ("masters", cluster.masters.join(",")),
        ("context", cluster.context.clone().unwrap_or_default()),
    ];
    let text = lines
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(key, value)| format!("{key:9}{}\n", clean(value)));
    out.said(&json!({"account": account, "grants": grants, "masters": cluster.masters, "context": cluster.context}), &String::from_iter(text))
}
