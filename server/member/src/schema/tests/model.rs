//! The keywords of draft 2020-12 as its specification words them, without readings, reports or bounds.

use std::collections::BTreeSet;

use regex_lite::Regex;
use serde_json::Value as Json;

/// The names or positions of the parts that a schema has evaluated.
type Evaluated = BTreeSet<String>;

/// `None` if the value is not valid. The model knows only the keywords that `generated.rs` makes.
pub(super) fn evaluate(schema: &Json, value: &Json) -> Option<Evaluated> {
    let Some(keywords) = schema.as_object() else { return (*schema == true).then(Evaluated::new) };
    keywords.iter().all(|(keyword, argument)| holds(keyword, argument, value)).then_some(())?;
    let mut evaluated = in_place(schema, value)?;
    let rest = if let Json::Array(items) = value {
        evaluated.extend(of_items(schema, items)?);
        schema.get("unevaluatedItems")
    } else {
        evaluated.extend(of_members(schema, value)?);
        schema.get("unevaluatedProperties")
    };
    let items = value.as_array().into_iter().flatten().enumerate().map(|(at, item)| (at.to_string(), item));
    let members = value.as_object().into_iter().flatten().map(|(name, member)| (name.clone(), member));
    for (name, part) in items.chain(members) {
        if let Some(rest) = rest
            && evaluated.insert(name)
        {
            evaluate(rest, part)?;
        }
    }
    Some(evaluated)
}

fn holds(keyword: &str, argument: &Json, value: &Json) -> bool {
    let limit = argument.as_f64().unwrap_or_default();
    let count = argument.as_u64().map_or(0, |count| usize::try_from(count).unwrap());
    match (keyword, value) {
        ("type", Json::Null) => argument == "null",
        ("type", Json::Bool(_)) => argument == "boolean",
        ("type", Json::Number(number)) => argument == "number" || argument == "integer" && number.is_i64(),
        ("type", Json::String(_)) => argument == "string",
        ("type", Json::Array(_)) => argument == "array",
        ("type", Json::Object(_)) => argument == "object",
        ("const", _) => argument == value,
        ("not", _) => evaluate(argument, value).is_none(),
        ("minimum", Json::Number(_)) => value.as_f64() >= Some(limit),
        ("exclusiveMaximum", Json::Number(_)) => value.as_f64() < Some(limit),
        ("multipleOf", Json::Number(_)) => value.as_f64().unwrap() % limit == 0.0,
        ("maxLength", Json::String(text)) => text.chars().count() <= count,
        ("pattern", Json::String(text)) => finds(argument.as_str().unwrap(), text),
        ("minItems", Json::Array(items)) => items.len() >= count,
        ("uniqueItems", Json::Array(items)) => {
            *argument == false || items.iter().enumerate().all(|(at, item)| !items[..at].contains(item))
        }
        ("maxProperties", Json::Object(members)) => members.len() <= count,
        ("required", Json::Object(members)) => members.contains_key(argument[0].as_str().unwrap()),
        ("propertyNames", Json::Object(members)) => {
            members.keys().all(|name| evaluate(argument, &name.as_str().into()).is_some())
        }
        _ => true,
    }
}

fn in_place(schema: &Json, value: &Json) -> Option<Evaluated> {
    let mut evaluated = Evaluated::new();
    for keyword in ["allOf", "anyOf", "oneOf"] {
        let Some(parts) = schema[keyword].as_array() else { continue };
        let valid: Vec<_> = parts.iter().filter_map(|part| evaluate(part, value)).collect();
        let is_valid = match keyword {
            "allOf" => valid.len() == parts.len(),
            "anyOf" => !valid.is_empty(),
            _ => valid.len() == 1,
        };
        evaluated.extend(is_valid.then_some(valid)?.into_iter().flatten());
    }
    if let Some(condition) = schema.get("if") {
        let met = evaluate(condition, value);
        if let Some(chosen) = schema.get(if met.is_some() { "then" } else { "else" }) {
            evaluated.extend(evaluate(chosen, value)?);
        }
        evaluated.extend(met.into_iter().flatten());
    }
    for (name, dependent) in schema["dependentSchemas"].as_object().into_iter().flatten() {
        if value.get(name).is_some() {
            evaluated.extend(evaluate(dependent, value)?);
        }
    }
    Some(evaluated)
}

fn of_items(schema: &Json, items: &[Json]) -> Option<Evaluated> {
    let (mut evaluated, mut contained) = (Evaluated::new(), 0);
    for (at, item) in items.iter().enumerate() {
        if let Some(part) = schema["prefixItems"].get(at).or(schema.get("items")) {
            evaluate(part, item)?;
            evaluated.insert(at.to_string());
        }
        if schema.get("contains").and_then(|part| evaluate(part, item)).is_some() {
            contained += 1;
            evaluated.insert(at.to_string());
        }
    }
    let allowed = schema["minContains"].as_u64().unwrap_or(1)..=schema["maxContains"].as_u64().unwrap_or(u64::MAX);
    (schema.get("contains").is_none() || allowed.contains(&contained)).then_some(evaluated)
}

fn of_members(schema: &Json, value: &Json) -> Option<Evaluated> {
    let mut evaluated = Evaluated::new();
    for (name, member) in value.as_object().into_iter().flatten() {
        let patterns = schema["patternProperties"].as_object().into_iter().flatten();
        let mut parts: Vec<_> = patterns.filter(|(pattern, _)| finds(pattern, name)).map(|(_, part)| part).collect();
        parts.extend(schema["properties"].get(name));
        if parts.is_empty() {
            parts.extend(schema.get("additionalProperties"));
        }
        for part in parts {
            evaluate(part, member)?;
            evaluated.insert(name.clone());
        }
    }
    Some(evaluated)
}

fn finds(pattern: &str, text: &str) -> bool {
    Regex::new(pattern).unwrap().is_match(text)
}
