//! The envelope of a value that the masters have encrypted for a role: a marker, the role, a zero byte and the ciphertext.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// Starts no zlib stream and no UTF-8 text.
const MARKER: &[u8] = b"\xffS1";
const TEXT_PREFIX: &str = "sealed:";

/// The most values of one Seal call.
pub const VALUES_MAX: usize = 4_096;

/// Puts a ciphertext into its envelope.
pub fn wrap(role: &str, ciphertext: &[u8]) -> Vec<u8> {
    [MARKER, role.as_bytes(), &[0], ciphertext].concat()
}

/// The role and the ciphertext; `None` if this is no sealed value. Only decryption shows that the role is genuine.
pub fn split(sealed: &[u8]) -> Option<(&str, &[u8])> {
    let rest = sealed.strip_prefix(MARKER)?;
    let end = rest.iter().position(|byte| *byte == 0)?;
    Some((std::str::from_utf8(&rest[..end]).ok()?, &rest[end + 1..]))
}

/// A sealed value as text, for a variable or a label.
pub fn to_text(sealed: &[u8]) -> String {
    format!("{TEXT_PREFIX}{}", URL_SAFE_NO_PAD.encode(sealed))
}

/// The reverse of [`to_text`].
pub fn from_text(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.strip_prefix(TEXT_PREFIX)?).ok()
}

/// Whether a variable's value can be sealed. The masters read `PORTn` from the stored spec.
pub fn is_sealable(variable: &str) -> bool {
    !variable.starts_with("PORT")
}
