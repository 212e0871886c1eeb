//! What can go wrong with a download. URLs are shown without their passwords and queries.

use std::path::PathBuf;
use std::time::Duration;

use super::FILE_BYTES_MAX;
use super::message::Failure;
use crate::Digest;
use crate::error::{printable, wait};
use crate::net::CERTIFICATE_REMEDY;

/// Why a task's files cannot be had.
///
/// It can be cloned, because everybody who waits for the same download gets the same error.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DownloadError {
    /// A URL cannot be asked for.
    #[error("invalid URL {url}: {why}")]
    Url { url: String, why: String },
    /// The server does not have the file.
    #[error("{url}: the server has no such file; check the URL")]
    NotFound { url: String },
    /// The server wants a password, or another one.
    #[error(
        "{url}: the server denies access ({status}); {}",
        if *.shown { "check the user and the password in the URL" }
        else { "if it requires a password, write the URL as https://USER:PASSWORD@HOST/…" }
    )]
    Denied { url: String, status: u16, shown: bool },
    /// The server answered with another error.
    #[error("{url}: the server returned HTTP {status}{}; try again later, or contact its operator", wait(*retry_after))]
    Answer { url: String, status: u16, retry_after: Option<Duration> },
    /// The host's TLS certificate is not accepted.
    #[error("{url}: the TLS certificate of {host} is rejected: {why}; {CERTIFICATE_REMEDY}")]
    Certificate { url: String, host: String, why: String },
    /// A proxy is misconfigured, or refuses the request.
    #[error("{url}: {why}")]
    Proxy { url: String, why: String },
    /// The host could not be reached.
    #[error("{url}: no response from {host}: {why}; check the name, and whether this node can reach it")]
    Unreachable { url: String, host: String, why: String },
    /// The host sent nothing, or next to nothing, for too long.
    #[error("{url}: {host} sent little or no data for {after:?}; try again, or use a closer server")]
    Silent { url: String, host: String, after: Duration },
    /// The URL leads to where no task may lead the agent.
    #[error("{url}: refused to connect to {host}: {address} is {why}")]
    Forbidden { url: String, host: String, address: String, why: String },
    /// The server redirects to where nobody may be sent.
    #[error("{url}: {host} redirects {why}; use the URL of the file itself")]
    Redirect { url: String, host: String, why: String },
    /// The server sends less than it announces.
    #[error("{url}: the connection closed repeatedly after {bytes}{} bytes; the file on the server may be truncated",
        announced.map(|all| format!(" of {all}")).unwrap_or_default())]
    Short { url: String, bytes: u64, announced: Option<u64> },
    /// The file is longer than any that is taken.
    #[error("{url}: the file exceeds the limit of {bytes_max} bytes")]
    Long { url: String, bytes_max: u64 },
    /// The files, or what they unpack to, are more than their task may write.
    #[error(
        "{url}: the downloads exceed the task's disk limit of {limit} bytes; give the task more disk (--disk)"
    )]
    Limit { url: String, limit: u64 },
    /// The file is not the one that the task wants.
    #[error(
        "{url}: the file has the digest {found}, expected {expected}: either the file has changed, or the digest \
         belongs to another file"
    )]
    Mismatch { url: String, expected: Digest, found: Digest },
    /// The file cannot be unpacked.
    #[error("{url} cannot be unpacked: {why}")]
    Archive { url: String, why: String },
    /// The file cannot be put where the task wants it.
    #[error("{url} cannot be placed at {path:?}: {why}")]
    Place { url: String, path: String, why: String },
    /// The disk has no room.
    #[error(
        "{url}: the disk of {} has {free} bytes left, and downloads keep {reserve} bytes free; remove files there, or run the \
         task on another node", path.display()
    )]
    Full { url: String, path: PathBuf, free: u64, reserve: u64 },
    /// The process that works on it has ended, or does not work.
    #[error("{url}: the download process failed: {why}; if this happens again, check the agent's log")]
    Process { url: String, why: String },
    /// The directory for the files has something in it, or cannot be used.
    #[error("the directory {} cannot be used for downloads: {why}", path.display())]
    Directory { path: PathBuf, why: String },
    /// The cache cannot be used.
    #[error(transparent)]
    Cache(#[from] crate::Error),
}

impl DownloadError {
    /// What a process's failure means. `None` if the disk is full, of which it does not know enough.
    pub(super) fn of(failure: Failure, url: &str, path: &str) -> Option<Self> {
        let url = url.to_owned();
        // The process may be in a stranger's hands.
        let text = |text: String| printable(&text);
        Some(match failure {
            Failure::NotFound => Self::NotFound { url },
            Failure::Denied { status, shown } => Self::Denied { url, status, shown },
            Failure::Answer { status, retry_after } => Self::Answer { url, status, retry_after },
            Failure::Certificate { host, why } => Self::Certificate { url, host: text(host), why: text(why) },
            Failure::Proxy(why) => Self::Proxy { url, why: text(why) },
            Failure::Range => Self::Answer { url, status: 416, retry_after: None },
            Failure::Unreachable { host, why } => Self::Unreachable { url, host: text(host), why: text(why) },
            Failure::Silent { host, after } => Self::Silent { url, host: text(host), after },
            Failure::Forbidden { host, address, why } => {
                Self::Forbidden { url, host: text(host), address: text(address), why: text(why) }
            }
            Failure::Redirect { host, why } => Self::Redirect { url, host: text(host), why: text(why) },
            Failure::Short { bytes, announced } => Self::Short { url, bytes, announced },
            Failure::Long { bytes_max: FILE_BYTES_MAX } => Self::Long { url, bytes_max: FILE_BYTES_MAX },
            Failure::Long { bytes_max: limit } => Self::Limit { url, limit },
            Failure::Full => return None,
            Failure::Archive(why) => Self::Archive { url, why: text(why) },
            Failure::Path(why) => Self::Place { url, path: path.to_owned(), why: text(why) },
            Failure::System(why) | Failure::Died(why) => Self::Process { url, why: text(why) },
            Failure::Cancelled => Self::Process { url, why: "it was cancelled".to_owned() },
        })
    }
}
