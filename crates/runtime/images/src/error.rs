//! What can go wrong, with the object and what to do.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::digest::Digest;
use crate::net;
use crate::unpack::Refusal;

/// Why an image cannot be had, or a store not be used.
///
/// It can be cloned, because everybody who waits for the same download gets the same error.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A file system operation failed.
    #[error("{operation} {path}", path = path.display())]
    Path {
        /// What was tried, such as `create directory`.
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: Arc<io::Error>,
    },
    /// A system call that has no path failed.
    #[error("{operation}")]
    System {
        operation: &'static str,
        #[source]
        source: Arc<io::Error>,
    },
    /// Owners, whiteouts and opaque directories of layers are for root to make.
    #[error("container images require root: file owners and whiteouts in layers cannot be stored without it")]
    NotRoot,
    /// Another process has the directory of a store or a cache open.
    #[error("the directory {} is used by another process; give each agent its own directory", .0.display())]
    InUse(PathBuf),
    /// A mirror rule cannot be applied.
    #[error(
        "the {field} of a mirror is {text:?}: use a name prefix such as `docker.io/library`, without \
         `https://`"
    )]
    Mirror { field: &'static str, text: String },
    /// A hold's key cannot be stored.
    #[error("{0:?} cannot be the key of a hold: use up to 200 letters, digits, `-`, `_` and `.`")]
    Key(String),
    /// A hold's key is in use for another image.
    #[error("the key {key} already holds the image {image}; release it first")]
    Held { key: String, image: Digest },
    /// The file with passwords cannot be used.
    #[error("credentials in {}: {why}", path.display())]
    Credentials { path: PathBuf, why: String },
    /// A credential helper has failed or timed out, as it does while its cloud's login service is down.
    #[error("credentials in {}: {why}", path.display())]
    Helper { path: PathBuf, why: String },

    /// A host could not be reached, or the connection broke.
    #[error("no response from {host}")]
    Unreachable {
        host: String,
        #[source]
        source: Arc<io::Error>,
    },
    /// A host's TLS certificate is not accepted.
    #[error("the TLS certificate of {host} is rejected: {why}")]
    Certificate { host: String, why: String },
    /// A proxy is misconfigured, or refuses a request.
    #[error("{why}")]
    Proxy { why: String },
    /// A host said nothing for too long.
    #[error("{host} timed out after {after:?}; try again, or use a closer mirror")]
    Silent { host: String, after: Duration },
    /// A host sends so slowly that it would keep others from their downloads for ever.
    #[error("{host} sent only {bytes} bytes in {within:?}; try again, or use a closer mirror")]
    Slow { host: String, bytes: usize, within: Duration },
    /// The registry leads to an address that it must not make this machine connect to.
    #[error("refused to connect to {host}: {address} is {why}")]
    Forbidden { host: String, address: IpAddr, why: &'static str },
    /// The registry redirects to where nobody may be sent.
    #[error("{host} redirects {why}")]
    Redirect { host: String, why: &'static str },
    /// A registry does not have what was asked for.
    #[error("the registry has no {what}; check the name and the tag")]
    NotFound { what: String },
    /// A registry gives something only to those it knows.
    #[error(
        "the registry denies access to {what}{}: the image does not exist, or it needs a password that the agent \
         does not have for this role (--image-credentials, --role-image-credentials, or the task's pull secret)",
        said(message)
    )]
    Denied {
        what: String,
        /// The registry's own words.
        message: String,
    },
    /// A registry answered with another error.
    #[error("{host} returned HTTP {status} for {what}{}{}", said(message), wait(*retry_after))]
    Answer {
        host: String,
        status: u16,
        what: String,
        /// The registry's own words.
        message: String,
        /// How long it asks clients to wait.
        retry_after: Option<Duration>,
    },
    /// A blob has another length than its manifest says.
    #[error(
        "{what} has {found} bytes, but its manifest specifies {expected}: the registry's copy is corrupt"
    )]
    Length {
        what: String,
        expected: u64,
        /// At least, if it did not end.
        found: u64,
    },
    /// Something is not what its digest says.
    #[error("{what} has the digest {found}, expected {expected}: the source's copy is corrupt")]
    Mismatch { what: String, expected: Digest, found: Digest },

    /// A manifest, index or configuration cannot be used.
    #[error("{what}: {why}")]
    Document { what: String, why: String },
    /// Something is of a kind that is not known here.
    #[error("{what} has the media type {found:?}, which is not supported")]
    MediaType { what: String, found: String },
    /// An image was built for other machines.
    #[error("{what} is for {}, but this node is {wanted}", offered.join(", "))]
    Platform { what: String, wanted: String, offered: Vec<String> },
    /// A layer cannot be unpacked.
    #[error("layer {layer}: {why}")]
    Layer {
        /// The digest by which the manifest names it.
        layer: Digest,
        why: Refusal,
    },
    /// The disk has no room for an image.
    #[error(
        "the disk of {} has {free} bytes left, and pulls keep {reserve} bytes free; remove unused images, or choose another \
         disk", path.display()
    )]
    Full { path: PathBuf, free: u64, reserve: u64 },
}

