//! Logging of proffer's programs: one line per event on stderr, as text or as JSON. And their [`metrics`], and what
//! they tell the [`service`] manager.
//!
//! This module sets the format and the level. Nothing is logged to standard output.

pub mod launch;
pub mod metrics;
pub mod service;

use std::fmt;

use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt as layer, reload};

/// The filter that is used if the operator gives none.
pub const DEFAULT_FILTER: &str = "info";

/// The format of a line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// For people.
    #[default]
    Text,
    /// One JSON object per line, for collectors.
    Json,
}

/// A text that is no format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a log format: use `text` or `json`")]
pub struct UnknownFormat(String);

impl std::str::FromStr for Format {
    type Err = UnknownFormat;

    fn from_str(text: &str) -> Result<Self, UnknownFormat> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err(UnknownFormat(text.to_owned())),
        }
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Text => "text",
            Self::Json => "json",
        })
    }
}

/// Why the log could not be set up or changed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Not a filter.
    #[error("`{filter}` is not a log filter such as `info` or `info,proffer_raft=debug`")]
    Filter {
        /// What was given.
        filter: String,
        /// What is wrong with it.
        #[source]
        source: tracing_subscriber::filter::ParseError,
    },
    /// A word that is neither a level nor `target=level`. The filter's own parser takes it for a target, which would
    /// silence everything else.
    #[error(
        "`{0}` is not a log level: use error, warn, info, debug, trace or off; to set the level of one module use target=level, as in `info,proffer_raft=debug`"
    )]
    Level(String),
    /// The program has set up a log already.
    #[error("set up logging")]
    Twice(#[source] tracing_subscriber::util::TryInitError),
    /// The log is gone.
    #[error("change the log filter")]
    Gone(#[source] reload::Error),
}

/// Changes the log's filter while the program runs. All clones change the same log.
#[derive(Clone)]
pub struct Level(reload::Handle<EnvFilter, Registry>);

impl Level {
    /// Sets the filter: a level (`error`, `warn`, `info`, `debug`, `trace`, `off`), `target=level` pairs, or both,
    /// separated by commas.
    pub fn set(&self, filter: &str) -> Result<(), Error> {
        self.0.reload(parse(filter)?).map_err(Error::Gone)
    }
}

impl fmt::Debug for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Level")
    }
}

/// Checks a filter without using it.
pub fn check(filter: &str) -> Result<(), Error> {
    parse(filter).map(drop)
}

/// Sets up the log of this program, once and before anything is logged. For `filter` see [`Level::set`].
pub fn init(format: Format, filter: &str) -> Result<Level, Error> {
    let (filter, handle) = reload::Layer::new(parse(filter)?);
    let lines = layer::layer().with_writer(std::io::stderr);
    let lines: Box<dyn Layer<_> + Send + Sync> = match format {
        Format::Text => {
            use std::io::IsTerminal;
            lines.with_ansi(std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none()).boxed()
        }
        Format::Json => {
            lines.json().flatten_event(true).with_current_span(true).with_span_list(false).boxed()
        }
    };
    tracing_subscriber::registry().with(filter).with(lines).try_init().map_err(Error::Twice)?;
    Ok(Level(handle))
}

fn parse(filter: &str) -> Result<EnvFilter, Error> {
    let is_word = |part: &&str| !part.is_empty() && !part.contains(['=', '[']);
    let parts: Vec<&str> = filter.split(',').map(str::trim).collect();
    if let Some(word) = parts.iter().copied().filter(is_word).find(|word| !is_level(word) && !is_target(word))
    {
        return Err(Error::Level(word.to_owned()));
    }
    EnvFilter::builder()
        .parse(parts.join(","))
        .map_err(|source| Error::Filter { filter: filter.to_owned(), source })
}

fn is_level(word: &str) -> bool {
    word.parse::<tracing::level_filters::LevelFilter>().is_ok()
}

/// Whether a word without a level names a part of the program. Everything of that part is then logged.
fn is_target(word: &str) -> bool {
    const LIBRARIES: [&str; 6] = ["h2", "hyper", "raft", "tokio", "tonic", "tower"];
    word.contains(['_', ':']) || LIBRARIES.contains(&word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_that_does_not_exist_is_refused() {
        for good in
            ["info", "WARN", "off", "info,proffer_raft=debug", "info, proffer_wal=off", "[apply]=trace"]
        {
            assert!(check(good).is_ok(), "{good}");
        }
        for (bad, word) in [("inof", "inof"), ("warning", "warning"), ("proffer_raft,inof", "inof")] {
            let said = check(bad).unwrap_err().to_string();
            assert!(said.starts_with(&format!("`{word}` is not a log level")), "{said}");
        }
        assert!(check("proffer_raft=loud").is_err());
        for target in ["proffer_raft", "info,proffer_raft", "proffer_raft::core", "h2"] {
            assert!(check(target).is_ok(), "{target}: the first release took it");
        }
    }

    #[test]
    fn the_level_changes_while_it_runs() {
        let level = init(Format::Text, "warn").unwrap();
        assert!(!tracing::enabled!(tracing::Level::INFO));
        level.set("warn,proffer_support=debug").unwrap();
        assert!(tracing::enabled!(tracing::Level::DEBUG));
        assert!(level.set("proffer=loud").is_err());
        assert!(tracing::enabled!(tracing::Level::DEBUG), "a wrong filter changes nothing");
        assert!(matches!(init(Format::Json, "info"), Err(Error::Twice(_))));
    }

    #[test]
    fn formats_have_names() {
        for format in [Format::Text, Format::Json] {
            assert_eq!(format.to_string().parse(), Ok(format));
        }
        assert!("xml".parse::<Format>().is_err());
    }
}
