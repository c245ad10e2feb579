//! Draws keys as a tree.
//!
//! ```text
//! /config
//! ├── db/
//! │   ├── pool = 20
//! │   └── url = postgres://db
//! └── name = demo
//! ```
//!
//! Invariants:
//! - Children are in byte order of their names. This differs from the order of keys, in which `/a-b` is between `/a` and
//!   `/a/b`.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate::KeyValue;
use serde_json::{Map, Value as Json, json};

use crate::input::prefix_below;
use crate::output::{Paint, Style, json_bytes, printable};
use crate::render::short_value;

/// A path, and all keys below it.
#[derive(Debug, Default)]
pub struct KeyTree {
    /// The value, if the path is a key.
    value: Option<Bytes>,
    children: BTreeMap<String, KeyTree>,
}

#[derive(Debug, Clone, Copy)]
pub struct DrawingOptions {
    /// The largest number of levels to draw.
    pub depth: usize,
    pub values: bool,
    pub paint: Paint,
}

impl KeyTree {
    /// Makes the tree of keys that are below `directory`.
    pub fn new(directory: &str, kvs: Vec<KeyValue>) -> Self {
        let skipped = prefix_below(directory).len();
        let mut root = Self::default();
        for kv in kvs {
            root.insert(&kv.key[skipped..], kv.value);
        }
        root
    }

    /// Adds a key by the part of its name below the root. Ignores keys that are not paths.
    fn insert(&mut self, rest: &[u8], value: Bytes) {
        let Ok(rest) = std::str::from_utf8(rest) else { return };
        if rest.split('/').any(str::is_empty) {
            return;
        }
        let child = rest.split('/').fold(self, |tree, name| tree.children.entry(name.to_owned()).or_default());
        child.value = Some(value);
    }

    pub fn is_empty(&self) -> bool {
        self.children.is_empty()
    }

    /// The number of directories and of keys.
    pub fn count(&self) -> (usize, usize) {
        self.children.values().fold((0, 0), |(directories, keys), child| {
            let (below_directories, below_keys) = child.count();
            let directory = usize::from(!child.children.is_empty());
            (directories + below_directories + directory, keys + below_keys + usize::from(child.value.is_some()))
        })
    }

    /// Draws everything below the root, one line for each path.
    pub fn lines(&self, options: DrawingOptions) -> Vec<String> {
        let mut lines = Vec::new();
        self.draw("", options.depth, options, &mut lines);
        lines
    }

    fn draw(&self, indent: &str, levels: usize, options: DrawingOptions, lines: &mut Vec<String>) {
        if levels == 0 {
            return;
        }
        let mut children = self.children.iter().peekable();
        while let Some((name, child)) = children.next() {
            let last = children.peek().is_none();
            let branch = if last { "└── " } else { "├── " };
            lines.push(format!("{indent}{branch}{}", child.label(name, options)));
            let below = format!("{indent}{}", if last { "    " } else { "│   " });
            child.draw(&below, levels - 1, options, lines);
        }
    }

    fn label(&self, name: &str, options: DrawingOptions) -> String {
        let mut label = printable(name.as_bytes());
        if !self.children.is_empty() {
            label = options.paint.paint(Style::Bold, &format!("{label}/"));
        }
        match &self.value {
            Some(value) if options.values => format!("{label} = {}", short_value(value)),
            _ => label,
        }
    }

    /// The tree as nested JSON.
    pub fn json(&self, name: &str, levels: usize, values: bool) -> Json {
        let mut object = Map::new();
        object.insert("name".to_owned(), json!(name));
        object.insert("is_key".to_owned(), json!(self.value.is_some()));
        object.insert("is_directory".to_owned(), json!(!self.children.is_empty()));
        if let Some(value) = self.value.as_ref().filter(|_| values) {
            json_bytes(&mut object, "value", value);
        }
        if levels > 0 && !self.children.is_empty() {
            let children = self.children.iter().map(|(name, child)| child.json(name, levels - 1, values));
            object.insert("children".to_owned(), children.collect());
        }
        Json::Object(object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Format, Output};

    fn sample() -> KeyTree {
        let mut root = KeyTree::default();
        for (key, value) in [("a", "1"), ("a-b", "2"), ("a/b", "3"), ("c/d/e", "4"), ("bad//x", "5")] {
            root.insert(key.as_bytes(), value.into());
        }
        root.insert(b"\xff", "6".into());
        root
    }

    fn options(depth: usize, values: bool) -> DrawingOptions {
        // The stdout of a test is not a terminal, so there are no colours.
        DrawingOptions { depth, values, paint: Output::new(Format::Table).paint }
    }

    #[test]
    fn children_stand_below_their_parent_whatever_the_order_of_keys() {
        let expected = ["├── a/ = 1", "│   └── b = 3", "├── a-b = 2", "└── c/", "    └── d/", "        └── e = 4"];
        assert_eq!(sample().lines(options(9, true)), expected);
    }

    #[test]
    fn depth_and_values_are_a_choice() {
        assert_eq!(sample().lines(options(1, false)), ["├── a/", "├── a-b", "└── c/"]);
    }

    #[test]
    fn directories_and_keys_are_counted() {
        assert_eq!(sample().count(), (3, 4));
        assert!(KeyTree::default().is_empty());
    }

    #[test]
    fn the_same_as_json() {
        let json = sample().json("/", 1, true);
        assert_eq!(json["children"][0]["value"], "1");
        assert_eq!(json["children"][2]["is_directory"], true);
        assert!(json["children"][2].get("children").is_none());
    }
}
