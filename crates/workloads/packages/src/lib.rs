//! Packages as data: their files, options and templates, and the policy that runs their pods ([`plan`]). Performs no I/O.
//!
//! The format is that of DC/OS Universe v4, with optional additions. See `docs/packages.md`.

pub mod client;
mod options;
mod package;
pub mod plan;
mod schema;
pub mod template;

pub use options::{Setting, merge};
pub use package::{About, BYTES_MAX, FILES_MAX, License, Package};

/// The packages of the built-in repository, sorted by name.
pub fn built_in() -> Vec<Package> {
    const PACKAGES: &[&[(&str, &str)]] = include!(concat!(env!("OUT_DIR"), "/packages.rs"));
    let package = |files: &&[(&str, &str)]| {
        let files = files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned()));
        Package::from_files(files.collect()).expect("tests read every built-in package")
    };
    PACKAGES.iter().map(package).collect()
}

/// Why a package, its options or a template cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// What is wrong, and how to fix it.
    pub message: String,
}

impl Error {
    fn new(message: impl Into<String>) -> Self {
        Self { message: message.into() }
    }

    fn in_file(file: &str, cause: impl std::fmt::Display) -> Self {
        Self::new(format!("{file}: {cause}"))
    }
}

/// The candidate that `typed` is most likely a misspelling of.
fn nearest<'a>(typed: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let scored = candidates.map(|candidate| (strsim::damerau_levenshtein(typed, candidate), candidate));
    scored.filter(|(distance, _)| *distance <= (typed.len() / 3).max(2)).min().map(|(_, name)| name)
}
