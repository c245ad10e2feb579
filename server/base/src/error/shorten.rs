//! Shortens texts that quote a request, for refusals and for the audit log.

/// The text of a refusal has at most this many bytes. gRPC sends it twice in the metadata, once with up to three bytes
/// for each, and Python's library accepts only 8 KiB of metadata.
pub const REFUSAL_BYTES_MAX: usize = 1 << 10;

const GAP: &str = "…";

/// The text without its middle, if it takes more than `bytes_max` bytes in JSON. Its end stays, because it has the advice
/// of a refusal, or the last segment of a key.
pub fn shortened(text: String, bytes_max: usize) -> String {
    if fitting(text.chars(), bytes_max) == text.len() {
        return text;
    }
    let half = bytes_max.saturating_sub(GAP.len()) / 2;
    let (head, tail) = (fitting(text.chars(), half), fitting(text.chars().rev(), half));
    [&text[..head], GAP, &text[text.len() - tail..]].concat()
}

/// The length of the first characters that take at most `room` bytes in JSON.
fn fitting(characters: impl Iterator<Item = char>, mut room: usize) -> usize {
    let mut bytes = 0;
    for character in characters {
        let width = match character {
            '\0'..' ' => 6,
            '"' | '\\' => 2,
            _ => character.len_utf8(),
        };
        let Some(left) = room.checked_sub(width) else { break };
        (room, bytes) = (left, bytes + character.len_utf8());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_loses_its_middle() {
        for (text, expected) in [
            ("0123456789abc", "0123456789abc"),
            ("0123456789abcd", "01234…9abcd"),
            ("ééééééé", "éé…éé"),
            ("a\0\0\"b", "a…\"b"),
        ] {
            assert_eq!(shortened(text.to_owned(), 13), expected);
        }
    }
}
