//! A serde deserializer for definitions that people wrote.
//!
//! It reports errors with the field's path, warns about unknown keys, treats `null` as missing, and accepts numbers
//! and booleans in quotes and enum values in any case.

use std::cell::RefCell;
use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, DeserializeOwned, IntoDeserializer, Visitor};
use serde_json::{Map, Value};

use crate::invalid::{printable, quote};
use crate::{Invalid, InvalidKind, Warning, limits};

/// Keys from other tools, or at the wrong level: the key, a key of the same object, and what was probably meant.
const MEANT: [(&str, &str, &str); 18] = [
    ("memory", "mem", "mem"),
    ("replicas", "instances", "instances"),
    ("count", "instances", "instances"),
    ("command", "cmd", "cmd"),
    ("environment", "env", "env"),
    ("env", "environment", "environment"),
    ("instances", "scaling", "scaling.instances"),
    ("image", "container", "container.docker.image"),
    ("image", "docker", "docker.image"),
    ("volumes", "container", "container.volumes"),
    ("portMappings", "container", "container.portMappings"),
    ("forcePullImage", "container", "container.docker.forcePullImage"),
    ("forcePullImage", "docker", "docker.forcePullImage"),
    ("forcePull", "forcePullImage", "forcePullImage"),
    ("network", "docker", "docker.network"),
    ("parameters", "docker", "docker.parameters"),
    ("minimumHealthCapacity", "upgradeStrategy", "upgradeStrategy.minimumHealthCapacity"),
    ("maximumOverCapacity", "upgradeStrategy", "upgradeStrategy.maximumOverCapacity"),
];

/// The warnings of one document. Those past the limit are dropped.
#[derive(Default)]
pub(crate) struct Warnings(RefCell<Vec<Warning>>);

impl Warnings {
    pub(crate) fn add(&self, path: impl Into<String>, message: impl Into<String>) {
        if !self.is_full() {
            self.0.borrow_mut().push(Warning::new(path, message));
        }
    }

    fn is_full(&self) -> bool {
        self.0.borrow().len() >= limits::PROBLEMS
    }

    pub(crate) fn unknown_key(&self, path: &str, key: &str, known: &[&str]) {
        if self.is_full() {
            return;
        }
        let key = printable(key);
        let meant = MEANT.iter().find(|(wrong, sibling, _)| *wrong == key && known.contains(sibling));
        let hint = meant.map(|(.., meant)| *meant).or_else(|| nearest(&key, known));
        let hint = hint.map(|meant| format!("; did you mean '{meant}'?")).unwrap_or_default();
        self.add(path, format!("unknown key '{key}' is ignored{hint}"));
    }

    pub(crate) fn into_vec(self) -> Vec<Warning> {
        self.0.into_inner()
    }
}

/// The known word that `word` is probably a misspelling of.
pub fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    let plain = |text: &str| text.to_lowercase().replace(['_', '-'], "");
    let word = plain(word);
    let (distance, best) = known.iter().map(|key| (strsim::osa_distance(&word, &plain(key)), *key)).min()?;
    (distance <= (word.len() / 4).clamp(1, 3)).then_some(best)
}

/// Reads `value`, which is at `path` in its document.
pub(crate) fn read<T: DeserializeOwned>(
    value: &Value,
    path: &str,
    warnings: &Warnings,
) -> Result<T, Invalid> {
    T::deserialize(Field { value, path: path.into(), key: "", siblings: &[], warnings }).map_err(|error| {
        let error = error.at(path);
        Invalid::new(InvalidKind::Type, error.path, error.message)
    })
}

/// Reads a whole document, with a warning for each unknown key.
pub fn read_lenient<T: DeserializeOwned>(value: &Value) -> Result<(T, Vec<Warning>), Invalid> {
    let warnings = Warnings::default();
    Ok((read(value, "", &warnings)?, warnings.into_vec()))
}

/// The message for a value of the wrong type.
pub(crate) fn mismatch(value: &Value, expected: &str) -> String {
    let got = match value {
        Value::String(text) => quote(text),
        Value::Array(_) => "an array".into(),
        Value::Object(_) => "an object".into(),
        other => other.to_string(),
    };
    format!("got {got}, expected {expected}")
}

#[derive(Debug)]
struct Error {
    /// Until `located`, relative to the value that is being read.
    path: String,
    located: bool,
    message: String,
}

impl Error {
    fn at(self, path: &str) -> Self {
        if self.located { self } else { Self { path: format!("{path}{}", self.path), located: true, ..self } }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

impl de::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self { path: String::new(), located: false, message: message.to_string() }
    }

    fn missing_field(field: &'static str) -> Self {
        Self { path: format!("/{field}"), ..Self::custom("is required") }
    }

    fn unknown_variant(variant: &str, expected: &'static [&'static str]) -> Self {
        Self::custom(format!("got {}, expected one of {}", quote(variant), expected.join(", ")))
    }
}

struct Field<'a> {
    value: &'a Value,
    path: String,
    /// Empty in an array.
    key: &'a str,
    /// The known keys of the enclosing struct.
    siblings: &'static [&'static str],
    warnings: &'a Warnings,
}

