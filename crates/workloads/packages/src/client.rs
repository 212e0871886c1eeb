//! The files of a package that the client interprets: `commands.toml`, `install.toml` and `layout.toml`.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::template::{Escape, render};
use crate::{Error, Package};

const COMMANDS: &str = "commands.toml";
/// Names of the flags that every command has.
const GLOBAL_FLAGS: [&str; 5] = ["master", "output", "json", "quiet", "help"];

/// A sub-command, as in `proffer kafka broker add`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Command {
    /// One or two words.
    pub name: String,
    /// One line of help.
    pub help: String,
    /// Its arguments and flags.
    #[serde(default)]
    pub args: Vec<Argument>,
    /// It changes or lists pods.
    pub pod: Option<PodAction>,
    /// It runs a program in a ready pod.
    pub exec: Option<Exec>,
    /// It runs a task of its own.
    pub run: Option<Run>,
    /// It changes options.
    pub set: Option<Steps>,
}

/// Changes of options, each of which is deployed before the next one.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Steps {
    /// Lists of `KEY=VALUE`. They see the options from before the first step.
    pub steps: Vec<Vec<Word>>,
    /// What the user has to confirm. Scripts then need `--yes`.
    pub warning: Option<String>,
}

/// An argument of a sub-command. Templates see it as `args.NAME`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Argument {
    /// Its name.
    pub name: String,
    /// One line of help.
    pub help: String,
    /// Whether it is given as `--NAME VALUE`.
    #[serde(default)]
    pub flag: bool,
    /// Without one, a text or a file is required.
    pub default: Option<String>,
    /// What it is.
    #[serde(default)]
    pub kind: Kind,
}

/// What an argument is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// One value.
    #[default]
    Text,
    /// A flag that may be repeated.
    List,
    /// A local file. It is copied into the container, and templates see its path there.
    File,
    /// All remaining arguments, which are appended to the program's.
    Rest,
}

/// An operation on the pods of one type.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PodAction {
    /// The pod type.
    #[serde(rename = "type")]
    pub kind: String,
    /// `list`, `add`, `start`, `stop`, `restart`, `replace` or `remove`.
    pub verb: String,
}

/// A program in a ready pod.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Exec {
    /// The pod type.
    pub pod: String,
    /// Whether standard input is forwarded.
    #[serde(default)]
    pub input: bool,
    /// The program and its arguments.
    pub argv: Vec<Word>,
}

/// A one-off task. The fields are templates for the flags of `proffer run`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Run {
    /// Empty for the node's files.
    #[serde(default)]
    pub image: String,
    /// As in `0.5`.
    pub cpus: String,
    /// As in `1GiB`.
    pub mem: String,
    /// The number of ports.
    #[serde(default)]
    pub ports: u16,
    /// Values of `--secret`.
    #[serde(default)]
    pub secrets: Vec<Word>,
    /// Values of `--download`.
    #[serde(default)]
    pub downloads: Vec<Word>,
    /// The program and its arguments.
    pub argv: Vec<Word>,
}

/// An element of `argv`.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
pub enum Word {
    /// One argument. It is left out if it starts with a section and renders empty.
    Template(String),
    /// One argument for each item of a list.
    List {
        /// The path of the list, as in `args.conf`.
        list: String,
        /// Text before each item.
        #[serde(default)]
        prefix: String,
    },
}

/// What `package install` does before and after it installs the package itself.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Installation {
    /// Packages that are installed first if they are missing.
    pub requires: Vec<Requirement>,
    /// A sub-command to run once the package is ready.
    pub then: Vec<Word>,
    /// A pod type. While another package uses this one, stopping half of those pods needs a confirmation.
    pub protect: Option<String>,
    /// Set if it reads the cluster's state.
    pub viewer: Option<Viewer>,
}

/// The options with which a package reaches the masters. The client fills in those that the user has left out.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Viewer {
    /// Gets the name of a secret with a token for the grant `viewer:/`.
    pub token: String,
    /// Gets the name of a secret with the cluster's CA certificates.
    pub ca: String,
    /// Gets the masters' port.
    pub port: String,
    /// Gets their addresses, if their ports differ.
    pub masters: String,
}

