//! How other people's text gets into a page: always as text, and always to be seen.

use std::fmt;

use askama::filters::{Escaper, Html, Safe};
use proffer_records::text::clean;

/// What every `{{ … }}` of every template goes through, attributes too: besides what HTML needs, control characters and
/// invisible ones are written out. [`crate::page`] relies on it: no text has the mark of a live part in it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shown;

impl Escaper for Shown {
    fn write_escaped_str<W: fmt::Write>(&self, dest: W, text: &str) -> fmt::Result {
        if text.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
            Html.write_escaped_str(dest, text)
        } else {
            Html.write_escaped_str(dest, &clean(text))
        }
    }
}

/// The content of a `<textarea>`, which the browser submits as it was given.
pub(crate) fn verbatim(text: &str) -> Safe<String> {
    // Browsers drop the first line break.
    let mut html = String::from("\n");
    for c in text.replace("\r\n", "\n").chars() {
        match c {
            '\n' | '\t' | ' '..='~' if !matches!(c, '<' | '>' | '&') => html.push(c),
            _ => html.push_str(&format!("&#{};", u32::from(c))),
        }
    }
    Safe(html)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> String {
        let mut html = String::new();
        Shown.write_escaped_str(&mut html, text).unwrap();
        html
    }

    #[test]
    fn text_stays_text_and_can_be_seen() {
        assert_eq!(shown("<a b=\"c\" d='e'>&"), "&#60;a b=&#34;c&#34; d=&#39;e&#39;&#62;&#38;");
        assert_eq!(shown("a\nb\u{1}\u{202e}ö\u{a0}m"), "a\\nb\\u{1}\\u{202e}ö\u{a0}m");
    }
}
