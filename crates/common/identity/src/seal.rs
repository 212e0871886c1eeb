//! Encryption of what is stored in the log: the CA's key and secrets of tasks.

use std::fmt;

use proffer_types::ClusterId;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use zeroize::Zeroizing;

use crate::{base32, random, token};

/// The first byte of what is sealed: another layout gets another number.
const LAYOUT: u8 = 1;
/// Layout, the key's number, the nonce.
const HEADER_LEN: usize = 1 + 4 + NONCE_LEN;
const PREFIX: &str = "pfk";

/// The key that each master has beside its data directory. Keys are numbered, because they can be replaced.
///
/// It has a text form for people, who keep it with their backups: `pfk_NUMBER_KEY_CHECK`.
#[derive(Clone)]
pub struct ClusterKey {
    number: u32,
    bytes: Zeroizing<[u8; 32]>,
}

/// What a sealed value is. It opens only as the same thing again: one that somebody moves to another place is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Context<'a> {
    pub cluster: ClusterId,
    /// The kind of thing, such as `ca` or `secret`.
    pub kind: &'a str,
    pub name: &'a str,
    pub version: u64,
}

impl ClusterKey {
    /// A new random key.
    pub fn new(number: u32) -> Self {
        Self::from_bytes(number, random())
    }

    /// A key that was stored.
    pub fn from_bytes(number: u32, bytes: [u8; 32]) -> Self {
        Self { number, bytes: Zeroizing::new(bytes) }
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    /// **The key itself**, to be stored.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.bytes
    }

    /// **The key itself** as text, to be kept by people.
    pub fn text(&self) -> Zeroizing<String> {
        let key = Zeroizing::new(base32::encode(&*self.bytes));
        let body = Zeroizing::new(format!("{PREFIX}_{}_{}", self.number, *key));
        Zeroizing::new(format!("{}_{}", *body, token::checksum(&body)))
    }

