//! `proffer auth provider`

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use proffer_client::access;
use proffer_client::sign_in::{self, Order, Provider, Rule, Settings};
use proffer_types::access::provider::claims_text;
use serde_json::{Value, json};

use super::status::grant_text;
use super::{as_users, tokens};
use crate::args::provider::{AddProviderArgs, ProviderVerb, RuleArgs};
use crate::cmd::{Cluster, confirm};
use crate::fail::{Code, Failure};
use crate::render::text::clean;
use crate::render::{Cell, Out, warn};

const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) async fn run(cluster: &Cluster, verb: ProviderVerb, out: &Out) -> Result<(), Failure> {
    match verb {
        ProviderVerb::Add(args) => add(cluster, args, out).await,
        ProviderVerb::Grant(args) => set_rule(cluster, args, true, out).await,
        ProviderVerb::Withdraw(args) => set_rule(cluster, args, false, out).await,
        ProviderVerb::List => list(cluster, out).await,
        ProviderVerb::Remove { name, yes } => {
            let providers = sign_in::list(&cluster.admin).await?;
            if let Some(known) = providers.iter().find(|it| it.name == name && !it.rules.is_empty() && !yes) {
                confirm(&format!(
                    "this deletes {} rules of {name}, and ends its {} sessions",
                    known.rules.len(),
                    known.sessions
                ))?;
            }
            sign_in::change(&cluster.admin, &name, Order::Remove(true)).await?;
            out.said(
                &json!({"name": name, "removed": true}),
                &format!("provider {name} removed, with its accounts and sessions"),
            )
        }
    }
}

/// A line for the commands that replace the CA; empty without providers.
pub(super) async fn new_pin(cluster: &Cluster) -> String {
    let line = async {
        sign_in::list(&cluster.admin).await.ok()?.first()?;
        let pin = tokens::pin(&access::get(&cluster.admin).await.ok()?).ok()?;
        Some(format!(
            "\nwithout the previous CA, pipelines and `proffer login --sso` need the new pin: --pin {pin}"
        ))
    };
    line.await.unwrap_or_default()
}

fn read(path: Option<&Path>) -> Result<String, Failure> {
    let Some(path) = path else { return Ok(String::new()) };
    let failed = |why: String| Failure::new(Code::Usage, format!("cannot read {}: {why}", path.display()));
    let file: Box<dyn Read> = match path.to_str() {
        Some("-") => Box::new(std::io::stdin()),
        _ => Box::new(std::fs::File::open(path).map_err(|error| failed(error.to_string()))?),
    };
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(|error| failed(error.to_string()))?;
    let text =
        proffer_marathon::decode(&bytes).map_err(failed)?.trim_start_matches('\u{feff}').trim().to_owned();
    if text.is_empty() { Err(failed("it is empty".into())) } else { Ok(text) }
}

async fn add(cluster: &Cluster, args: AddProviderArgs, out: &Out) -> Result<(), Failure> {
    let ms = |time: Option<Duration>| {
        time.map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1))
    };
    let (name, for_pipelines) = (args.name, args.audience.is_some());
    let settings = Settings {
        issuer: args.issuer,
        audience: args.audience.or(args.client_id).unwrap_or_default(),
        for_pipelines,
        client_secret: read(args.client_secret_file.as_deref())?,
        ca: read(args.ca.as_deref())?,
        scopes: args.scope,
        dashboard: args.dashboard.unwrap_or_default(),
        session_ms: ms(args.session),
        recheck_ms: ms(args.recheck),
    };
    sign_in::change(&cluster.admin, &name, Order::Put(settings)).await?;
    let stored =
        sign_in::list(&cluster.admin).await?.into_iter().find(|it| it.name == name).unwrap_or_default();
    let masters = Vec::from_iter(cluster.admin.masters().await?.into_iter().map(|master| master.addr));
    let origins = match stored.settings.as_ref().map(|it| it.dashboard.clone()).filter(|it| !it.is_empty()) {
        Some(origin) => vec![origin],
        None => masters.iter().map(|address| format!("https://{address}")).collect(),
    };
    let callbacks = origins.iter().map(|origin| format!("{origin}/ui/sign-in/callback"));
    let redirects =
        Vec::from_iter(callbacks.chain(["http://127.0.0.1:8250/callback".into()]).filter(|_| !for_pipelines));
    let (pin, masters) = (tokens::pin(&access::get(&cluster.admin).await?)?, masters.join(","));
    let mut lines = vec![format!("provider {name} is saved")];
    let (condition, flag) =
        if for_pipelines { ("--claim repository_id=ID", "--id-token") } else { ("--group GROUP", "--sso") };
    if !for_pipelines {
        lines.push(format!("  redirect URIs to register with it:\n    {}", redirects.join("\n    ")));
    }
    if stored.rules.is_empty() {
        lines.push(format!(
            "  nobody gets in without a rule: proffer auth provider grant {name} POLICY:ROLE {condition}"
        ));
    }
    lines.push(format!("  to sign in: proffer login {masters} {flag} --pin {pin}"));
    let mut record = record(&stored);
    (record["redirect_uris"], record["pin"]) = (json!(redirects), json!(pin.to_string()));
    out.said(&record, &lines.join("\n"))
}

