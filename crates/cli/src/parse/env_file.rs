//! The files of `--env-file`, in Docker's format.

use std::io::Read;

/// Far more than a spec can hold, with room for comments.
const BYTES_MAX: u64 = 1 << 20;

/// The variables of one file, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EnvFile(pub(crate) Vec<(String, String)>);

/// Reads the file at `path`.
pub(crate) fn env_file(path: &str) -> Result<EnvFile, String> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| format!("cannot read it: {error}"))? as u64 > BYTES_MAX {
        return Err("it is larger than 1 MiB".into());
    }
    variables(&bytes, |name| std::env::var(name).ok()).map(EnvFile)
}

/// A value is the rest of its line, quotes and spaces included. A bare name passes on the caller's variable, if it is set.
/// Errors quote no line, because it may hold a password.
fn variables(bytes: &[u8], own: impl Fn(&str) -> Option<String>) -> Result<Vec<(String, String)>, String> {
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
        return Err("it is UTF-16; save it as UTF-8, or convert it with `iconv -f UTF-16 -t UTF-8`".into());
    }
    let mut found = Vec::new();
    for (index, line) in bytes.split(|byte| *byte == b'\n').enumerate() {
        let wrong = |why: &str| format!("line {} {why}", index + 1);
        let text = String::from_utf8_lossy(line);
        // Files that were concatenated have a byte order mark in later lines too.
        let text = text.trim_start_matches('\u{feff}').trim_start().trim_end_matches('\r');
        if text.contains(['\r', '\0']) {
            return Err(wrong(
                "contains a carriage return or a NUL byte; save the file with LF or CRLF line ends",
            ));
        }
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        if std::str::from_utf8(line).is_err() {
            return Err(wrong("is not UTF-8; save the file as UTF-8"));
        }
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (text.trim_end(), own(text.trim_end())),
        };
        if name.starts_with("export ") {
            return Err(wrong(
                "starts with `export`; write NAME=VALUE, because the file is not a shell script",
            ));
        }
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(wrong("is not NAME=VALUE: the name is empty or contains a space"));
        }
        found.extend(value.map(|value| (name.to_owned(), value)));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_docker_reads_them() {
        let read = |bytes: &[u8]| variables(bytes, |name| (name == "MINE").then(|| "own".to_owned()));
        let text = b"\xef\xbb\xbfA=1\r\n\r\n  # caf\xe9\r\n\tB=x=y # z \nC=\"q\"\nMINE\r\nUNSET\nD=";
        let wanted = [("A", "1"), ("B", "x=y # z "), ("C", "\"q\""), ("MINE", "own"), ("D", "")];
        assert_eq!(read(text), Ok(wanted.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec()));
        for (bytes, why) in [
            (&b"A=1\nexport B=secret"[..], "line 2 starts with `export`"),
            (b"A = secret", "contains a space"),
            (b"=secret", "name is empty"),
            (b"# c\rA=secret\r", "carriage return"),
            (b"A=secret\xe9", "not UTF-8"),
            (b"\xff\xfeA\0", "UTF-16"),
        ] {
            let refused = read(bytes).expect_err(why);
            assert!(refused.contains(why) && !refused.contains("secret"), "{refused}");
        }
    }
}
