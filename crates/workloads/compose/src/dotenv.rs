//! `.env` and the files of `env_file`. Unlike those of `docker run --env-file`, they have quotes, comments and variables.

use std::path::Path;

use crate::field::Notes;
use crate::variables::{Values, Variables};
use crate::{Entry, FILE_BYTES_MAX, Source};

/// The text of a file, without byte order marks and with LF line ends.
pub(crate) fn decode(Source { name, bytes }: &Source, notes: &Notes) -> Option<String> {
    if bytes.len() > FILE_BYTES_MAX {
        notes.refuse(name, format!("is larger than {} MiB", FILE_BYTES_MAX >> 20), "split it");
        return None;
    }
    match proffer_marathon::decode(bytes) {
        // Files that were concatenated have a byte order mark in later lines too.
        Ok(text) => {
            Some(text.trim_start_matches('\u{feff}').replace("\n\u{feff}", "\n").replace("\r\n", "\n"))
        }
        Err(message) => {
            let (cause, remedy) = message.split_once("; ").unwrap_or((&message, "save the file as UTF-8"));
            notes.refuse(name, cause, remedy);
            None
        }
    }
}

/// The variables of `--env-file`, or else of `.env`.
pub(crate) fn defaults(directory: &Path, env_files: &[Source], variables: &Variables<'_>) -> Values {
    let mut values = Values::new();
    env_files.iter().for_each(|file| read(file, false, variables, &mut values));
    if env_files.is_empty() {
        match variables.host.open(&directory.join(".env")) {
            Ok(Entry::File(bytes)) => {
                read(&Source { name: ".env".into(), bytes }, false, variables, &mut values)
            }
            // A directory of this name is a Python environment.
            Ok(Entry::Missing | Entry::Directory(_)) => {}
            Err(why) => variables.notes.refuse(
                ".env",
                format!("cannot be read: {why}"),
                "name another with --env-file",
            ),
        }
    }
    values
}

/// Adds the variables of a file to `values`. With `is_raw`, a value is the rest of its line.
///
/// Messages quote no line, because it may hold a password.
pub(crate) fn read(source: &Source, is_raw: bool, variables: &Variables<'_>, values: &mut Values) {
    let Some(text) = decode(source, variables.notes) else { return };
    let mut lines = (1..).zip(text.split('\n'));
    while let Some((number, line)) = lines.next() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let path = format!("{}:{number}", source.name);
        let line = line.strip_prefix("export ").unwrap_or(line);
        let (name, value) = line.split_once(['=', ':']).map_or((line, None), |(name, it)| (name, Some(it)));
        let name = name.trim();
        if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) {
            variables.notes.refuse(&path, "does not start with a variable's name", "write NAME=VALUE");
            continue;
        }
        let value = match value.map(|value| (value, value.trim_start())) {
            None => {
                let own = variables.get(name);
                own.filter(|value| variables.admits(&path, value.len()))
            }
            Some((raw, _)) if is_raw => Some(raw.into()),
            Some((_, value)) if value.starts_with(['"', '\'']) => {
                let Some(text) = unquote(value, lines.by_ref().map(|(_, line)| line)) else {
                    let cause = "a quote is not closed, or text follows it";
                    return variables.notes.refuse(&path, cause, "put the whole value in one pair of quotes");
                };
                Some(if value.starts_with('"') { variables.expand(&text, &path, values) } else { text })
            }
            Some((_, value)) => {
                let value = value.split_once(" #").map_or(value, |(value, _)| value);
                Some(variables.expand(value.trim_end(), &path, values))
            }
        };
        values.extend(value.map(|value| (name.to_owned(), value)));
    }
}

/// The text between the quote that starts `first` and its partner, which may be in one of the `later` lines.
fn unquote<'a>(first: &'a str, later: impl Iterator<Item = &'a str>) -> Option<String> {
    let (quote, mut out) = (first.chars().next()?, String::new());
    for line in std::iter::once(&first[1..]).chain(later) {
        let mut chars = line.chars();
        while let Some(c) = chars.next() {
            if c == quote {
                let rest = chars.as_str().trim_start();
                return (rest.is_empty() || rest.starts_with('#')).then_some(out);
            }
            if c != '\\' {
                out.push(c);
                continue;
            }
            match (quote, chars.next()) {
                (_, Some(c)) if c == quote => out.push(c),
                ('"', Some('n')) => out.push('\n'),
                ('"', Some('r')) => out.push('\r'),
                ('"', Some('t')) => out.push('\t'),
                ('"', Some('\\')) => out.push('\\'),
                ('"', Some('$')) => out.push_str("$$"),
                (_, other) => out.extend(std::iter::once('\\').chain(other)),
            }
        }
        out.push('\n');
    }
    None
}
