//! Parsing the command line, whose first word may be an installed package instead of a command.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, FromArgMatches};

use super::{Cli, Format, Verb, access};
use crate::render::Out;

impl Cli {
    /// What was typed. Ends the process after a mistake, and after `--help`.
    pub(crate) fn read() -> Self {
        let words: Vec<OsString> = access::with_kind_of_node(std::env::args_os()).into_iter().collect();
        let error = match Self::definition().try_get_matches_from(&words) {
            Ok(matches) => return Self::of(&matches),
            Err(error) => error,
        };
        let unknown = unknown_verb(&words).filter(|_| error.kind() == ErrorKind::InvalidSubcommand);
        let Some(name) = unknown.or_else(|| shadowed_package(&words)) else { error.exit() };
        // The rest can be parsed only once the masters have sent the package's commands.
        let mut line = vec![OsString::from("proffer"), "version".into()];
        let mut words = words.into_iter().take_while(|word| word != "--");
        while let Some(word) = words.next() {
            if word == "--master" {
                line.extend([word].into_iter().chain(words.next()));
            } else if word.to_string_lossy().starts_with("--master=") {
                line.push(word);
            }
        }
        Self {
            verb: Verb::Installed(name, Box::new(error)),
            ..Self::of(&Self::definition().get_matches_from(line))
        }
    }

    fn of(matches: &ArgMatches) -> Self {
        let is_default_master = matches.value_source("master") == Some(ValueSource::DefaultValue);
        Self { is_default_master, ..Self::from_arg_matches(matches).unwrap_or_else(|error| error.exit()) }
    }

    /// How to print, by the global flags of any command line.
    pub(crate) fn output(matches: &ArgMatches) -> Out {
        let format = matches.get_one("output").copied().filter(|_| !matches.get_flag("json"));
        Out::new(format.unwrap_or(Format::Json), matches.get_flag("quiet"))
    }
}

fn unknown_verb(words: &[OsString]) -> Option<String> {
    let matches = Cli::definition().allow_external_subcommands(true).try_get_matches_from(words).ok()?;
    matches
        .subcommand_name()
        .filter(|name| Cli::definition().find_subcommand(name).is_none())
        .map(str::to_owned)
}

/// A package may have been installed under one of these names before it became a command. It gets the sub-commands that
/// the command does not have. `proffer /NAME` reaches a package of any name.
fn shadowed_package(words: &[OsString]) -> Option<String> {
    let is_meant = |name: &&str| {
        let definition = Cli::definition().mut_subcommand(name, |it| it.allow_external_subcommands(true));
        let matches = definition.try_get_matches_from(words);
        matches.is_ok_and(|it| it.subcommand_name() == Some(name))
    };
    ["doctor", "whoami", "context", "certificate", "problems", "notify", "backup"]
        .into_iter()
        .find(is_meant)
        .map(str::to_owned)
}