async fn set_rule(cluster: &Cluster, args: RuleArgs, present: bool, out: &Out) -> Result<(), Failure> {
    let mut claims = BTreeMap::new();
    for (name, value) in args.claim.into_iter().chain(args.group.map(|group| ("groups".into(), group))) {
        if claims.insert(name.clone(), value).is_some() {
            return Err(Failure::new(Code::Usage, format!("the claim {} is named twice", clean(&name)))
                .next("add a rule for each value"));
        }
    }
    let (name, grant, condition) =
        (args.name, args.grant.with_users(args.as_user), clean(&claims_text(&claims)));
    let rule = Rule { claims, grant: Some(access::Grant::from_record(&grant)) };
    let order = if present { Order::Grant(rule.clone()) } else { Order::Withdraw(rule.clone()) };
    sign_in::change(&cluster.admin, &name, order).await?;
    if present {
        let has = |names: [&str; 2]| names.iter().any(|it| rule.claims.contains_key(*it));
        if has(["repository", "project_path"]) && !has(["repository_id", "project_id"]) {
            warn(
                "after a rename or deletion, somebody else can register this name: prefer repository_id or project_id",
            );
        }
        if rule.claims.values().any(|value| value.contains('*')) {
            warn("values are compared exactly, so `*` is not a wildcard");
        }
        super::warn_if_shared(&condition, &grant);
    }
    let mut record = rule_record(&rule);
    (record["provider"], record["present"]) = (json!(name), json!(present));
    let verb = if present { "has" } else { "no longer has" };
    out.said(&record, &format!("{condition} of {name} {verb} {grant}{}", as_users(&grant.users)))
}

fn rule_record(rule: &Rule) -> Value {
    let grant = rule.grant.clone().unwrap_or_default();
    json!({"claims": rule.claims, "grant": grant_text(&grant), "users": grant.users})
}

fn record(provider: &Provider) -> Value {
    let settings = provider.settings.clone().unwrap_or_default();
    let given = |text: &String| Some(text.clone()).filter(|it| !it.is_empty());
    json!({
        "name": provider.name,
        "for": if settings.for_pipelines { "pipelines" } else { "people" },
        "issuer": settings.issuer,
        "audience": settings.audience,
        "scopes": settings.scopes,
        "dashboard": given(&settings.dashboard),
        "session_ms": settings.session_ms,
        "recheck_ms": settings.recheck_ms,
        "rules": Vec::from_iter(provider.rules.iter().map(rule_record)),
        "sessions": provider.sessions,
        "problem": given(&provider.problem),
    })
}

async fn list(cluster: &Cluster, out: &Out) -> Result<(), Failure> {
    let providers = sign_in::list(&cluster.admin).await?;
    let pin = tokens::pin(&access::get(&cluster.admin).await?)?.to_string();
    let records = Vec::from_iter(providers.iter().map(record));
    let cell =
        |value: &Value| Cell::new(clean(&value.as_str().map_or_else(|| value.to_string(), String::from)));
    let rows = records
        .iter()
        .map(|it| ["name", "for", "issuer", "audience", "sessions"].map(|key| cell(&it[key])).into());
    let mut parts =
        vec![out.table(&["PROVIDER", "FOR", "ISSUER", "AUDIENCE", "SESSIONS"], &[], rows.collect())];
    let rule_row = |provider: &Provider, rule: &Rule| {
        let grant = rule.grant.clone().unwrap_or_default();
        let texts =
            [provider.name.clone(), grant_text(&grant) + &as_users(&grant.users), claims_text(&rule.claims)];
        Vec::from(texts.map(|it| Cell::new(clean(&it))))
    };
    let rules =
        Vec::from_iter(providers.iter().flat_map(|it| it.rules.iter().map(|rule| rule_row(it, rule))));
    if !rules.is_empty() {
        parts.push(out.table(&["PROVIDER", "GRANT", "CLAIMS"], &[], rules));
    }
    parts.extend(
        providers
            .iter()
            .filter(|it| !it.problem.is_empty())
            .map(|it| format!("{} fails: {}\n", it.name, clean(&it.problem))),
    );
    parts.push(format!("the pin for `proffer login --pin` is {pin}"));
    let text = if providers.is_empty() {
        "no providers: `proffer auth provider add` adds one".into()
    } else {
        parts.join("\n")
    };
    out.said(&json!({"providers": records, "pin": pin}), &text)
}
