//! Rust sources as token trees. Most routes and JSON keys are inside macro calls, which a full parser would leave as tokens too.

use std::path::Path;

use Token::{Group, Text, Word};

#[derive(Debug, PartialEq)]
pub(super) enum Token<'a> {
    /// An identifier, a number or punctuation.
    Word(&'a str),
    /// A string or character literal, without its quotes.
    Text(&'a str),
    /// The opening bracket, and what is inside.
    Group(char, Vec<Token<'a>>),
}

/// A file without its comments and `#[cfg(test)]` items.
pub(super) struct Source<'a> {
    pub(super) path: &'a Path,
    pub(super) tokens: Vec<Token<'a>>,
}

impl<'a> Source<'a> {
    pub(super) fn new(path: &'a Path, mut text: &'a str) -> Self {
        Self { path, tokens: group(&mut text) }
    }
}

fn group<'a>(rest: &mut &'a str) -> Vec<Token<'a>> {
    let (mut tokens, mut test_start) = (Vec::new(), None);
    while let Some(token) = next(rest) {
        let ends_item = matches!(token, Word(";") | Group('{', _));
        if matches!(&token, Group('[', inner) if *inner == [Word("cfg"), Group('(', vec![Word("test")])]) {
            test_start = tokens.len().checked_sub(1);
        }
        tokens.push(token);
        if let Some(start) = test_start.take_if(|_| ends_item) {
            tokens.truncate(start);
        }
    }
    tokens
}

/// `None` at a closing bracket and at the end.
fn next<'a>(rest: &mut &'a str) -> Option<Token<'a>> {
    let text = rest.trim_start();
    let first = text.chars().next()?;
    let after = &text[first.len_utf8()..];
    *rest = after;
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    match first {
        '(' | '[' | '{' => Some(Group(first, group(rest))),
        ')' | ']' | '}' => None,
        '/' if after.starts_with(['/', '*']) => {
            *rest = after.split_once(if after.starts_with('/') { "\n" } else { "*/" })?.1;
            next(rest)
        }
        // A lifetime has no closing quote.
        '"' | '\'' if first == '"' || after.starts_with('\\') || after.chars().nth(1) == Some('\'') => {
            let mut escaped = false;
            let (literal, tail) = after.split_once(|c| {
                let closes = c == first && !escaped;
                escaped = c == '\\' && !escaped;
                closes
            })?;
            *rest = tail;
            Some(Text(literal))
        }
        _ => {
            let pair = ["=>", "->", "::", "..", "=="].iter().any(|pair| text.starts_with(pair));
            let length = text.len() - text.trim_start_matches(is_word).len();
            let (word, tail) = text.split_at(if pair { 2 } else { length.max(first.len_utf8()) });
            *rest = tail;
            if !matches!(word, "r" | "br" | "cr") || !tail.starts_with(['#', '"']) {
                return Some(Word(word));
            }
            *rest = tail.trim_start_matches('#');
            let Some(raw) = rest.strip_prefix('"') else { return next(rest) };
            let (literal, tail) = raw.split_once(&format!("\"{}", &tail[..tail.len() - rest.len()]))?;
            *rest = tail;
            Some(Text(literal))
        }
    }
}

