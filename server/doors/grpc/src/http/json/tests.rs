//! The two styles of JSON, in both directions.

use prost_reflect::Kind;
use quorate_base::inbound::descriptors;
use serde_json::json;

use super::*;

fn parsed(message: &str, json: &Json, style: Style) -> Result<DynamicMessage, String> {
    let mut message = DynamicMessage::new(descriptors::pool().get_message_by_name(message).unwrap());
    read(&mut message, json, style).map_err(|refusal| refusal.message)?;
    Ok(message)
}

/// The request in the style of etcd, which shows only the fields that are set.
fn native(message: &str, json: &Json) -> Result<Json, String> {
    parsed(&format!("quorate.v1.{message}"), json, Style::Native).map(|message| write(&message, Style::Etcd))
}

#[test]
fn requests_of_etcd_are_read_in_all_spellings() {
    let expected =
        json!({"key": "+/8=", "range_end": "YQ==", "limit": "7", "sort_order": "DESCEND", "keys_only": true});
    for written in [
        expected.clone(),
        json!({"key": "-_8", "rangeEnd": "YQ==\n", "limit": 7, "sortOrder": 2, "keysOnly": true, "revision": null}),
        json!({"key": "+/8", "range_end": "YQ", "limit": 7.0, "sort_order": "descend", "keys_only": true, "new": [1]}),
    ] {
        let message = parsed("etcdserverpb.RangeRequest", &written, Style::Etcd).unwrap();
        assert_eq!(write(&message, Style::Etcd), expected, "{written}");
    }
}

#[test]
fn a_zero_in_a_oneof_is_kept() {
    let compare = json!({"key": "YQ==", "target": "CREATE", "create_revision": "0"});
    assert_eq!(write(&parsed("etcdserverpb.Compare", &compare, Style::Etcd).unwrap(), Style::Etcd), compare);
}

#[test]
fn native_requests_are_read_as_people_type_them() {
    let put = json!({"key": "/a", "value_base64": "/w==", "ttl": "1m30s", "absent": true, "return-previous": "1"});
    let expected =
        json!({"key": "L2E=", "value": "/w==", "ttl_ms": "90000", "expect": {"absent": true}, "return_previous": true});
    assert_eq!(native("PutRequest", &put), Ok(expected));
    assert_eq!(native("PutRequest", &json!({"lease": "ffffffffffffffff"})), Ok(json!({"lease_id": "-1"})));
    assert_eq!(native("PutRequest", &json!({"lease_id": 16})), Ok(json!({"lease_id": "16"})));

    let instance =
        json!({"port": "80", "tag": "a", "metadata": {"v": 2}, "checks": null, "register": {"permanent": true}});
    let expected =
        json!({"register": {"instance": {"port": 80, "tags": ["a"], "metadata": {"v": "2"}}, "permanent": true}});
    assert_eq!(native("RegisterRequest", &instance), Ok(expected));
}

#[test]
fn a_wrong_field_is_named_without_its_value() {
    for (json, reason) in [
        (json!({"vaule": "secret"}), "PutRequest has no field \"vaule\"; it has: id, key, value,"),
        (json!({"value": {"a": "secret"}}), "value must be text in quotes"),
        (json!({"value_base64": "secret!"}), "value must be base64"),
        (json!({"ttl": 10}), "ttl_ms must be a duration with a unit"),
        (json!({"ttl_ms": -1}), "ttl_ms must be a duration"),
        (json!({"lease": "secret"}), "lease_id must be an id"),
        (json!({"lease": "1", "ttl": "1s"}), "lease_id and ttl_ms exclude each other"),
        (json!({"mod_revision": 1.5}), "mod_revision must be a whole number"),
        (json!(["secret"]), "a PutRequest is a JSON object"),
    ] {
        let error = native("PutRequest", &json).unwrap_err();
        assert!(error.starts_with(reason) && !error.contains("secret"), "{json}: {error}");
    }
}

#[test]
fn native_answers_have_text_numbers_and_hexadecimal_ids() {
    let kv = json!({"key": "/a", "value_base64": "/w==", "mod_revision": 7, "lease_id": "00000000000000ff"});
    let expected = json!({
        "key": "/a", "value_base64": "/w==", "mod_revision": 7, "lease_id": "00000000000000ff",
        "create_revision": 0, "version": 0, "created_unix_ms": 0, "modified_unix_ms": 0,
    });
    assert_eq!(write(&parsed("quorate.v1.KeyValue", &kv, Style::Native).unwrap(), Style::Native), expected);
}

/// The converter knows no other types.
#[test]
fn the_apis_have_no_floats_and_only_maps_of_texts() {
    for field in descriptors::pool().all_messages().flat_map(|message| message.fields().collect::<Vec<_>>()) {
        assert!(!matches!(field.kind(), Kind::Float | Kind::Double), "{}", field.full_name());
        let in_map = field.parent_message().is_map_entry();
        assert!(!in_map || matches!(field.kind(), Kind::String), "{}", field.full_name());
    }
}
