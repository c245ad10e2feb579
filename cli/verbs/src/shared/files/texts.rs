//! Lists the texts of a document, as a program reads them: without quotes, escapes and comments.

use super::node::{Content, Node};
use super::{FileFormat, json, lines, text, toml, yaml};

impl FileFormat {
    /// All names and strings of a value. The error is only the line of a fault, because its cause may quote a secret.
    pub fn texts(self, value: &str) -> Result<Vec<String>, usize> {
        let value = text::with_line_feeds(value.trim_start_matches('\u{feff}').to_owned());
        let documents = match self {
            Self::Json => json::read(&value).map(|document| vec![document]),
            Self::Yaml => yaml::read_with_any_tag(&value),
            Self::Toml => toml::read(&value).map(|document| vec![document]),
            Self::Env => lines::read_env(&value),
            Self::Properties => lines::read_properties(&value),
            Self::Folder => Ok(Vec::new()),
        };
        let mut texts = Vec::new();
        for document in documents.map_err(|fault| fault.line)? {
            collect(&document, &mut texts);
        }
        Ok(texts)
    }
}

fn collect(node: &Node, texts: &mut Vec<String>) {
    match &node.content {
        Content::Null | Content::Literal(_) | Content::Binary(_) => {}
        Content::Text(text) => texts.push(text.clone()),
        Content::List(items) => items.iter().for_each(|item| collect(item, texts)),
        Content::Mapping(fields) => {
            for field in fields {
                texts.push(field.name.clone());
                collect(&field.value, texts);
            }
        }
    }
}