/// The entries of an object or array. An error gets the path of the innermost entry.
struct Entries<'a, I> {
    fields: I,
    next: Option<Field<'a>>,
}

impl<'a, I: Iterator<Item = Field<'a>>> de::MapAccess<'a> for Entries<'a, I> {
    type Error = Error;

    fn next_key_seed<K: de::DeserializeSeed<'a>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.next = self.fields.next();
        self.next.as_ref().map(|field| seed.deserialize(field.key.into_deserializer())).transpose()
    }

    fn next_value_seed<V: de::DeserializeSeed<'a>>(&mut self, seed: V) -> Result<V::Value, Error> {
        self.next.take().expect("serde reads the key first").read(seed)
    }
}

impl<'a, I: Iterator<Item = Field<'a>>> de::SeqAccess<'a> for Entries<'a, I> {
    type Error = Error;

    fn next_element_seed<T: de::DeserializeSeed<'a>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        self.fields.next().map(|field| field.read(seed)).transpose()
    }
}

impl<'a> Field<'a> {
    fn read<T: de::DeserializeSeed<'a>>(self, seed: T) -> Result<T::Value, Error> {
        let path = self.path.clone();
        seed.deserialize(self).map_err(|error| error.at(&path))
    }

    fn expected(&self, what: &str) -> Error {
        de::Error::custom(mismatch(self.value, what))
    }

    fn entries(
        self,
        object: &'a Map<String, Value>,
        siblings: &'static [&'static str],
    ) -> impl de::MapAccess<'a, Error = Error> {
        let fields = object.iter().filter(|(_, value)| !value.is_null()).map(move |(key, value)| Field {
            value,
            path: format!("{}/{}", self.path, printable(key)),
            key,
            siblings,
            warnings: self.warnings,
        });
        Entries { fields, next: None }
    }

    fn number(&self) -> Option<f64> {
        self.value.as_f64().or_else(|| self.value.as_str()?.trim().parse().ok())
    }

    fn integer(&self, max: u32) -> Result<u32, Error> {
        match self.number() {
            Some(number) if number.fract() == 0.0 && (0.0..=max.into()).contains(&number) => {
                Ok(number as u32)
            }
            Some(_) => Err(self.expected(&format!("a whole number from 0 to {max}"))),
            None => Err(self.expected("a number")),
        }
    }
}

impl<'a> de::Deserializer<'a> for Field<'a> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Object(_) => self.deserialize_map(visitor),
            Value::Array(_) => self.deserialize_seq(visitor),
            scalar => scalar.deserialize_any(visitor).map_err(de::Error::custom),
        }
    }

    fn deserialize_bool<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        let value = self.value.as_bool().or_else(|| self.value.as_str()?.trim().to_lowercase().parse().ok());
        visitor.visit_bool(value.ok_or_else(|| self.expected("true or false"))?)
    }

    fn deserialize_u16<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u32(self.integer(u16::MAX.into())?)
    }

    fn deserialize_u32<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u32(self.integer(u32::MAX)?)
    }

    fn deserialize_f64<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_f64(self.number().ok_or_else(|| self.expected("a number"))?)
    }

    fn deserialize_string<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        // Labels, arguments and values are often written without quotes. A fraction is refused: 1.10 would become 1.1.
        let free_text = self.siblings.is_empty() || matches!(self.key, "user" | "value");
        match self.value {
            Value::String(text) if text.contains('\0') => Err(self.expected("text without a NUL character")),
            Value::String(text) => visitor.visit_str(text),
            Value::Bool(_) | Value::Number(_) if free_text && !self.value.is_f64() => {
                visitor.visit_string(self.value.to_string())
            }
            _ => Err(self.expected("a string")),
        }
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_seq<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        let items = self.value.as_array().ok_or_else(|| self.expected("an array"))?;
        let fields = items.iter().enumerate().map(|(index, value)| Field {
            value,
            path: format!("{}({index})", self.path),
            key: "",
            siblings: &[],
            warnings: self.warnings,
        });
        visitor.visit_seq(Entries { fields, next: None })
    }

    fn deserialize_tuple_struct<V: Visitor<'a>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.value.as_array().is_none_or(|items| items.len() > len) {
            return Err(self.expected(&(&visitor as &dyn de::Expected).to_string()));
        }
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_struct("", &[], visitor)
    }

    fn deserialize_struct<V: Visitor<'a>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let object = self.value.as_object().ok_or_else(|| self.expected("an object"))?;
        visitor.visit_map(self.entries(object, fields))
    }

    fn deserialize_enum<V: Visitor<'a>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.value {
            Value::String(text) => {
                let variant =
                    variants.iter().copied().find(|variant| variant.eq_ignore_ascii_case(text.trim()));
                visitor.visit_enum(variant.unwrap_or(text).into_deserializer())
            }
            Value::Object(object) if object.values().filter(|value| !value.is_null()).count() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(self.entries(object, variants)))
            }
            _ => Err(self.expected(&format!("one of {}", variants.join(", ")))),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        self.warnings.unknown_key(&self.path, self.key, self.siblings);
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        <W: Visitor<'a>>
        i8 i16 i32 i64 u8 u64 f32 char str bytes byte_buf unit unit_struct newtype_struct tuple identifier
    }
}
