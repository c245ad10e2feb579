//! Compiles the JSON of a schema, in draft 4 to 2020-12, into a [`SchemaGraph`].
//!
//! Invariants:
//! - Each subschema and each pattern is compiled once, however many references it has. So the graph grows with the text.
//! - A queue follows the references, so their chains take no stack.

use std::cmp::Ordering::{self, Greater, Less};
use std::collections::{HashMap, HashSet};
use std::ptr;
use std::rc::Rc;

use serde_json::{Value as Json, json};

use super::allowance::Allowance;
use super::draft::{Draft, FormCheck, WrongPart};
use super::formats::ValueReader;
use super::keyword::{Assertion, Keyword, Properties, SchemaGraph, Subschema, SubschemaId};
use super::number::Number;
use super::pattern::Pattern;
use super::references::References;
use super::text_formats::TextFormat;
use super::value::{JsonTypes, folded};

/// The patterns of a schema. The largest public schemas take 3.5 MB with all their keywords.
const PATTERNS_BYTES_MAX: usize = 8 << 20;
/// The subschemas that check one value, and their levels.
const IN_PLACE_MAX: usize = 100_000;
const IN_PLACE_DEPTH_MAX: usize = 128;
/// A fault shows this much of a list of allowed values.
const SHOWN_BYTES_MAX: usize = 200;

/// `is_trusted`: an earlier release has checked and stored the schema. So its size has no bound, and a wrong keyword is ignored.
pub(super) fn compile(schema: &Json, draft: Draft, is_trusted: bool) -> Result<SchemaGraph, String> {
    let room_bytes = if is_trusted { usize::MAX } else { PATTERNS_BYTES_MAX };
    let mut compiler = Compiler {
        draft,
        references: References::of(schema, draft),
        graph: SchemaGraph::default(),
        ids: HashMap::new(),
        queue: Vec::new(),
        patterns: HashMap::new(),
        room_bytes,
    };
    compiler.id_of(schema);
    let mut form = FormCheck::new(draft);
    let placed =
        |WrongPart { part, cause }| format!("is not valid at #{}: {cause}", pointer(schema, part).unwrap_or_default());
    while let Some((id, part)) = compiler.queue.pop() {
        // The form of a boolean depends on its keyword, so the check of its parent has judged it.
        if !is_trusted && !part.is_boolean() {
            form.schema(part).map_err(placed)?;
        }
        let keywords = compiler.keywords(part).map_err(|cause| placed(WrongPart { part, cause }))?;
        compiler.graph.subschemas[id].keywords = keywords;
    }
    let Compiler { mut graph, room_bytes: left_bytes, .. } = compiler;
    let mut sizes = vec![None; graph.subschemas.len()];
    for id in 0..sizes.len() {
        summarize(&mut graph.subschemas, &mut sizes, id, 0)?;
    }
    for keyword in graph.subschemas.iter().flat_map(|subschema| &subschema.keywords) {
        let Keyword::Properties(properties) = keyword else { continue };
        let names = properties.declared.iter().filter(|(_, id)| graph.subschemas[**id].is_sealed);
        graph.sealed_names.extend(names.map(|(name, _)| folded(name)));
        let patterns = properties.patterns.iter().filter(|(_, id)| graph.subschemas[*id].is_sealed);
        graph.sealed_patterns.extend(patterns.map(|(pattern, _)| *pattern));
    }
    let keywords: usize = graph.subschemas.iter().map(|subschema| subschema.keywords.len()).sum();
    graph.memory_bytes += room_bytes - left_bytes + 128 * graph.subschemas.len() + 320 * keywords;
    Ok(graph)
}

/// Where `part` lies in `whole`.
fn pointer(whole: &Json, part: &Json) -> Option<String> {
    match whole {
        _ if ptr::eq(whole, part) => Some(String::new()),
        Json::Array(items) => {
            items.iter().zip(0..).find_map(|(item, at)| Some(format!("/{at}{}", pointer(item, part)?)))
        }
        Json::Object(fields) => {
            fields.iter().find_map(|(name, field)| Some(format!("/{name}{}", pointer(field, part)?)))
        }
        _ => None,
    }
}

