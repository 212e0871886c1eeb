//! The arguments of `proffer login` and `proffer context`.

use clap::{Args, Subcommand};
use proffer_identity::Pin;

use crate::parse::{self, Masters};

#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  proffer login m1.example.com,m2.example.com --name prod\n  proffer login 10.0.0.1 < token\n  \
                  proffer login m1.example.com --sso\n  echo \"$ID_TOKEN\" | proffer login m1.example.com --id-token --pin PIN"
)]
pub(crate) struct LoginArgs {
    /// The masters, separated by commas.
    #[arg(value_name = "ADDR", value_parser = parse::masters)]
    pub(crate) address: Masters,
    /// The context's name [default: the first address].
    #[arg(long, value_name = "CONTEXT", value_parser = parse::id)]
    pub(crate) name: Option<String>,
    /// Sign in with the cluster's identity provider instead of a token.
    #[arg(long, group = "provided")]
    pub(crate) sso: bool,
    /// The identity provider, if the cluster has several.
    #[arg(long, value_name = "NAME", requires = "sso", value_parser = parse::id)]
    pub(crate) provider: Option<String>,
    /// Use a browser on this machine instead of the device flow. It returns to this port of 127.0.0.1.
    #[arg(long, value_name = "PORT", requires = "sso", num_args = 0..=1, require_equals = true, default_missing_value = "8250")]
    pub(crate) browser: Option<u16>,
    /// In a pipeline: exchange the identity token on standard input.
    #[arg(long, group = "provided", requires = "pin")]
    pub(crate) id_token: bool,
    /// The pin of the cluster's CA, from `proffer auth provider list` [default: that of the last login, or else the master's].
    #[arg(long, value_name = "PIN", requires = "provided", value_parser = pin)]
    pub(crate) pin: Option<Pin>,
}

fn pin(text: &str) -> Result<Pin, String> {
    Pin::parse(text)
        .ok_or_else(|| "a pin has 26 letters and digits: `proffer auth provider list` shows it".into())
}

#[derive(Debug, Subcommand)]
pub(crate) enum ContextVerb {
    /// List the contexts.
    #[command(alias = "ls")]
    List,
    /// Select a context. `PROFFER_CONTEXT` selects one for a single shell.
    Use {
        /// A name from `proffer context list`.
        name: String,
    },
    /// Delete a context and its copy of the token. The token itself stays valid.
    #[command(alias = "rm")]
    Remove {
        /// A name from `proffer context list`.
        name: String,
    },
}
