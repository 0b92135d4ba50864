//! Parses an XML document into a JSON value.
//!
//! An element that has only text becomes a string. Any other becomes an object, with children under
//! their local names, attributes as `@name` and text as `#text`. Children of the same name become
//! an array.

use quick_xml::escape::{resolve_xml_entity, unescape_with};
use quick_xml::events::{BytesStart, Event};
use serde_json::{Map, Value};

/// The maximum nesting depth of elements. It must be bounded because dropping a JSON value is
/// recursive.
const DEPTH_MAX: usize = 64;

/// An element whose end has not been read yet.
#[derive(Default)]
struct Element {
    fields: Map<String, Value>,
    text: String,
}

/// Parses a document and returns the content of its root element. DTD entities are not expanded.
///
/// # Errors
/// The document is incomplete, too deep or not XML in UTF-8. The message quotes none of it.
pub fn parse(document: &[u8]) -> Result<Value, String> {
    let text = str::from_utf8(document).map_err(|_| "the XML is not UTF-8")?;
    let mut reader = quick_xml::Reader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    let mut parents = Vec::new();
    let mut current = Element::default();
    loop {
        let position = reader.buffer_position();
        let invalid = || format!("invalid XML at byte {position}");
        match reader.read_event().map_err(|_| invalid())? {
            Event::Start(_) if parents.len() == DEPTH_MAX => {
                return Err(format!("the XML is more than {DEPTH_MAX} elements deep"));
            }
            Event::Start(tag) => {
                parents.push(current);
                current = Element::new(&tag).ok_or_else(invalid)?;
            }
            Event::End(tag) => {
                let value = current.into_value();
                current = parents.pop().ok_or_else(invalid)?;
                if parents.is_empty() {
                    return Ok(value);
                }
                current.add(tag.local_name().into_inner(), value);
            }
            Event::Text(text) => current.text.push_str(&text.xml10_content()),
            Event::CData(text) => current.text.push_str(&text.xml10_content()),
            Event::GeneralRef(name) => match name.resolve_char_ref() {
                Ok(Some(character)) => current.text.push(character),
                _ => current.text += resolve_xml_entity(&name).ok_or_else(invalid)?,
            },
            Event::Eof => return Err("the XML is incomplete".to_owned()),
            _ => {}
        }
    }
}

/// The text of an element, with or without attributes; empty if there is none.
pub fn text(element: &Value) -> &str {
    let text = element.get("#text").unwrap_or(element);
    text.as_str().unwrap_or_default()
}

impl Element {
    fn new(tag: &BytesStart<'_>) -> Option<Self> {
        let mut element = Self::default();
        for attribute in tag.attributes().with_checks(false) {
            let attribute = attribute.ok()?;
            if attribute.key.as_namespace_binding().is_none() {
                let name = format!("@{}", attribute.key.local_name().into_inner());
                let value = unescape_with(&attribute.value, resolve_xml_entity).ok()?;
                element.fields.insert(name, value.into());
            }
        }
        Some(element)
    }

    fn add(&mut self, name: &str, child: Value) {
        match self.fields.entry(name).or_insert(Value::Null) {
            none @ Value::Null => *none = child,
            Value::Array(all) => all.push(child),
            first => *first = Value::Array(vec![first.take(), child]),
        }
    }

    fn into_value(mut self) -> Value {
        if self.fields.is_empty() {
            return self.text.into();
        }
        if !self.text.trim().is_empty() {
            self.fields.insert("#text".to_owned(), self.text.into());
        }
        self.fields.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn elements_become_strings_objects_and_arrays() {
        let document = br#"<?xml version="1.0"?><r xmlns="urn:r">
            <a> 1 &lt; &#50;<!-- c --></a> <a/> <a><![CDATA[<b>]]></a>
            <n:port on="&amp;">80</n:port></r>"#;
        let root = parse(document).unwrap();
        let port = json!({"@on": "&", "#text": "80"});
        assert_eq!(root, json!({"a": [" 1 < 2", "", "<b>"], "port": port}));
        assert_eq!([&port, &root["a"][2], &root].map(text), ["80", "<b>", ""]);
    }

    #[test]
    fn broken_documents_are_errors() {
        for (document, expected) in [
            ("{}", "incomplete"),
            ("<a><b>1</b>", "incomplete"),
            ("<a></b>", "invalid XML at byte 3"),
            ("<!DOCTYPE a [<!ENTITY e 'x'>]><a>&e;</a>", "invalid"),
            (&"<a>".repeat(100), "64 elements deep"),
        ] {
            let error = parse(document.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{document}: {error}");
        }
    }
}