/// Finds the types of a subschema, and counts the subschemas that check the same value.
fn summarize(
    subschemas: &mut [Subschema],
    sizes: &mut [Option<usize>],
    id: SubschemaId,
    depth: usize,
) -> Result<usize, String> {
    if let Some(size) = sizes[id] {
        return Ok(size);
    }
    if depth > IN_PLACE_DEPTH_MAX {
        return Err(format!(
            "refers to itself for the same value, or through more than {IN_PLACE_DEPTH_MAX} levels; \
             refer back only from a property or an item"
        ));
    }
    let (mut size, mut named, mut implied, mut is_sealed) = (1, JsonTypes::NONE, JsonTypes::NONE, false);
    for at in 0..subschemas[id].keywords.len() {
        for part in subschemas[id].keywords[at].in_place(true) {
            size += summarize(subschemas, sizes, part, depth + 1)?;
        }
        let keyword = &subschemas[id].keywords[at];
        for part in keyword.in_place(false) {
            (named, implied) = (named | subschemas[part].named, implied | subschemas[part].implied);
        }
        match keyword {
            Keyword::AllOf(parts) => is_sealed |= parts.iter().any(|part| subschemas[*part].is_sealed),
            Keyword::Assert(assertion, _) => match **assertion {
                Assertion::Type(kinds) | Assertion::Among { kinds, .. } => named = named | kinds,
                Assertion::Sealed => (named, is_sealed) = (named | JsonTypes::TEXT, true),
                Assertion::Bound { .. } | Assertion::MultipleOf(_) => implied = implied | JsonTypes::NUMBER,
                Assertion::Pattern(_) | Assertion::Count { of: JsonTypes::TEXT, .. } => {
                    implied = implied | JsonTypes::TEXT;
                }
                _ => {}
            },
            Keyword::Properties(_) | Keyword::Required(_) | Keyword::Dependent(..) => {
                implied = implied | JsonTypes::OBJECT;
            }
            _ => {}
        }
    }
    if size > IN_PLACE_MAX {
        return Err(format!("checks one value with more than {IN_PLACE_MAX} parts; simplify it"));
    }
    (subschemas[id].named, subschemas[id].implied, sizes[id]) = (named, implied, Some(size));
    subschemas[id].is_sealed = is_sealed;
    Ok(size)
}

struct Compiler<'s> {
    draft: Draft,
    references: References<'s>,
    graph: SchemaGraph,
    /// By the address of their JSON.
    ids: HashMap<*const Json, SubschemaId>,
    queue: Vec<(SubschemaId, &'s Json)>,
    patterns: HashMap<&'s str, usize>,
    /// The memory that is left for patterns.
    room_bytes: usize,
}

impl<'s> Compiler<'s> {
    fn id_of(&mut self, part: &'s Json) -> SubschemaId {
        *self.ids.entry(part).or_insert_with(|| {
            self.queue.push((self.graph.subschemas.len(), part));
            self.graph.subschemas.push(Subschema::default());
            self.graph.subschemas.len() - 1
        })
    }

    fn id_in(&mut self, part: &'s Json, name: &str) -> Option<SubschemaId> {
        part.get(name).map(|inner| self.id_of(inner))
    }

    fn ids_of(&mut self, parts: &'s [Json]) -> Vec<SubschemaId> {
        parts.iter().map(|part| self.id_of(part)).collect()
    }

