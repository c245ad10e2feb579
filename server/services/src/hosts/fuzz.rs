//! Damaged records and keys of hosts: a reader accepts only a value that means the same after it is written again.

use quorate_fuzzing::fuzz_in;
use quorate_proto::Revision;
use quorate_state::testing::fuzz::MemoryLimit;

use super::*;
use crate::instance::new_meta;
use crate::{ConsulOrigin, Document};

/// Each pair of braces may become a check.
const ROOM: MemoryLimit = MemoryLimit { base: 64 << 10, each: 1_024 };

#[test]
fn hosts() {
    let corpus = include_str!("../../../../tests/corpus/hosts.txt");
    let name = HostName::new("Web-1").unwrap();
    fuzz_in(ROOM, "hosts", corpus, |input| {
        let alive = AliveKey::new(input, new_meta(None, Revision(2), None));
        HostRecord { agent: Some(alive.agent), ..HostRecord::default() }.write(&name).unwrap();
        let has_proxies = proxies::read_proxies(input).is_ok();
        if let Some(parsed) = Key::new(input.to_vec()).ok().as_ref().and_then(HostKey::parse) {
            let key = match parsed {
                HostKey::Record(host) => host.key(),
                HostKey::Alive(host) => host.alive_key(),
            };
            assert_eq!(key.as_bytes(), input);
            return true;
        }
        let Ok(record) = HostRecord::read(input) else { return has_proxies };
        assert_eq!(HostRecord::read(&record.write(&name).unwrap()).as_ref(), Ok(&record));
        let mut document = Document { on_host: Some(OnHost::new(name.clone(), None)), ..Document::new("h".into(), 1) };
        document.copy_host(Some(&record), None);
        assert_eq!(document.health(), record.health().0);
        assert_eq!(Document::read(&document.write().unwrap()), Ok(document));
        true
    });
}

#[test]
fn the_stored_forms_do_not_change() {
    let name = HostName::new("Web-1").unwrap();
    let golden = r#"{"name":"Web-1","address":"10.0.0.7","metadata":{"rack":"7"},"maintenance":{},"agent":{"version":"0.4.0","failed_ms":5}}"#;
    assert_eq!(HostRecord::read(golden.as_bytes()).unwrap().write(&name).unwrap(), golden.as_bytes());
    for (field, is_host) in [
        (r#"{"name":"Web-1","record":{"agent":{"version":"","failed_ms":5}},"shared_id":true,"loss":"kept"}"#, true),
        (r#"{"name":"a","rack":7}"#, false),
        (r#""a""#, false),
    ] {
        let golden = format!(r#"{{"address":"h","port":1,"weight":100,"on_host":{field}}}"#);
        let document = Document::read(golden.as_bytes()).unwrap();
        assert_eq!((document.on_host.is_some(), document.write().unwrap()), (is_host, golden.into_bytes()));
    }
    let origin = ConsulOrigin { name: "db".to_owned(), id: "p1".to_owned(), ..ConsulOrigin::default() };
    assert_eq!(origin.instance_name_on(Some(&HostName::new("PG").unwrap())).unwrap().id, "p1-966dd25e4a935b64");
}
