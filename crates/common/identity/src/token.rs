//! Tokens: what a new node, a person or a program shows to be let in.
//!
//! `pfj_ID_SECRET_PIN_CHECK` joins a machine to the cluster; `pft_…` belongs to an account. The pin says which CA the
//! other side's certificate must come from, so that the first connection already knows whom it talks to. The checksum
//! tells a mistyped token from an unknown one without a connection.

use std::fmt;

use proffer_types::access::{KeyId, TokenId};
use ring::hmac;
use rustls::pki_types::CertificateDer;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use crate::seal::ClusterKey;
use crate::{base32, random, sha256};

const ID_BITS: u32 = 60;
const ID_LEN: usize = 12;
const SECRET_LEN: usize = base32::len(16);
const PIN_LEN: usize = base32::len(16);
const CHECK_LEN: usize = base32::len(4);
/// With the four underscores.
const LEN: usize = PREFIX_LEN + ID_LEN + SECRET_LEN + PIN_LEN + CHECK_LEN + 4;
const PREFIX_LEN: usize = 3;

/// What a token is good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Lets a machine join the cluster.
    Join,
    /// Belongs to an account and is shown with every call.
    Account,
}

impl Kind {
    /// What the text begins with, before the first underscore.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Join => "pfj",
            Self::Account => "pft",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Join => "a join token (pfj_…)",
            Self::Account => "an account token (pft_…)",
        })
    }
}

/// 128 bits of the SHA-256 of a CA's public key (SubjectPublicKeyInfo).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pin(pub [u8; 16]);

impl Pin {
    /// The pin of the CA with this certificate; `None` if that is no certificate.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        crate::public_key_hash(certificate).map(Self::of_key)
    }

    /// Reads what [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Option<Self> {
        base32::decode(&tidy(text)).map(Self)
    }

    /// The pin of the CA whose public key has this SHA-256.
    pub fn of_key(hash: [u8; 32]) -> Self {
        Self(*hash.first_chunk().expect("16 of 32 bytes"))
    }
}

impl fmt::Display for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&base32::encode(&self.0))
    }
}

impl fmt::Debug for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pin({self})")
    }
}

/// A token with its secret, which only [`Token::text`] shows.
#[derive(Clone)]
pub struct Token {
    kind: Kind,
    id: TokenId,
    secret: Zeroizing<[u8; 16]>,
    pin: Pin,
}

impl Token {
    /// A new token with a random id and secret.
    pub fn new(kind: Kind, pin: Pin) -> Self {
        let id = TokenId(u64::from_be_bytes(random()) >> (64 - ID_BITS));
        Self { kind, id, secret: Zeroizing::new(random()), pin }
    }

