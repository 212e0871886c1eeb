//! Placement constraints.

use std::sync::{Arc, OnceLock};

use fancy_regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use crate::Decimal;

/// How a constraint compares an agent's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Operator {
    /// No two instances share a value.
    Unique,
    /// All instances share one value: the given one, or that of the first instance.
    Cluster,
    /// Instances are spread evenly over the values.
    GroupBy,
    /// At most that many instances share a value.
    MaxPer,
    /// The whole value matches a regular expression.
    Like,
    /// The value is missing or does not match.
    Unlike,
    /// The value is equal, as text or as a number.
    Is,
}

impl Operator {
    /// The name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unique => "UNIQUE",
            Self::Cluster => "CLUSTER",
            Self::GroupBy => "GROUP_BY",
            Self::MaxPer => "MAX_PER",
            Self::Like => "LIKE",
            Self::Unlike => "UNLIKE",
            Self::Is => "IS",
        }
    }
}

/// A rule about the agents that a service may run on. Pods write it as an object, apps as an array.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Constraint {
    field_name: String,
    operator: Operator,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip)]
    regex: Arc<OnceLock<Result<Regex, String>>>,
}

impl Constraint {
    /// A constraint, not validated.
    pub fn new(field: &str, operator: Operator, value: Option<&str>) -> Self {
        Self { field_name: field.into(), operator, value: value.map(Into::into), regex: Arc::default() }
    }

    /// `@hostname` (also when written `hostname`), `@region`, `@zone`, or the name of an attribute.
    pub fn field(&self) -> &str {
        if self.field_name == "hostname" { "@hostname" } else { &self.field_name }
    }

    /// The operator.
    pub fn operator(&self) -> Operator {
        self.operator
    }

    /// The value, unless it is missing or empty.
    pub fn value(&self) -> Option<&str> {
        self.value.as_deref().filter(|value| !value.is_empty())
    }

    /// The number of `GROUP_BY` and `MAX_PER`.
    pub fn count(&self) -> Option<u32> {
        self.value()?.trim().parse().ok()
    }

    /// Whether an agent with this value passes, ignoring where other instances run. `None` is a missing attribute.
    ///
    /// `UNIQUE`, `GROUP_BY`, `MAX_PER` and `CLUSTER` without a value pass every agent that has the attribute: the
    /// caller counts instances. An expression that exceeds the backtracking limit passes no agent.
    pub fn allows(&self, actual: Option<&str>) -> bool {
        let Some(actual) = actual else { return self.operator == Operator::Unlike };
        let matched = || self.regex().as_ref().ok()?.is_match(actual).ok();
        match (self.operator, self.value()) {
            (Operator::Like, _) => matched() == Some(true),
            (Operator::Unlike, _) => matched() == Some(false),
            (Operator::Is | Operator::Cluster, Some(wanted)) => {
                let milli = |text: &str| text.parse::<Decimal>().ok().map(|n| n.mul_floor(2000).div_ceil(2));
                wanted == actual || milli(wanted).is_some_and(|wanted| Some(wanted) == milli(actual))
            }
            _ => true,
        }
    }

    pub(crate) fn regex(&self) -> &Result<Regex, String> {
        self.regex.get_or_init(|| {
            let pattern = self.value().unwrap_or("");
            // Parsed alone first, because the anchors would balance a pattern such as `a)|(b`.
            fancy_regex::Expr::parse_tree(pattern).map_err(|error| error.to_string())?;
            RegexBuilder::new(&format!("^(?:{pattern})$"))
                .backtrack_limit(10_000)
                .delegate_size_limit(1 << 20)
                .delegate_dfa_size_limit(256 << 10)
                .build()
                .map_err(|error| error.to_string())
        })
    }
}

impl Constraint {
    /// Reads an app's JSON form, or `FIELD:OPERATOR[:VALUE]` separated by commas.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let one = |item: &str| {
            let part = |(at, part): (usize, &str)| if at == 1 { part.to_uppercase() } else { part.into() };
            serde_json::Value::from_iter(item.splitn(3, ':').map(str::trim).enumerate().map(part))
        };
        let value: Result<serde_json::Value, _> = match text.trim() {
            json if json.starts_with('[') => serde_json::from_str(json),
            list => Ok(list.split(',').filter(|item| !item.trim().is_empty()).map(one).collect()),
        };
        let list = value.and_then(arrays::deserialize).map_err(|error| {
            format!(
                "{error}; write them as in `hostname:UNIQUE,rack:LIKE:r.*`, or as JSON if a value has a comma"
            )
        })?;
        Self::check(&list).map(|()| list)
    }
}

impl PartialEq for Constraint {
    fn eq(&self, other: &Self) -> bool {
        (self.field(), self.operator, self.value()) == (other.field(), other.operator, other.value())
    }
}

impl Eq for Constraint {}

/// As in `rack_id LIKE r[12]`.
impl std::fmt::Display for Constraint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.field_name, self.operator.as_str())?;
        self.value().map_or(Ok(()), |value| write!(f, " {value}"))
    }
}

/// The form `[[field, operator, value], …]` of apps.
pub(crate) mod arrays {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::{Constraint, Operator};

    #[derive(Deserialize)]
    #[serde(expecting = "[field, operator] or [field, operator, value]")]
    struct Array(String, Operator, #[serde(default)] Option<String>);

    pub(crate) fn serialize<S: Serializer>(list: &[Constraint], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(list.iter().map(|c| {
            [c.field_name.as_str(), c.operator.as_str()]
                .into_iter()
                .chain(c.value.as_deref())
                .collect::<Vec<_>>()
        }))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<Constraint>, D::Error> {
        let list = Vec::<Array>::deserialize(deserializer)?;
        Ok(list
            .iter()
            .map(|Array(field, operator, value)| Constraint::new(field, *operator, value.as_deref()))
            .collect())
    }
}
