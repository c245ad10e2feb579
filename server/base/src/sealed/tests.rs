//! The format of sealed texts, and their bounds.

use super::*;

/// A key for tests, from `age-keygen`.
pub(super) const IDENTITY: &str = "AGE-SECRET-KEY-19VVT3TUP8LUEZMMV04VR7ZKKQ8HU6WTQ8V234P5KF5M8N77H4Z0SUJXMGA";
/// The program `age` has encrypted `hunter2` for that key.
const GOLDEN: &str = "sealed:\
    YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSBqZlZydXptMEZoSE8weEt2dCtodkFoeG05QzZwQVNVZDRsMGtwK2g5OWdR\
    CnhXcTRTT3VzMVgvYjFoUW9ianlhNnpFRFlhVHU2NzVaMmlXNWlXZkJ0NTQKLS0tIFJVZTllU3F4bEl5MXpFdEJ6eUNrN1AyejJq\
    Y0JaYlpCS2FZYU12OVowNjQKMAal2kyZ13CidTuNAoCJMwDQ6HqXV0bYZqsgoHoOYtd/osUmp4MH";

pub(super) fn identities(file: &str) -> Identities {
    let mut identities = Identities::default();
    assert!(identities.add_file(file.as_bytes()));
    identities
}

pub(super) fn text_of(message: &[u8]) -> String {
    format!("{PREFIX}{}", BASE64.encode(message))
}

fn recipients(keys: &[GeneratedIdentity]) -> Recipients {
    keys.iter().map(|key| key.recipient.as_str()).collect::<Vec<_>>().join(",").parse().unwrap()
}

#[test]
fn a_message_of_the_program_age_opens() {
    let file = format!("\u{feff}# a comment\r\n\u{feff}# another\r\n  {IDENTITY} \r\n");
    assert_eq!(identities(&file).open(GOLDEN).unwrap(), b"hunter2");
    assert_eq!(identities(&generate(false).file).open(GOLDEN), Err(SealFault::OtherRecipients));
    for wrong in ["", "# nothing", &generate(false).recipient] {
        assert!(!Identities::default().add_file(wrong.as_bytes()), "{wrong}");
    }
}

#[test]
fn each_of_the_most_recipients_opens_any_bytes() {
    for is_post_quantum in [false, true] {
        let keys: Vec<_> = (0..=RECIPIENTS_MAX).map(|_| generate(is_post_quantum)).collect();
        let plain = b"\xff\0\n".repeat(30_000);
        let text = seal(&plain, &recipients(&keys[1..])).unwrap();
        assert!(is_sealed(&text));
        for key in [&keys[1], &keys[RECIPIENTS_MAX]] {
            assert_eq!(identities(&key.file).open(&text).unwrap(), plain);
        }
        assert!(seal(b"x", &recipients(&keys)).is_err());
    }
    assert!(seal(b"x", &Recipients::default()).is_err());
}

#[test]
fn a_costly_header_is_refused_unread() {
    let with =
        |stanzas: &str| text_of(format!("age-encryption.org/v1\n{stanzas}--- {0}\n{0}", "A".repeat(43)).as_bytes());
    let long_body = format!("-> x\n{}\n", format!("{}\n", "A".repeat(64)).repeat(HEADER_LINES_MAX));
    for (text, fault) in [
        (with("-> x\n\n"), SealFault::OtherRecipients),
        (with(&"-> x\n\n".repeat(RECIPIENTS_MAX + 2)), SealFault::TooManyRecipients),
        (with("-> scrypt AAAAAAAAAAAAAAAAAAAAAA 60\n\n"), SealFault::Passphrase),
        (with(&long_body), SealFault::Damaged),
        (with(&format!("-> x{}\n\n", " y".repeat(HEADER_BYTES_MAX))), SealFault::Damaged),
    ] {
        assert_eq!(identities(IDENTITY).open(&text), Err(fault));
        assert_eq!(is_sealed(&text), fault == SealFault::OtherRecipients);
    }
}

#[test]
fn no_part_of_a_sealed_text_opens() {
    let identities = identities(IDENTITY);
    for length in 0..GOLDEN.len() {
        assert_eq!(identities.open(&GOLDEN[..length]), Err(SealFault::Damaged), "{length}");
    }
}

#[test]
fn sealed_texts_are_found_alone_and_in_documents() {
    for (value, is_alone, shown) in [
        ("$", true, "(sealed)"),
        ("\u{feff}$\r\n", true, "\u{feff}(sealed)\r\n"),
        ("{\"ä\": \"$\", \"b\": \"$\"}", false, "{\"ä\": \"(sealed)\", \"b\": \"(sealed)\"}"),
        ("$ hunter2", false, "(sealed) hunter2"),
        ("sealed:hunter2", false, "sealed:hunter2"),
    ] {
        let value = value.replace('$', GOLDEN);
        assert_eq!((is_sealed(&value), &*masked(value.as_bytes())), (is_alone, shown.as_bytes()), "{value}");
    }
}
