//! Bytes as text that people can read out: RFC 4648's alphabet in lower case, without padding.

const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// The number of characters for so many bytes.
pub(crate) const fn len(bytes: usize) -> usize {
    (bytes * 8).div_ceil(5)
}

pub(crate) fn encode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(len(bytes.len()));
    let (mut held, mut bits) = (0_u32, 0);
    for byte in bytes {
        held = held << 8 | u32::from(*byte);
        bits += 8;
        while bits >= 5 {
            bits -= 5;
            text.push(letter(held >> bits));
        }
    }
    if bits > 0 {
        text.push(letter(held << (5 - bits)));
    }
    text
}

/// Reads exactly `N` bytes; `None` if the text has another length, other characters, or bits that belong to no byte.
pub(crate) fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    if text.len() != len(N) {
        return None;
    }
    let mut bytes = [0; N];
    let mut filled = 0;
    let (mut held, mut bits) = (0_u32, 0);
    for character in text.bytes() {
        held = held << 5 | value(character)?;
        bits += 5;
        if bits >= 8 {
            bits -= 8;
            bytes[filled] = (held >> bits) as u8;
            filled += 1;
        }
    }
    (held & ((1 << bits) - 1) == 0).then_some(bytes)
}

fn letter(value: u32) -> char {
    char::from(ALPHABET[(value & 31) as usize])
}

fn value(letter: u8) -> Option<u32> {
    match letter {
        b'a'..=b'z' => Some(u32::from(letter - b'a')),
        b'2'..=b'7' => Some(u32::from(letter - b'2') + 26),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_as_the_rfc_says() {
        let cases: [(&[u8], &str); 6] = [
            (b"f", "my"),
            (b"fo", "mzxq"),
            (b"foo", "mzxw6"),
            (b"foob", "mzxw6yq"),
            (b"fooba", "mzxw6ytb"),
            (b"", ""),
        ];
        for (bytes, text) in cases {
            assert_eq!(encode(bytes), text);
        }
        assert_eq!(decode(&encode(b"foobar")), Some(*b"foobar"));
    }

    #[test]
    fn there_is_one_text_for_each_value() {
        // The last letter has two bits that belong to no byte.
        assert_eq!(decode::<1>("my"), Some(*b"f"));
        for wrong in ["mz", "m", "myy", "MY", "m1", "m="] {
            assert_eq!(decode::<1>(wrong), None, "{wrong}");
        }
    }
}
