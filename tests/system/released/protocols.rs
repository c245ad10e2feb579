//! Messages and services of all protocols, also between members, because a rolling upgrade mixes versions.

use std::collections::BTreeSet;

use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use quorate_tests::foreign::root;

/// Messages between members that are no longer sent. Their numbers stay reserved. They were only hints: a member works
/// without a response to them, so rolling upgrades do not need them.
const RETIRED: [(&str, i32, &str); 3] = [
    ("ForwardRequest", 10, "turn = 10: .quorate.peer.v1.Turn in request"),
    ("ForwardRequest", 11, "unwanted = 11: bool"),
    ("ForwardResponse", 8, "turn = 8: .quorate.peer.v1.TurnDone in response"),
];
/// Messages that only these hints use.
const RETIRED_MESSAGES: [&str; 2] = ["Turn", "TurnDone"];

#[test]
fn messages_and_services_only_grow() {
    let files = FileDescriptorSet::decode(quorate_proto::DESCRIPTORS).unwrap();
    let mut lines = BTreeSet::new();
    for file in &files.file {
        for message in &file.message_type {
            list_message(file.package(), message, &mut lines);
        }
        for one in &file.enum_type {
            list_enum(file.package(), one, &mut lines);
        }
        for service in &file.service {
            for method in &service.method {
                let stream = |streams: bool| if streams { "stream " } else { "" };
                lines.insert(format!(
                    "rpc {}.{}/{}({}{}) returns {}{}",
                    file.package(),
                    service.name(),
                    method.name(),
                    stream(method.client_streaming()),
                    method.input_type(),
                    stream(method.server_streaming()),
                    method.output_type()
                ));
            }
        }
    }
    assert!(lines.len() > 500, "{} lines", lines.len());
    let peer = files.file.iter().find(|file| file.package() == "quorate.peer.v1").unwrap();
    for (name, number, field) in RETIRED {
        let message = peer.message_type.iter().find(|message| message.name() == name).unwrap();
        let reserved = message.reserved_range.iter().any(|range| (range.start()..range.end()).contains(&number));
        assert!(reserved, "{name}.{number} could get another meaning");
        lines.insert(format!("field quorate.peer.v1.{name}.{field}"));
    }
    let retired = |line: &str| RETIRED_MESSAGES.iter().any(|name| line.contains(&format!(" quorate.peer.v1.{name}")));
    keeps_all_lines(&lines, retired);
}

/// Fails if a released line is missing now, unless it is `retired`. With `QUORATE_RECORD`, the list gets the new lines.
fn keeps_all_lines(now: &BTreeSet<String>, retired: impl Fn(&str) -> bool) {
    let list = root().join("tests/released/protocols.txt");
    let released = std::fs::read_to_string(&list).unwrap();
    assert!(!released.is_empty(), "{} is not recorded", list.display());
    let gone: Vec<&str> = released.lines().filter(|line| !now.contains(*line) && !retired(line)).collect();
    assert!(gone.is_empty(), "deployed programs rely on these lines of {}:\n{}", list.display(), gone.join("\n"));
    if std::env::var_os("QUORATE_RECORD").is_some() {
        let lines: BTreeSet<&str> = released.lines().chain(now.iter().map(String::as_str)).collect();
        std::fs::write(list, Vec::from_iter(lines).join("\n") + "\n").unwrap();
    }
}

fn list_message(scope: &str, message: &DescriptorProto, lines: &mut BTreeSet<String>) {
    let name = format!("{scope}.{}", message.name());
    lines.insert(format!("message {name}"));
    for field in &message.field {
        lines.insert(format!("field {name}.{}", shown(field, message)));
    }
    for nested in &message.nested_type {
        list_message(&name, nested, lines);
    }
    for one in &message.enum_type {
        list_enum(&name, one, lines);
    }
}

/// Everything on which binary and JSON encodings and generated code depend.
fn shown(field: &FieldDescriptorProto, message: &DescriptorProto) -> String {
    let repeated = if field.label() == Label::Repeated { "repeated " } else { "" };
    let kind = match field.r#type() {
        Type::Message | Type::Enum => field.type_name().to_owned(),
        plain => plain.as_str_name().trim_start_matches("TYPE_").to_lowercase(),
    };
    let group = match field.oneof_index {
        Some(_) if field.proto3_optional() => " optional".to_owned(),
        Some(index) => format!(" in {}", message.oneof_decl[usize::try_from(index).unwrap()].name()),
        None => String::new(),
    };
    format!("{} = {}: {repeated}{kind}{group}", field.name(), field.number())
}

fn list_enum(scope: &str, one: &EnumDescriptorProto, lines: &mut BTreeSet<String>) {
    for value in &one.value {
        lines.insert(format!("value {scope}.{}.{} = {}", one.name(), value.name(), value.number()));
    }
}
