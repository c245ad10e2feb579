//! `/v1/openapi.json`: an `OpenAPI` 3.0 document, generated from the routes and from the `.proto` files with their
//! comments.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use quorate_base::inbound::descriptors;
use serde_json::{Map, Value as Json, json};

use super::json::{BASE64, is_cursor, is_id, locate};
use super::native::routes::{ROUTES, Route, Shape};
use super::native::{PACKAGE, methods, path_of};
use super::targets;

pub static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| document().to_string().into());

fn document() -> Json {
    let mut paths = json!({});
    for method in methods() {
        let mut operation = operation(&method, method.is_server_streaming());
        operation["operationId"] = format!("{}_{}", method.parent_service().name(), method.name()).into();
        operation["requestBody"] = json!({"content": {"application/json": {"schema": reference(&method.input())}}});
        paths[format!("/v1/{}", path_of(&method))]["post"] = operation;
    }
    for routes in ROUTES.chunk_by(|a, b| (a.verb, a.path) == (b.verb, b.path)) {
        if let Some((route, operation)) = routes.last().zip(short_path(routes)) {
            paths[format!("/v1/{}", route.path.replace('*', ""))][route.verb.to_ascii_lowercase()] = operation;
        }
    }
    paths[format!("/v1/{}", targets::PATH)]["get"] = targets::operation();
    let messages = descriptors::pool().all_messages().filter(|it| it.package_name() == PACKAGE && !it.is_map_entry());
    let mut schemas: Map<_, _> = messages.map(|message| (name_of(&message), schema_of(&message))).collect();
    schemas.insert("Error".to_owned(), error_schema());
    json!({
        "openapi": "3.0.3",
        "info": {"title": "Quorate", "version": env!("CARGO_PKG_VERSION")},
        "paths": paths,
        "security": [{}, {"token": []}, {"password": []}],
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer"},
                "password": {"type": "http", "scheme": "basic"},
            },
        },
    })
}

fn operation(method: &MethodDescriptor, is_stream: bool) -> Json {
    let (about, schema) = if is_stream {
        let properties =
            json!({"result": reference(&method.output()), "error": {"$ref": "#/components/schemas/Error"}});
        ("One object in each line.", json!({"type": "object", "properties": properties}))
    } else {
        ("The answer.", reference(&method.output()))
    };
    json!({
        "tags": [method.parent_service().name()],
        "description": comment(&method.parent_file(), method.path()),
        "responses": {
            "200": {"description": about, "content": {"application/json": {"schema": schema}}},
            "default": {
                "description": "A refusal. With the status 424, a write may have happened.",
                "content": {"application/json": {"schema": {"$ref": "#/components/schemas/Error"}}},
            },
        },
    })
}

/// One operation for routes that differ only in their flags. The last one has none.
fn short_path(routes: &[Route]) -> Option<Json> {
    let method_of = |route: &Route| descriptors::method(&format!("{PACKAGE}.{}", route.call));
    let (route, mut parameters) = (routes.last()?, BTreeMap::new());
    let method = method_of(route)?;
    let flag = |name: &str, about: &str| json!({"name": name, "in": "query", "description": about, "schema": {"type": "boolean"}});
    for route in routes {
        query_parameters(&method_of(route)?.input(), &method_of(route)?.input(), &mut parameters);
        parameters.extend(route.flag.map(|name| (name.to_owned(), flag(name, route.about))));
    }
    if route.call == "Kv/Delete" {
        parameters.insert("recursive".to_owned(), flag("recursive", "Delete the subtree"));
    }
    for name in route.path.split('/').filter_map(|part| part.strip_prefix('{')) {
        let name = name.trim_end_matches(['*', '}']);
        parameters.insert(
            name.to_owned(),
            json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}}),
        );
    }
    let mut operation = operation(&method, false);
    if route.shape == Shape::BodyIsValue {
        parameters.remove("value");
        operation["requestBody"] = json!({"content": {"*/*": {"schema": {"type": "string", "format": "binary"}}}});
    } else if route.verb == "PUT" || route.verb == "POST" {
        operation["requestBody"] = json!({"content": {"application/json": {"schema": reference(&method.input())}}});
    }
    operation["summary"] = route.about.into();
    operation["parameters"] = parameters.into_values().collect();
    Some(operation)
}

