//! Damaged keys and values of contenders: a value that is not understood means an exclusive contender.

use quorate_fuzzing::fuzz;

use super::*;

#[test]
fn contenders() {
    let corpus = include_str!("../../../../../tests/corpus/contenders.txt");
    let meta = Meta {
        create_revision: Revision(2),
        mod_revision: Revision(2),
        version: 1,
        lease: LeaseId::new(1),
        created_ms: 0,
        modified_ms: 0,
    };
    fuzz("contenders", corpus, |input| {
        let name = Name::new(b"l");
        let as_key = Key::new([b"l/", input].concat()).ok();
        if let Some(segment) = as_key.as_ref().and_then(|key| name.segment_of(key))
            && is_contender(segment)
            && let Some(lease) = lease_of(segment)
        {
            let acquire = segment.split_once('-').map(|(_, acquire)| u64::from_str_radix(acquire, 16).unwrap());
            let written = name.key(lease, acquire).unwrap();
            assert_eq!(lease_of(name.segment_of(&written).unwrap()), Some(lease));
        }
        let key = Key::new("l/1").unwrap();
        let contender = name.contender(QueueKind::Lock, &key, &meta, input).unwrap();
        let Some(document) = LockDocument::of(QueueKind::Lock, input) else {
            assert_eq!(contender.mode, LockMode::Exclusive);
            return false;
        };
        assert_eq!(contender.mode, document.mode());
        assert_eq!(LockDocument::of(QueueKind::Lock, &document.encode()), Some(document));
        true
    });
}
