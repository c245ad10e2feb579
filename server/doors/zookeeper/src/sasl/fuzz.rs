//! Damaged responses and files are refused, and no damage turns a response into the proof of another password.

use quorate_fuzzing::fuzz;

use super::*;

const RESPONSES: &str = include_str!("../../../../../tests/corpus/sasl-responses.txt");

fn users(text: &str) -> SaslUsers {
    SaslUsers::parse(text.as_bytes()).unwrap()
}

fn proven(response: &[u8], nonce: &str, users: &SaslUsers) -> Result<String, String> {
    Challenge { nonce: nonce.to_owned() }.check(response, users).map(|proof| proof.name.to_owned())
}

#[test]
fn sasl_responses() {
    let (right, wrong) = (users("bob=secret\njörg=päss\na\"b=€"), users("bob=other\njörg=other"));
    fuzz("responses of SASL", RESPONSES, |input| {
        assert!(proven(input, "abc", &wrong).is_err());
        proven(input, "abc", &right).is_ok()
    });
}

#[test]
fn sasl_users() {
    let corpus = include_str!("../../../../../tests/corpus/sasl-users.txt");
    fuzz("users of SASL", corpus, |input| SaslUsers::parse(input).inspect(|users| assert!(!users.is_empty())).is_ok());
}

#[test]
fn the_responses_of_java_prove_their_passwords_only_for_their_nonce() {
    let known = users("bob=secret\njörg=päss\na\"b=€");
    let responses: Vec<&str> = RESPONSES.lines().filter_map(|line| line.strip_prefix("text:")).collect();
    let names: Vec<_> = responses.iter().map(|response| proven(response.as_bytes(), "abc", &known).unwrap()).collect();
    assert_eq!(names, ["bob", "jörg", "a\"b"]);

    let bob = responses[0];
    assert_eq!(proven(bob.as_bytes(), "abc", &users("alice=secret")), Err("bob".to_owned()));
    assert!(proven(bob.as_bytes(), "abd", &known).is_err());
    assert!(proven(format!(" ,{bob} , ,").as_bytes(), "abc", &known).is_ok());
    for changed in [format!("{bob},username=\"bob\""), bob.replace("auth,", "auth-conf,"), bob.replace("01,", "02,")] {
        assert!(proven(changed.as_bytes(), "abc", &known).is_err(), "{changed}");
    }
}

/// The example of RFC 2831, section 4.
#[test]
fn both_signatures_are_those_of_the_rfc() {
    let response = Response::parse(
        b"charset=utf-8,username=\"chris\",realm=\"elwood.innosoft.com\",nonce=\"OA6MG9tEQGm2hh\",nc=00000001,\
          cnonce=\"OA6MHXh6VqTrRk\",digest-uri=\"imap/elwood.innosoft.com\",qop=auth",
    );
    let response = response.unwrap();
    let key = response.session_key(b"chris", b"secret");
    assert_eq!(response.signed(&key, "AUTHENTICATE"), "d388dad90d4bbd760a152321f2143af7");
    assert_eq!(response.signed(&key, ""), "ea40f60335c427b5527b84dbabcdfffd");
}
