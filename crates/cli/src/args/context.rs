//! The arguments of `proffer login` and `proffer context`.

use clap::{Args, Subcommand};

use crate::parse::{self, Masters};

#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  proffer login m1.example.com,m2.example.com --name prod\n  proffer login 10.0.0.1 < token"
)]
pub(crate) struct LoginArgs {
    /// The masters, separated by commas.
    #[arg(value_name = "ADDR", value_parser = parse::masters)]
    pub(crate) address: Masters,
    /// The context's name [default: the first address].
    #[arg(long, value_name = "CONTEXT", value_parser = parse::id)]
    pub(crate) name: Option<String>,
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
