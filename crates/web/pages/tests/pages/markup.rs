//! Reads the HTML that templates write, and is strict where browsers are not.

/// An element's start.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Element {
    pub(crate) name: String,
    pub(crate) attributes: Vec<(String, String)>,
    /// The elements around it, the outermost first.
    pub(crate) around: Vec<String>,
}

impl Element {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.attributes.iter().find(|(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    /// Everything but the values.
    pub(crate) fn shape(&self) -> String {
        let names: Vec<&str> = self.attributes.iter().map(|(name, _)| name.as_str()).collect();
        format!("{} {}", self.name, names.join(" "))
    }
}

const VOID: [&str; 4] = ["meta", "link", "input", "br"];

/// All elements in their order. Panics where tags do not match, or an attribute has no quotes.
pub(crate) fn elements(html: &str) -> Vec<Element> {
    let mut elements = Vec::new();
    let mut open: Vec<String> = Vec::new();
    for (index, piece) in html.split('<').enumerate() {
        if index == 0 {
            continue;
        }
        let (tag, text) = piece.split_once('>').unwrap_or_else(|| panic!("no end: <{piece}"));
        assert!(!text.contains('>'), "a bare > in {text:?}");
        if let Some(name) = tag.strip_prefix('/') {
            assert_eq!(open.pop().as_deref(), Some(name), "</{name}> in {open:?}");
            continue;
        }
        if tag.starts_with('!') {
            continue;
        }
        let closed = tag.ends_with('/');
        let tag = tag.trim_end_matches('/');
        let (name, rest) = tag.split_once(' ').unwrap_or((tag, ""));
        assert!(name.chars().all(|c| c.is_ascii_alphanumeric()), "<{tag}>");
        elements.push(Element { name: name.into(), attributes: attributes(rest), around: open.clone() });
        if !closed && !VOID.contains(&name) {
            open.push(name.into());
        }
    }
    assert!(open.is_empty(), "not closed: {open:?}");
    elements
}

fn attributes(mut rest: &str) -> Vec<(String, String)> {
    let mut attributes: Vec<(String, String)> = Vec::new();
    while !rest.trim_start().is_empty() {
        rest = rest.trim_start();
        let end = rest.find(['=', ' ']).unwrap_or(rest.len());
        let (name, after) = rest.split_at(end);
        assert!(name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-'), "attribute {name:?}");
        assert!(attributes.iter().all(|(other, _)| other != name), "{name} twice");
        let value = if let Some(value) = after.strip_prefix("=\"") {
            let (value, after) = value.split_once('"').expect("a closing quote");
            assert!(after.is_empty() || after.starts_with(' '), "after a value: {after:?}");
            rest = after;
            value
        } else {
            assert!(!after.starts_with('='), "no quotes: {rest:?}");
            rest = after;
            ""
        };
        attributes.push((name.into(), value.into()));
    }
    attributes
}
