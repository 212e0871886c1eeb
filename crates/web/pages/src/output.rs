//! A task's output as HTML: ANSI colours are rendered, other escape sequences are dropped, and the rest is text.

use anstyle_parse::{DefaultCharAccumulator, Params, Parser, Perform};
use askama::filters::Escaper;

use crate::escape::Shown;

/// Classes of the style sheet, by ANSI colour number. Black and white keep the page's text colour.
const COLOURS: [&str; 8] = ["", "red", "green", "yellow", "blue", "magenta", "cyan", ""];
const BELL: u8 = 7;

/// Converts one output stream. Colours and unfinished escape sequences carry over from one piece to the next.
#[derive(Debug, Default)]
pub struct OutputHtml {
    parser: Parser<DefaultCharAccumulator>,
    screen: Screen,
}

impl OutputHtml {
    /// The next piece of the stream as complete HTML, to be appended to the element `log`.
    pub fn push(&mut self, text: &str) -> String {
        for byte in text.bytes() {
            // An unterminated sequence, as in binary output, must not swallow the lines after it.
            if byte == b'\n' {
                self.parser = Parser::default();
            }
            self.parser.advance(&mut self.screen, byte);
        }
        self.screen.flush();
        self.screen.line_start = 0;
        self.screen.line_is_sent = self.screen.line_has_text;
        std::mem::take(&mut self.screen.html)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Style {
    colour: &'static str,
    bold: bool,
}

#[derive(Debug, Default)]
struct Screen {
    html: String,
    /// Text in `style` that is not in `html` yet.
    run: String,
    style: Style,
    /// Where the current line starts in `html`.
    line_start: usize,
    line_has_text: bool,
    /// Whether part of the current line was in an earlier piece, and so cannot be overwritten.
    line_is_sent: bool,
    /// A carriage return was seen: the next character starts the line again, as progress bars expect.
    returned: bool,
}

impl Screen {
    fn flush(&mut self) {
        if self.run.is_empty() {
            return;
        }
        let styled = self.style != Style::default();
        if styled {
            let classes = ["ansi", self.style.colour, if self.style.bold { "bold" } else { "" }];
            let classes: Vec<&str> = classes.into_iter().filter(|class| !class.is_empty()).collect();
            self.html.push_str(&format!("<span class=\"{}\">", classes.join(" ")));
        }
        for (index, field) in std::mem::take(&mut self.run).split('\t').enumerate() {
            if index > 0 {
                self.html.push('\t');
            }
            // Writing to a string cannot fail.
            let _ = Shown.write_escaped_str(&mut self.html, field);
        }
        if styled {
            self.html.push_str("</span>");
        }
    }

    fn end_line(&mut self) {
        self.flush();
        self.html.push('\n');
        self.line_start = self.html.len();
        (self.line_has_text, self.line_is_sent, self.returned) = (false, false, false);
    }
}

impl Perform for Screen {
    fn print(&mut self, c: char) {
        if std::mem::take(&mut self.returned) {
            self.run.clear();
            self.html.truncate(self.line_start);
            if self.line_is_sent {
                self.end_line();
            }
        }
        self.line_has_text = true;
        self.run.push(c);
    }

    fn execute(&mut self, byte: u8) {
        match byte {
            b'\n' => self.end_line(),
            b'\r' => self.returned = true,
            BELL => {}
            other => self.print(char::from(other)),
        }
    }

    fn csi_dispatch(&mut self, params: &Params, intermediates: &[u8], ignore: bool, action: u8) {
        if action != b'm' || ignore || !intermediates.is_empty() {
            return;
        }
        self.flush();
        let mut params = params.iter();
        while let Some(param) = params.next() {
            match *param {
                [0] => self.style = Style::default(),
                [1] => self.style.bold = true,
                [22] => self.style.bold = false,
                [code @ 30..=37] => self.style.colour = colour(code - 30),
                [code @ 90..=97] => self.style.colour = colour(code - 90 + 8),
                [38, 5, number] => self.style.colour = colour(number),
                [39] | [38, _, ..] => self.style.colour = "",
                // The arguments of an extended colour follow as parameters of their own: `5;N` or `2;R;G;B`.
                [code @ (38 | 48 | 58)] => {
                    let chosen = match params.next() {
                        Some([5]) => params.next().and_then(<[u16]>::first).map_or("", |n| colour(*n)),
                        _ => {
                            params.nth(2);
                            ""
                        }
                    };
                    if code == 38 {
                        self.style.colour = chosen;
                    }
                }
                _ => {}
            }
        }
    }
}

/// The class of one of the 16 standard colours. Others may be unreadable on the page's background and are ignored.
fn colour(number: u16) -> &'static str {
    match number {
        8 => "grey",
        0..16 => COLOURS[usize::from(number % 8)],
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn html(text: &str) -> String {
        OutputHtml::default().push(text)
    }

    #[test]
    fn output_keeps_its_lines_and_stays_text() {
        assert_eq!(html("a\tb\r\n<ö\u{1}\u{202e}\n\nc"), "a\tb\n&#60;ö\\u{1}\\u{202e}\n\nc");
        assert_eq!(html(""), "");
    }

    #[test]
    fn colours_are_rendered_and_other_sequences_dropped() {
        let cases = [
            ("\x1b[31mERROR\x1b[0m full", "<span class=\"ansi red\">ERROR</span> full"),
            ("\x1b[1;92mok\x1b[m.", "<span class=\"ansi green bold\">ok</span>."),
            ("\x1b[38;5;4ma\x1b[39mb", "<span class=\"ansi blue\">a</span>b"),
            ("\x1b[38;2;31;1;32ma\x1b[48;5;31mb\x1b[38:2::1:2:3mc", "abc"),
            ("\x1b[2K\x1b[?25l\x1b(Ba\x1b]0;title\x07b\x1b]8;;http://x\x1b\\c\x07", "abc"),
            ("\x1b]never terminated\nnext", "\nnext"),
            ("first\n10%\r\x1b[32m50%\x1b[0m\r100%\r\n", "first\n100%\n"),
        ];
        for (text, expected) in cases {
            assert_eq!(html(text), expected, "{text:?}");
        }
    }

    #[test]
    fn state_carries_over_between_pieces() {
        let mut output = OutputHtml::default();
        let pieces = ["a\x1b[3", "1mb", "c\x1b[0m\r", "\n10%\r", "20%"].map(|piece| output.push(piece));
        let red = |text| format!("<span class=\"ansi red\">{text}</span>");
        assert_eq!(pieces, ["a".to_owned(), red("b"), red("c"), "\n10%".into(), "\n20%".into()]);
    }
}
