//! Writes XML documents.

use std::fmt::{self, Display, Write};

use chrono::DateTime;

/// The first line of each document.
pub(crate) const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";

/// A document whose root element is still open.
#[derive(Debug)]
pub(crate) struct Xml {
    text: String,
    root: &'static str,
}

impl Xml {
    pub(crate) fn new(root: &'static str) -> Self {
        let text = format!("<{root} xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">");
        Self { text, root }
    }

    pub(crate) fn without_namespace(root: &'static str) -> Self {
        let text = format!("<{root}>");
        Self { text, root }
    }

    /// Adds an element with escaped text.
    pub(crate) fn text(&mut self, name: &str, text: impl Display) -> &mut Self {
        self.element(name, |xml| {
            write!(Escaping(&mut xml.text), "{text}").expect("a string accepts any text");
        })
    }

    /// Adds an element with `text`, if there is one.
    pub(crate) fn optional(&mut self, name: &str, text: Option<impl Display>) -> &mut Self {
        if let Some(text) = text {
            self.text(name, text);
        }
        self
    }

    /// Adds an element with a time, given in Unix seconds.
    pub(crate) fn time(&mut self, name: &str, seconds: u64) -> &mut Self {
        let time = DateTime::from_timestamp(seconds.cast_signed(), 0).unwrap_or_default();
        self.text(name, format_args!("{:?}.000Z", time.naive_utc()))
    }

    /// Adds an element whose children `content` adds.
    pub(crate) fn element(&mut self, name: &str, content: impl FnOnce(&mut Self)) -> &mut Self {
        self.text.extend(["<", name, ">"]);
        content(self);
        self.text.extend(["</", name, ">"]);
        self
    }

    /// Adds an element that names the only owner there is.
    pub(crate) fn owner(&mut self, name: &str) -> &mut Self {
        self.element(name, |xml| {
            xml.text("ID", "infinicache")
                .text("DisplayName", "infinicache");
        })
    }

    /// Returns the root element, without the declaration.
    pub(crate) fn finish(mut self) -> String {
        self.text.extend(["</", self.root, ">"]);
        self.text
    }
}

/// Returns `text` as the content of an element.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let _ = Escaping(&mut escaped).write_str(text);
    escaped
}

struct Escaping<'a>(&'a mut String);

impl Write for Escaping<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars() {
            match character {
                '&' => self.0.push_str("&amp;"),
                '<' => self.0.push_str("&lt;"),
                '>' => self.0.push_str("&gt;"),
                '"' => self.0.push_str("&quot;"),
                // As in S3. XML 1.0 parsers reject most of these, so clients ask for URL encoding.
                ..' ' | '\u{85}' | '\u{2028}' | '\u{fffe}' | '\u{ffff}' => {
                    write!(self.0, "&#x{:X};", u32::from(character))?;
                }
                _ => self.0.push(character),
            }
        }
        Ok(())
    }
}