    fn keywords(&mut self, part: &'s Json) -> Result<Vec<Keyword>, String> {
        let fields = match part {
            Json::Object(fields) => fields,
            Json::Bool(false) => return Ok(vec![Keyword::False]),
            _ => return Ok(Vec::new()),
        };
        // The other keywords describe the plain value, which no member has. A wrong spelling of `true` must not admit that value.
        if fields.get("x-sealed").is_some_and(|value| *value != false) {
            self.graph.has_sealed = true;
            let text = format!("{}; write it with `quorate put --seal` or `quorate seal`", super::NOT_SEALED);
            return Ok(vec![Keyword::Assert(Box::new(Assertion::Sealed), text)]);
        }
        // Up to draft 7, a reference hides the keywords beside it.
        if let Some(Json::String(target)) = fields.get("$ref").filter(|_| self.draft <= Draft::V7) {
            return Ok(vec![self.reference(part, target)?]);
        }
        let mut keywords = Vec::new();
        for (name, value) in fields {
            if !self.draft.knows(name) {
                continue;
            }
            match self.assertion(part, name, value)? {
                Some((assertion, text)) => keywords.push(Keyword::Assert(Box::new(assertion), text)),
                None => self.add_applicator(part, name, value, &mut keywords)?,
            }
        }
        keywords.extend(self.properties(part)?);
        keywords.extend(self.items(part));
        keywords.sort_by_key(|keyword| match keyword {
            Keyword::Assert(assertion, _) if matches!(**assertion, Assertion::Type(_)) => 0,
            Keyword::Assert(assertion, _) if matches!(**assertion, Assertion::Among { .. }) => 1,
            Keyword::Assert(..) | Keyword::Required(_) => 2,
            Keyword::Unevaluated(..) => 4,
            _ => 3,
        });
        keywords.shrink_to_fit();
        Ok(keywords)
    }

    fn reference(&mut self, from: &Json, target: &str) -> Result<Keyword, String> {
        let unknown = || format!("it refers to {target}; refer only to its own parts, as in #/$defs/name");
        let part = self.references.resolve(from, target).ok_or_else(unknown)?;
        Ok(Keyword::AllOf(vec![self.id_of(part)]))
    }

    fn add_applicator(
        &mut self,
        part: &'s Json,
        name: &str,
        value: &'s Json,
        keywords: &mut Vec<Keyword>,
    ) -> Result<(), String> {
        let count = |name, default| {
            let given = part.get(name).filter(|_| self.draft >= Draft::V2019);
            given.and_then(Number::of_json).and_then(Number::to_count).unwrap_or(default)
        };
        keywords.push(match (name, value) {
            ("$dynamicRef" | "$recursiveRef", _) if !self.references.has_one_resource() => {
                return Err(format!("{name} cannot be used beside a nested $id; use $ref"));
            }
            ("$ref" | "$dynamicRef" | "$recursiveRef", Json::String(target)) => self.reference(part, target)?,
            ("allOf", Json::Array(parts)) => Keyword::AllOf(self.ids_of(parts)),
            ("anyOf", Json::Array(parts)) => Keyword::AnyOf(self.ids_of(parts)),
            ("oneOf", Json::Array(parts)) => Keyword::OneOf(self.ids_of(parts)),
            ("not", _) => Keyword::Not(self.id_of(value)),
            ("if", _) => {
                let (then, otherwise) = (self.id_in(part, "then"), self.id_in(part, "else"));
                Keyword::If { condition: self.id_of(value), then, otherwise }
            }
            ("contains", _) => {
                let (min, max) = (count("minContains", 1), count("maxContains", usize::MAX));
                Keyword::Contains { item: self.id_of(value), min, max, evaluates: self.draft >= Draft::V2020 }
            }
            ("required", Json::Array(names)) => self.required(names),
            ("propertyNames", _) => Keyword::PropertyNames(self.id_of(value)),
            ("dependencies" | "dependentRequired" | "dependentSchemas", Json::Object(parts)) => {
                keywords.extend(parts.iter().map(|(name, part)| self.dependent(name, part)));
                return Ok(());
            }
            ("unevaluatedProperties" | "unevaluatedItems", _) => {
                self.graph.has_unevaluated = true;
                Keyword::Unevaluated(
                    if name.ends_with("Items") { JsonTypes::LIST } else { JsonTypes::OBJECT },
                    self.id_of(value),
                )
            }
            _ => return Ok(()),
        });
        Ok(())
    }

    fn required(&mut self, names: &[Json]) -> Keyword {
        self.graph.memory_bytes += 64 * names.len();
        Keyword::Required(names.iter().filter_map(Json::as_str).map(str::to_owned).collect())
    }

