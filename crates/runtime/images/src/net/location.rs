//! Resolves `Location` headers (RFC 3986, section 5).

use http::Uri;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

use super::http::origin;

const URL_BYTES_MAX: usize = 16 << 10;
/// Servers send these and non-ASCII bytes unescaped, and browsers escape them. Nothing else is touched, because signed URLs
/// must arrive as they were written.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// The URL that `location` means in a response to `base`. `None` if that is not a valid HTTP URL.
pub(super) fn join(base: &Uri, location: &[u8]) -> Option<Uri> {
    if location.len() > URL_BYTES_MAX {
        return None;
    }
    let location = percent_encode(location.trim_ascii(), ESCAPED).to_string();
    let location = location.split('#').next().unwrap_or_default();
    let (target, query) = location.split_at(location.find('?').unwrap_or(location.len()));
    let (scheme, rest) = match target.split_once(':') {
        Some((scheme, rest)) if !scheme.contains('/') && rest.starts_with("//") => (scheme, rest),
        _ => (base.scheme_str()?, target),
    };
    let own = base.authority()?.as_str();
    let (authority, path) = if let Some(rest) = rest.strip_prefix("//") {
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        (authority, path.to_owned())
    } else if rest.starts_with('/') {
        (own, rest.to_owned())
    } else if rest.is_empty() {
        (own, base.path().to_owned())
    } else {
        let directory = base.path().rsplit_once('/').map_or("", |(directory, _)| directory);
        (own, format!("{directory}/{rest}"))
    };
    let whole = format!("{scheme}://{authority}{}{query}", without_dots(&path));
    whole.parse::<Uri>().ok().filter(|url| origin(url).is_some())
}

/// Removes the segments `.` and `..` from a path that is empty or absolute.
fn without_dots(path: &str) -> String {
    let mut kept = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => drop(kept.pop()),
            _ => kept.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        kept.push("");
    }
    format!("/{}", kept.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(location: impl AsRef<[u8]>) -> Option<String> {
        let base = Uri::from_static("https://r.example:5000/v2/a/blobs/x?y");
        join(&base, location.as_ref()).map(|url| url.to_string())
    }

    #[test]
    fn locations_are_resolved_as_browsers_do() {
        for (location, expected) in [
            ("http://cdn.example/x?sig=a%2Fb~c#y", "http://cdn.example/x?sig=a%2Fb~c"),
            ("HTTPS://cdn.example?a", "https://cdn.example/?a"),
            ("//cdn.example/x//y", "https://cdn.example/x//y"),
            ("/x", "https://r.example:5000/x"),
            ("z", "https://r.example:5000/v2/a/blobs/z"),
            ("sha256:ab", "https://r.example:5000/v2/a/blobs/sha256:ab"),
            ("?z", "https://r.example:5000/v2/a/blobs/x?z"),
            ("../.././b/", "https://r.example:5000/v2/b/"),
            ("../../../../..", "https://r.example:5000/"),
            (
                "z?from=https://a.example/../b",
                "https://r.example:5000/v2/a/blobs/z?from=https://a.example/../b",
            ),
            ("/tool 2.txt?as=\"a b\"", "https://r.example:5000/tool%202.txt?as=%22a%20b%22"),
            ("/é", "https://r.example:5000/%C3%A9"),
        ] {
            assert_eq!(joined(location).as_deref(), Some(expected), "{location}");
        }
        assert_eq!(joined(b"/\xe9").as_deref(), Some("https://r.example:5000/%E9"));
        for location in ["ftp://cdn.example/x", "file:///etc/passwd", "http:///x"] {
            assert_eq!(joined(location), None, "{location}");
        }
    }
}
