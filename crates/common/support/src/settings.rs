//! A daemon's settings: flags over `PROFFER_…` variables over a TOML file over defaults.
//!
//! A setting is parsed by one function, wherever it comes from. All mistakes in flags, variables and file are collected
//! and reported together. Unknown keys are mistakes.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

/// All mistakes in the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problems(pub Vec<String>);

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid settings:")?;
        self.0.iter().try_for_each(|problem| write!(f, "\n  {problem}"))
    }
}

impl std::error::Error for Problems {}

/// The values from flags and variables, by the flag's name without `--`.
pub type Flags<'a> = BTreeMap<&'static str, Option<&'a str>>;

/// Reads settings from flags, variables and file, and collects the mistakes.
pub struct Reader<'a> {
    flags: Flags<'a>,
    file: toml::Table,
    path: PathBuf,
    problems: Vec<String>,
}

impl<'a> Reader<'a> {
    /// Opens the file `config`, which must exist, or else the one at `default` if that exists.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn open(flags: Flags<'a>, config: Option<&Path>, default: &Path) -> Result<Self, Problems> {
        let config = config.filter(|path| !(path.as_os_str().is_empty() && has_empty_variable("config")));
        let path = config.unwrap_or(default);
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && config.is_none() => String::new(),
            Err(error) => return Err(Problems(vec![format!("config {}: {error}", path.display())])),
        };
        Ok(Self::over(flags, &text, path))
    }

    /// Reads settings from the text of a file, whose keys are the flags' names with `-` or `_`.
    pub fn over(flags: Flags<'a>, text: &str, path: &Path) -> Self {
        let mut problems = Vec::new();
        let table = text.parse::<toml::Table>().unwrap_or_else(|error| {
            problems.push(format!("config {}: {}", path.display(), error.to_string().trim_end()));
            toml::Table::new()
        });
        let mut file = toml::Table::new();
        for (key, value) in table {
            let key = key.replace('_', "-");
            if file.insert(key.clone(), value).is_some() {
                problems
                    .push(format!("config {}: `{key}` is set twice, with `-` and with `_`", path.display()));
            }
        }
        Self { flags, file, path: path.to_owned(), problems }
    }

    /// Returns one setting, if it is given. A value in the file is checked even if a flag overrides it.
    pub fn get<T>(&mut self, key: &'static str, parse: impl Fn(&str) -> Result<T, String>) -> Option<T> {
        self.get_list(key, ",", parse)
    }

    /// The same for a setting whose items are separated by `separator`. The file may have them as an array.
    pub fn get_list<T>(
        &mut self,
        key: &'static str,
        separator: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        let in_file = self.file.remove(key).and_then(|value| {
            let at = format!("config {}: {key}", self.path.display());
            let text = text_of(&value, separator)
                .ok_or_else(|| format!("{value} has the wrong type: write it as for the flag, in quotes"));
            text.and_then(|text| parse(&text)).map_err(|why| self.problems.push(format!("{at}: {why}"))).ok()
        });
        let said = self.flags.get(key).copied().flatten();
        match said.filter(|text| !(text.is_empty() && has_empty_variable(key))) {
            Some(text) => parse(text).map_err(|why| self.problems.push(format!("{key}: {why}"))).ok(),
            None => in_file,
        }
    }

    /// Adds a mistake that no parser of a single setting can see.
    pub fn problem(&mut self, problem: impl Into<String>) {
        self.problems.push(problem.into());
    }

    /// Returns `settings` if there was no mistake. Keys of the file that were not read by [`Reader::get`] are unknown.
    ///
    /// # Errors
    /// All mistakes.
    pub fn finish<T>(mut self, settings: T) -> Result<T, Problems> {
        let known: Vec<&str> = self.flags.keys().copied().collect();
        for key in self.file.keys() {
            self.problems.push(format!(
                "config {}: `{key}` is not a setting; valid settings are {}",
                self.path.display(),
                known.join(", ")
            ));
        }
        if self.problems.is_empty() { Ok(settings) } else { Err(Problems(self.problems)) }
    }
}

