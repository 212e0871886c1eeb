//! Ids of apps, pods and groups.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::invalid::quote;
use crate::limits;

/// An absolute path such as `/shop/web`. Cheap to clone, and ordered as its text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PathId(Arc<str>);

impl PathId {
    /// The root group, `/`.
    pub fn root() -> Self {
        Self("/".into())
    }

    /// Parses an absolute path, or one relative to the group `base`. Resolves `.` and `..`.
    pub fn parse(text: &str, base: &PathId) -> Result<Self, String> {
        let mut segments: Vec<&str> = if text.starts_with('/') { vec![] } else { base.segments().collect() };
        for segment in text.split('/') {
            match segment {
                "" | "." => {}
                ".." if segments.pop().is_some() => {}
                ".." => return Err(format!("{} leads outside the root group", quote(text))),
                _ if segment.split('.').all(is_label) => segments.push(segment),
                _ => {
                    return Err(format!(
                        "{} is not a valid id: use a-z, 0-9, '-' and '.' between slashes, starting and ending with \
                         a letter or digit",
                        quote(text)
                    ));
                }
            }
        }
        let path = format!("/{}", segments.join("/"));
        if segments.len() > limits::DEPTH {
            return Err(format!("the id has {} segments; the limit is {}", segments.len(), limits::DEPTH));
        }
        if path.len() > limits::ID_BYTES {
            return Err(format!("the id has {} characters; the limit is {}", path.len(), limits::ID_BYTES));
        }
        Ok(Self(path.into()))
    }

    /// The inverse of [`safe`](Self::safe).
    pub fn from_safe(text: &str) -> Result<Self, String> {
        text.replace('_', "/").parse()
    }

    /// The path, with its leading slash.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this is `/`.
    pub fn is_root(&self) -> bool {
        &*self.0 == "/"
    }

    /// The segments, outermost first.
    pub fn segments(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.0.split('/').filter(|segment| !segment.is_empty())
    }

    /// The last segment; empty for the root.
    pub fn name(&self) -> &str {
        self.segments().next_back().unwrap_or("")
    }

    /// The enclosing group. The root is its own parent.
    pub fn parent(&self) -> PathId {
        match self.0.rfind('/') {
            Some(end) if end > 0 => Self(self.0[..end].into()),
            _ => Self::root(),
        }
    }

    /// The enclosing groups, innermost first, ending with the root.
    pub fn ancestors(&self) -> impl Iterator<Item = PathId> + use<> {
        let up = |id: &PathId| (!id.is_root()).then(|| id.parent());
        std::iter::successors(up(self), up)
    }

    /// The first segment as a path: `/shop` for `/shop/web` and for `/shop`.
    pub fn top(&self) -> PathId {
        Self(format!("/{}", self.segments().next().unwrap_or("")).into())
    }

    /// Whether this is inside `group`, at any depth. An id is not its own child.
    pub fn is_child_of(&self, group: &PathId) -> bool {
        self.0
            .strip_prefix(&*group.0)
            .is_some_and(|rest| rest.starts_with('/') || (group.is_root() && !rest.is_empty()))
    }

    /// The form used in task ids and keys: `shop_web`. No segment contains `_`, so it is unambiguous.
    pub fn safe(&self) -> String {
        self.0[1..].replace('/', "_")
    }
}

/// Whether `text` has the syntax of a lower-case DNS label.
pub(crate) fn is_label(text: &str) -> bool {
    !text.is_empty()
        && !text.starts_with('-')
        && !text.ends_with('-')
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
}

impl Default for PathId {
    fn default() -> Self {
        Self::root()
    }
}

/// Parses relative to the root, so `web` is `/web`.
impl FromStr for PathId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text, &Self::root())
    }
}

impl Borrow<str> for PathId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for PathId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl Serialize for PathId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

/// For stored ids: only the leading slash is checked.
impl<'de> Deserialize<'de> for PathId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        if text.starts_with('/') {
            Ok(Self(text.into()))
        } else {
            text.parse().map_err(serde::de::Error::custom)
        }
    }
}
