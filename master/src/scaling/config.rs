//! The settings of scaling.

use std::path::PathBuf;
use std::time::Duration;

use proffer_support::settings::{Reader, parse_number};

use super::provider::Provider;

/// The largest target.
pub(super) const AGENTS_MAX: u64 = 10_000;
const DAY_MS: u64 = 86_400_000;

/// The flags of scaling.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(skip)]
pub struct Flags {
    /// Executable that creates and deletes machines for `proffer cluster scale`; an absolute path
    #[arg(long, env = "PROFFER_PROVIDER", value_name = "FILE")]
    provider: Option<String>,
    /// How long one call of the provider may take, in milliseconds [default: 300000]
    #[arg(long, env = "PROFFER_PROVIDER_TIMEOUT_MS", value_name = "MS")]
    provider_timeout_ms: Option<String>,
    /// How long a new machine may take to join before it is deleted, in milliseconds [default: 600000]
    #[arg(long, env = "PROFFER_JOIN_TIMEOUT_MS", value_name = "MS")]
    join_timeout_ms: Option<String>,
    /// The fewest agents that autoscaling keeps [default: 0]
    #[arg(long, env = "PROFFER_AUTOSCALE_MIN", value_name = "N")]
    autoscale_min: Option<String>,
    /// Turn on autoscaling: add machines for unmet demand, up to this many agents, and delete idle ones
    #[arg(long, env = "PROFFER_AUTOSCALE_MAX", value_name = "N")]
    autoscale_max: Option<String>,
    /// How long a machine must be without tasks before autoscaling deletes it, in milliseconds [default: 600000]
    #[arg(long, env = "PROFFER_AUTOSCALE_IDLE_MS", value_name = "MS")]
    autoscale_idle_ms: Option<String>,
}

impl Flags {
    pub(crate) fn list(&self) -> [(&'static str, &Option<String>); 6] {
        [
            ("provider", &self.provider),
            ("provider-timeout-ms", &self.provider_timeout_ms),
            ("join-timeout-ms", &self.join_timeout_ms),
            ("autoscale-min", &self.autoscale_min),
            ("autoscale-max", &self.autoscale_max),
            ("autoscale-idle-ms", &self.autoscale_idle_ms),
        ]
    }
}

/// The settings of a master that has a provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub(super) provider: Provider,
    pub(super) join_timeout: Duration,
    pub(super) autoscale: Option<Limits>,
}

/// The limits of autoscaling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    pub(super) min: usize,
    pub(super) max: usize,
    pub(super) idle_ms: u64,
}

impl Config {
    /// `None` without a provider.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let program = reader.get("provider", |text| match PathBuf::from(text) {
            path if path.is_absolute() => Ok(path),
            _ => Err(format!("`{text}` is not an absolute path")),
        });
        let mut ms =
            |key, default| reader.get(key, |text| parse_number(text, 100, DAY_MS)).unwrap_or(default);
        let timeout = Duration::from_millis(ms("provider-timeout-ms", 300_000));
        let join_timeout = Duration::from_millis(ms("join-timeout-ms", 600_000));
        let idle_ms = ms("autoscale-idle-ms", 600_000);
        let mut agents = |key| reader.get(key, |text| parse_number(text, 0, AGENTS_MAX)).map(|n| n as usize);
        let (min, max) = (agents("autoscale-min"), agents("autoscale-max"));
        if min > max {
            reader.problem("autoscale-max: must be set, and be at least autoscale-min");
        }
        if max.is_some() && program.is_none() {
            reader.problem("provider: autoscale-max needs one");
        }
        let autoscale = max.map(|max| Limits { min: min.unwrap_or(0), max, idle_ms });
        Some(Self { provider: Provider { program: program?, timeout }, join_timeout, autoscale })
    }
}