/// Each token at any depth, in source order, together with the rest of its group.
pub(super) fn tails<'a>(tokens: &'a [Token<'a>]) -> Vec<&'a [Token<'a>]> {
    let mut found = Vec::new();
    for (index, token) in tokens.iter().enumerate() {
        found.push(&tokens[index..]);
        if let Group(_, inner) = token {
            found.extend(tails(inner));
        }
    }
    found
}

/// The literals at any depth.
pub(super) fn texts<'a>(tokens: &'a [Token<'a>]) -> Vec<&'a str> {
    tails(tokens).iter().filter_map(|tail| if let Text(text) = tail[0] { Some(text) } else { None }).collect()
}

/// The non-empty parts between commas that are not in angle brackets.
pub(super) fn parts<'a>(tokens: &'a [Token<'a>]) -> impl Iterator<Item = &'a [Token<'a>]> {
    let mut depth = 0;
    let separates = move |token: &Token| {
        depth += i32::from(*token == Word("<")) - i32::from(*token == Word(">"));
        depth <= 0 && *token == Word(",")
    };
    tokens.split(separates).filter(|part| !part.is_empty())
}

/// A struct, enum, field or variant.
pub(super) struct Item<'a> {
    path: &'a Path,
    /// The name and the arguments of each attribute.
    attributes: Vec<(&'a str, &'a [Token<'a>])>,
    pub(super) is_enum: bool,
    pub(super) name: &'a str,
    /// What follows the name.
    pub(super) rest: &'a [Token<'a>],
}

impl<'a> Item<'a> {
    /// All types that derive a trait.
    pub(super) fn all(sources: &'a [Source<'a>]) -> Vec<Self> {
        let derives = |tail: &&[Token]| matches!(tail, [Word("#"), Group('[', inner), ..] if inner.first() == Some(&Word("derive")));
        let of = |source: &'a Source| {
            tails(&source.tokens)
                .into_iter()
                .filter(derives)
                .filter_map(|tail| Self::parse(source.path, tail))
        };
        sources.iter().flat_map(of).collect()
    }

    fn parse(path: &'a Path, tokens: &'a [Token<'a>]) -> Option<Self> {
        let (mut attributes, mut is_enum) = (Vec::new(), false);
        for (index, token) in tokens.iter().enumerate() {
            match token {
                Group('[', inner) if let [Word(name), Group(_, arguments)] = &inner[..] => {
                    attributes.push((*name, &arguments[..]));
                }
                Word("enum") => is_enum = true,
                Word("#" | "pub" | "struct") | Group(..) | Text(_) => {}
                Word(name) => {
                    return Some(Self { path, attributes, is_enum, name, rest: &tokens[index + 1..] });
                }
            }
        }
        None
    }

    /// Its named fields, or its variants.
    pub(super) fn members(&self) -> Vec<Self> {
        match self.rest.iter().find(|token| matches!(token, Word(";") | Group('{', _))) {
            Some(Group(_, body)) => parts(body).filter_map(|part| Self::parse(self.path, part)).collect(),
            _ => Vec::new(),
        }
    }

    /// What follows `key` in each `#[attribute(key …)]`.
    fn options(&self, attribute: &str, key: &str) -> impl Iterator<Item = &'a [Token<'a>]> {
        let arguments = self.attributes.iter().filter(move |(name, _)| *name == attribute);
        arguments.flat_map(|(_, arguments)| parts(arguments)).filter_map(move |part| match part {
            [Word(name), rest @ ..] | [_, Word("::"), Word(name), rest @ ..] if *name == key => Some(rest),
            _ => None,
        })
    }

    pub(super) fn has(&self, attribute: &str, key: &str) -> bool {
        self.options(attribute, key).next().is_some()
    }

    /// The literals and numbers in `#[attribute(key = …)]`.
    pub(super) fn values(&self, attribute: &str, key: &str) -> Vec<String> {
        let literals = |rest: &'a [Token]| match rest {
            [_, Word(number)] if number.starts_with(char::is_numeric) => vec![*number],
            _ => texts(rest),
        };
        self.options(attribute, key).flat_map(literals).map(str::to_owned).collect()
    }

    /// The type of this field or tuple variant. Of several with one name, the nearest in the file tree.
    pub(super) fn target<'b>(&self, types: &'b [Self]) -> Option<&'b Self> {
        let tokens = if let [Group('(', inner), ..] = self.rest { inner } else { self.rest };
        let nearness = |item: &&Self| item.path.iter().zip(self.path).take_while(|(a, b)| a == b).count();
        let is_owner = |item: &Self| item.members().iter().any(|it| std::ptr::eq(it.rest, self.rest));
        types.iter().filter(|item| tokens.contains(&Word(item.name)) && !is_owner(item)).max_by_key(nearness)
    }
}

/// Applies a `rename_all` rule of serde or clap to an identifier.
pub(super) fn renamed(name: &str, rule: &str) -> String {
    let mut snake = String::new();
    for (index, letter) in name.char_indices() {
        snake.extend((index > 0 && letter.is_uppercase()).then_some('_'));
        snake.push(letter.to_ascii_lowercase());
    }
    let words = snake.split('_').filter(|word| !word.is_empty());
    let pascal: String = words.map(|word| word[..1].to_uppercase() + &word[1..]).collect();
    match rule {
        "lowercase" => name.to_lowercase(),
        "UPPERCASE" => name.to_uppercase(),
        "PascalCase" => pascal,
        "camelCase" => pascal[..1].to_lowercase() + &pascal[1..],
        "snake_case" => snake,
        "SCREAMING_SNAKE_CASE" => snake.to_uppercase(),
        "kebab-case" => snake.replace('_', "-"),
        "SCREAMING-KEBAB-CASE" => snake.replace('_', "-").to_uppercase(),
        _ => name.to_owned(),
    }
}
