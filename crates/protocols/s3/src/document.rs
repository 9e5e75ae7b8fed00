//! Parses the XML documents of requests, all of which are a list of records.
//!
//! ```xml
//! <Delete> <Quiet>true</Quiet> <Object> <Key>a</Key> </Object> </Delete>
//! ```

use quick_xml::{Reader, escape::resolve_xml_entity, events::Event};

use crate::error::{Result, S3Error};

/// The maximum number of fields in a record.
const MAX_FIELDS: usize = 16;

/// The child elements of an element, as names and texts.
#[derive(Debug, Default)]
pub(crate) struct Record(Vec<(String, String)>);

impl Record {
    /// Returns the text of a field, with its white space.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let field = self.0.iter().find(|(it, _)| it == name);
        field.map(|(_, text)| text.as_str())
    }
}

/// A parsed document.
#[derive(Debug, Default)]
pub(crate) struct Document {
    /// The children of the root that are not records.
    pub(crate) fields: Record,
    pub(crate) records: Vec<Record>,
}

impl Document {
    /// Parses a document with the element `root`, and 1 to `limit` elements called `record` in it.
    pub(crate) fn parse(bytes: &[u8], root: &str, record: &str, limit: usize) -> Result<Self> {
        let text = str::from_utf8(bytes).ok();
        let document = text.and_then(|text| Self::read(text, root, record, limit));
        let document = document.ok_or(S3Error::MALFORMED_XML)?;
        if !(1..=limit).contains(&document.records.len()) {
            let message = format!("The document must have 1 to {limit} {record} elements");
            return Err(S3Error::MALFORMED_XML.because(message));
        }
        Ok(document)
    }

    /// Stops early once there are more than `limit` records.
    fn read(text: &str, root: &str, record: &str, limit: usize) -> Option<Self> {
        let mut reader = Reader::from_str(text.trim_start_matches('\u{feff}'));
        reader.config_mut().expand_empty_elements = true;
        let (mut document, mut open, mut text) = (Self::default(), Vec::new(), String::new());
        let mut is_complete = false;
        while document.records.len() <= limit {
            match reader.read_event().ok()? {
                Event::Start(element) => {
                    let name = element.local_name().into_inner();
                    match &open[..] {
                        [] if name == root && !is_complete => {}
                        [_] if name == record => document.records.push(Record::default()),
                        [_] => {}
                        [_, parent] if parent == record => {}
                        _ => return None,
                    }
                    open.push(name.to_owned());
                    text.clear();
                }
                Event::End(_) => {
                    let name = open.pop()?;
                    let parent = match open.len() {
                        1 if name != record => &mut document.fields,
                        2 => document.records.last_mut()?,
                        depth => {
                            is_complete = depth == 0;
                            continue;
                        }
                    };
                    (parent.0.len() < MAX_FIELDS).then_some(())?;
                    parent.0.push((name, std::mem::take(&mut text)));
                }
                Event::Text(piece) => text += &piece,
                Event::CData(piece) => text += &piece,
                Event::GeneralRef(reference) => match reference.resolve_char_ref().ok()? {
                    Some(character) => text.push(character),
                    None => text += resolve_xml_entity(&reference)?,
                },
                Event::Eof => return is_complete.then_some(document),
                Event::DocType(_) | Event::Empty(_) => return None,
                Event::Comment(_) | Event::Decl(_) | Event::PI(_) => {}
            }
        }
        Some(document)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::xml::Xml;

    fn parse(text: &str) -> Result<Document> {
        Document::parse(text.as_bytes(), "Delete", "Object", 2)
    }

    #[test]
    fn document_may_have_a_bom_a_prefix_and_cdata() {
        let text = "\u{feff}<?xml version='1.0'?>\r\n<s:Delete xmlns:s='x'>\r\n<s:Quiet>true</s:Quiet>\
            <Object><Key><![CDATA[<a>]]>&#x41;</Key><VersionId/></Object></s:Delete>\r\n";
        let document = parse(text).unwrap();
        assert_eq!(document.fields.get("Quiet"), Some("true"));
        assert_eq!(document.records[0].get("Key"), Some("<a>A"));
    }

    #[test]
    fn other_documents_are_malformed() {
        let object = "<Object><Key>a</Key></Object>";
        for text in [
            String::new(),
            "<Delete/>".into(),
            format!("<Delete>{object}"),
            format!("<Other>{object}</Other>"),
            format!("<Delete>{}</Delete>", object.repeat(3)),
            format!("<Delete>{object}</Delete><Delete>{object}</Delete>"),
            format!("<!DOCTYPE Delete [<!ENTITY a 'b'>]><Delete>{object}</Delete>"),
            "<Delete><Object><Key>&a;</Key></Object></Delete>".into(),
            "<Delete><Object><Key><a/></Key></Object></Delete>".into(),
        ] {
            assert_eq!(parse(&text).unwrap_err().code, "MalformedXML", "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_key_stays_text(key in "[ \r\n\t<>&\"'\\]a-cé]{0,12}") {
            let mut xml = Xml::new("Delete");
            xml.element("Object", |xml| _ = xml.text("Key", &key));
            let document = parse(&xml.finish()).unwrap();
            prop_assert_eq!(document.records[0].get("Key"), Some(&key[..]));
        }
    }
}
