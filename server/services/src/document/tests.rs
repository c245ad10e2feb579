//! The bytes of documents, the reading of documents from other programs, and the overall health.

use proptest::prelude::*;

use super::*;

fn read(json: &str) -> Document {
    Document::read(json.as_bytes()).unwrap()
}

fn bad(json: &str) -> String {
    Document::read(json.as_bytes()).unwrap_err()
}

/// The example of docs/internals/formats.md.
const GOLDEN: &str = concat!(
    r#"{"address":"10.0.0.5","port":8080,"tags":["v2"],"metadata":{"rack":"7"},"weight":100,"zone":"eu-1","#,
    r#""health":"critical","health_note":"HTTP 503 Service Unavailable","reported":{"health":"warning","note":"hot"},"#,
    r#""checks":[{"http":"http://10.0.0.5:8080/health","interval_ms":10000,"timeout_ms":5000,"passes":1,"failures":3,"#,
    r#""remove_after_ms":0,"status":"critical","note":"HTTP 503 Service Unavailable"}],"owner":"team-a"}"#
);

#[test]
fn the_bytes_of_a_document_do_not_change() {
    let mut document = read(GOLDEN);
    assert_eq!(document.checks[0].kind(), Some(crate::check::Kind::Http("http://10.0.0.5:8080/health")));
    assert_eq!(String::from_utf8(document.write().unwrap()).unwrap(), GOLDEN);
    document.settle();
    assert_eq!(
        String::from_utf8(document.write().unwrap()).unwrap(),
        GOLDEN,
        "the overall health follows from the other fields"
    );
}

/// The example of docs/internals/formats.md with named checks and the field `consul`.
const GOLDEN_OF_CONSUL: &str = concat!(
    r#"{"address":"10.0.0.5","port":8443,"weight":1,"health":"passing","checks":[{"id":"service:pg/p1","name":"API","#,
    r#""notes":"Asks the database","grpc":"10.0.0.5:8443","tls_skip_verify":true,"tls_server_name":"pg.internal","#,
    r#""grpc_tls":true,"interval_ms":10000,"timeout_ms":5000,"passes":1,"failures":1,"remove_after_ms":0,"#,
    r#""status":"passing"}],"consul":{"name":"PG","id":"pg/p1","#,
    r#""tagged_addresses":{"wan":{"address":"pg.example","port":443}},"warning_weight":1,"enable_tag_override":true}}"#
);

#[test]
fn the_bytes_and_the_key_of_an_instance_of_consul_do_not_change() {
    let document = read(GOLDEN_OF_CONSUL);
    assert_eq!(String::from_utf8(document.write().unwrap()).unwrap(), GOLDEN_OF_CONSUL);
    let origin = document.consul.unwrap();
    let key =
        |id: &str| ConsulOrigin { id: id.to_owned(), ..origin.clone() }.instance_name().unwrap().key().to_string();
    assert_eq!(key("pg/p1"), "/services/pg/pg-p1-966dd25e4a935b64");
    assert_eq!(key("Pg-1.eu"), "/services/pg/Pg-1.eu");
    let odd = ["pg:p1", "pg/p1", ".", "..", "ü", &"a".repeat(300), &"a".repeat(301)].map(key);
    assert_eq!(odd.iter().collect::<BTreeSet<_>>().len(), odd.len());
    assert!(odd.iter().all(|key| key.len() <= "/services/pg/".len() + 63), "each id fits a DNS label: {odd:?}");
}

