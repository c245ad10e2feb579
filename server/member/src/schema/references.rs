//! Finds the target of a `$ref` within the schema's own text: by a pointer, an anchor or an `$id`.
//!
//! Invariants:
//! - No reference reads a file or a URL.

use std::collections::HashMap;
use std::ptr;

use fluent_uri::{Uri, UriRef};
use serde_json::{Map, Value as Json};

use super::draft::Draft;

/// The base of a schema without an `$id`.
const DEFAULT_BASE: &str = "json-schema:///";
/// Each nested `$id` and each reference copies its base, so that has a limit.
const BASE_BYTES_MAX: usize = 512;
/// The fields of these keywords are names, not keywords.
const WITH_NAMES: [&str; 6] =
    ["properties", "patternProperties", "$defs", "definitions", "dependentSchemas", "dependencies"];
/// These keywords have a subschema, or a list of them.
const WITH_SUBSCHEMAS: &str = "allOf anyOf oneOf not if then else items prefixItems additionalItems contains \
                               additionalProperties propertyNames unevaluatedItems unevaluatedProperties contentSchema";

/// A part of the schema with an `$id` of its own, or the whole schema.
struct SchemaResource<'s> {
    root: &'s Json,
    /// `None` if the `$id` is no URI, or is too long.
    base: Option<Uri<String>>,
}

pub(super) struct References<'s> {
    draft: Draft,
    resources: Vec<SchemaResource<'s>>,
    by_uri: HashMap<String, usize>,
    /// The resource around each object, by the object's address.
    owners: HashMap<*const Json, usize>,
    anchors: HashMap<(usize, &'s str), &'s Json>,
}

impl<'s> References<'s> {
    pub(super) fn of(schema: &'s Json, draft: Draft) -> Self {
        let resources = vec![SchemaResource { root: schema, base: Uri::parse(DEFAULT_BASE.to_owned()).ok() }];
        let (by_uri, owners, anchors) = Default::default();
        let mut references = Self { draft, resources, by_uri, owners, anchors };
        references.scan(schema, 0, true);
        references
    }

    /// With one resource, a dynamic reference has only one possible target.
    pub(super) fn has_one_resource(&self) -> bool {
        self.resources[1..].iter().all(|resource| ptr::eq(resource.root, self.resources[0].root))
    }

    /// The target of a reference in the object `from`.
    pub(super) fn resolve(&self, from: &Json, reference: &str) -> Option<&'s Json> {
        let mut owner = self.owners.get(&ptr::from_ref(from)).copied().unwrap_or(0);
        let (address, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        if !address.is_empty() {
            owner = *self.by_uri.get(self.absolute(owner, address)?.as_str())?;
        }
        let fragment = percent_encoding::percent_decode_str(fragment).decode_utf8().ok()?;
        if fragment.is_empty() || fragment.starts_with('/') {
            return self.resources[owner].root.pointer(&fragment);
        }
        let anchors: &HashMap<(usize, &str), &'s Json> = &self.anchors;
        anchors.get(&(owner, &*fragment)).copied()
    }

    fn absolute(&self, owner: usize, address: &str) -> Option<Uri<String>> {
        let absolute =
            UriRef::parse(address).ok()?.resolve_against(self.resources[owner].base.as_ref()?).ok()?.normalize();
        (absolute.as_str().len() <= BASE_BYTES_MAX).then_some(absolute)
    }

    /// An `$id` counts only where a schema is expected. A pointer may still lead to any other object.
    fn scan(&mut self, part: &'s Json, owner: usize, is_schema: bool) {
        for item in part.as_array().into_iter().flatten() {
            self.scan(item, owner, is_schema);
        }
        let Json::Object(keywords) = part else { return };
        let owner = if is_schema { self.note_names(part, keywords, owner) } else { owner };
        self.owners.insert(part, owner);
        for (name, value) in keywords {
            match value {
                Json::Object(parts) if WITH_NAMES.contains(&name.as_str()) => {
                    parts.values().for_each(|part| self.scan(part, owner, is_schema));
                }
                _ => self.scan(value, owner, is_schema && WITH_SUBSCHEMAS.split(' ').any(|it| it == name)),
            }
        }
    }

    /// Returns the resource of the object itself.
    fn note_names(&mut self, part: &'s Json, keywords: &'s Map<String, Json>, mut owner: usize) -> usize {
        let text = |name: &str| keywords.get(name).and_then(Json::as_str);
        // Up to draft 7, a reference hides the keywords beside it.
        let is_hidden = self.draft <= Draft::V7 && text("$ref").is_some() && !self.owners.is_empty();
        let id = text(self.draft.id_keyword()).filter(|_| !is_hidden).unwrap_or_default();
        let (address, fragment) = id.split_once('#').unwrap_or((id, ""));
        if !address.is_empty() {
            let base = self.absolute(owner, address);
            owner = self.resources.len();
            if let Some(base) = &base {
                self.by_uri.entry(base.as_str().to_owned()).or_insert(owner);
            }
            self.resources.push(SchemaResource { root: part, base });
        }
        for anchor in [Some(fragment), text("$anchor"), text("$dynamicAnchor")].into_iter().flatten() {
            if !anchor.is_empty() {
                self.anchors.entry((owner, anchor)).or_insert(part);
            }
        }
        owner
    }
}
