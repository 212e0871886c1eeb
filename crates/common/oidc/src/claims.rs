//! What a provider says about somebody.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Map, Value};

/// The claims of a verified token, and perhaps of the provider's userinfo endpoint.
#[derive(Clone, Debug, Default)]
pub struct Claims(pub(crate) Map<String, Value>);

impl Claims {
    /// Verifies nothing.
    pub(crate) fn decode(token: &str) -> Option<Self> {
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok().map(Self)
    }

    /// A name with dots is also a path, as in `realm_access.roles`. An address that is marked as unverified counts as absent.
    fn get(&self, name: &str) -> Option<&Value> {
        if name == "email" && self.has("email_verified", "false") {
            return None;
        }
        let (first, path) = name.split_once('.').unwrap_or((name, ""));
        self.0.get(name).or_else(|| path.split('.').try_fold(self.0.get(first)?, |value, key| value.get(key)))
    }

    /// A claim's value, or the items of a list.
    pub fn values(&self, name: &str) -> Vec<String> {
        let items = self
            .get(name)
            .map(|value| value.as_array().map_or_else(|| std::slice::from_ref(value), Vec::as_slice));
        let text = |value: &Value| match value {
            Value::String(text) => Some(text.clone()),
            Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
            _ => None,
        };
        items.unwrap_or_default().iter().filter_map(text).collect()
    }

    fn has(&self, name: &str, value: &str) -> bool {
        self.values(name).iter().any(|it| it == value)
    }

    /// A claim that is a single value, and not empty.
    pub fn text(&self, name: &str) -> Option<String> {
        self.get(name).filter(|value| !value.is_array())?;
        self.values(name).pop().filter(|text| !text.is_empty())
    }

    /// Whether the provider has replaced a claim by a reference, as Entra ID does beyond 200 groups.
    pub fn is_too_large(&self, name: &str) -> bool {
        self.0.get("_claim_names").is_some_and(|names| names.get(name).is_some())
    }
}

impl From<Map<String, Value>> for Claims {
    fn from(claims: Map<String, Value>) -> Self {
        Self(claims)
    }
}