/// Whether the variable of a setting is set but empty. It then counts as not set, because unit files and scripts often
/// set variables for which they have no value.
fn has_empty_variable(key: &str) -> bool {
    let name = format!("PROFFER_{}", key.replace('-', "_").to_uppercase());
    std::env::var_os(name).is_some_and(|value| value.is_empty())
}

/// A value from the file, written as for the flag: the items of a list are joined with `separator`.
fn text_of(value: &toml::Value, separator: &str) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Boolean(yes) => Some(yes.to_string()),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Array(items) => {
            let items: Option<Vec<&str>> = items.iter().map(toml::Value::as_str).collect();
            items.map(|items| items.join(separator))
        }
        toml::Value::Float(_) | toml::Value::Datetime(_) | toml::Value::Table(_) => None,
    }
}

/// Reads yes or no.
///
/// # Errors
/// Anything else.
pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "true" | "1" => Ok(true),
        "false" | "0" | "" => Ok(false),
        _ => Err(format!("`{text}` is neither true nor false")),
    }
}

/// Reads a whole number between two others.
///
/// # Errors
/// Anything else.
pub fn parse_number(text: &str, least: u64, most: u64) -> Result<u64, String> {
    let number = text.parse().ok().filter(|number| (least..=most).contains(number));
    number.ok_or_else(|| format!("`{text}` is not a whole number from {least} to {most}"))
}

/// Reads `HOST:PORT`.
///
/// # Errors
/// Anything else; port 0.
pub fn parse_address(text: &str) -> Result<String, String> {
    let text = text.trim();
    match text.rsplit_once(':').map(|(host, port)| (host.is_empty(), port.parse::<u16>())) {
        Some((false, Ok(1..))) => Ok(text.to_owned()),
        _ => Err(format!("`{text}` is not HOST:PORT")),
    }
}

/// Reads an absolute path of a directory that is not the root.
///
/// # Errors
/// Anything else.
pub fn parse_dir(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    if path.is_absolute() && path != Path::new("/") {
        Ok(path)
    } else {
        Err(format!("`{text}` is not an absolute path of a directory below /"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader<'a>(flags: &[(&'static str, Option<&'a str>)], file: &str) -> Reader<'a> {
        Reader::over(flags.iter().copied().collect(), file, Path::new("x.toml"))
    }

    #[test]
    fn a_flag_is_stronger_than_the_file_which_is_checked_all_the_same() {
        let mut good = reader(&[("id", Some("2")), ("data-dir", None)], "id = 1\ndata_dir = \"/d\"\n");
        assert_eq!(good.get("id", |text| parse_number(text, 1, 9)), Some(2));
        assert_eq!(good.get("data-dir", parse_dir), Some("/d".into()));
        assert_eq!(good.finish(()), Ok(()));
        let mut bad = reader(&[("id", Some("2"))], "id = 10\n");
        assert_eq!(bad.get("id", |text| parse_number(text, 1, 9)), Some(2));
        assert!(bad.finish(()).is_err());
    }

    #[test]
    fn every_problem_is_told() {
        let mut reader = reader(&[("id", Some("x")), ("listen", None)], "listen = 1.5\ncolour = \"red\"\n");
        reader.get("id", |text| parse_number(text, 1, 9));
        reader.get("listen", parse_address);
        reader.problem("and this");
        let problems = reader.finish(()).expect_err("problems").to_string();
        for part in
            ["id: `x`", "x.toml: listen: 1.5 has the wrong type", "`colour` is not a setting", "and this"]
        {
            assert!(problems.contains(part), "{part} in {problems}");
        }
    }

    #[test]
    fn a_file_that_is_named_must_be_there() {
        let missing = Path::new("/nonexistent/proffer.toml");
        assert!(Reader::open(Flags::new(), None, missing).is_ok());
        assert!(Reader::open(Flags::new(), Some(missing), Path::new("/")).is_err());
    }
}
