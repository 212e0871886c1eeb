//! Addresses of the dashboard's pages.

/// `text` as one segment of a path or one value of a query.
pub(crate) fn segment(text: &str) -> String {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            out.push(char::from(byte));
        } else {
            out.push('%');
            out.push(char::from(DIGITS[usize::from(byte >> 4)]));
            out.push(char::from(DIGITS[usize::from(byte & 15)]));
        }
    }
    out
}

/// `path` with those of `values` that are not empty.
pub(crate) fn query(path: &str, values: &[(&str, &str)]) -> String {
    let mut out = path.to_owned();
    for (name, value) in values.iter().filter(|(_, value)| !value.is_empty()) {
        out.push(if out.len() == path.len() { '?' } else { '&' });
        out.push_str(name);
        out.push('=');
        out.push_str(&segment(value));
    }
    out
}

pub(crate) fn agent(id: &str) -> String {
    format!("/ui/agents/{}", segment(id))
}

/// The address of a network's page.
pub fn network(team: &str, name: &str) -> String {
    format!("/ui/networks/{}/{}", segment(team), segment(name))
}

pub(crate) fn framework(id: &str) -> String {
    format!("/ui/frameworks/{}", segment(id))
}

pub(crate) fn task(framework: &str, task: &str) -> String {
    format!("/ui/tasks/{}/{}", segment(framework), segment(task))
}

/// The page of the volume `ROLE/NAME`. `agent` chooses among copies, unless it is empty.
pub fn volume(name: &str, agent: &str) -> String {
    query(&format!("/ui/volumes/{}", segment(name).replace("%2F", "/")), &[("agent", agent)])
}

/// The id of a task's row.
pub(crate) fn task_row(framework: &str, task: &str) -> String {
    format!("{}-{}", segment(framework), segment(task))
}

/// `href` if it stays on this site, else the overview. Links in the data are the master's own, but what they are made
/// of may not be.
pub(crate) fn local(href: &str) -> String {
    let path = href.starts_with('/') && !href.starts_with("//") && !href.starts_with("/\\");
    // Browsers skip tabs and line breaks: `/\t/` would be `//`.
    let plain = !href.chars().any(char::is_control);
    if plain && (path || href.starts_with('?')) { href.to_owned() } else { "/ui".into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_but_plain_characters_is_encoded() {
        assert_eq!(segment("conformer.3400_a-b~"), "conformer.3400_a-b~");
        assert_eq!(segment("a/b?c=d&e#f%\"<ö\n"), "a%2Fb%3Fc%3Dd%26e%23f%25%22%3C%C3%B6%0A");
        assert_eq!(task("fw_1", "a b"), "/ui/tasks/fw_1/a%20b");
        assert_eq!(
            query("/ui/tasks", &[("q", ""), ("state", "FAILED"), ("role", "a/b")]),
            "/ui/tasks?state=FAILED&role=a%2Fb"
        );
        assert_eq!(query("/ui/tasks", &[("q", "")]), "/ui/tasks");
    }

    #[test]
    fn links_stay_here() {
        for here in ["/ui/tasks?q=a", "/", "?page=2"] {
            assert_eq!(local(here), here);
        }
        for away in ["", "//evil", "/\\evil", "/\t/evil", "javascript:alert(1)", "https://evil", " /ui", "ui"]
        {
            assert_eq!(local(away), "/ui", "{away:?}");
        }
    }
}
