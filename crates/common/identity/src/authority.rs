//! Makes keys and certificates: the cluster's CA, masters, nodes.
//!
//! The CA signs masters' certificates and, when it is replaced, its successor. It signs nothing else.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, SystemTime};

use proffer_types::{ClusterId, MasterId};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, SerialNumber,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use zeroize::{Zeroize, Zeroizing};

use crate::{Pin, public_key_hash, random};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Certificates begin to be valid this long before they are made, for machines whose clocks are behind.
pub const VALID_BEFORE: Duration = DAY.saturating_mul(7);
/// A master's certificate is valid this long after it was made. It makes a new one each day.
pub const VALID_AFTER: Duration = DAY.saturating_mul(90);
const CA_VALID_AFTER: Duration = DAY.saturating_mul(3652);

/// How many rotations a client that trusts only one CA can follow: the path length constraint of CA certificates.
const SUCCESSORS_MAX: u8 = 3;

/// The name that all masters' certificates have, whatever their addresses.
pub const MASTER_NAME: &str = "master.proffer";
/// The server name with which nodes connect: only they are asked for a certificate.
pub const NODE_NAME: &str = "node.proffer";

/// A private key (P-256). Only [`Key::der`] and [`Key::pem`] show it.
pub struct Key(pub(crate) KeyPair);

impl Key {
    /// A new random key.
    pub fn generate() -> Self {
        Self(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("ring makes P-256 keys"))
    }

    /// Reads what [`Key::der`] gave.
    ///
    /// # Errors
    /// If it is no P-256 key in PKCS #8.
    pub fn from_der(der: &[u8]) -> Result<Self, Error> {
        let key =
            KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(der), &PKCS_ECDSA_P256_SHA256);
        key.map(Self).map_err(|_| Error::Key)
    }

    /// Reads what [`Key::pem`] gave.
    ///
    /// # Errors
    /// If it is no P-256 key in PKCS #8.
    pub fn from_pem(pem: &str) -> Result<Self, Error> {
        KeyPair::from_pkcs8_pem_and_sign_algo(pem, &PKCS_ECDSA_P256_SHA256).map(Self).map_err(|_| Error::Key)
    }

    /// **The key itself**, PKCS #8.
    pub fn der(&self) -> &[u8] {
        self.0.serialized_der()
    }

    /// **The key itself**, PKCS #8 in PEM.
    pub fn pem(&self) -> Zeroizing<String> {
        Zeroizing::new(self.0.serialize_pem())
    }

    /// What the cluster knows a node by: SHA-256 of the public key, as [`peer_key`](crate::server::peer_key) finds it
    /// in a certificate.
    pub fn public_hash(&self) -> [u8; 32] {
        use rcgen::PublicKeyData;
        crate::sha256(&self.0.subject_public_key_info())
    }

    pub(crate) fn for_rustls(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(self.der().to_vec().into())
    }
}

impl Drop for Key {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", Pin::of_key(self.public_hash()))
    }
}

/// The cluster's CA. When it is replaced, the next one has the next number.
#[derive(Debug)]
pub struct Authority {
    cluster: ClusterId,
    number: u32,
    certificate: CertificateDer<'static>,
    key: Key,
}

/// A CA's certificate that an older CA has signed: whoever trusts the older one accepts the newer one through it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cross {
    pub certificate: CertificateDer<'static>,
    /// The older CA's own certificate.
    pub by: CertificateDer<'static>,
}

impl Authority {
    /// A new CA with a new key, valid for ten years.
    ///
    /// # Errors
    /// If the time is none that a certificate can have.
    pub fn new(cluster: ClusterId, number: u32, now: SystemTime) -> Result<Self, Error> {
        let key = Key::generate();
        let params = authority_params(cluster, number, now)?;
        let certificate = params.self_signed(&key.0)?.der().clone();
        Ok(Self { cluster, number, certificate, key })
    }

