//! Members that agree or differ.

use super::*;

/// Member, index, digest, and whether it was reported after healing.
fn broken_rule(digests: &[(&str, u64, u64, bool)]) -> Option<&'static str> {
    let digest = |(member, index, digest, healed): &(&str, u64, u64, bool)| Digest {
        member: (*member).to_owned(),
        index: *index,
        digest: *digest,
        healed: *healed,
    };
    let history = History { digests: digests.iter().map(digest).collect(), ..History::default() };
    check(&history).err().map(|violation| violation.rule)
}

#[test]
fn an_index_has_one_digest() {
    assert_eq!(broken_rule(&[("a", 5, 1, false), ("b", 5, 1, false), ("b", 6, 2, false)]), None);
    assert_eq!(broken_rule(&[("a", 5, 1, false), ("b", 5, 2, false)]), Some(DIFFERENT));
}

#[test]
fn healed_members_reach_one_index() {
    assert_eq!(broken_rule(&[("a", 5, 1, true), ("b", 4, 9, true), ("b", 5, 1, true)]), None);
    let behind = [("a", 5, 1, true), ("b", 4, 9, true)];
    assert_eq!(broken_rule(&behind), Some(BEHIND), "b stayed behind, so no digests were compared");
}
