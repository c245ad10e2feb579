//! Chooses and merges the documents of a file by Spring's profiles.
//!
//! Invariants:
//! - The documents of different profiles are never merged unless the user has named these profiles.
//! - A later document replaces a value of an earlier one, also under another spelling such as `a.b` for `a: {b: …}`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use quorate_formats::{Content, DEPTH_MAX, LineFault, Node};

use super::{BYTES_MAX, Values, keys};
use crate::render::short_value;

/// The properties that make a document conditional, as [`property`] spells them.
const CONDITIONS: [&[u8]; 3] =
    [b".spring.config.activate.onprofile", b".spring.config.activate.oncloudplatform", b".spring.profiles"];
/// Spring's name for "no profile".
const DEFAULT: &str = "default";

/// The values of the documents that apply. `merges_unasked`: documents without conditions need no choice.
pub fn merge(
    documents: &[Rc<Node>],
    separator: Option<&str>,
    chosen: &[String],
    merges_unasked: bool,
) -> Result<Values, LineFault> {
    if let ([only], []) = (documents, chosen) {
        return keys::of(only, separator);
    }
    let mut profiles = Profiles { chosen, named: BTreeSet::new() };
    let (mut merged, mut bytes) = (BTreeMap::new(), 0);
    for document in documents {
        let mut properties: BTreeMap<Vec<u8>, Vec<(Bytes, Bytes)>> = BTreeMap::new();
        for (key, value) in keys::of(document, separator)? {
            bytes += key.len() + value.len();
            properties.entry(property(&key)).or_default().push((key, value));
        }
        if bytes > BYTES_MAX {
            return Err(LineFault::new(document.line, "the documents are too large together; split the file"));
        }
        let mut applies = true;
        for condition in CONDITIONS.iter().filter_map(|name| properties.remove(*name)) {
            let text: Vec<_> = condition.iter().map(|(_, value)| String::from_utf8_lossy(value)).collect();
            let unreadable =
                || LineFault::new(document.line, "the profiles of this document cannot be read; check `( ) & |`");
            applies &= profiles.fulfil(&text.join(",")).ok_or_else(unreadable)?;
        }
        if applies {
            merged.extend(properties);
        }
    }
    let is_clear = !chosen.is_empty() || (merges_unasked && profiles.named.is_empty());
    profiles.named.insert(DEFAULT.to_owned());
    let names: Vec<String> = profiles.named.iter().take(20).map(|name| short_value(name.as_bytes())).collect();
    let advice = format!("choose Spring's profiles with --profile ({})", names.join(", "));
    if let Some(second) = documents.get(1).filter(|_| !is_clear) {
        let cause = format!("a second document begins here; {advice}, or import each document by itself");
        return Err(LineFault::new(second.line, cause));
    }
    if let Some(unknown) = chosen.iter().find(|name| !profiles.named.contains(*name)) {
        return Err(LineFault::new(1, format!("no document names `{}`; {advice}", short_value(unknown.as_bytes()))));
    }
    if chosen.is_empty() {
        // Nothing shows that the file is Spring's, so its dividers are only comments.
        let fields = documents.iter().filter_map(|document| document.content.fields()).flatten().cloned();
        return keys::of(&Node::new(1, Content::Mapping(fields.collect())), separator);
    }
    Ok(merged.into_values().flatten().collect())
}

/// One spelling for the names that Spring reads as one property. The items `a[0]` and `a[1]` are the property `a`.
fn property(key: &[u8]) -> Vec<u8> {
    let end = key.windows(2).position(|pair| pair[0] == b'[' && pair[1].is_ascii_digit()).unwrap_or(key.len());
    let letters = key[..end].iter().filter(|byte| !b"-_".contains(byte));
    letters.map(|byte| if *byte == b'/' { b'.' } else { byte.to_ascii_lowercase() }).collect()
}

struct Profiles<'a> {
    chosen: &'a [String],
    /// The profiles that the conditions so far have named.
    named: BTreeSet<String>,
}

impl Profiles<'_> {
    /// Evaluates a condition such as `prod & !(eu | us)`, `dev, test` or `["dev"]`. `None` if it is malformed.
    fn fulfil(&mut self, condition: &str) -> Option<bool> {
        let text = condition.replace(|c: char| c.is_whitespace() || "[]\"".contains(c), "").replace(',', "|");
        let mut rest = text.as_str();
        if rest.is_empty() { Some(true) } else { self.expression(&mut rest, 0).filter(|_| rest.is_empty()) }
    }

    fn expression(&mut self, rest: &mut &str, depth: usize) -> Option<bool> {
        let (mut any, mut all) = (false, true);
        loop {
            all &= self.operand(rest, depth)?;
            if take(rest, '|') {
                (any, all) = (any || all, true);
            } else if !take(rest, '&') {
                return Some(any || all);
            }
        }
    }

    fn operand(&mut self, rest: &mut &str, depth: usize) -> Option<bool> {
        if depth > DEPTH_MAX {
            return None;
        }
        if take(rest, '!') {
            return Some(!self.operand(rest, depth + 1)?);
        }
        if take(rest, '(') {
            return self.expression(rest, depth + 1).filter(|_| take(rest, ')'));
        }
        let name;
        (name, *rest) = rest.split_at(rest.find(['!', '&', '|', '(', ')']).unwrap_or(rest.len()));
        self.named.insert(name.to_owned());
        (!name.is_empty()).then(|| self.chosen.iter().any(|chosen| chosen == name))
    }
}

fn take(rest: &mut &str, sign: char) -> bool {
    rest.strip_prefix(sign).inspect(|after| *rest = after).is_some()
}