impl Error {
    /// What to do about an image that cannot be had, where the message does not say it. It belongs behind the causes.
    pub fn remedy(&self) -> Option<&'static str> {
        Some(match self {
            Self::Unreachable { .. } => {
                "check the registry's name, and that the node can reach it directly, through HTTPS_PROXY or through a mirror"
            }
            Self::Certificate { .. } => net::CERTIFICATE_REMEDY,
            Self::Answer { status: 429, .. } => {
                "the registry's rate limit is reached: try again later, give the agent credentials, or use a mirror"
            }
            Self::Forbidden { .. } | Self::Redirect { .. } => {
                "pull the image from another registry or a mirror"
            }
            Self::Length { .. } | Self::Mismatch { .. } => {
                "push the image again, or pull it from another registry"
            }
            Self::MediaType { .. } => {
                "use an OCI or Docker image whose layers are plain, gzip or zstd archives"
            }
            Self::Platform { .. } => "use an image that was built for this CPU architecture, or another node",
            _ => return None,
        })
    }

    /// Whether the same request could succeed a little later.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Silent { .. } => true,
            Self::Answer { status, .. } => net::is_temporary(*status),
            _ => false,
        }
    }

    pub(crate) fn path(operation: &'static str, path: &Path, source: impl Into<io::Error>) -> Self {
        Self::Path { operation, path: path.to_owned(), source: Arc::new(source.into()) }
    }

    pub(crate) fn system(operation: &'static str, source: impl Into<io::Error>) -> Self {
        Self::System { operation, source: Arc::new(source.into()) }
    }

    pub(crate) fn unreachable(host: &str, source: io::Error) -> Self {
        Self::Unreachable { host: host.to_owned(), source: Arc::new(source) }
    }

    pub(crate) fn credentials(path: &Path, why: impl Into<String>) -> Self {
        Self::Credentials { path: path.to_owned(), why: why.into() }
    }

    pub(crate) fn document(what: &str, why: impl Into<String>) -> Self {
        Self::Document { what: what.to_owned(), why: why.into() }
    }
}

/// The registry's words in parentheses, if it said any.
fn said(message: &str) -> String {
    if message.is_empty() { String::new() } else { format!(" (message: {message})") }
}

/// The delay that a server asks for, if any.
pub(crate) fn wait(retry_after: Option<Duration>) -> String {
    retry_after.map(|delay| format!(" and asks to retry after {} s", delay.as_secs())).unwrap_or_default()
}

/// A stranger's text, short and without what a terminal would act on.
pub(crate) fn printable(text: &str) -> String {
    text.chars().filter(|c| matches!(c, ' '..='~')).take(200).collect()
}