/// A package whose addresses another one needs.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Requirement {
    /// Its name in the catalog, and of its installation unless that is taken.
    pub package: String,
    /// Its options as `KEY=VALUE`, if it has to be installed.
    #[serde(default)]
    pub set: Vec<Word>,
    /// The name of its endpoint.
    pub endpoint: String,
    /// The option that gets the addresses: a list, or a string as `HOST:PORT,…`. If the user sets it, the package is not
    /// required.
    pub option: String,
    /// It is required only if these options have these values.
    #[serde(default)]
    pub when: BTreeMap<String, Value>,
    /// Whether it is used only if it is installed already.
    #[serde(default)]
    pub optional: bool,
    /// Set if its clients need credentials.
    pub account: Option<Account>,
}

/// How a package gets credentials from one that it requires.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Account {
    /// A sub-command of the required package, which takes the account's name and prints its credentials.
    pub command: Vec<String>,
    /// The option with that name. If it is empty, it gets one that derives from the installation's role.
    pub name: String,
    /// The option that gets the name of a secret with the credentials.
    pub secret: String,
}

impl Account {
    /// The account's name for the installation with this role. Teams that share a provider must not share an account.
    pub fn name_for(&self, options: &Value, role: &str) -> String {
        let derived = || {
            let name = role.to_lowercase().replace('/', "--").replace(['.', '_'], "-");
            let hash = u32::from_be_bytes(*Sha256::digest(role).first_chunk().expect("it has 32 bytes"));
            if name.replace("--", "/") == role { name } else { format!("{name}-{hash:08x}") }
        };
        at(options, &self.name).as_str().filter(|it| !it.is_empty()).map_or_else(derived, str::to_owned)
    }
}

impl Requirement {
    /// Whether an installation with these options needs the package.
    pub fn applies(&self, options: &Value) -> bool {
        !self.optional && self.is_wanted(options)
    }

    /// Whether an installation with these options would use the package.
    pub fn is_wanted(&self, options: &Value) -> bool {
        let addresses = at(options, &self.option);
        (addresses == "" || addresses.as_array().is_some_and(Vec::is_empty))
            && self.when.iter().all(|(key, value)| at(options, key) == value)
    }

    /// The `KEY=VALUE` that gives its option these addresses.
    pub fn assignment(&self, options: &Value, addresses: &[String]) -> String {
        let is_list = at(options, &self.option).is_array();
        let value = if is_list { Value::from(addresses).to_string() } else { addresses.join(",") };
        format!("{}={value}", self.option)
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.package, if self.optional { " (if it is installed)" } else { "" })?;
        self.when.iter().try_for_each(|(key, value)| write!(f, " (if {key}={value})"))
    }
}

/// What a package needs from an image.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Layout {
    /// A template that gives the image.
    pub name: String,
    /// The user of its pods; by default the image's.
    pub user: Option<String>,
    /// That user's id.
    pub uid: Option<u32>,
    /// Executables, as absolute paths or names on `PATH`.
    #[serde(default)]
    pub programs: Vec<String>,
    /// Variables that the image sets.
    #[serde(default)]
    pub env: Vec<String>,
    /// The lowest major version of Java.
    pub java: Option<u32>,
}

/// The value at a path like `a.b`, or null.
fn at<'a>(value: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(value, |value, key| &value[key])
}

/// Renders each word on its own, so that a value never becomes several arguments.
///
/// # Errors
/// If a template is invalid, or names something that `context` lacks.
pub fn words(words: &[Word], context: &Value) -> Result<Vec<String>, Error> {
    let mut rendered = Vec::new();
    for word in words {
        match word {
            Word::Template(template) => {
                let text = render(template, context, Escape::None)?;
                let is_optional = template.starts_with("{{#") || template.starts_with("{{^");
                rendered.extend((!is_optional || !text.is_empty()).then_some(text));
            }
            Word::List { list, prefix } => {
                let items = at(context, list).as_array();
                for item in items.ok_or_else(|| Error::new(format!("`{list}` is not a list")))? {
                    rendered.push(prefix.clone() + &render("{{.}}", item, Escape::None)?);
                }
            }
        }
    }
    Ok(rendered)
}

