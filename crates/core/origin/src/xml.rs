//! Finds elements in the XML documents of object stores.

use quick_xml::{
    Reader,
    escape::unescape,
    events::{BytesStart, Event},
};

/// The maximum number of elements that are read, which bounds the memory of a [`Document`].
const MAX_ELEMENTS: usize = 1 << 19;

/// The elements of a document, up to its end or its first syntax error.
///
/// Those that are not closed by then cannot be found, so a truncated document has no root.
#[derive(Debug)]
pub struct Document<'a>(Vec<Node<'a>>);

/// An element, which the nodes of its descendants follow.
#[derive(Debug)]
struct Node<'a> {
    tag: BytesStart<'a>,
    /// The text between its tags, or `None` if it is not closed.
    content: Option<&'a str>,
    descendants: usize,
}

/// A complete element of a [`Document`].
#[derive(Clone, Copy, Debug)]
pub struct Element<'a> {
    node: &'a Node<'a>,
    descendants: &'a [Node<'a>],
}

impl<'a> Document<'a> {
    /// Parses `text`.
    pub fn parse(text: &'a str) -> Self {
        // The reader's positions would not count a byte order mark.
        let text = text.trim_start_matches('\u{feff}');
        let mut reader = Reader::from_str(text);
        reader.config_mut().expand_empty_elements = true;
        // A badly escaped text must not hide the elements after it.
        reader.config_mut().allow_dangling_amp = true;
        let mut nodes = Vec::new();
        let mut open = Vec::new();
        while nodes.len() < MAX_ELEMENTS {
            let before = reader.buffer_position() as usize;
            match reader.read_event() {
                Ok(Event::Start(tag)) => {
                    open.push((nodes.len(), reader.buffer_position() as usize));
                    nodes.push(Node {
                        tag,
                        content: None,
                        descendants: 0,
                    });
                }
                Ok(Event::End(_)) if let Some((index, start)) = open.pop() => {
                    nodes[index].content = text.get(start..before);
                    nodes[index].descendants = nodes.len() - index - 1;
                }
                Ok(Event::Eof) | Err(_) => break,
                Ok(_) => {}
            }
        }
        Self(nodes)
    }

    /// Returns each element called `name`, at any depth.
    pub fn elements(&self, name: &str) -> impl Iterator<Item = Element<'_>> {
        find(&self.0, name)
    }

    /// Like [`Element::text`], for the whole document.
    pub fn text(&self, name: &str) -> Option<String> {
        self.elements(name).next()?.own_text()
    }
}

impl Element<'_> {
    /// Returns each element called `name` in this one, at any depth.
    pub fn elements(self, name: &str) -> impl Iterator<Item = Self> {
        find(self.descendants, name)
    }

    /// Returns the unescaped text of the first element called `name` in this one, or `None` if
    /// there is none or it has an invalid reference.
    pub fn text(self, name: &str) -> Option<String> {
        self.elements(name).next()?.own_text()
    }

    /// Returns whether the attribute `name` is `value`.
    pub(crate) fn has_attribute(self, name: &str, value: &str) -> bool {
        let attribute = self.node.tag.try_get_attribute(name).ok().flatten();
        attribute.is_some_and(|it| it.value == value)
    }

    fn own_text(self) -> Option<String> {
        Some(unescape(self.node.content?).ok()?.into_owned())
    }
}

fn find<'a>(nodes: &'a [Node<'a>], name: &str) -> impl Iterator<Item = Element<'a>> {
    let is_match = move |node: &Node<'_>| node.tag.name().0 == name && node.content.is_some();
    let matches = nodes.iter().enumerate().filter(move |it| is_match(it.1));
    matches.map(|(index, node)| Element {
        node,
        descendants: &nodes[index + 1..][..node.descendants],
    })
}

/// Parses `document`, and returns the [text](Document::text) of one element.
pub fn text(document: &str, name: &str) -> Option<String> {
    Document::parse(document).text(name)
}

/// Returns the `Code` of an object store's error document.
pub fn error_code(document: &[u8]) -> Option<String> {
    text(str::from_utf8(document).ok()?, "Code")
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn only_complete_elements_of_that_name_are_found() {
        let document = Document::parse(
            "\u{feff}<KeyCount>&</KeyCount><Key a=\"b\">1</Key><Key/><Key>2</Key><Key>3",
        );
        let keys = document.elements("Key").filter_map(Element::own_text);
        assert_eq!(Vec::from_iter(keys), ["1", "", "2"]);
        assert_eq!(text("<a>&nbsp;</a>", "a"), None);
        assert_eq!(text("<a>&#xD800;</a>", "a"), None);
    }

    #[test]
    fn element_contains_only_its_descendants() {
        let document = Document::parse("<r><a><b><c>1</c></b></a><a/><c>2</c></r>");
        let texts = document.elements("a").map(|it| it.text("c"));
        assert_eq!(Vec::from_iter(texts), [Some("1".into()), None]);
    }

    #[test]
    fn document_with_too_many_elements_is_truncated() {
        let text = format!("<r>{}</r>", "<a/>".repeat(MAX_ELEMENTS));
        assert_eq!(Document::parse(&text).elements("r").count(), 0);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn escaped_text_round_trips(value in "(</a>|&amp;|[ &;#\"\r\u{1}é])*") {
            let escaped = value.replace('&', "&amp;").replace('<', "&lt;");
            let escaped = escaped.replace('"', "&#34;").replace('\r', "&#xD;");
            prop_assert_eq!(text(&format!("<a>{escaped}</a>"), "a"), Some(value));
        }
    }
}
