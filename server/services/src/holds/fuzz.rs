//! Damaged ids and records: a decoder accepts only a value that means the same after it is written again.

use quorate_fuzzing::fuzz;

use super::*;

#[test]
fn holds() {
    let corpus = include_str!("../../../../tests/corpus/holds.txt");
    fuzz("holds", corpus, |input| {
        let text = String::from_utf8_lossy(input);
        let (id, flags, session) = (SessionId::parse(&text), FlagsRecord::decode(input), SessionRecord::decode(input));
        if let Some(id) = id {
            assert_eq!(id.to_string(), text.to_lowercase());
            assert_eq!(SessionId::of_key(&id.key()), Some(id));
        }
        if let Some(flags) = flags {
            assert_eq!(FlagsRecord::decode(&flags.encode()), Some(flags));
            assert!(flags.holder.is_none_or(|holder| holder.bounded_delay_ms() <= DELAY_MS_MAX));
        }
        if let Some(session) = &session {
            assert_eq!(SessionRecord::decode(&session.encode()).as_ref(), Some(session));
        }
        id.is_some() || flags.is_some() || session.is_some()
    });
}