    /// A CA that was stored.
    ///
    /// # Errors
    /// If the key is none, or belongs to another certificate.
    pub fn load(
        cluster: ClusterId,
        number: u32,
        certificate: CertificateDer<'static>,
        key: &[u8],
    ) -> Result<Self, Error> {
        let key = Key::from_der(key)?;
        if public_key_hash(&certificate) != Some(key.public_hash()) {
            return Err(Error::OtherKey);
        }
        Ok(Self { cluster, number, certificate, key })
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    pub fn key(&self) -> &Key {
        &self.key
    }

    /// What tokens carry, so that their holders know this CA.
    pub fn pin(&self) -> Pin {
        Pin::of_key(self.key.public_hash())
    }

    /// Signs the CA that replaces this one.
    ///
    /// # Errors
    /// If the time is none that a certificate can have.
    pub fn cross_sign(&self, successor: &Self, now: SystemTime) -> Result<Cross, Error> {
        let params = authority_params(successor.cluster, successor.number, now)?;
        let certificate = params.signed_by(&successor.key.0, &self.issuer())?.der().clone();
        Ok(Cross { certificate, by: self.certificate.clone() })
    }

    /// A master's certificate, valid from [`VALID_BEFORE`] to [`VALID_AFTER`] around `now`.
    ///
    /// It always has the names `master.proffer` and `localhost` and the loopback addresses. `names` are further host
    /// names and addresses, without ports.
    ///
    /// # Errors
    /// If one of the names is neither a host name nor an address.
    pub fn sign_master(
        &self,
        master: MasterId,
        names: &[String],
        key: &Key,
        now: SystemTime,
    ) -> Result<CertificateDer<'static>, Error> {
        let mut params = params(&format!("proffer master {}", master.0), (now, VALID_AFTER))?;
        let uri = master_uri(self.cluster, master);
        params.subject_alt_names = vec![
            SanType::URI(uri.try_into()?),
            SanType::DnsName(MASTER_NAME.try_into()?),
            SanType::DnsName("localhost".try_into()?),
            SanType::IpAddress(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            SanType::IpAddress(IpAddr::V6(Ipv6Addr::LOCALHOST)),
        ];
        for name in names {
            let name = subject(name)?;
            if !params.subject_alt_names.contains(&name) {
                params.subject_alt_names.push(name);
            }
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Masters are also clients of each other.
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(&key.0, &self.issuer())?.der().clone())
    }

    /// What a master sends: its certificate, then the CA's own, by which those who have only a pin find the CA.
    /// `crosses` lead those who still trust an older CA to this one.
    pub fn chain(&self, master: CertificateDer<'static>, crosses: &[Cross]) -> Vec<CertificateDer<'static>> {
        // Some clients follow the first certificate with a matching name and try no other, so the way to an older CA
        // comes before the CA's own certificate. Those who trust that one already need neither.
        let mut chain = vec![master];
        chain.extend(crosses.iter().map(|cross| cross.certificate.clone()));
        chain.push(self.certificate.clone());
        chain.extend(crosses.iter().map(|cross| cross.by.clone()));
        chain
    }

    pub(crate) fn issuer(&self) -> Issuer<'static, &KeyPair> {
        let mut params = CertificateParams::default();
        params.distinguished_name = authority_name(self.cluster, self.number);
        params.key_usages = AUTHORITY_USAGES.to_vec();
        Issuer::new(params, &self.key.0)
    }
}

/// The CAs whose clients could no longer verify masters if one more CA were added, because the chain of cross certificates
/// would be too long. `authorities` are the trusted ones, oldest first: number, certificate and cross certificate.
pub fn cut_off_by_rotation(authorities: &[(u32, &[u8], &[u8])]) -> Vec<u32> {
    // The certificate at `at` is followed by the cross certificates of all later CAs, and of the new one.
    let allows = |certificate, at: usize| usize::from(path_length(certificate)) >= authorities.len() - at;
    let is_reached = |from: usize| {
        let mut later = authorities.iter().enumerate().skip(from + 1);
        allows(authorities[from].1, from) && later.all(|(at, (_, _, cross))| allows(cross, at))
    };
    (0..authorities.len()).filter(|at| !is_reached(*at)).map(|at| authorities[at].0).collect()
}

/// The path length constraint of a CA certificate that this module has made. Release 0.2 wrote 1, and 0 in cross certificates.
fn path_length(certificate: &[u8]) -> u8 {
    /// The critical extension basicConstraints with `cA` true, in DER, up to its last byte.
    const BEFORE: &[u8] = &[6, 3, 0x55, 0x1d, 0x13, 1, 1, 0xff, 4, 8, 0x30, 6, 1, 1, 0xff, 2, 1];
    let found = certificate.windows(BEFORE.len() + 1).find(|bytes| bytes.starts_with(BEFORE));
    found.map_or(0, |bytes| bytes[BEFORE.len()])
}

/// A node's certificate, signed with its own key. Only the key in it counts, so it never ends.
pub fn node_certificate(key: &Key) -> CertificateDer<'static> {
    let mut params = CertificateParams::default();
    params.distinguished_name = name("proffer node");
    params.subject_alt_names = vec![SanType::DnsName(NODE_NAME.try_into().expect("ASCII"))];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.self_signed(&key.0).expect("the key can sign").der().clone()
}

