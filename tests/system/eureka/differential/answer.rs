//! An answer in JSON or XML as a table of fields, and the differences of two answers.
//!
//! Invariants:
//! - The order of fields and instances does not count. The type of a value does, and so does a repeated instance.

use std::collections::{BTreeMap, BTreeSet};

use quorate_tests::web::Reply;
use serde_json::Value as Json;

/// Stands for a field that an answer lacks.
const ABSENT: &str = "absent";

/// Gets the path of a field, and its values at Eureka and at Quorate.
type Excuse = fn(&str, [&str; 2]) -> bool;

/// The differences that any step may show, with the words that begin their entries in the manual.
pub const EXCEPTIONS: [(&str, Excuse); 4] = [
    ("`versions__delta` is no counter", |path, values| path.ends_with("/versions__delta") && are_alike(values)),
    ("`actionType` may differ", |path, values| {
        path.ends_with("/actionType") && values.iter().all(|it| ["ADDED", "MODIFIED"].contains(&it.trim_matches('"')))
    }),
    ("The times of a lease are those of writes", |path, values| {
        (path.ends_with("/serviceUpTimestamp") || path.ends_with("/evictionTimestamp")) && are_alike(values)
    }),
    ("Empty metadata has no class", |path, [_, ours]| path.ends_with("/metadata/@class") && ours == ABSENT),
];

/// Whether both values exist, and have the same type.
fn are_alike(values: [&str; 2]) -> bool {
    !values.contains(&ABSENT) && values[0].starts_with('"') == values[1].starts_with('"')
}

pub struct Answer {
    status: u16,
    fields: BTreeMap<String, String>,
    /// The beginning of the names of this sequence. A delta also has the removals of earlier ones.
    prefix: String,
}

impl Answer {
    /// Of a refusal, only the status counts.
    pub async fn read(reply: Reply, prefix: &str) -> Self {
        let mut answer = Self { status: reply.status, fields: BTreeMap::new(), prefix: prefix.to_owned() };
        let format = reply.headers.get("Content-Type").map(|value| value.to_str().unwrap().to_owned());
        let text = reply.rest().await.unwrap();
        if answer.status < 300 && !text.is_empty() {
            answer.add("/Content-Type", &format.unwrap_or_default());
            match (serde_json::from_str(&text), roxmltree::Document::parse(&text)) {
                (Ok(json), _) => answer.add_json("", &json),
                (_, Ok(xml)) => answer.add_xml("", xml.root_element()),
                _ => answer.add("/body", "malformed"),
            }
        }
        answer
    }

    fn add(&mut self, path: &str, value: &str) {
        // Steps name only times in 1970 or in the far future.
        let digits = value.trim_matches('"');
        let is_now = path.ends_with("Timestamp") && digits.len() == 13;
        let value = if is_now { value.replace(digits, "now") } else { value.replace(&self.prefix, "~") };
        self.fields.entry(path.to_owned()).or_default().push_str(&value);
    }

    fn is_foreign(&self, application: Option<&str>) -> bool {
        application.is_some_and(|name| !name.to_lowercase().starts_with(&self.prefix))
    }

    fn add_json(&mut self, path: &str, value: &Json) {
        match value {
            Json::Object(fields) => {
                self.add(path, "{}");
                for (name, value) in fields {
                    self.add_json(&format!("{path}/{name}"), value);
                }
            }
            Json::Array(items) => {
                self.add(path, "[]");
                for item in items {
                    if !self.is_foreign(item["name"].as_str()) {
                        self.add_json(&format!("{path}/{}", item.get("name").unwrap_or(&item["instanceId"])), item);
                    }
                }
            }
            _ => self.add(path, &value.to_string()),
        }
    }

    fn add_xml(&mut self, parent: &str, element: roxmltree::Node<'_, '_>) {
        let field = |name: &str| element.children().find(|child| child.has_tag_name(name))?.text();
        let path = match element.tag_name().name() {
            "application" if self.is_foreign(field("name")) => return,
            name @ ("application" | "instance") => {
                format!("{parent}/{:?}/{name}", field("name").or(field("instanceId")))
            }
            name => format!("{parent}/{name}"),
        };
        self.add(&path, element.text().unwrap_or_default().trim());
        for attribute in element.attributes() {
            self.add(&format!("{path}/@{}", attribute.name()), attribute.value());
        }
        for child in element.children().filter(roxmltree::Node::is_element) {
            self.add_xml(&path, child);
        }
    }

    /// Such as `404 -> 200`, or `status "UP" -> "DOWN", countryId 1 -> absent`. Empty if the answers agree.
    pub fn differences(&self, ours: &Self, excused: &mut BTreeSet<&'static str>) -> String {
        if self.status != ours.status {
            return format!("{} -> {}", self.status, ours.status);
        }
        let mut found = Vec::new();
        for path in self.fields.keys().chain(ours.fields.keys()).collect::<BTreeSet<_>>() {
            let values = [self, ours].map(|answer| answer.fields.get(path).map_or(ABSENT, String::as_str));
            if values[0] == values[1] {
                continue;
            }
            if let Some((words, _)) = EXCEPTIONS.iter().find(|(_, excuse)| excuse(path, values)) {
                excused.insert(words);
            } else {
                found.push(format!("{} {} -> {}", path.rsplit('/').next().unwrap(), values[0], values[1]));
            }
        }
        found.join(", ")
    }
}
