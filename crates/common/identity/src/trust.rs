//! Whether a certificate is a master's of the right cluster.
//!
//! A master is accepted by its role and not by its host name: its certificate is signed by the cluster's CA and has
//! exactly one URI, `spiffe://CLUSTER/master/ID`.

use std::error::Error as StdError;
use std::fmt;
use std::io;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use proffer_types::{ClusterId, MasterId};
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, OtherError};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};

use crate::authority::{VALID_BEFORE, master_uri};
use crate::{Pin, provider};

/// Which masters to believe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trust {
    by: By,
    cluster: Option<ClusterId>,
    any_date: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum By {
    Authorities(Vec<CertificateDer<'static>>),
    Pin(Pin),
    Any,
}

/// What a good certificate says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    pub cluster: ClusterId,
    pub master: MasterId,
    /// The certificate of the trusted CA from which the master's comes.
    pub authority: CertificateDer<'static>,
    /// What the master's clock said when it made its certificate, which it does at its start and once a day.
    pub made: SystemTime,
}

/// The master is a server here, or a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Server,
    Client,
}

impl Trust {
    /// Trusts masters whose certificates come from one of these CAs.
    pub fn authorities(certificates: Vec<CertificateDer<'static>>) -> Self {
        Self { by: By::Authorities(certificates), cluster: None, any_date: false }
    }

    /// Trusts masters whose certificates come from the CA with this pin, which they must send along.
    pub fn pin(pin: Pin) -> Self {
        Self { by: By::Pin(pin), cluster: None, any_date: false }
    }

    /// Trusts the masters of any cluster. Only to learn [`Seen::authority`], on a connection that carries nothing else.
    #[doc(hidden)]
    pub fn any() -> Self {
        Self { by: By::Any, cluster: None, any_date: false }
    }

    /// Only masters of this cluster.
    #[must_use]
    pub fn of_cluster(self, cluster: ClusterId) -> Self {
        Self { cluster: Some(cluster), ..self }
    }

    /// Ignores dates. For a machine that joins: its clock may still be wrong, and [`Seen::made`] tells.
    #[must_use]
    pub fn at_any_date(self) -> Self {
        Self { any_date: true, ..self }
    }

    /// Judges what a server sent. `chain` begins with its own certificate.
    ///
    /// # Errors
    /// If it is not a master to be trusted.
    pub fn judge(&self, chain: &[CertificateDer<'_>], now: SystemTime) -> Result<Seen, Why> {
        self.judge_as(Side::Server, chain, now)
    }

    pub(crate) fn judge_as(
        &self,
        side: Side,
        chain: &[CertificateDer<'_>],
        now: SystemTime,
    ) -> Result<Seen, Why> {
        let (own, others) = chain.split_first().ok_or(Why::Unreadable)?;
        let certificate = EndEntityCert::try_from(own).map_err(|_| Why::Unreadable)?;
        // Before the signature, which proves these names: for somebody who has dialled an agent, "not a master" helps
        // more than "signed by nobody".
        let (cluster, master) = named(&certificate)?;
        let stranger = Why::Stranger { says: cluster, expected: self.cluster };
        if self.cluster.is_some_and(|expected| expected != cluster) {
            return Err(stranger);
        }
        let trusted: Vec<&CertificateDer<'_>> = match &self.by {
            By::Authorities(certificates) => certificates.iter().collect(),
            By::Pin(pin) => others.iter().filter(|one| Pin::of(one) == Some(*pin)).collect(),
            By::Any => others.iter().collect(),
        };
        let anchors: Vec<(TrustAnchor<'_>, &CertificateDer<'_>)> =
            trusted.iter().filter_map(|one| Some((anchor_from_trusted_cert(one).ok()?, *one))).collect();
        let made = made(&certificate, side).ok_or(Why::Unreadable)?;
        let verify = |time| from_one_of(&certificate, side, &anchors, others, time);
        let authority = match verify(now) {
            Ok(authority) => authority,
            // Dates are looked at before signatures, so a stranger's certificate can also fail by its date. If this one
            // was good when it was made, only the date is wrong.
            Err(_) => match verify(made) {
                Ok(authority) if self.any_date => authority,
                Ok(_) => return Err(Why::Clock { here: now, there: made }),
                Err(_) => return Err(stranger),
            },
        };
        Ok(Seen { cluster, master, authority, made })
    }
}

/// The master whose certificate this is, by its only URI.
fn named(certificate: &EndEntityCert<'_>) -> Result<(ClusterId, MasterId), Why> {
    let mut uris = certificate.valid_uri_names();
    let (Some(uri), None) = (uris.next(), uris.next()) else { return Err(Why::NoMaster) };
    let parts = uri.strip_prefix("spiffe://").and_then(|rest| rest.split_once("/master/"));
    let read = parts.and_then(|(cluster, id)| Some((cluster.parse().ok()?, MasterId(id.parse().ok()?))));
    // Printed again it must be the same text: numbers can be written in more than one way.
    read.filter(|(cluster, master)| master_uri(*cluster, *master) == uri).ok_or(Why::NoMaster)
}

/// The trusted CA from which the certificate comes, directly or through others that were sent.
fn from_one_of(
    certificate: &EndEntityCert<'_>,
    side: Side,
    trusted: &[(TrustAnchor<'_>, &CertificateDer<'_>)],
    others: &[CertificateDer<'_>],
    time: SystemTime,
) -> Result<CertificateDer<'static>, webpki::Error> {
    let anchors: Vec<TrustAnchor<'_>> = trusted.iter().map(|(anchor, _)| anchor.clone()).collect();
    let algorithms = provider().signature_verification_algorithms.all;
    let usage = match side {
        Side::Server => KeyUsage::server_auth(),
        Side::Client => KeyUsage::client_auth(),
    };
    let path = certificate.verify_for_usage(algorithms, &anchors, others, unix(time), usage, None, None)?;
    // A cross certificate has the name and key of the CA's own certificate, which is the one to keep.
    let same = || trusted.iter().filter(|(anchor, _)| anchor == path.anchor()).map(|(_, one)| *one);
    let own = same().find(|one| EndEntityCert::try_from(*one).is_ok_and(|one| one.issuer() == one.subject()));
    let found = own.or_else(|| same().next()).expect("the path ends with one of them");
    Ok(found.clone().into_owned())
}

/// When the certificate was made. webpki tells its dates only in errors, and checks them before all else.
fn made(certificate: &EndEntityCert<'_>, side: Side) -> Option<SystemTime> {
    match from_one_of(certificate, side, &[], &[], SystemTime::UNIX_EPOCH) {
        Err(webpki::Error::CertNotValidYet { not_before, .. }) => {
            SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(not_before.as_secs()) + VALID_BEFORE)
        }
        _ => None,
    }
}