impl Package {
    /// Its sub-commands.
    ///
    /// # Errors
    /// If `commands.toml` is invalid.
    pub fn commands(&self) -> Result<Vec<Command>, Error> {
        #[derive(Default, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        struct File {
            command: Vec<Command>,
        }
        let commands = self.toml::<File>(COMMANDS)?.command;
        for (index, command) in commands.iter().enumerate() {
            if let Some(problem) = command.problem(&commands[..index]) {
                return Err(Error::in_file(COMMANDS, format!("`{}`: {problem}", command.name)));
            }
        }
        Ok(commands)
    }

    /// Its `install.toml`, or the default.
    ///
    /// # Errors
    /// If the file is invalid.
    pub fn installation(&self) -> Result<Installation, Error> {
        let installation: Installation = self.toml("install.toml")?;
        if installation.protect.is_some() && self.file("plan.toml").is_none() {
            return Err(Error::in_file("install.toml", "`protect` needs a plan.toml"));
        }
        Ok(installation)
    }

    /// The images in its `layout.toml`; none without that file.
    ///
    /// # Errors
    /// If the file is invalid.
    pub fn layouts(&self) -> Result<Vec<Layout>, Error> {
        #[derive(Default, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        struct File {
            image: Vec<Layout>,
        }
        Ok(self.toml::<File>("layout.toml")?.image)
    }

    fn toml<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        toml::from_str(self.file(path).unwrap_or_default()).map_err(|error| Error::in_file(path, error))
    }
}

impl Command {
    /// Why no argument parser can be built for it. The parser's library would panic on these.
    fn problem(&self, earlier: &[Self]) -> Option<&'static str> {
        let is_word = |word: &str| {
            word.starts_with(|c: char| c.is_ascii_lowercase())
                && word.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
        };
        let overlaps = |other: &Self| self.name.split(' ').zip(other.name.split(' ')).all(|(a, b)| a == b);
        let names: Vec<&str> = self.args.iter().map(|arg| arg.name.as_str()).chain(GLOBAL_FLAGS).collect();
        let positional: Vec<&Argument> = self.args.iter().filter(|arg| !arg.flag).collect();
        let verbs = ["list", "add", "start", "stop", "restart", "replace", "promote", "remove"];
        let actions = [self.pod.is_some(), self.exec.is_some(), self.run.is_some(), self.set.is_some()];
        let problems = [
            (
                actions.iter().filter(|given| **given).count() != 1,
                "needs exactly one of `pod`, `exec`, `run` and `set`",
            ),
            (
                self.name.split(' ').count() > 2
                    || !self.name.split(' ').all(|word| is_word(word) && word != "help"),
                "the name must be one or two lowercase words",
            ),
            (earlier.iter().any(overlaps), "an earlier command has this name, or a part of it"),
            (
                names.iter().enumerate().any(|(index, name)| !is_word(name) || names[..index].contains(name)),
                "arguments need distinct lowercase names other than master, output, json, quiet and help",
            ),
            (
                self.args.iter().any(|arg| arg.kind == if arg.flag { Kind::Rest } else { Kind::List }),
                "a `list` must be a flag, and `rest` must not",
            ),
            (
                positional.iter().rev().skip(1).any(|arg| arg.kind == Kind::Rest || arg.default.is_some()),
                "only the last positional argument can be `rest` or have a default",
            ),
            (
                self.pod
                    .as_ref()
                    .is_some_and(|pod| !verbs.contains(&pod.verb.as_str()) || !self.args.is_empty()),
                "`pod` takes no `args`, and one of the verbs list, add, start, stop, restart, replace and remove",
            ),
            (
                self.set.is_some()
                    && self.args.iter().any(|arg| {
                        matches!(arg.kind, Kind::File | Kind::Rest)
                            || ["yes", "dry-run", "timeout"].contains(&&*arg.name)
                    }),
                "`set` takes no `file` or `rest`, and has the flags yes, dry-run and timeout already",
            ),
        ];
        problems.into_iter().find_map(|(found, problem)| found.then_some(problem))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::package::tests::package;