#[test]
fn an_older_document_that_uses_the_new_names_for_something_else_stays_readable() {
    for other in
        [r#""yes""#, "null", "{}", r#"["a","b"]"#, r#"{"name":"a","id":7}"#, r#"{"dc":"x","id":"b","name":"a"}"#]
    {
        let document = read(&format!(r#"{{"address":"h","port":1,"consul":{other}}}"#));
        let written: Value = serde_json::from_slice(&document.write().unwrap()).unwrap();
        assert_eq!((document.consul, &written["consul"]), (None, &serde_json::from_str(other).unwrap()));
    }
    let long = "n".repeat(2_000);
    let checks = serde_json::json!([
        {"tcp": "h:1", "id": 1, "name": {"en": "a"}, "notes": long, "tls_skip_verify": "perhaps", "GrpcTls": "TRUE"},
        {"tcp": "h:2", "id": "1", "tls_server_name": "a b"},
        {"tcp": "h:3", "id": long},
    ]);
    let checks = read(&format!(r#"{{"address":"h","port":1,"checks":{checks}}}"#)).checks;
    assert_eq!(checks.iter().map(|check| check.id.as_str()).collect::<Vec<_>>(), ["1", "", ""]);
    assert_eq!((checks[0].notes.len(), checks[0].tls_skip_verify, checks[0].grpc_tls), (1_024, false, true));
    assert!(checks[0].name.is_empty() && checks[1].tls_server_name.is_empty());
}

#[test]
fn tags_are_bounded() {
    let tagged = |count: usize, bytes: usize| {
        let tags = (0..count).map(|tag| format!("{tag:0bytes$}")).collect();
        let document = Document { tags, ..Document::new("h".to_owned(), 1) };
        document.check().and_then(|()| document.write()).is_ok()
    };
    assert_eq!([tagged(256, 3), tagged(60, 4_096)], [true; 2]);
    assert_eq!([tagged(257, 3), tagged(1, 4_097), tagged(65, 4_096)], [false; 3]);
}

#[test]
fn a_document_of_spring_cloud_is_a_healthy_instance() {
    let document = read(concat!(
        r#"{"name":"orders","id":"0b9f6a52-6c1e-4d0e-9a55-3f1c2b7d8e90","address":"10.0.0.5","port":8080,"sslPort":null,"#,
        r#""payload":{"@class":"org.springframework.cloud.zookeeper.discovery.ZookeeperInstance","id":"orders","#,
        r#""name":"orders","metadata":{"instance_status":"UP"}},"registrationTimeUTC":1798370000000,"#,
        r#""serviceType":"DYNAMIC","uriSpec":{"parts":[{"value":"scheme","variable":true}]}}"#
    ));
    assert_eq!((document.address.as_str(), document.port, document.health()), ("10.0.0.5", 8080, Health::Passing));
    assert!(document.unknown.contains_key("payload"), "a rewrite keeps the other fields");
    assert!(bad(r#"{"address":"10.0.0.5","port":null,"sslPort":8443}"#).contains("port"));
}

#[test]
fn a_document_of_another_program_needs_only_an_address_and_a_port() {
    let document = read(r#"{"address":"db.example","port":5432}"#);
    assert_eq!((document.weight, document.health(), document.zone.as_str()), (100, Health::Passing, ""));
    let checked = read(r#"{"address":"::1","port":1,"checks":[{"tcp":"h:1"}]}"#);
    assert_eq!(checked.health(), Health::Critical, "until the first check");
    let check = &checked.checks[0];
    assert_eq!((check.interval_ms, check.timeout_ms, check.passes, check.failures), (10_000, 5_000, 1, 3));
    assert_eq!(read(r#"{"address":"h","port":1,"health":"warning"}"#).health(), Health::Warning, "its author says so");
}

#[test]
fn a_document_that_cannot_be_read_gives_the_reason() {
    for (json, why) in [
        ("{", "EOF"),
        ("[]", "an object"),
        (r#"{"address":"h"}"#, "port"),
        (r#"{"address":"h","port":65536}"#, "65536"),
        (r#"{"address":"h","port":0}"#, "port"),
        (r#"{"address":"","port":1}"#, "address"),
        (r#"{"address":"a b","port":1}"#, "address"),
        (r#"{"address":"1.2.3","port":1}"#, "address"),
        (r#"{"address":"h","port":1,"health":"fine"}"#, "fine"),
        (r#"{"address":"h","port":1,"tags":["\u0000"]}"#, "control"),
        (r#"{"address":"h","port":1,"reported":{"health":"maintenance"}}"#, "maintenance"),
        (r#"{"address":"h","port":1,"checks":[{}]}"#, "exactly one"),
        (r#"{"address":"h","port":1,"checks":[{"http":"http://h:0/"}]}"#, "a port that is none"),
        (r#"{"address":"h","port":1,"checks":[{"http":"http://h:99999/"}]}"#, "a port that is none"),
        (r#"{"address":"h","port":1,"checks":[{"tcp":"h:1","ttl_ms":1000}]}"#, "exactly one"),
        (r#"{"address":"h","port":1,"checks":[{"tcp":"h:1","interval_ms":999}]}"#, "interval_ms"),
        (r#"{"address":"h","port":1,"checks":[{"tcp":"h:1","timeout_ms":99}]}"#, "timeout_ms"),
        (
            r#"{"address":"h","port":1,"checks":[{"tcp":"h:1","interval_ms":120000,"timeout_ms":60001}]}"#,
            "timeout_ms of a check is 100 to 60000",
        ),
        (r#"{"address":"h","port":1,"checks":[{"tcp":"h:1","failures":101}]}"#, "failures"),
        (r#"{"address":"h","port":1,"checks":[{"tcp":"h:1","remove_after_ms":9999}]}"#, "remove_after_ms"),
        (r#"{"address":"h","port":1,"checks":[{"http":"http://u@h/"}]}"#, "user"),
        (r#"{"address":"h","port":1,"checks":[{"http":"/x"}]}"#, "http://"),
        (r#"{"address":"h","port":1,"checks":[{"grpc":"a:b:1/x"}]}"#, "host:port"),
    ] {
        let said = bad(json);
        assert!(said.contains(why), "{json}: {said}");
    }
    assert!(Document::read(&vec![b' '; DOCUMENT_BYTES_MAX + 1]).unwrap_err().contains("bytes"));
}

#[test]
fn documents_of_other_languages_are_read_as_they_are_meant() {
    // A Go struct without tags, in which few fields are set.
    let go = r#"{"Address":"10.0.0.5","Port":8080,"Tags":null,"Metadata":null,"Weight":0,"Zone":"","Health":"",
        "HealthNote":"","Reported":{"Health":"WARNING","Note":"hot"},"Maintenance":null,
        "Checks":[{"HTTP":"http://10.0.0.5:8080/","TCP":"","GRPC":"","TTLMs":0,"IntervalMs":5000}],"Owner":"a"}"#;
    let document = read(go);
    assert_eq!((document.address.as_str(), document.port, document.weight), ("10.0.0.5", 8080, 100));
    assert_eq!((document.reported.health, document.checks[0].interval_ms), (Health::Warning, 5_000));
    assert_eq!(document.unknown.keys().collect::<Vec<_>>(), ["Owner"], "unknown fields are kept");
    for (address, port) in
        [("10.0.0.5:80", "null"), ("10.0.0.5", r#""80""#), (" 10.0.0.5 ", "80.0"), ("10.0.0.5:80", "80")]
    {
        let document = read(&format!(r#"{{"address":"{address}","port":{port},"tags":null,"metadata":{{"rack":7}}}}"#));
        assert_eq!((document.address.as_str(), document.port), ("10.0.0.5", 80), "{address} {port}");
        assert_eq!(document.metadata["rack"], "7");
    }
    assert_eq!(read(r#"{"address":"[::1]:80"}"#), read(r#"{"address":"::1","port":80}"#));
    assert_eq!(read("\u{feff}{\"address\":\"h\",\"port\":1}").port, 1);
    assert!(bad(r#"{"address":"h:1","port":2}"#).contains("another port"));
}

#[test]
fn maintenance_takes_precedence_over_the_worst_health() {
    let mut document = read(GOLDEN);
    document.maintenance = Some(Maintenance { note: "disks".to_owned() });
    document.settle();
    assert_eq!((document.health(), document.health_note.as_str()), (Health::Maintenance, "disks"));
    document.maintenance = None;
    document.checks[0].status = Health::Passing;
    document.settle();
    assert_eq!((document.health(), document.health_note.as_str()), (Health::Warning, "hot"));
}

#[test]
fn a_note_is_cut_between_characters() {
    let long = "ä".repeat(NOTE_BYTES_MAX);
    assert_eq!(note(&long).len(), NOTE_BYTES_MAX);
    assert_eq!(note(&format!("a{long}")).len(), NOTE_BYTES_MAX - 1);
    assert_eq!(note("short"), "short");
}

#[test]
fn host_names_are_recognized() {
    for good in ["h", "a.b.c", "a-1.example.com.", "_x.y"] {
        assert!(is_host_name(good), "{good}");
    }
    for wrong in ["", ".", "a..b", "-a", "a-", "a b", "ä", "1.2.3.4.5", &"a".repeat(64)] {
        assert!(!is_host_name(wrong), "{wrong}");
    }
}

proptest! {
    #[test]
    fn a_document_that_was_read_can_be_written_and_read_again(
        at in 0..GOLDEN.len(), byte: u8, cut in 0..GOLDEN.len(), bytes in proptest::collection::vec(any::<u8>(), 0..64),
    ) {
        let mut changed = GOLDEN.as_bytes().to_vec();
        changed[at] = byte;
        for bytes in [&changed[..], &changed[..cut], &bytes] {
            if let Ok(document) = Document::read(bytes) {
                let again = Document::read(&document.write().unwrap());
                prop_assert_eq!(again.as_ref(), Ok(&document));
            }
        }
    }
}
