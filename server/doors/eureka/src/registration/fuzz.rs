//! Damaged registrations are refused, or give a document that the store and all readers can read.

use quorate_fuzzing::fuzz_in;
use quorate_state::testing::fuzz::{MemoryLimit, inputs};

use super::*;
use crate::tree::{TreeFormat, TreeWriter};

/// Writes metadata in a format, and reads them again.
fn written(format: TreeFormat, entries: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut tree = TreeWriter::new(format);
    tree.json("{");
    tree.open("metadata");
    for (name, value) in entries {
        tree.entry(name, value);
    }
    tree.close("metadata");
    tree.json("}");
    let text = tree.finish();
    let read = if format == TreeFormat::Xml { parse_xml(&text).unwrap() } else { parse_json(text.as_bytes()).unwrap() };
    metadata(&read).unwrap()
}

#[test]
fn registrations() {
    let corpus = include_str!("../../../../../tests/corpus/eureka-bodies.txt");
    for input in inputs(corpus) {
        read("web", &input).unwrap();
    }
    // An object of five bytes takes about 600 bytes as a value.
    fuzz_in(MemoryLimit { base: 64 << 10, each: 256 }, "bodies for Eureka", corpus, |input| {
        let Ok(document) = read("web", input) else { return false };
        assert_eq!(Document::read(&document.write().unwrap()).unwrap(), document);
        assert_eq!(written(TreeFormat::Json, &document.metadata), document.metadata);
        assert!(written(TreeFormat::Xml, &document.metadata).keys().eq(document.metadata.keys()));
        true
    });
}

#[test]
fn xml_is_bounded_and_has_no_entities() {
    let deep = |levels: usize| "<a>".repeat(levels) + &"</a>".repeat(levels);
    for (body, cause) in [
        (deep(XML_TAGS_MAX / 2), "no object"),
        ("<a>".repeat(XML_TAGS_MAX), "not XML"),
        (deep(30_000), "tags"),
        (r#"<!DOCTYPE instance [<!ENTITY a "b">]><instance>&a;</instance>"#.to_owned(), "DTD"),
    ] {
        let reason = read("web", body.as_bytes()).unwrap_err();
        assert!(reason.contains(cause), "{reason}");
    }
}