/// Adds each simple field that its name alone selects in the request `top`.
fn query_parameters(top: &MessageDescriptor, message: &MessageDescriptor, parameters: &mut BTreeMap<String, Json>) {
    for field in message.fields() {
        match field.kind() {
            Kind::Message(nested) if nested.name() == "Fence" => {
                let (about, schema) =
                    ("KEY:TOKEN of a lock. If it is lost, the status is 409.", json!({"type": "string"}));
                parameters.insert(
                    "fence".to_owned(),
                    json!({"name": "fence", "in": "query", "description": about, "schema": schema}),
                );
            }
            Kind::Message(nested) if !field.is_list() && !field.is_map() => query_parameters(top, &nested, parameters),
            Kind::Message(_) => {}
            _ if locate(top, field.name()).is_ok_and(|(path, _)| path.last() == Some(&field)) => {
                let parameter = json!({"name": field.name(), "in": "query", "schema": field_schema(&field)});
                parameters.insert(field.name().to_owned(), parameter);
            }
            _ => {}
        }
    }
}

fn schema_of(message: &MessageDescriptor) -> Json {
    let mut properties = Map::new();
    for field in message.fields() {
        properties.insert(field.name().to_owned(), field_schema(&field));
        if matches!(field.kind(), Kind::Bytes) && !is_cursor(&field) {
            let one = json!({"type": "string", "format": "byte"});
            let schema = if field.is_list() { json!({"type": "array", "items": one}) } else { one };
            properties.insert(format!("{}{BASE64}", field.name()), schema);
        }
    }
    json!({"type": "object", "description": comment(&message.parent_file(), message.path()), "properties": properties})
}

fn field_schema(field: &FieldDescriptor) -> Json {
    let one = match field.kind() {
        Kind::Message(_) if field.is_map() => json!({"type": "object", "additionalProperties": {"type": "string"}}),
        // A reference cannot have a description beside it.
        Kind::Message(message) if !field.is_list() => return reference(&message),
        Kind::Message(message) => reference(&message),
        Kind::Enum(names) => {
            json!({"type": "string", "enum": names.values().map(|it| it.name().to_ascii_lowercase()).collect::<Json>()})
        }
        Kind::Bytes | Kind::String => json!({"type": "string"}),
        Kind::Bool => json!({"type": "boolean"}),
        _ if is_id(field) => json!({"type": "string", "pattern": "^[0-9a-f]{1,16}$", "nullable": true}),
        _ => json!({"type": "integer", "format": "int64"}),
    };
    let mut schema = if field.is_list() { json!({"type": "array", "items": one}) } else { one };
    schema["description"] = comment(&field.parent_file(), field.path()).into();
    schema
}

fn error_schema() -> Json {
    let (text, number) = (json!({"type": "string"}), json!({"type": "integer"}));
    let properties = json!({
        "error": text, "code": number, "kind": text, "action": text,
        "happened": {"type": "string", "enum": ["no", "yes", "unknown"]},
        "retry_after_ms": number, "compact_revision": number, "current_mod_revision": number,
    });
    json!({"type": "object", "required": ["error", "code"], "properties": properties})
}

fn name_of(message: &MessageDescriptor) -> String {
    message.full_name().trim_start_matches(PACKAGE).replace('.', "")
}

fn reference(message: &MessageDescriptor) -> Json {
    json!({"$ref": format!("#/components/schemas/{}", name_of(message))})
}

/// The comment before an element of a `.proto` file, in one line.
fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let mut locations = file.file_descriptor_proto().source_code_info.iter().flat_map(|info| &info.location);
    let text = locations.find(|location| location.path == path).map_or("", |location| location.leading_comments());
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