    fn dependent(&mut self, name: &str, part: &'s Json) -> Keyword {
        let Json::Array(names) = part else { return Keyword::Dependent(name.to_owned(), self.id_of(part)) };
        let keywords = vec![self.required(names)];
        self.graph.subschemas.push(Subschema { keywords, ..Subschema::default() });
        Keyword::Dependent(name.to_owned(), self.graph.subschemas.len() - 1)
    }

    fn properties(&mut self, part: &'s Json) -> Result<Option<Keyword>, String> {
        let fields = |name| part.get(name).and_then(Json::as_object).into_iter().flatten();
        let mut properties =
            Properties { additional: self.id_in(part, "additionalProperties"), ..Properties::default() };
        let is_open = part.get("additionalProperties").is_none_or(|other| *other == true || *other == json!({}));
        for (name, field) in fields("properties") {
            properties.declared.insert(name.clone(), self.id_of(field));
            properties.has_absolute_names |= name.starts_with('/');
            if is_open {
                properties.spellings.entry(folded(name)).or_insert_with(|| name.clone());
            }
        }
        for (source, field) in fields("patternProperties") {
            properties.patterns.push((self.pattern(source)?, self.id_of(field)));
            properties.has_absolute_names |= source.trim_start_matches(['^', '(', '\\']).starts_with('/');
        }
        let is_empty =
            properties.declared.is_empty() && properties.patterns.is_empty() && properties.additional.is_none();
        self.graph.memory_bytes += if is_empty { 0 } else { 640 + 256 * properties.declared.len() };
        Ok((!is_empty).then(|| Keyword::Properties(Box::new(properties))))
    }

    fn items(&mut self, part: &'s Json) -> Option<Keyword> {
        let prefix = part.get("prefixItems").filter(|_| self.draft >= Draft::V2020);
        let (first, rest) = match (part.get("items"), prefix) {
            (Some(Json::Array(first)), _) => (self.ids_of(first), self.id_in(part, "additionalItems")),
            (_, Some(Json::Array(first))) => (self.ids_of(first), self.id_in(part, "items")),
            _ => (Vec::new(), Some(self.id_in(part, "items")?)),
        };
        Some(Keyword::Items { first, rest })
    }

    /// The assertion, and the text of its fault. `None` for other keywords, and for a wrong value in a stored schema.
    fn assertion(&mut self, part: &Json, name: &str, value: &'s Json) -> Result<Option<(Assertion, String)>, String> {
        let number = Number::of_json(value);
        let side = if name.starts_with("min") || name.ends_with("Minimum") { Less } else { Greater };
        let is_old = self.draft == Draft::V4;
        Ok(match (name, value) {
            ("type", _) => types(value, is_old),
            ("enum", Json::Array(allowed)) => Some(self.among(allowed)?),
            ("const", _) => Some(self.among(std::slice::from_ref(value))?),
            ("minimum" | "maximum", _) => {
                let flag = part.get(if side == Less { "exclusiveMinimum" } else { "exclusiveMaximum" });
                number.map(|limit| bound(limit, side, is_old && flag == Some(&Json::Bool(true))))
            }
            ("exclusiveMinimum" | "exclusiveMaximum", _) if !is_old => number.map(|limit| bound(limit, side, true)),
            ("minLength" | "maxLength" | "minItems" | "maxItems" | "minProperties" | "maxProperties", _) => {
                number.and_then(Number::to_count).map(|limit| count(name, limit, side))
            }
            ("multipleOf", _) if value.as_f64() > Some(0.0) => {
                number.map(|divisor| (Assertion::MultipleOf(divisor), format!("is not a multiple of {value}")))
            }
            ("pattern", Json::String(source)) => {
                Some((Assertion::Pattern(self.pattern(source)?), format!("does not match \"{source}\"")))
            }
            ("uniqueItems", Json::Bool(true)) => Some((Assertion::Unique, "has non-unique elements".to_owned())),
            // Later drafts only annotate with these keywords.
            ("format", Json::String(format)) if self.draft <= Draft::V7 => {
                TextFormat::named(format, self.draft).map(|it| (Assertion::Format(it), format!("is not a {value}")))
            }
            ("contentEncoding" | "contentMediaType", Json::String(text)) if self.draft <= Draft::V7 => {
                let encoding = part.get("contentEncoding").and_then(Json::as_str);
                let format = TextFormat::content(encoding, (name == "contentMediaType").then_some(text));
                format.map(|it| (Assertion::Format(it), format!("is not compliant with {value}")))
            }
            _ => None,
        })
    }