    /// Reads the text form; case, spaces and line breaks do not matter.
    ///
    /// # Errors
    /// If it is no such key, or mistyped.
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        let text = token::tidy(text);
        if !text.starts_with("pfk_") {
            return Err(KeyError::NoKey);
        }
        Self::read(&text).ok_or(KeyError::Mistyped)
    }

    /// Finds all keys in a saved file, whatever surrounds them: notes, JSON, a byte order mark, line breaks within a key. The
    /// file may be in UTF-8 or UTF-16.
    ///
    /// # Errors
    /// It has no intact key.
    pub fn find_all(file: &[u8]) -> Result<Vec<Self>, KeyError> {
        let letters = file.iter().filter(|byte| byte.is_ascii_graphic());
        let text: Zeroizing<String> =
            Zeroizing::new(letters.map(|byte| char::from(byte.to_ascii_lowercase())).collect());
        let at = |start: usize| {
            let digits = text[start + PREFIX.len() + 1..].bytes().take_while(u8::is_ascii_digit).count();
            let length = PREFIX.len() + 1 + digits + 1 + base32::len(32) + 1 + base32::len(4);
            Self::read(text.get(start..start + length)?)
        };
        let keys: Vec<Self> = text.match_indices("pfk_").filter_map(|(start, _)| at(start)).collect();
        match (keys.is_empty(), text.contains("pfk_")) {
            (false, _) => Ok(keys),
            (true, true) => Err(KeyError::Mistyped),
            (true, false) => Err(KeyError::NoKey),
        }
    }

    fn read(text: &str) -> Option<Self> {
        let (body, check) = text.rsplit_once('_')?;
        let (number, key) = body.strip_prefix(PREFIX)?.strip_prefix('_')?.split_once('_')?;
        let key = Self { number: number.parse().ok()?, bytes: Zeroizing::new(base32::decode(key)?) };
        (check == token::checksum(body)).then_some(key)
    }

    /// The key for frameworks' values. It outlives a rotation, and reveals nothing of this key or of backups.
    pub(crate) fn data_key(&self) -> Self {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, self.bytes()), b"proffer data key");
        Self::from_bytes(self.number, tag.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    /// The password of a backup repository, which people can derive with `sha256sum`. The key comes last, so that one password
    /// cannot be extended into another.
    pub fn backup_password(&self, repository: &str) -> String {
        let text = Zeroizing::new(format!("{repository} {}", *self.text()));
        proffer_types::text::hex(ring::digest::digest(&ring::digest::SHA256, text.as_bytes()).as_ref())
    }

    /// Encrypts `plain`.
    pub fn seal(&self, context: &Context<'_>, plain: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE_LEN] = random();
        let mut sealed = Vec::with_capacity(HEADER_LEN + plain.len() + CHACHA20_POLY1305.tag_len());
        sealed.push(LAYOUT);
        sealed.extend(self.number.to_be_bytes());
        sealed.extend(nonce);
        sealed.extend(plain);
        let aad = Aad::from(self.associated(context));
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self.cipher().seal_in_place_separate_tag(nonce, aad, &mut sealed[HEADER_LEN..]);
        sealed.extend(tag.expect("a value is far below the cipher's limit of 256 GiB").as_ref());
        sealed
    }

    /// Decrypts what [`ClusterKey::seal`] made in the same context.
    ///
    /// # Errors
    /// If it was sealed with another key or for another context, or has changed since.
    pub fn open(&self, context: &Context<'_>, sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, OpenError> {
        let needs = key_number(sealed).ok_or(OpenError::Damaged)?;
        if needs != self.number {
            return Err(OpenError::OtherKey { needs, is: self.number });
        }
        let (header, body) = sealed.split_at(HEADER_LEN);
        let nonce = Nonce::try_assume_unique_for_key(&header[1 + 4..]).expect("the header ends with a nonce");
        let mut body = Zeroizing::new(body.to_vec());
        let aad = Aad::from(self.associated(context));
        let length =
            self.cipher().open_in_place(nonce, aad, &mut body).map_err(|_| OpenError::Damaged)?.len();
        body.truncate(length);
        Ok(body)
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &*self.bytes).expect("the key has 32 bytes"))
    }

    /// Each text follows its length: otherwise two contexts could have the same bytes.
    fn associated(&self, context: &Context<'_>) -> Vec<u8> {
        let mut bytes = vec![LAYOUT];
        bytes.extend(self.number.to_be_bytes());
        bytes.extend(context.cluster.0);
        for text in [context.kind, context.name] {
            bytes.extend((text.len() as u64).to_be_bytes());
            bytes.extend(text.as_bytes());
        }
        bytes.extend(context.version.to_be_bytes());
        bytes
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterKey({})", self.number)
    }
}

/// The number of the key with which this was sealed; `None` if it was not sealed by [`ClusterKey::seal`].
pub fn key_number(sealed: &[u8]) -> Option<u32> {
    let number = sealed.first_chunk::<HEADER_LEN>().filter(|header| header[0] == LAYOUT)?;
    Some(u32::from_be_bytes([number[1], number[2], number[3], number[4]]))
}

/// Why a text is not a cluster key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("not a recovery key: recovery keys start with pfk_")]
    NoKey,
    #[error("the recovery key is mistyped or truncated: its checksum does not match")]
    Mistyped,
}

