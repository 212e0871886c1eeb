//! What can go wrong, and what to do about it.

use std::io;
use std::path::PathBuf;

/// Why a limit was not set.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This disk limits nothing; see [`Kind::Nothing`](crate::quota::Kind::Nothing).
    #[error("directories cannot be limited here: {0}")]
    Unsupported(String),
    /// A directory with files that count elsewhere.
    #[error("{path} has files already, so it cannot be limited: limit a directory before anything is put into it", path = .0.display())]
    NotEmpty(PathBuf),
    /// Every number that a limit can have is in use.
    #[error("all {0} quota IDs are in use on this disk: remove the directories of ended containers")]
    Full(u32),
    /// A file or directory could not be used.
    #[error("{operation} {path}", path = path.display())]
    Path {
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The kernel refused something that it did before.
    #[error("{operation}")]
    Kernel {
        operation: &'static str,
        #[source]
        source: io::Error,
    },
}

impl Error {
    /// For `map_err`.
    pub(crate) fn kernel<E: Into<io::Error>>(operation: &'static str) -> impl FnOnce(E) -> Self {
        move |source| Self::Kernel { operation, source: source.into() }
    }

    /// For `map_err`.
    pub(crate) fn path<E: Into<io::Error>>(
        operation: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(E) -> Self {
        move |source| Self::Path { operation, path: path.into(), source: source.into() }
    }
}
