//! HTTP routes and their parameters, in each of the forms in which the servers declare them.

use super::Listing;
use super::source::Token::{self, Group, Text, Word};
use super::source::{Source, parts, tails, texts};

const METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];

pub(super) fn list(sources: &[Source]) -> Listing {
    let mut out = Listing::new();
    for source in sources {
        let mut last_path = "";
        for tail in tails(&source.tokens) {
            match tail {
                // An operator's order, with its operation id and the fields of its body.
                [Text(path), Text(id), Text(_), Group('{', fields), ..] => {
                    out.insert(format!("{path} {id}"));
                    for field in parts(fields) {
                        if let [Word(name), _, Word(kind), ..] = field {
                            out.insert(format!("{path} {id} {name}: {kind}"));
                        }
                    }
                }
                // The Mesos endpoints.
                [Text(path), Word("=>"), Word("Self"), ..]
                | [Text(path), Word("|"), _, Word("=>"), Word("Self"), ..]
                    if path.starts_with('/') =>
                {
                    out.insert((*path).to_owned());
                }
                [Word("=="), Text(path)] if path.starts_with("/api/") => {
                    out.insert((*path).to_owned());
                }
                [Word("text" | "integer" | "boolean"), Group('(', arguments), ..]
                    if let [Text(name), _, Text(_), ..] = arguments[..] =>
                {
                    out.insert(format!("?{name}"));
                }
                [Text(path), ..] if path.starts_with('/') => last_path = path,
                [Word("route"), Group('(', arguments), ..] => out.extend(match arguments[..] {
                    [Text(path), _, Word("Rpc"), _, _, _, Text(id), ..] => Some(format!("{path} {id}")),
                    [_, _, Word("Rpc"), _, _, _, Text(id), ..] => Some(format!("{last_path} {id}")),
                    [Text(path), ..] => Some(path.to_owned()),
                    _ => None,
                }),
                [
                    Word("call" | "query"),
                    Word("."),
                    Word("flag" | "parameter" | "parameters" | "text" | "integer" | "boolean"),
                    Group('(', arguments),
                    ..,
                ] if let [Text(name), ..] = arguments[..] => {
                    out.insert(format!("?{name}"));
                }
                // The services' API starts at a match on a request's path segments.
                [Word("match"), Word("call"), Word("."), Word("segments"), rest @ ..] => {
                    arms("", block(rest), source, sources, &mut out);
                }
                _ => {}
            }
        }
    }
    out
}

fn block<'a>(tokens: &'a [Token<'a>]) -> &'a [Token<'a>] {
    tokens
        .iter()
        .find_map(|token| if let Group('{', body) = token { Some(&body[..]) } else { None })
        .unwrap_or(&[])
}

/// Lists match arms such as `["v2", "apps", rest @ ..]` and `("GET", [id @ .., "tasks"])`.
fn arms(prefix: &str, mut body: &[Token], source: &Source, sources: &[Source], out: &mut Listing) {
    while let Some(arrow) = body.iter().position(|token| *token == Word("=>")) {
        let end = body[arrow..].iter().position(|token| matches!(token, Word(",") | Group('{', _)));
        let (arm, rest) = body.split_at(end.map_or(body.len(), |end| arrow + end + 1));
        body = rest;
        for pattern in arm[..arrow].iter().take_while(|token| **token != Word("if")) {
            let (methods, paths) = match pattern {
                Group('[', segments) => (vec![""], expand(prefix, segments)),
                Group('(', tuple) => {
                    // These routes have an id before the segments, unless the second element says that it is the root.
                    let has_id = parts(tuple).count() == 3 && !tuple.contains(&Word("true"));
                    let prefix = format!("{prefix}{}", if has_id { "/*" } else { "" });
                    let paths = match tuple.last() {
                        Some(Group('[', segments)) => expand(&prefix, segments),
                        _ => vec![format!("{prefix}/*")],
                    };
                    (texts(tuple).into_iter().filter(|text| METHODS.contains(text)).collect(), paths)
                }
                Text(method) if METHODS.contains(method) => (vec![*method], vec![prefix.to_owned()]),
                _ => continue,
            };
            for path in paths {
                out.extend(methods.iter().map(|method| format!("{path} {method}").trim_end().to_owned()));
                if prefix.is_empty() {
                    follow(path.trim_end_matches("/*"), &arm[arrow..], source, sources, out);
                } else if matches!(pattern, Group('(', tuple) if tuple.first() == Some(&Word("method"))) {
                    follow(prefix, &arm[arrow..], source, sources, out);
                }
            }
        }
    }
}

/// Lists the matches on a method or path in the functions that `handler` calls.
fn follow(prefix: &str, handler: &[Token], from: &Source, sources: &[Source], out: &mut Listing) {
    for call in tails(handler) {
        let (source, name) = match call {
            [Word(module), Word("::"), name, Group('(', _), ..] => {
                let base = from.path.with_file_name(module);
                let files = [base.with_extension("rs"), base.join("mod.rs")];
                (sources.iter().find(|it| files.iter().any(|file| file == it.path)), name)
            }
            [before, name, Group('(', _), ..] if *before != Word("::") => (Some(from), name),
            _ => continue,
        };
        let Some(source) = source else { continue };
        let Some(start) = source.tokens.windows(2).position(|it| it[0] == Word("fn") && it[1] == *name)
        else {
            continue;
        };
        for tail in tails(block(&source.tokens[start..])).iter().filter(|tail| tail[0] == Word("match")) {
            arms(prefix, block(tail), source, sources, out);
        }
    }
}

/// The paths that a slice pattern matches, with `*` for variables.
fn expand(prefix: &str, segments: &[Token]) -> Vec<String> {
    parts(segments).fold(vec![prefix.to_owned()], |paths, segment| {
        let mut choices = texts(segment);
        choices.extend(choices.is_empty().then_some("*"));
        paths.iter().flat_map(|path| choices.iter().map(move |choice| format!("{path}/{choice}"))).collect()
    })
}