/// A certificate as text, for files and for `openssl`.
pub fn certificate_pem(certificate: &CertificateDer<'_>) -> String {
    let unix = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new("CERTIFICATE", certificate.to_vec()), unix)
}

/// Reads all certificates of a PEM file, such as [`certificate_pem`] makes.
///
/// # Errors
/// If there is none, or one that cannot be read.
pub fn certificates_from_pem(pem: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let read = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    let certificates = read.map_err(|_| Error::Pem)?;
    let good = !certificates.is_empty() && certificates.iter().all(|one| public_key_hash(one).is_some());
    if good { Ok(certificates) } else { Err(Error::Pem) }
}

/// What names a master in its certificate.
pub(crate) fn master_uri(cluster: ClusterId, master: MasterId) -> String {
    format!("spiffe://{cluster}/master/{}", master.0)
}

const AUTHORITY_USAGES: [KeyUsagePurpose; 2] = [KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

/// The name follows from cluster and number, so that a stored CA can sign without its own certificate being read.
fn authority_name(cluster: ClusterId, number: u32) -> DistinguishedName {
    name(&format!("proffer CA {number} of {cluster}"))
}

fn authority_params(cluster: ClusterId, number: u32, now: SystemTime) -> Result<CertificateParams, Error> {
    let mut params = params("", (now, CA_VALID_AFTER))?;
    params.distinguished_name = authority_name(cluster, number);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(SUCCESSORS_MAX));
    params.key_usages = AUTHORITY_USAGES.to_vec();
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn params(common_name: &str, (now, after): (SystemTime, Duration)) -> Result<CertificateParams, Error> {
    let seconds = now.duration_since(SystemTime::UNIX_EPOCH).map_err(|_| Error::Time)?.as_secs();
    // Certificates have four digits for the year.
    let now = Duration::from_secs(seconds);
    if now < VALID_BEFORE || seconds > 250_000_000_000 {
        return Err(Error::Time);
    }
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let mut params = CertificateParams::default();
    params.not_before = epoch + (now - VALID_BEFORE);
    params.not_after = epoch + (now + after);
    params.distinguished_name = name(common_name);
    // Random: with the default, all certificates of one key would share a number, which browsers refuse. The first bit
    // is the sign.
    let mut serial: [u8; 16] = random();
    serial[0] = serial[0] & 0x7f | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    Ok(params)
}

fn name(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

fn subject(text: &str) -> Result<SanType, Error> {
    let wrong = || Error::Name(text.chars().take(300).collect());
    match ServerName::try_from(text).map_err(|_| wrong())? {
        ServerName::IpAddress(address) => Ok(SanType::IpAddress(address.into())),
        ServerName::DnsName(name) => Ok(SanType::DnsName(name.as_ref().try_into()?)),
        _ => Err(wrong()),
    }
}

/// Why a key or certificate could not be read or made.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("this is not a P-256 key in PKCS #8")]
    Key,
    #[error("no readable PEM certificate found")]
    Pem,
    #[error("the key does not belong to the certificate")]
    OtherKey,
    #[error("`{0}` is neither a host name nor an IP address")]
    Name(String),
    #[error("cannot issue a certificate at the current system time: check the clock")]
    Time,
    #[error("cannot create the certificate")]
    Certificate(#[from] rcgen::Error),
}
