//! Mustache templates, with the escaping of the target format instead of HTML's.
//!
//! General mustache libraries differ from DC/OS in escaping and in which values turn a section off, and so fail on a
//! third of the Universe packages.

use std::fmt::Write;

use serde_json::Value;

use crate::Error;

const DEPTH_MAX: usize = 64;
const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// Bounds nested list sections that produce no output.
const STEPS_MAX: usize = 1_000_000;
/// Bounds the cost of a step, which looks a name up in every open section.
const NAME_BYTES_MAX: usize = 256;

/// How strings are inserted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Escape {
    /// Unchanged: for one argument or one variable.
    None,
    /// Inside double quotes of JSON, YAML or TOML.
    Json,
    /// In XML text or attributes.
    Xml,
    /// As a value of a Java properties file.
    Properties,
    /// Inside single quotes of a shell script.
    Shell,
    /// Unchanged, but control characters are an error.
    Line,
}

impl Escape {
    /// The escaping for a file, by its extension.
    pub fn for_file(path: &str) -> Self {
        match path.rsplit_once('.').map(|(_, extension)| extension) {
            Some("json" | "yaml" | "yml" | "toml") => Self::Json,
            Some("xml") => Self::Xml,
            Some("properties") => Self::Properties,
            Some("sh") => Self::Shell,
            _ => Self::Line,
        }
    }

    fn append(self, name: &str, text: &str, out: &mut String) -> Result<(), Error> {
        for (index, c) in text.chars().enumerate() {
            match (self, c) {
                (Self::Json, '"') => out.push_str("\\\""),
                (Self::Json | Self::Properties, '\\') => out.push_str("\\\\"),
                (Self::Json, c) if c.is_control() => append_utf16(c, out),
                (Self::Properties, c) if c.is_control() || !c.is_ascii() => append_utf16(c, out),
                (Self::Properties, ' ') if index == 0 => out.push_str("\\ "),
                (Self::Xml, '<' | '>' | '&' | '"' | '\'' | '\n' | '\r' | '\t') => {
                    let _ = write!(out, "&#{};", u32::from(c));
                }
                (Self::Shell, '\'') => out.push_str("'\\''"),
                (Self::Line | Self::Xml, c) if c.is_control() => {
                    return Err(Error::new(format!("`{name}` must not contain the character {c:?} here")));
                }
                (_, c) => out.push(c),
            }
        }
        Ok(())
    }
}

fn append_utf16(c: char, out: &mut String) {
    for unit in c.encode_utf16(&mut [0; 2]) {
        let _ = write!(out, "\\u{unit:04x}");
    }
}

/// Renders `template`.
///
/// # Errors
/// A syntax error, a variable that `context` lacks, or a value that the format cannot hold.
pub fn render(template: &str, context: &Value, escape: Escape) -> Result<String, Error> {
    Renderer { escape, strict: true, out: String::new(), steps: 0 }.run(template, context)
}

/// Renders a Universe template, in which missing variables are empty.
pub(crate) fn render_universe(template: &str, context: &Value) -> Result<String, Error> {
    Renderer { escape: Escape::Json, strict: false, out: String::new(), steps: 0 }.run(template, context)
}

enum Node<'a> {
    Text(&'a str),
    Variable(&'a str),
    Section { name: &'a str, inverted: bool, body: Vec<Node<'a>> },
}

fn parse(template: &str) -> Result<Vec<Node<'_>>, Error> {
    let (mut nodes, mut open, mut rest) = (Vec::new(), Vec::new(), template);
    while let Some((before, tag)) = rest.split_once("{{") {
        let fail = |what: String| {
            let line = template[..template.len() - tag.len()].matches('\n').count() + 1;
            Error::new(format!("line {line}: {what}"))
        };
        let close = if tag.starts_with('{') { "}}}" } else { "}}" };
        let (inner, after) = tag.split_once(close).ok_or_else(|| fail(format!("`{close}` is missing")))?;
        let inner = inner.trim();
        let name = inner.strip_prefix(['#', '^', '/', '&', '{']).unwrap_or(inner).trim();
        let line_start =
            template[..template.len() - rest.len()].ends_with('\n') || rest.len() == template.len();
        let (before, after) = if inner.starts_with(['#', '^', '/', '!']) {
            without_own_line(before, after, line_start)
        } else {
            (before, after)
        };
        nodes.push(Node::Text(before));
        match inner.chars().next() {
            Some('!') => {}
            _ if name.len() > NAME_BYTES_MAX => {
                return Err(fail(format!("a name is longer than {NAME_BYTES_MAX} bytes")));
            }
            Some('#' | '^') if open.len() == DEPTH_MAX => {
                return Err(fail(format!("more than {DEPTH_MAX} nested sections")));
            }
            Some(sigil @ ('#' | '^')) => open.push((name, sigil == '^', std::mem::take(&mut nodes))),
            Some('/') => match open.pop() {
                Some((opened, inverted, outer)) if opened == name => {
                    let body = std::mem::replace(&mut nodes, outer);
                    nodes.push(Node::Section { name, inverted, body });
                }
                _ => return Err(fail(format!("`{name}` is not the section that is open"))),
            },
            Some('>' | '=') => return Err(fail("partials and other delimiters are not supported".into())),
            _ => nodes.push(Node::Variable(name)),
        }
        rest = after;
    }
    nodes.push(Node::Text(rest));
    match open.pop() {
        Some((name, ..)) => Err(Error::new(format!("the section `{name}` is not closed"))),
        None => Ok(nodes),
    }
}

