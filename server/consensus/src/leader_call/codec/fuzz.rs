//! Damaged answers of the leader, membership changes and digests. The first byte of an input says which.

use prost::Message as _;
use quorate_fuzzing::fuzz;

use super::*;

#[test]
fn what_goes_to_the_leader_and_back() {
    let corpus = include_str!("../../../../../tests/corpus/forward.txt");
    fuzz("what goes to the leader and back", corpus, |input| match input.split_first() {
        Some((0, rest)) => {
            let Ok(response) = ForwardResponse::decode(rest) else { return false };
            let tag = response.tag;
            let answer = decode_answer(response);
            let said = format!("{answer:?}");
            let back = ForwardResponse::decode(&*encode_answer(tag, answer).encode_to_vec()).unwrap();
            assert_eq!(back.tag, tag);
            assert_eq!(format!("{:?}", decode_answer(back)), said);
            true
        }
        Some((1, rest)) => MembershipChange::decode(rest).is_ok_and(|change| is_known(&change)),
        Some((2, rest)) => peer::DigestsResponse::decode(rest).is_ok(),
        _ => false,
    });
}
