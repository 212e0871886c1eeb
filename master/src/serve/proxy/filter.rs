//! What may pass between a client and a framework. Responses are served on the dashboard's origin, so nothing passes that a
//! browser would execute or store.

use http::HeaderName;
use proffer_client::api::BODY_BYTES_MAX;
use proffer_web::proxy::METHODS;
use proffer_wire::malformed::{InvalidField, Malformed};
use proffer_wire::proxy::v1 as pb;
use proffer_wire::status;
use tonic::Status;

const REQUEST_HEADERS: [&str; 6] =
    ["accept", "content-type", "if-match", "if-none-match", "last-event-id", "user-agent"];
const RESPONSE_HEADERS: [&str; 4] = ["allow", "etag", "location", "retry-after"];
const RESPONSE_PREFIXES: [&str; 3] = ["marathon-", "x-marathon-", "proffer-"];
const HEADERS_MAX: usize = 64;
const HEADER_BYTES_MAX: usize = 32 << 10;
/// The longest path and query together.
const TARGET_BYTES_MAX: usize = 16 << 10;

/// Validates a request and removes the headers that frameworks must not see.
pub(super) fn request(request: pb::HttpRequest) -> Result<pb::HttpRequest, Status> {
    let invalid = |field: &str, reason: String| {
        let fields = vec![InvalidField { path: format!("request.{field}"), reason }];
        Err(status::malformed(&Malformed::Invalid { fields, more: 0 }))
    };
    if !METHODS.contains(&request.method.as_str()) {
        return invalid("method", format!("must be one of {}", METHODS.join(", ")));
    }
    if request.path.len() + request.query.len() > TARGET_BYTES_MAX {
        return invalid("path", format!("is longer than {TARGET_BYTES_MAX} bytes with its query"));
    }
    if !request.path.starts_with('/') || request.path.contains('?') || has_control(&request.path) {
        return invalid("path", "must start with `/` and be percent-encoded".into());
    }
    if has_control(&request.query) {
        return invalid("query", "must be percent-encoded".into());
    }
    if request.body.len() > BODY_BYTES_MAX {
        return invalid("body", format!("is larger than {} MiB", BODY_BYTES_MAX >> 20));
    }
    Ok(pb::HttpRequest { headers: keep(request.headers, |name| REQUEST_HEADERS.contains(&name)), ..request })
}

/// Filters the head of a response. An error says why it cannot pass.
pub(super) fn response(head: pb::ResponseHead, has_body: bool) -> Result<pb::ResponseHead, String> {
    if !(200..600).contains(&head.status) {
        return Err(format!("its status is {}", head.status));
    }
    let given = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-type"));
    let given = given.map(|header| header.value.split(';').next().unwrap_or_default().trim());
    // Never the framework's own text: of a list such as `text/plain; a=b, text/html`, browsers use the last type.
    let content_type = match given.map(str::to_ascii_lowercase).as_deref() {
        None if !has_body => None,
        None | Some("text/plain") => Some("text/plain; charset=utf-8"),
        Some("application/json") => Some("application/json"),
        Some("text/event-stream") => Some("text/event-stream"),
        Some(other) => {
            let other: String = other.chars().take(100).collect();
            return Err(format!(
                "its content type is {other:?}; only JSON, plain text and event streams pass"
            ));
        }
    };
    let passes = |name: &str| {
        RESPONSE_HEADERS.contains(&name) || RESPONSE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    };
    let mut headers = keep(head.headers, passes);
    headers.extend(content_type.map(|value| pb::Header { name: "content-type".into(), value: value.into() }));
    Ok(pb::ResponseHead { status: head.status, headers })
}

fn has_control(text: &str) -> bool {
    text.chars().any(char::is_control)
}

/// The valid headers that `passes` accepts, as far as they fit the limits.
fn keep(headers: Vec<pb::Header>, passes: impl Fn(&str) -> bool) -> Vec<pb::Header> {
    let (mut kept, mut bytes) = (Vec::new(), 0);
    for pb::Header { name, value } in headers {
        let Ok(name) = HeaderName::try_from(name) else { continue };
        let with_it = bytes + name.as_str().len() + value.len();
        if passes(name.as_str())
            && !has_control(&value)
            && with_it <= HEADER_BYTES_MAX
            && kept.len() < HEADERS_MAX
        {
            bytes = with_it;
            kept.push(pb::Header { name: name.as_str().into(), value });
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passed(headers: &[(&str, &str)]) -> Result<Vec<String>, String> {
        let header =
            |(name, value): &(&str, &str)| pb::Header { name: (*name).into(), value: (*value).into() };
        let head =
            response(pb::ResponseHead { status: 200, headers: headers.iter().map(header).collect() }, true)?;
        Ok(head.headers.iter().map(|header| format!("{}: {}", header.name, header.value)).collect())
    }

    #[test]
    fn nothing_passes_that_a_browser_would_execute_or_store() {
        let text = Ok(vec!["content-type: text/plain; charset=utf-8".to_owned()]);
        assert_eq!(passed(&[]), text);
        assert_eq!(
            passed(&[("Content-Type", "text/plain; a=b, text/html"), ("content-type", "text/html")]),
            text
        );
        assert_eq!(
            passed(&[("set-cookie", "a=b"), ("refresh", "0"), ("proffer-a", "b\r\nset-cookie: c=d")]),
            text
        );
        for other in ["text/html", "image/svg+xml", "text/plain, text/html", "application/javascript", ""] {
            assert!(passed(&[("content-type", other)]).is_err(), "{other}");
        }
        assert_eq!(passed(&[("Proffer-Warning", "ü")]).expect("valid")[0], "proffer-warning: ü");
    }
}
