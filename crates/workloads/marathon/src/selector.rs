//! The label selectors of `GET /v2/apps?label=`.

use std::str::FromStr;

use crate::invalid::quote;
use crate::{Invalid, Labels};

/// Conditions such as `a, b==x, c!=y, d in (x,y), e notin (z)`. All must hold, and each requires its label to exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector(Vec<Condition>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Condition {
    key: String,
    values: Vec<String>,
    /// Whether the label's value must be among `values`, or must not.
    among: bool,
}

impl Selector {
    /// Whether the labels meet all conditions.
    pub fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|c| labels.get(&c.key).is_some_and(|value| c.values.contains(value) == c.among))
    }
}

impl FromStr for Selector {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let mut input = Input(text);
        let conditions = input.list(Input::condition).filter(|_| input.0.trim().is_empty());
        conditions.map(Self).ok_or_else(|| {
            let forms = "KEY, KEY==VALUE, KEY!=VALUE, KEY in (A,B) or KEY notin (A,B), separated by commas";
            Invalid::rule("/label", format!("got {}, expected {forms}", quote(text)))
        })
    }
}

/// The text that is not parsed yet.
struct Input<'a>(&'a str);

impl Input<'_> {
    fn eat(&mut self, token: &str) -> bool {
        self.0.trim_start().strip_prefix(token).map(|rest| self.0 = rest).is_some()
    }

    fn list<T>(&mut self, item: fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        if !matches!(self.0.trim_start().chars().next(), None | Some(')')) {
            items.push(item(self)?);
            while self.eat(",") {
                items.push(item(self)?);
            }
        }
        Some(items)
    }

    /// A key or value. A backslash escapes the next character.
    fn term(&mut self) -> Option<String> {
        let mut term = String::new();
        let mut chars = self.0.trim_start().chars();
        loop {
            self.0 = chars.as_str();
            match chars.next() {
                Some('\\') => term.push(chars.next()?),
                Some(c) if !c.is_whitespace() && !",()=!".contains(c) => term.push(c),
                _ => return (!term.is_empty()).then_some(term),
            }
        }
    }

    fn condition(&mut self) -> Option<Condition> {
        let key = self.term()?;
        let operator = ["==", "!=", "in", "notin"].into_iter().find(|operator| self.eat(operator));
        let values = match operator {
            None => Vec::new(),
            Some("==" | "!=") => vec![self.term()?],
            Some(_) => {
                self.eat("(").then_some(())?;
                self.list(Self::term).filter(|_| self.eat(")"))?
            }
        };
        Some(Condition { key, values, among: matches!(operator, Some("==" | "in")) })
    }
}