/// A clock that stands before 1970 is as wrong as one that stands in it.
fn unix(time: SystemTime) -> UnixTime {
    UnixTime::since_unix_epoch(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

/// Why a certificate is not that of a master to be trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Why {
    /// It comes from no trusted CA, or from another cluster's. `says` is what it says itself, without proof.
    Stranger { says: ClusterId, expected: Option<ClusterId> },
    /// It is no master's: perhaps an agent's.
    NoMaster,
    /// It is good, but not at this date: one of the two clocks is wrong, or the master has not run for long.
    Clock { here: SystemTime, there: SystemTime },
    /// None was sent, or it is damaged.
    Unreadable,
}

impl Why {
    /// Finds the reason within an error of a TLS connection, however deep.
    pub fn within<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Self> {
        let mut next = Some(error);
        while let Some(error) = next {
            if let Some(why) = error.downcast_ref() {
                return Some(why);
            }
            next = match (error.downcast_ref::<io::Error>(), error.downcast_ref::<rustls::Error>()) {
                // Its source is the source of what it contains, which would be skipped.
                (Some(io), _) => io.get_ref().map(|inner| inner as &(dyn StdError + 'static)),
                (_, Some(rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(inner))))) => {
                    Some(&**inner as &(dyn StdError + 'static))
                }
                _ => error.source(),
            };
        }
        None
    }
}

impl From<Why> for rustls::Error {
    fn from(why: Why) -> Self {
        CertificateError::Other(OtherError(std::sync::Arc::new(why))).into()
    }
}

impl StdError for Why {}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stranger { says, expected: Some(expected) } if says == expected => write!(
                f,
                "the certificate names this cluster ({says}), but is not signed by a trusted CA: either the CA \
                 was rotated and retired, or the connection is being intercepted"
            ),
            Self::Stranger { says, expected: Some(expected) } => write!(
                f,
                "this is a master of another cluster ({says}, expected {expected}), or the connection is being intercepted"
            ),
            Self::Stranger { says, expected: None } => write!(
                f,
                "the certificate is not signed by the expected CA: this is another cluster (it claims to be {says}), the \
                 token predates a retired CA, or the connection is being intercepted"
            ),
            Self::NoMaster => f.write_str(
                "the certificate is not a master's: this may be the address of an agent or of another service",
            ),
            Self::Clock { here, there } => write!(
                f,
                "the clocks differ: the local time is {}, but the master issued its certificate at {}; correct the \
                 wrong clock",
                date(*here),
                date(*there)
            ),
            Self::Unreadable => f.write_str("the peer sent no readable certificate"),
        }
    }
}

fn date(time: SystemTime) -> String {
    let seconds = unix(time).as_secs();
    let time = i64::try_from(seconds).ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    time.map_or_else(
        || format!("{seconds} s after 1970"),
        |time| time.strftime("%Y-%m-%d %H:%M UTC").to_string(),
    )
}
