//! Damaged JSON requests of both APIs.

use quorate_base::inbound::descriptors;
use quorate_fuzzing::fuzz;

use super::*;

#[test]
fn json_requests() {
    let (pool, corpus) = (descriptors::pool(), include_str!("../../../../../../tests/corpus/json.txt"));
    let parsed = |input: &[u8]| {
        let (name, body) = std::str::from_utf8(input).ok()?.split_once(' ')?;
        let style = if name.starts_with("quorate.") { Style::Native } else { Style::Etcd };
        let mut message = DynamicMessage::new(pool.get_message_by_name(name)?);
        read(&mut message, &serde_json::from_str(body).ok()?, style).ok()?;
        Some((message, style))
    };
    fuzz("json", corpus, |input| {
        let Some((message, style)) = parsed(input) else { return false };
        let (written, mut again) = (write(&message, style), DynamicMessage::new(message.descriptor()));
        read(&mut again, &written, style).unwrap();
        assert_eq!(write(&again, style), written);
        true
    });
}
