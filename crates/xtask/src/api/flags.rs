//! The commands and flags of all binaries, from their clap attributes.

use super::Listing;
use super::source::Token::Word;
use super::source::{Item, Source, renamed};

pub(super) fn list(sources: &[Source]) -> Listing {
    let mut types = Item::all(sources);
    types.retain(|item| {
        ["Parser", "Args", "Subcommand", "ValueEnum"].iter().any(|name| item.has("derive", name))
    });
    let mut out = Listing::new();
    for parser in types.iter().filter(|item| item.has("derive", "Parser")) {
        command(&parser.values("command", "name").concat(), parser, &types, &mut 0, &mut out);
    }
    out
}

/// Aliases are listed like names, so a rename that keeps the old name as an alias is compatible.
fn names(item: &Item, attribute: &str, key: &str) -> Vec<String> {
    let name = item.values(attribute, key).pop().unwrap_or_else(|| renamed(item.name, "kebab-case"));
    let aliases = ["alias", "aliases", "visible_alias", "visible_aliases"];
    aliases.iter().flat_map(|key| item.values(attribute, key)).chain([name]).collect()
}

fn command(path: &str, item: &Item, types: &[Item], positionals: &mut u32, out: &mut Listing) {
    out.insert(path.to_owned());
    for member in item.members().iter().filter(|it| !it.has("arg", "skip") && !it.has("command", "skip")) {
        let target = member.target(types).unwrap_or(member);
        if member.has("command", "flatten") || (!item.is_enum && member.has("command", "subcommand")) {
            command(path, target, types, positionals, out);
        } else if item.is_enum {
            for name in names(member, "command", "name") {
                command(&format!("{path} {name}"), target, types, &mut 0, out);
            }
        } else {
            argument(path, member, target, positionals, out);
        }
    }
}

fn argument(path: &str, field: &Item, values: &Item, positionals: &mut u32, out: &mut Listing) {
    let mut spellings = Vec::new();
    if field.has("arg", "long") {
        spellings.extend(names(field, "arg", "long").iter().map(|name| format!("--{name}")));
    }
    if field.has("arg", "short") {
        spellings
            .push(format!("-{}", field.values("arg", "short").first().map_or(&field.name[..1], |it| it)));
    }
    if spellings.is_empty() {
        *positionals += 1;
        spellings.push(format!("<{positionals}>"));
    }
    let mut facts = vec![if field.rest == [Word(":"), Word("bool")] { "switch" } else { "value" }.to_owned()];
    facts.extend(field.rest.contains(&Word("Vec")).then(|| "repeatable".into()));
    facts.extend(field.has("arg", "global").then(|| "global".into()));
    for (key, label) in [("env", "env"), ("default_value", "default"), ("default_value_t", "default")] {
        facts.extend(field.values("arg", key).iter().map(|value| format!("{label} {value:?}")));
    }
    for value in values.members() {
        facts.extend(names(&value, "value", "name").iter().map(|name| format!("accepts {name}")));
    }
    for spelling in spellings {
        out.extend(facts.iter().map(|fact| format!("{path} {spelling}: {fact}")));
    }
}
