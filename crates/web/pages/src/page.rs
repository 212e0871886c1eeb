//! A rendered page, and where its live parts are.

use std::ops::Range;

use askama::Template;
use askama::filters::Safe;

/// Stands around the id in front of each live part, and twice behind it, until the page is finished. What templates
/// show never has it: [`crate::escape`] writes control characters out.
const MARK: char = '\u{1}';

/// A rendered page.
#[derive(Clone, Debug, Default)]
pub struct Page {
    pub html: String,
    parts: Vec<(String, Range<usize>)>,
    /// Parts for readers who still have another look of the page.
    elsewhere: Vec<(&'static str, String)>,
}

/// In a template: the element behind this is the live part `id`.
pub(crate) fn begin(id: &str) -> Safe<String> {
    Safe(format!("{MARK}{id}{MARK}"))
}

/// In a template: the live part ends here.
pub(crate) fn end() -> Safe<String> {
    Safe(format!("{MARK}{MARK}"))
}

impl Page {
    /// Renders a template and finds its live parts.
    pub(crate) fn of(template: &impl Template) -> Self {
        // A template only fails if what it writes to fails, and a string does not.
        Self::read(&template.render().unwrap_or_default())
    }

    /// Takes the marks out of `text`. Between two marks is an id, or nothing where the part ends.
    fn read(text: &str) -> Self {
        let mut page = Self { html: String::with_capacity(text.len()), ..Self::default() };
        let mut open = Vec::new();
        for (index, piece) in text.split(MARK).enumerate() {
            if index % 2 == 0 {
                page.html.push_str(piece);
            } else if !piece.is_empty() {
                open.push(page.parts.len());
                page.parts.push((piece.to_owned(), page.html.len()..page.html.len()));
            } else if let Some((_, place)) = open.pop().and_then(|part: usize| page.parts.get_mut(part)) {
                place.end = page.html.len();
            }
        }
        page
    }

    /// Adds a part that this page does not have, for readers who have an earlier look of it.
    pub(crate) fn with_elsewhere(mut self, id: &'static str, html: String) -> Self {
        self.elsewhere.push((id, html));
        self
    }

    /// The live parts: the id of each element, and its HTML.
    pub fn parts(&self) -> impl Iterator<Item = (&str, &str)> {
        let here = self.parts.iter().map(|(id, place)| (id.as_str(), &self.html[place.clone()]));
        here.chain(self.elsewhere.iter().map(|(id, html)| (*id, html.as_str())))
    }
}

/// Whether two versions of a part differ in more than the text of `<time class="ago">` elements, which `live.js` keeps
/// up to date.
pub fn differs(old: &str, new: &str) -> bool {
    old != new && !lasting(old).eq(lasting(new))
}

/// The HTML without the text of these elements.
fn lasting(html: &str) -> impl Iterator<Item = &str> {
    let mut rest = html;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        // Neither `<` nor `>` is ever in an attribute or a text: they are escaped.
        let end = rest.find("<time class=\"ago\"").and_then(|at| Some(at + rest[at..].find('>')? + 1));
        let (piece, after) = rest.split_at(end.unwrap_or(rest.len()));
        rest = after.find('<').map_or("", |at| &after[at..]);
        Some(piece)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_found_one_in_another_too() {
        let text = format!("<a>{}<b>ö{}<c/>{}</b>{}</a>", begin("b").0, begin("c").0, end().0, end().0);
        let page = Page::read(&text);
        assert_eq!(page.html, "<a><b>ö<c/></b></a>");
        assert_eq!(page.parts().collect::<Vec<_>>(), [("b", "<b>ö<c/></b>"), ("c", "<c/>")]);
    }

    #[test]
    fn marks_that_do_not_match_break_nothing() {
        for text in ["\u{1}", "\u{1}\u{1}", "\u{1}a\u{1}b", "a\u{1}\u{1}\u{1}\u{1}b\u{1}c"] {
            let page = Page::read(text);
            assert!(!page.html.contains(MARK) && page.parts().count() <= 1, "{text:?}");
        }
    }

    #[test]
    fn only_ages_may_change_unnoticed() {
        let row = |at: &str, age: &str, name: &str| {
            format!("<li><time class=\"ago\" datetime=\"{at}\">{age}</time> {name}<time>{name}</time></li>")
        };
        assert!(!differs(&row("1", "2 s", "a"), &row("1", "3 s", "a")));
        assert!(!differs("<time class=\"ago\">1 s</time>", "<time class=\"ago\">59 min</time>"));
        for other in [row("2", "2 s", "a"), row("1", "2 s", "b"), row("1", "2 s", "a") + "<p>", String::new()]
        {
            assert!(differs(&row("1", "2 s", "a"), &other), "{other}");
        }
        assert!(differs("<time class=\"ago\">1 s</time>", "<time class=\"ago\">1 s</time>x"));
        assert!(differs("<time class=\"ago\"", "<time class=\"ago\" "));
    }
}
