//! An order as a REST route or a form: named values instead of a message.

use std::collections::BTreeMap;

use proffer_types::Resources;
use proffer_types::quota::Limit;

use super::{Encoded, Rpc};
use crate::InvalidField;
use crate::admin::v1 as pb;
use crate::common::v1::{Quota, Resource};

/// The POST route of an order.
#[derive(Debug)]
pub struct Operation {
    pub rpc: Rpc,
    /// The cluster version that it needs.
    pub since: u32,
    /// The OpenAPI operation ID.
    pub id: &'static str,
    pub summary: &'static str,
    /// Parts in braces stand for one path segment.
    pub path: &'static str,
    /// The fields of the JSON body.
    pub fields: &'static [Field],
    /// Builds the request.
    pub request: fn(pb::AdminCall, &Given) -> Result<Encoded, InvalidField>,
}

/// A field of a JSON body.
#[derive(Clone, Copy, Debug)]
pub struct Field {
    pub name: &'static str,
    pub kind: Kind,
    /// Its description.
    pub text: &'static str,
}

/// The type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    Integer,
    /// A decimal number, given as [`Value::Text`].
    Number,
    Boolean,
    /// RFC 3339 text, given as [`Value::Integer`] in milliseconds since 1970.
    Time,
    /// An agent's ID or host name, given as [`Value::Integer`].
    Agent,
    /// An object of strings.
    Labels,
}

/// The value of a field or path segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Text(String),
    Integer(u64),
    Boolean(bool),
    Labels(BTreeMap<String, String>),
}

/// What a [`Value`] can hold.
pub trait FromValue: Sized {
    /// `None` for a value of another type.
    fn from_value(value: &Value) -> Option<Self>;
}

macro_rules! from_value {
    ($($variant:ident: $type:ty),*) => {$(
        impl FromValue for $type {
            fn from_value(value: &Value) -> Option<Self> {
                if let Value::$variant(value) = value { Some(value.to_owned()) } else { None }
            }
        }
    )*};
}
from_value!(Text: String, Integer: u64, Boolean: bool, Labels: BTreeMap<String, String>);

/// The path segments and body fields of a request, by name. `{agent}` and `{framework}` are resolved to their numbers.
#[derive(Clone, Debug, Default)]
pub struct Given(pub BTreeMap<&'static str, Value>);

impl Given {
    pub(super) fn get<T: FromValue>(&self, name: &str) -> Option<T> {
        T::from_value(self.0.get(name)?)
    }

    pub(super) fn or_default<T: FromValue + Default>(&self, name: &str) -> T {
        self.get(name).unwrap_or_default()
    }

    pub(super) fn need<T: FromValue>(&self, name: &str) -> Result<T, InvalidField> {
        self.get(name).ok_or_else(|| InvalidField { path: name.into(), reason: "is required".into() })
    }

    /// Amounts in their text form; none if the field is absent.
    pub(super) fn resources(&self, name: &str) -> Result<Vec<Resource>, InvalidField> {
        let Some(text) = self.get::<String>(name) else { return Ok(Vec::new()) };
        let reason = match Resources::parse(&text) {
            Ok(resources) if !resources.is_empty() => return Ok(crate::to_proto::resources(&resources)),
            Ok(_) => "names no amounts".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(InvalidField { path: name.into(), reason })
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<f64>, InvalidField> {
        let number = self.get::<String>(name).map(|text| text.trim().parse()).transpose();
        number.map_err(|_| InvalidField { path: name.into(), reason: "must be a number".into() })
    }

    /// A guarantee or limit in its text form.
    pub(super) fn quota(&self, name: &str) -> Result<Option<Quota>, InvalidField> {
        let quota = self.get::<String>(name).map(|text| Limit::parse(&text)).transpose();
        let quota = quota.map_err(|error| InvalidField { path: name.into(), reason: error.reason })?;
        Ok(quota.map(|amounts| crate::to_proto::quota(amounts.iter())))
    }

    /// Two fields that make sense only together.
    pub(super) fn both(&self, first: &str, second: &str) -> Result<Option<(u64, u64)>, InvalidField> {
        let pair = (self.get(first), self.get(second));
        if pair.0.is_some() != pair.1.is_some() {
            let reason = format!("must be specified together with `{first}`");
            return Err(InvalidField { path: second.into(), reason });
        }
        Ok(pair.0.zip(pair.1))
    }
}
