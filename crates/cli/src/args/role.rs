//! The arguments of `proffer role` and `proffer what-if`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use proffer_types::quota::{Limit, parse_guarantee};
use proffer_types::roles::{RoleChange, weight_milli};
use proffer_types::what_if::ADDED_AGENTS_MAX;
use proffer_types::{Quantities, Role};

use crate::parse;

#[derive(Debug, Subcommand)]
pub(crate) enum RoleVerb {
    /// List roles with their weight, share, use, guarantee and limit.
    #[command(alias = "ls")]
    List,
    /// Show one role.
    Show {
        /// The role, as in prod/web.
        #[arg(value_parser = parse::role)]
        role: Role,
    },
    /// Change the settings of a role. Those that are omitted stay as they are.
    #[command(
        group(ArgGroup::new("change").args(SETTINGS).multiple(true).required(true)),
        after_help = "Examples:\n  proffer role set web --guarantee 'cpus:4;mem:8GiB'\n  \
                      proffer role set batch --weight 0.5 --limit 'cpus:32;gpus:0'"
    )]
    Set {
        /// The role. It need not be in use yet.
        #[arg(value_parser = parse::role)]
        role: Role,
        #[command(flatten)]
        settings: Settings,
        /// Accept guarantees beyond the cluster's resources, and a limit below current consumption.
        #[arg(long)]
        force: bool,
    },
    /// Return the settings of a role to their defaults: those that are named, or all.
    Unset {
        /// The role.
        #[arg(value_parser = parse::role)]
        role: Role,
        /// Return to weight 1.
        #[arg(long)]
        weight: bool,
        /// Remove the guarantee.
        #[arg(long)]
        guarantee: bool,
        /// Remove the limit.
        #[arg(long)]
        limit: bool,
        /// Lend the idle guarantee again.
        #[arg(long)]
        lend: bool,
    },
}

const SETTINGS: [&str; 4] = ["weight", "guarantee", "limit", "lend"];

#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Its weight among its siblings, from 0.001 to 1000000. A role without one has 1.
    #[arg(long, value_name = "W", value_parser = weight, allow_negative_numbers = true)]
    weight: Option<u32>,
    /// What it can always get, as in 'cpus:4;mem:8GiB'. Replaces the whole guarantee.
    #[arg(long, value_name = "RESOURCES", value_parser = guarantee)]
    guarantee: Option<Quantities>,
    /// The most that it may consume, as in 'cpus:32;gpus:0'. Replaces the whole limit.
    #[arg(long, value_name = "RESOURCES", value_parser = limit)]
    limit: Option<Limit>,
    /// Whether other roles may use the idle part of its guarantee. With false, that part is kept free.
    #[arg(long, value_name = "BOOL")]
    lend: Option<bool>,
}

impl Settings {
    pub(crate) fn of(self, role: Role) -> RoleChange {
        let Self { weight, guarantee, limit, lend } = self;
        RoleChange { role, weight_milli: weight, guarantee, limit, lend }
    }
}

#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("change").args(SETTINGS).multiple(true).requires("role")),
    after_help = "Examples:\n  proffer what-if --add-agents 2 --like agent-1\n  proffer what-if --remove-agent agent-2\n  \
                  proffer what-if --role web --guarantee 'cpus:4;mem:8GiB' --service web.json"
)]
pub(crate) struct WhatIfArgs {
    /// Add this many agents.
    #[arg(long, value_name = "N", requires = "like")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(ADDED_AGENTS_MAX)))]
    pub(crate) add_agents: Option<u32>,
    /// The id or host name of the agent whose resources and attributes they have.
    #[arg(long, value_name = "AGENT", value_parser = parse::id, requires = "add_agents")]
    pub(crate) like: Option<String>,
    /// Lose the agent with this id or host name, and its tasks. May be repeated.
    #[arg(long, value_name = "ID", value_parser = parse::id)]
    pub(crate) remove_agent: Vec<String>,
    /// Change the settings of this role.
    #[arg(long, value_parser = parse::role, requires = "change")]
    pub(crate) role: Option<Role>,
    #[command(flatten)]
    pub(crate) settings: Settings,
    /// Add the services in this file, or in standard input for `-`.
    #[arg(long = "service", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

fn weight(text: &str) -> Result<u32, &'static str> {
    weight_milli(text.trim().parse().unwrap_or(f64::NAN))
}

fn guarantee(text: &str) -> Result<Quantities, String> {
    limit(text)?;
    parse_guarantee(text).map_err(|error| error.reason)
}

/// An empty argument, such as an unset variable, must not remove a setting.
fn limit(text: &str) -> Result<Limit, String> {
    let limit = Limit::parse(text).map_err(|error| error.reason)?;
    if limit.is_empty() {
        return Err(
            "names no amounts: write them as in 'cpus:2;mem:4GiB', or use `proffer role unset`".into()
        );
    }
    Ok(limit)
}
