//! The arguments of `proffer auth provider`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use proffer_types::record::GrantExpression;

use super::access::lasting;
use crate::parse;

#[derive(Debug, Subcommand)]
pub(crate) enum ProviderVerb {
    /// Add an OpenID Connect provider for people or for pipelines, or replace its settings.
    #[command(after_help = "Examples:\n  \
        proffer auth provider add corp --issuer https://id.example.com/realms/main --client-id proffer --client-secret-file secret\n  \
        proffer auth provider add github --issuer https://token.actions.githubusercontent.com --audience proffer.example.com")]
    Add(AddProviderArgs),
    /// Give a grant to everybody in a group, or with certain claims.
    #[command(
        after_help = "Examples:\n  proffer auth provider grant corp operator:eng --group engineering\n  \
        proffer auth provider grant github framework:eng --claim repository_id=4711 --claim ref=refs/heads/main"
    )]
    Grant(RuleArgs),
    /// Remove such a rule. Open sessions lose the grant at once.
    Withdraw(RuleArgs),
    /// List the providers with their rules, and check that the leader reaches them.
    #[command(alias = "ls")]
    List,
    /// Remove a provider with its rules, accounts and sessions. Their services keep running.
    #[command(alias = "rm")]
    Remove {
        /// A name from `proffer auth provider list`.
        #[arg(value_parser = parse::id)]
        name: String,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct AddProviderArgs {
    /// A short name. Its accounts are called NAME:PERSON.
    #[arg(value_parser = parse::id)]
    pub(crate) name: String,
    /// The provider's URL, below which it has /.well-known/openid-configuration.
    #[arg(long, value_name = "URL")]
    pub(crate) issuer: String,
    /// For people: the ID under which the cluster is registered with the provider.
    #[arg(long, value_name = "ID", required_unless_present = "audience")]
    pub(crate) client_id: Option<String>,
    /// A file with the client's secret, or `-` for standard input [default: a public client].
    #[arg(long, value_name = "FILE")]
    pub(crate) client_secret_file: Option<PathBuf>,
    /// For pipelines: the audience that they request for their tokens. Use one that names this cluster.
    #[arg(long, conflicts_with_all = ["client_id", "client_secret_file", "scope", "dashboard", "recheck"])]
    pub(crate) audience: Option<String>,
    /// CA certificates (PEM) for the provider's HTTPS, besides those of the masters' machines.
    #[arg(long, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// A scope to request; may be repeated [default: those of profile, email, groups and offline_access that it supports].
    #[arg(long, value_delimiter = ',')]
    pub(crate) scope: Vec<String>,
    /// The dashboard's URL to which browsers return [default: the one that each has used].
    #[arg(long, value_name = "URL")]
    pub(crate) dashboard: Option<String>,
    /// How long a session lasts at most [default: 12h for people, 1h for pipelines].
    #[arg(long, value_name = "TIME", value_parser = lasting)]
    pub(crate) session: Option<Duration>,
    /// How often the provider is asked for a session's current groups [default and maximum: 5m].
    #[arg(long, value_name = "TIME", value_parser = lasting)]
    pub(crate) recheck: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct RuleArgs {
    /// The provider.
    #[arg(value_parser = parse::id)]
    pub(crate) name: String,
    /// POLICY:ROLE, as for `proffer auth grant`.
    #[arg(value_name = "POLICY:ROLE", value_parser = GrantExpression::parse)]
    pub(crate) grant: GrantExpression,
    /// Short for --claim groups=GROUP.
    #[arg(long, required_unless_present = "claim")]
    pub(crate) group: Option<String>,
    /// A claim with the exact value that it must have or contain. If repeated, all must match.
    #[arg(long, value_name = "NAME=VALUE", value_parser = claim)]
    pub(crate) claim: Vec<(String, String)>,
    /// A Unix user that tasks may run as, instead of `nobody`, or '(any)' for all; may be repeated.
    #[arg(long, value_name = "USER", value_delimiter = ',', value_parser = parse::id)]
    pub(crate) as_user: Vec<String>,
}

fn claim(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, as in repository_id=4711")?;
    Ok((name.into(), value.into()))
}