/// Why a sealed value does not open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    #[error("encrypted with cluster key {needs}, but this is key {is}")]
    OtherKey { needs: u32, is: u32 },
    #[error(
        "this cluster key does not decrypt it: the key belongs to another cluster, or the data is damaged"
    )]
    Damaged,
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTEXT: Context<'_> =
        Context { cluster: ClusterId([1; 16]), kind: "secret", name: "eng/db", version: 3 };

    #[test]
    fn opens_only_as_what_it_was_sealed() {
        let key = ClusterKey::new(2);
        let sealed = key.seal(&CONTEXT, b"swordfish");
        assert_eq!(&**key.open(&CONTEXT, &sealed).expect("it was sealed so"), b"swordfish");
        for other in [
            Context { cluster: ClusterId([2; 16]), ..CONTEXT },
            Context { kind: "ca", ..CONTEXT },
            Context { name: "eng/db2", ..CONTEXT },
            Context { version: 2, ..CONTEXT },
            // The same letters, divided differently.
            Context { kind: "secrete", name: "ng/db", ..CONTEXT },
        ] {
            assert_eq!(key.open(&other, &sealed), Err(OpenError::Damaged), "{other:?}");
        }
    }

    #[test]
    fn every_changed_or_missing_byte_is_noticed() {
        let key = ClusterKey::new(2);
        let sealed = key.seal(&CONTEXT, b"swordfish");
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(key.open(&CONTEXT, &changed).is_err(), "byte {at}");
            assert!(key.open(&CONTEXT, &sealed[..at]).is_err(), "{at} bytes");
        }
    }

    #[test]
    fn another_key_is_named() {
        let sealed = ClusterKey::new(2).seal(&CONTEXT, b"");
        let wrong = ClusterKey::new(3).open(&CONTEXT, &sealed).unwrap_err();
        assert_eq!(wrong, OpenError::OtherKey { needs: 2, is: 3 });
        assert_eq!(ClusterKey::new(2).open(&CONTEXT, &sealed), Err(OpenError::Damaged));
    }

    #[test]
    fn equal_values_look_different() {
        let key = ClusterKey::new(1);
        assert_ne!(key.seal(&CONTEXT, b"a"), key.seal(&CONTEXT, b"a"));
    }

    #[test]
    fn keys_are_found_however_they_were_saved() {
        let (key, other) = (ClusterKey::new(12), ClusterKey::new(3));
        let text = key.text().to_string();
        let found = |file: &[u8]| {
            ClusterKey::find_all(file).map(|keys| keys.iter().map(|key| *key.bytes()).collect::<Vec<_>>())
        };
        let utf16 = format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let files = [
            format!("\u{feff}{text}\r\n"),
            format!("# the key (pfk_…)\n{text}\nstore this key separately\n"),
            format!("{{\"recovery_key\": \"{text}\"}}"),
            format!("KEY='{}\n  {}'", text[..30].to_uppercase(), &text[30..]),
        ];
        for file in files.map(String::into_bytes).into_iter().chain([utf16]) {
            assert_eq!(found(&file), Ok(vec![*key.bytes()]), "{}", String::from_utf8_lossy(&file));
        }
        let both = format!("{text}\n{}", *other.text());
        assert_eq!(found(both.as_bytes()), Ok(vec![*key.bytes(), *other.bytes()]));
        assert_eq!(found(&text.as_bytes()[..text.len() - 1]), Err(KeyError::Mistyped));
        assert_eq!(found(b"pfk_"), Err(KeyError::Mistyped));
        assert_eq!(found(b""), Err(KeyError::NoKey));
    }

    #[test]
    fn people_can_keep_the_key() {
        let key = ClusterKey::new(12);
        let text = key.text();
        let typed = format!(" {}\n{} ", text[..30].to_uppercase(), &text[30..]);
        let read = ClusterKey::parse(&typed).expect("it was printed");
        assert_eq!((read.number(), read.bytes()), (12, key.bytes()));
        assert_eq!(ClusterKey::parse("pfj_abc").unwrap_err(), KeyError::NoKey);
        for at in "pfk_".len()..text.len() {
            let mut wrong = text.as_bytes().to_vec();
            wrong[at] = if wrong[at] == b'2' { b'3' } else { b'2' };
            let wrong = String::from_utf8(wrong).expect("ASCII");
            assert_eq!(ClusterKey::parse(&wrong).unwrap_err(), KeyError::Mistyped, "{wrong}");
        }
        assert_eq!(format!("{key:?}"), "ClusterKey(12)");
    }
}