/// Removes the line of a tag that is alone on it. `line_start` says whether `before` starts a line.
fn without_own_line<'a>(before: &'a str, after: &'a str, line_start: bool) -> (&'a str, &'a str) {
    let (head, tail) = (before.trim_end_matches([' ', '\t']), after.trim_start_matches([' ', '\t', '\r']));
    match tail.strip_prefix('\n') {
        Some(tail) if head.ends_with('\n') || (head.is_empty() && line_start) => (head, tail),
        _ => (before, after),
    }
}

#[derive(Clone, Copy)]
struct Scope<'a> {
    value: &'a Value,
    /// Index and length, if the value is an item of a list.
    position: Option<(usize, usize)>,
}

struct Renderer {
    escape: Escape,
    strict: bool,
    out: String,
    steps: usize,
}

impl Renderer {
    fn run(mut self, template: &str, context: &Value) -> Result<String, Error> {
        self.nodes(&parse(template)?, &mut vec![Scope { value: context, position: None }])?;
        Ok(self.out)
    }

    fn nodes<'a>(&mut self, nodes: &[Node], scopes: &mut Vec<Scope<'a>>) -> Result<(), Error> {
        for node in nodes {
            self.steps += 1;
            if self.steps > STEPS_MAX || self.out.len() > OUTPUT_BYTES_MAX {
                return Err(Error::new("the template expands to more than 4 MiB or a million tags"));
            }
            match node {
                Node::Text(text) => self.out.push_str(text),
                Node::Variable(name) => {
                    match position(name, scopes).as_ref().or_else(|| find(name, scopes)) {
                        Some(value) => self.insert(name, value)?,
                        None if self.strict => return Err(Error::new(format!("`{name}` is not defined"))),
                        None => {}
                    }
                }
                Node::Section { name, inverted, body } => {
                    let value = find(name, scopes);
                    let on = position(name, scopes).as_ref().or(value).is_some_and(is_on);
                    match value {
                        _ if on == *inverted => {}
                        Some(Value::Array(items)) if on => {
                            for (index, value) in items.iter().enumerate() {
                                self.within(
                                    Scope { value, position: Some((index, items.len())) },
                                    body,
                                    scopes,
                                )?;
                            }
                        }
                        Some(value) if on => self.within(Scope { value, position: None }, body, scopes)?,
                        _ => self.nodes(body, scopes)?,
                    }
                }
            }
        }
        Ok(())
    }

    fn within<'a>(
        &mut self,
        scope: Scope<'a>,
        body: &[Node],
        scopes: &mut Vec<Scope<'a>>,
    ) -> Result<(), Error> {
        scopes.push(scope);
        self.nodes(body, scopes)?;
        scopes.pop();
        Ok(())
    }

    fn insert(&mut self, name: &str, value: &Value) -> Result<(), Error> {
        match value {
            Value::Null => {}
            Value::String(text) => self.escape.append(name, text, &mut self.out)?,
            // Rust prints 1024.0 as 1024, and JSON does not.
            Value::Number(number) if number.is_f64() => {
                self.out += &number.as_f64().unwrap_or(0.0).to_string()
            }
            other if self.escape == Escape::Json => self.out += &other.to_string(),
            other => self.escape.append(name, &other.to_string(), &mut self.out)?,
        }
        Ok(())
    }
}

/// Zero is on, as in DC/OS.
fn is_on(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        _ => true,
    }
}

fn position(name: &str, scopes: &[Scope]) -> Option<Value> {
    let (index, length) = scopes.iter().rev().find_map(|scope| scope.position)?;
    match name {
        "@index" => Some(index.into()),
        "@first" => Some((index == 0).into()),
        "@key" | "@value" => {
            let (key, value) = scopes.last()?.value.as_str()?.split_once('=')?;
            Some(if name == "@key" { key } else { value }.into())
        }
        "@last" => Some((index + 1 == length).into()),
        _ => None,
    }
}

