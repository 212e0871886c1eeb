//! Bytes as hexadecimal digits.

use std::fmt::Write;

/// Two lower-case digits for each byte.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Reads exactly `N` bytes; capital letters count as well.
pub fn unhex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let digits = text.as_bytes();
    if digits.len() != 2 * N {
        return None;
    }
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let mut bytes = [0; N];
    for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks::<2>().0) {
        *byte = digit(pair[0])? << 4 | digit(pair[1])?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_become_the_bytes_that_they_came_from() {
        let bytes = [0, 1, 0x7f, 0xa0, 0xff];
        assert_eq!(hex(&bytes), "00017fa0ff");
        assert_eq!(unhex("00017FA0ff"), Some(bytes));
        for wrong in ["", "00017fa0f", "00017fa0fff", "00017fa0fg", "00017fa0+f", "é017fa0ff"] {
            assert_eq!(unhex::<5>(wrong), None, "{wrong}");
        }
    }
}
