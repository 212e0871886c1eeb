//! JSON keys and enum values: those of the CLI, the REST APIs, package files and stored records.
//!
//! A line has the keys of one object and no Rust name, so types can be renamed, moved, or replaced by `json!`.

use super::Listing;
use super::source::Token::{self, Group, Text, Word};
use super::source::{Item, Source, renamed, tails};

pub(super) fn list(sources: &[Source]) -> Listing {
    let mut out = Listing::new();
    let mut add = |kind: &str, keys: Listing| {
        out.extend((!keys.is_empty()).then(|| format!("{kind}: {}", Vec::from_iter(keys).join(" "))));
    };
    let mut types = Item::all(sources);
    types.retain(|item| item.has("derive", "Serialize") || item.has("derive", "Deserialize"));
    for item in &types {
        if !item.has("serde", "untagged") {
            add(if item.is_enum { "enum" } else { "object" }, keys(item, &types));
        }
        add("key", ["tag", "content"].iter().flat_map(|key| item.values("serde", key)).collect());
        item.members().iter().for_each(|variant| add("object", keys(variant, &types)));
    }
    for tail in sources.iter().flat_map(|source| tails(&source.tokens)) {
        match tail {
            // Outside of `json!`, no string is followed by a colon.
            [Group('{', body), ..] => add("object", body.windows(2).filter_map(literal_key).collect()),
            [Group('[', inner), Word("="), ..]
            | [Word("serialize_entry" | "serialize_field" | "open_list"), Group('(', inner), ..]
            | [Word("json"), Word("."), Word("list"), Group('(', inner), ..]
                if let [Text(key), ..] = inner[..] =>
            {
                add("key", [key.to_owned()].into());
            }
            _ => {}
        }
    }
    out
}

fn literal_key(pair: &[Token]) -> Option<String> {
    if let [Text(key), Word(":")] = pair { Some((*key).to_owned()) } else { None }
}

fn keys(item: &Item, types: &[Item]) -> Listing {
    let rule = item.values("serde", "rename_all").concat();
    let mut out = Listing::new();
    for member in
        item.members().iter().filter(|it| !it.has("serde", "skip") && !it.has("serde", "skip_serializing"))
    {
        if member.has("serde", "flatten") {
            out.extend(member.target(types).into_iter().flat_map(|inner| keys(inner, types)));
            continue;
        }
        out.insert(member.values("serde", "rename").pop().unwrap_or_else(|| renamed(member.name, &rule)));
        // An alias is only read, so it cannot replace a key that was written.
        out.extend(member.values("serde", "alias").iter().map(|alias| format!("({alias})")));
    }
    out
}

/// Whether `new` is the object `old` with more keys.
pub(super) fn extends(old: &str, new: &str) -> bool {
    old.split(' ').all(|key| new.split(' ').any(|other| other == key))
}
