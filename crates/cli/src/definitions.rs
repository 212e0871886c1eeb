//! Definitions in JSON or YAML, as people save them.

use proffer_marathon::{decode, limits, read_json};
use serde_json::Value;

use crate::fail::{Code, Failure};
use crate::render::text::clean;

/// Several YAML documents become a list. JSON stays as it is, so that the daemon can warn of repeated keys.
pub(crate) fn to_json(name: &str, bytes: Vec<u8>) -> Result<Vec<u8>, Failure> {
    let Err(error) = read_json(&bytes) else { return Ok(bytes) };
    let invalid = |format, why: &str| {
        Failure::new(Code::Usage, format!("{name} is not valid {format}: {}", clean(why)))
    };
    let (text, lower) = (decode(&bytes).unwrap_or_default(), name.to_lowercase());
    let text = text.trim_start_matches('\u{feff}');
    let is_yaml = match lower.rsplit('.').next() {
        Some("yaml" | "yml") => true,
        Some("json") => false,
        _ => text.contains(':') && !text.trim_start().starts_with(['{', '[', '/', '`']),
    };
    if !is_yaml || text.is_empty() || bytes.len() > limits::DOCUMENT_BYTES {
        return Err(invalid(if is_yaml { "YAML" } else { "JSON" }, &error.to_string()));
    }
    let documents = proffer_compose::read_yaml(text).map_err(|why| invalid("YAML", &why))?;
    let all = Vec::from_iter(documents.into_iter().flat_map(items));

    match &all[..] {
        [] => Err(invalid("YAML", "the document is empty")),
        [one] => Ok(one.to_string().into()),
        _ => Ok(Value::from(all).to_string().into()),
    }
}

/// The members of a list, or the value itself.
pub(crate) fn items(value: Value) -> Vec<Value> {
    if let Value::Array(list) = value { list } else { vec![value] }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn yaml_is_read_as_it_is_saved_or_refused_with_the_cause() {
        let read = |bytes: Vec<u8>| to_json("a.yaml", bytes).map(|it| read_json(&it).unwrap());
        let text = "---\nid: a\nenv:\n  PORT: 80\n  VERSION: 1.10\n---\n- id: b\n---\n";
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        for bytes in
            [text.into(), windows.encode_utf16().flat_map(u16::to_le_bytes).collect(), windows.into()]
        {
            assert_eq!(
                read(bytes),
                Ok(json!([{"id": "a", "env": {"PORT": "80", "VERSION": "1.10"}}, {"id": "b"}]))
            );
        }
        for (text, cause) in [(text.replace("  ", "\t"), "tab"), ("# nothing\n".into(), "empty")] {
            let what = read(text.into()).unwrap_err().what;
            assert!(what.contains(cause), "{what}");
        }
    }
}
