//! Reads the XML documents of object stores, which have no CDATA and do not nest an element in one
//! of the same name.

use std::iter;

/// Returns the content of each complete element called `name`, at any depth.
pub fn elements<'a>(document: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let (start, end, mut rest) = (format!("<{name}"), format!("</{name}>"), document);
    iter::from_fn(move || {
        loop {
            rest = rest.split_once(&start)?.1;
            if rest.starts_with(['>', '/', ' ', '\t', '\r', '\n']) {
                break;
            }
        }
        let (attributes, mut content);
        (attributes, rest) = rest.split_once('>')?;
        content = "";
        if !attributes.ends_with('/') {
            (content, rest) = rest.split_once(&end)?;
        }
        Some(content)
    })
}

/// Returns the unescaped text of the first element called `name`, or `None` if there is none or it
/// has an invalid reference.
pub fn text(document: &str, name: &str) -> Option<String> {
    let mut pieces = elements(document, name).next()?.split('&');
    let mut text = pieces.next()?.to_owned();
    for piece in pieces {
        let (reference, rest) = piece.split_once(';')?;
        text.push(match reference {
            "amp" => '&',
            "apos" => '\'',
            "gt" => '>',
            "lt" => '<',
            "quot" => '"',
            _ => char::from_u32(match reference.strip_prefix("#x") {
                Some(digits) => u32::from_str_radix(digits, 16).ok()?,
                None => reference.strip_prefix('#')?.parse().ok()?,
            })?,
        });
        text.push_str(rest);
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn only_complete_elements_of_that_name_are_found() {
        let document = "<KeyCount>9</KeyCount><Key a=\"b\">1</Key><Key/><Key>2</Key><Key>3";
        assert_eq!(Vec::from_iter(elements(document, "Key")), ["1", "", "2"]);
        assert_eq!(text("<a>&nbsp;</a>", "a"), None);
        assert_eq!(text("<a>&#xD800;</a>", "a"), None);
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