    #[test]
    fn values_stay_single_arguments() {
        let text =
            r#"then = ["{{#empty}}-x{{/empty}}", "{{a}}", "{{empty}}", { list = "b.c", prefix = "--c=" }]"#;
        let then = package(&[("install.toml", text)]).unwrap().installation().unwrap().then;
        let context = json!({"a": "x 'y'\n$z", "empty": "", "b": {"c": ["1 2", 3]}});
        assert_eq!(words(&then, &context).unwrap(), ["x 'y'\n$z", "", "--c=1 2", "--c=3"]);
    }

    #[test]
    fn a_requirement_follows_its_condition_and_the_type_of_its_option() {
        let text =
            "[[requires]]\npackage = 'db'\nendpoint = 'sql'\noption = 'use.db'\nwhen = { store = 'db' }";
        let required = &package(&[("install.toml", text)]).unwrap().installation().unwrap().requires[0];
        let options = |store: &str, db: Value| json!({"store": store, "use": {"db": db}});
        let (text, list) = (options("db", json!("")), options("db", json!([])));
        assert!(required.applies(&text) && required.applies(&list));
        assert!(!required.applies(&options("files", json!(""))));
        assert!(!required.applies(&options("db", json!(["a:1"]))));
        let addresses = ["a:1".to_owned(), "b:2".to_owned()];
        assert_eq!(required.assignment(&text, &addresses), "use.db=a:1,b:2");
        assert_eq!(required.assignment(&list, &addresses), r#"use.db=["a:1","b:2"]"#);
    }

    #[test]
    fn teams_get_distinct_accounts() {
        let account = Account { command: Vec::new(), name: "bucket".into(), secret: "secret".into() };
        let name = |bucket: &str, role| account.name_for(&json!({"bucket": bucket}), role);
        assert_eq!([name("", "eng/flink"), name("own", "eng/flink")], ["eng--flink", "own"]);
        let names =
            ["a-b/flink", "a_b/flink", "A-b/flink", "a/b/flink", "a--b/flink"].map(|role| name("", role));
        assert_eq!(std::collections::BTreeSet::from_iter(&names).len(), names.len(), "{names:?}");
    }

    #[test]
    fn commands_that_cannot_be_parsed_are_refused() {
        let exec = "help = ''\nexec = { pod = 'a', argv = [] }";
        for (text, cause) in [
            ("name = 'a'\nhelp = ''".to_owned(), "exactly one"),
            (format!("name = 'a b c'\n{exec}"), "one or two"),
            (format!("name = 'a'\n{exec}\n[[command]]\nname = 'a b'\n{exec}"), "an earlier command"),
            (format!("name = 'a'\n{exec}\nargs = [{{ name = 'json', help = '' }}]"), "distinct"),
            (
                format!("name = 'a'\n{exec}\nargs = [{{ name = 'x', help = '', kind = 'list' }}]"),
                "must be a flag",
            ),
            (
                format!(
                    "name = 'a'\n{exec}\nargs = [{{ name = 'x', help = '', default = '' }}, {{ name = 'y', help = '' }}]"
                ),
                "only the last",
            ),
            ("name = 'a'\nhelp = ''\npod = { type = 'a', verb = 'x' }".to_owned(), "one of the verbs"),
            (
                "name = 'a'\nhelp = ''\nset.steps = []\nargs = [{ name = 'yes', help = '' }]".to_owned(),
                "has the flags",
            ),
        ] {
            let error =
                package(&[(COMMANDS, &format!("[[command]]\n{text}"))]).unwrap().commands().unwrap_err();
            assert!(error.message.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn only_a_pod_type_can_be_protected() {
        let error = package(&[("install.toml", "protect = 'sever'")]).unwrap().installation().unwrap_err();
        assert!(error.to_string().contains("needs a plan.toml"), "{error}");
        let plan = "[pod.server]\ncpus = 1\nmem = 64\nargv = ['serve']";
        let package = package(&[("install.toml", "protect = 'sever'"), ("plan.toml", plan)]).unwrap();
        let error = crate::plan::Release::new(package, serde_json::json!({})).unwrap_err();
        assert!(error.to_string().contains("no pod type `sever`"), "{error}");
    }
}