fn find<'a>(name: &str, scopes: &[Scope<'a>]) -> Option<&'a Value> {
    if name == "." {
        return scopes.last().map(|scope| scope.value);
    }
    let child =
        |value: &'a Value, key: &str| value.get(key).or_else(|| value.get(key.parse::<usize>().ok()?));
    scopes
        .iter()
        .rev()
        .find_map(|scope| scope.value.get(name).or_else(|| name.split('.').try_fold(scope.value, child)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn text(template: &str, context: &Value) -> String {
        render(template, context, Escape::Json).expect(template)
    }

    #[test]
    fn all_three_tags_escape_json_once_and_never_html() {
        let context = json!({"a-b": {"c": "<\"\\\n>"}});
        assert_eq!(text("{{a-b.c}}|{{{a-b.c}}}|{{& a-b.c }}", &context), [r#"<\"\\\u000a>"#; 3].join("|"));
    }

    #[test]
    fn numbers_booleans_and_lists_print_as_in_json() {
        let context = json!({"whole": 1024.0, "half": 0.5, "yes": true, "list": ["a", 1]});
        assert_eq!(
            text("{{whole}} {{half}} {{yes}} {{list}} {{list.1}}", &context),
            r#"1024 0.5 true ["a",1] 1"#
        );
    }

    #[test]
    fn sections_are_off_for_empty_values_but_on_for_zero() {
        let state =
            |value: Value| text("{{#x}}on{{/x}}{{^x}}off{{/x}}{{#absent}}!{{/absent}}", &json!({"x": value}));
        assert_eq!([json!(null), json!(false), json!(""), json!([])].map(state), ["off"; 4]);
        assert_eq!([json!(0), json!("false"), json!({}), json!([1])].map(state), ["on"; 4]);
    }

    #[test]
    fn lists_repeat_and_see_outer_names() {
        let context = json!({"port": 1, "pods": [{"host": "a"}, {"host": "b", "port": 2}]});
        let joined = "{{#pods}}{{@index}}={{host}}:{{port}}{{^@last}},{{/@last}}{{/pods}}";
        assert_eq!(text(joined, &context), "0=a:1,1=b:2");
        assert_eq!(text("{{#l}}{{@key}}|{{@value}}{{/l}}", &json!({"l": ["a=b=c"]})), "a|b=c");
        assert_eq!(text("{{! all }}\n  {{#pods}}\n{{host}}\n  {{/pods}}\nend", &context), "a\nb\nend");
    }

    #[test]
    fn a_value_stays_a_value_in_each_format() {
        let context = json!({"v": " a'\"<&\\\nb=é{{v}}"});
        let file = |name| render("{{v}}", &context, Escape::for_file(name)).map_err(|error| error.message);
        assert_eq!(file("a.xml").unwrap(), r" a&#39;&#34;&#60;&#38;\&#10;b=é{{v}}");
        assert_eq!(file("a.properties").unwrap(), r#"\ a'"<&\\\u000ab=\u00e9{{v}}"#);
        assert_eq!(file("a.sh").unwrap(), " a'\\''\"<&\\\nb=é{{v}}");
        assert_eq!(
            serde_json::from_str::<Value>(&format!("\"{}\"", file("a.yml").unwrap())).unwrap(),
            context["v"]
        );
        assert_eq!(file("a.conf").unwrap_err(), r"`v` must not contain the character '\n' here");
    }

    #[test]
    fn mistakes_and_runaway_templates_are_errors() {
        let context = json!({"l": vec![0; 100]});
        let error = |template: &str| render(template, &context, Escape::None).unwrap_err().message;
        assert_eq!(error("{{x}}"), "`x` is not defined");
        assert_eq!(error("\n{{x"), "line 2: `}}` is missing");
        assert_eq!(error("{{#l}}{{/m}}"), "line 1: `m` is not the section that is open");
        assert_eq!(error("{{#l}}"), "the section `l` is not closed");
        assert!(error(&"{{#l}}".repeat(100)).contains("nested sections"));
        assert!(error(&("{{#l}}".repeat(9) + &"{{/l}}".repeat(9))).contains("a million tags"));
        assert_eq!(
            error(&format!("{{{{^{}}}}}", "n".repeat(257))),
            "line 1: a name is longer than 256 bytes"
        );
        assert_eq!(render(&format!("{{{{!{}}}}}", "n".repeat(257)), &context, Escape::None).unwrap(), "");
        assert_eq!(render_universe("[{{x}}]", &context).unwrap(), "[]");
    }
}