    /// The account token of the services daemon on the master with the key `master`. Every master computes the same from
    /// the cluster key, so it is stored nowhere and needs no log entry.
    pub fn of_services(cluster_key: &ClusterKey, master: KeyId, pin: Pin) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, cluster_key.bytes());
        let tag = hmac::sign(&key, &[b"proffer-services token ".as_slice(), &master.0].concat());
        let secret = Zeroizing::new(*tag.as_ref().first_chunk().expect("16 of 32 bytes"));
        let id = u64::from_be_bytes(*master.0.first_chunk().expect("8 of 32 bytes")) >> (64 - ID_BITS);
        Self { kind: Kind::Account, id: TokenId(id), secret, pin }
    }

    /// Reads a token as people paste it: in upper case, in quotes, broken over lines.
    ///
    /// # Errors
    /// If it is no token, or a damaged one. The error does not contain the text.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let text = tidy(text);
        let kinds = [Kind::Join, Kind::Account];
        let Some(kind) = kinds.into_iter().find(|kind| text.split('_').next() == Some(kind.prefix())) else {
            // One wrong letter in the first three is still a mistyped token.
            let shaped = text.chars().count() == LEN && text.matches('_').count() == 4;
            return Err(if shaped { TokenError::Mistyped } else { TokenError::NoToken });
        };
        let length = text.chars().count();
        if length < LEN {
            return Err(TokenError::CutShort { length, whole: LEN });
        }
        Self::read(kind, &text).ok_or(TokenError::Mistyped)
    }

    /// Like [`Token::parse`], for a place where only one kind is of use.
    ///
    /// # Errors
    /// Also if it is a good token of the other kind.
    pub fn parse_as(expected: Kind, text: &str) -> Result<Self, TokenError> {
        let token = Self::parse(text)?;
        if token.kind == expected {
            Ok(token)
        } else {
            Err(TokenError::OtherKind { is: token.kind, expected })
        }
    }

    fn read(kind: Kind, text: &str) -> Option<Self> {
        let (body, check) = text.rsplit_once('_')?;
        if check != checksum(body) {
            return None;
        }
        let mut parts = body.split('_').skip(1);
        let (id, secret, pin) = (parts.next()?, parts.next()?, parts.next()?);
        if parts.next().is_some() {
            return None;
        }
        let secret = Zeroizing::new(base32::decode(secret)?);
        Some(Self { kind, id: TokenId::parse(id)?, secret, pin: Pin(base32::decode(pin)?) })
    }

    /// The whole token, **secret included**, for the one who is to use it.
    pub fn text(&self) -> String {
        let secret = Zeroizing::new(base32::encode(&*self.secret));
        let body = Zeroizing::new(format!("{}_{}_{}_{}", self.kind.prefix(), self.id, *secret, self.pin));
        format!("{}_{}", *body, checksum(&body))
    }

    pub fn kind(&self) -> Kind {
        self.kind
    }

    pub fn id(&self) -> TokenId {
        self.id
    }

    pub fn pin(&self) -> Pin {
        self.pin
    }

    /// SHA-256 of the secret: what the cluster stores.
    pub fn secret_hash(&self) -> [u8; 32] {
        sha256(&*self.secret)
    }

    /// Whether this is the token whose [`Token::secret_hash`] was stored. Takes the same time for each answer.
    pub fn has_secret(&self, stored: &[u8; 32]) -> bool {
        self.secret_hash().ct_eq(stored).into()
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({}_{}_…)", self.kind.prefix(), self.id)
    }
}

/// Longer than any token or key: of a whole file that somebody passes, the beginning is enough to refuse it.
const TYPED_MAX: usize = 200;

/// What people paste, without quotes, spaces, line breaks and upper case.
pub(crate) fn tidy(text: &str) -> Zeroizing<String> {
    let around = |c: char| c.is_whitespace() || "'\"`‘’“”".contains(c);
    let letters = text.trim_matches(around).chars().filter(|c| !c.is_whitespace());
    Zeroizing::new(letters.take(TYPED_MAX).map(|c| c.to_ascii_lowercase()).collect())
}

pub(crate) fn checksum(text: &str) -> String {
    base32::encode(&crc32fast::hash(text.as_bytes()).to_be_bytes())
}