    fn among(&mut self, allowed: &[Json]) -> Result<(Assertion, String), String> {
        let (mut kinds, mut identities) = (JsonTypes::NONE, HashSet::new());
        let (key, mut steps) = (Rc::from(&b""[..]), Allowance::default().of_keys);
        for json in allowed {
            let value = ValueReader::new(&key, &mut steps).json(&json.to_string(), false)?;
            kinds = kinds | if value.kind().meets(JsonTypes::NUMBER) { JsonTypes::NUMBER } else { value.kind() };
            let identity = value.identity(&mut steps)?;
            self.graph.memory_bytes += 96 + 2 * identity.len();
            identities.insert(identity);
        }
        // The names in an object would be those of other keys.
        let is_shown = !kinds.meets(JsonTypes::OBJECT | JsonTypes::LIST);
        let shown = is_shown.then(|| allowed.iter().map(Json::to_string).collect::<Vec<_>>().join(", "));
        let text = match shown.filter(|shown| shown.len() <= SHOWN_BYTES_MAX) {
            Some(shown) if allowed.len() == 1 => format!("is not {shown}"),
            Some(shown) => format!("is not one of {shown}"),
            None => "is not among those that the schema lists".to_owned(),
        };
        let bytes_max = identities.iter().map(String::len).max().unwrap_or(0);
        Ok((Assertion::Among { kinds, identities, bytes_max }, text))
    }

    fn pattern(&mut self, source: &'s str) -> Result<usize, String> {
        if let Some(known) = self.patterns.get(source) {
            return Ok(*known);
        }
        self.graph.patterns.push(Pattern::compile(source, &mut self.room_bytes)?);
        self.patterns.insert(source, self.graph.patterns.len() - 1);
        Ok(self.graph.patterns.len() - 1)
    }
}

fn types(value: &Json, is_old: bool) -> Option<(Assertion, String)> {
    let names = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let kind = |name: &Json| match JsonTypes::named(name.as_str()?)? {
        JsonTypes::INTEGER if !is_old => Some(JsonTypes::INTEGER | JsonTypes::WHOLE_FLOAT),
        kind => Some(kind),
    };
    let kinds = names.iter().try_fold(JsonTypes::NONE, |kinds, name| Some(kinds | kind(name)?))?;
    let shown = names.iter().map(Json::to_string).collect::<Vec<_>>().join(", ");
    Some((Assertion::Type(kinds), format!("is not of type{} {shown}", if names.len() == 1 { "" } else { "s" })))
}

fn bound(limit: Number, side: Ordering, is_exclusive: bool) -> (Assertion, String) {
    let (relation, end) = if side == Less { ("less", "minimum") } else { ("greater", "maximum") };
    let or_equal = if is_exclusive { " or equal to" } else { "" };
    (Assertion::Bound { limit, side, is_exclusive }, format!("is {relation} than{or_equal} the {end} of {limit}"))
}

fn count(keyword: &str, limit: usize, side: Ordering) -> (Assertion, String) {
    let (of, relations, nouns) = match &keyword[3..] {
        "Length" => (JsonTypes::TEXT, ["is shorter", "is longer"], ["character", "characters"]),
        "Items" => (JsonTypes::LIST, ["has less", "has more"], ["item", "items"]),
        _ => (JsonTypes::OBJECT, ["has less", "has more"], ["property", "properties"]),
    };
    let (relation, noun) = (relations[usize::from(side == Greater)], nouns[usize::from(limit != 1)]);
    (Assertion::Count { of, limit, side }, format!("{relation} than {limit} {noun}"))
}