/// Why a text is not the token that it should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("not a proffer token: tokens start with pfj_ or pft_")]
    NoToken,
    #[error("the token is truncated: it has {length} of {whole} characters; copy it again")]
    CutShort { length: usize, whole: usize },
    #[error("the token is mistyped: its checksum does not match; copy it again")]
    Mistyped,
    #[error("this is {is}, but {expected} is required")]
    OtherKind { is: Kind, expected: Kind },
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn token() -> impl Strategy<Value = Token> {
        let kind = prop_oneof![Just(Kind::Join), Just(Kind::Account)];
        (kind, 0..1_u64 << ID_BITS, any::<[u8; 16]>(), any::<[u8; 16]>()).prop_map(
            |(kind, id, secret, pin)| Token {
                kind,
                id: TokenId(id),
                secret: Zeroizing::new(secret),
                pin: Pin(pin),
            },
        )
    }

    fn same(one: &Token, other: &Token) -> bool {
        (one.kind, one.id, one.pin) == (other.kind, other.id, other.pin) && *one.secret == *other.secret
    }

    proptest! {
        #[test]
        fn what_is_printed_can_be_read(token in token()) {
            let text = token.text();
            prop_assert_eq!(text.len(), LEN);
            prop_assert!(same(&token, &Token::parse(&text).expect("it was printed")));
            prop_assert_eq!(TokenId::parse(&token.id.to_string()), Some(token.id));
        }

        #[test]
        fn every_changed_character_is_noticed(token in token(), new in b' '..=b'~') {
            let text = token.text();
            let new = char::from(new.to_ascii_lowercase());
            for at in 0..LEN {
                let mut changed: Vec<char> = text.chars().collect();
                if std::mem::replace(&mut changed[at], new) != new {
                    let changed: String = changed.into_iter().collect();
                    prop_assert!(Token::parse(&changed).is_err(), "{text} and {changed}");
                }
            }
        }

        #[test]
        fn swapped_neighbours_are_noticed(token in token(), at in 0..LEN - 1) {
            let mut swapped = token.text().into_bytes();
            swapped.swap(at, at + 1);
            let swapped = String::from_utf8(swapped).expect("ASCII");
            prop_assert!(swapped == token.text() || Token::parse(&swapped).is_err());
        }

        #[test]
        fn anything_can_be_typed(text in any::<String>()) {
            prop_assert!(Token::parse(&text).is_err());
            let begun = format!("pfj_{text}");
            prop_assert!(Token::parse(&begun).is_err());
        }
    }

    #[test]
    fn tokens_are_read_as_people_paste_them() {
        let token = Token::new(Kind::Join, Pin([7; 16]));
        let text = token.text();
        let (first, second) = text.split_at(40);
        for pasted in [
            text.to_uppercase(),
            format!("  {text}\r\n"),
            format!("\"{text}\""),
            format!("“{text}”"),
            format!("'{first}\n    {second}'\n"),
        ] {
            assert!(same(&token, &Token::parse(&pasted).expect(&pasted)), "{pasted}");
        }
    }

    #[test]
    fn the_error_says_what_is_wrong() {
        let text = Token::new(Kind::Join, Pin([7; 16])).text();
        let parse = |text: &str| Token::parse(text).map(|_| ()).unwrap_err();
        assert_eq!(parse(""), TokenError::NoToken);
        assert_eq!(parse("eyJhbGciOiJIUzI1NiJ9"), TokenError::NoToken);
        assert_eq!(parse("10.0.0.1:5050"), TokenError::NoToken);
        assert_eq!(parse(&text[..60]), TokenError::CutShort { length: 60, whole: LEN });
        assert_eq!(parse(&text.replacen("pfj", "pfi", 1)), TokenError::Mistyped);
        assert_eq!(parse(&text.replacen("pfj", "pft", 1)), TokenError::Mistyped);
        assert_eq!(parse(&format!("{text}a")), TokenError::Mistyped);
        let other = Token::parse_as(Kind::Account, &text).unwrap_err();
        assert_eq!(
            other.to_string(),
            "this is a join token (pfj_…), but an account token (pft_…) is required"
        );
    }

    #[test]
    fn only_the_text_shows_the_secret() {
        let token = Token::new(Kind::Account, Pin([7; 16]));
        let text = token.text();
        let secret = text.split('_').nth(2).expect("the third part");
        assert_eq!(secret.len(), SECRET_LEN);
        let shown = format!("{token:?}");
        assert!(!shown.contains(&secret[..4]), "{shown}");
        assert!(shown.contains(&token.id().to_string()), "{shown}");
    }

    #[test]
    fn only_the_same_secret_matches() {
        let (one, other) = (Token::new(Kind::Join, Pin([0; 16])), Token::new(Kind::Join, Pin([0; 16])));
        assert!(one.has_secret(&one.secret_hash()));
        assert!(!one.has_secret(&other.secret_hash()));
        assert_ne!(one.id(), other.id());
    }
}
