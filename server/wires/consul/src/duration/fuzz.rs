//! Durations are read and written as in Go, and damaged ones are refused.

use quorate_fuzzing::fuzz;

use super::*;

#[test]
fn go_durations() {
    fuzz("durations of Go", include_str!("../../../../../tests/corpus/go-durations.txt"), |input| {
        let Ok(duration) = GoDuration::parse(&String::from_utf8_lossy(input)) else { return false };
        assert_eq!(GoDuration::parse(&GoDuration::format(duration)), Ok(duration));
        true
    });
}

#[test]
fn durations_have_the_spellings_of_go() {
    for (text, written) in [
        ("0", "0s"),
        ("-0s", "0s"),
        ("+90s", "1m30s"),
        ("15.0s", "15s"),
        ("120000ms", "2m0s"),
        ("24h", "24h0m0s"),
        (".5h1.s", "30m1s"),
        ("1500us", "1.5ms"),
        ("1\u{3bc}s1ns", "1.001\u{b5}s"),
        ("100ms", "100ms"),
        ("0.0000000079999999999999999999999999999999999s", "7ns"),
        ("9223372036854775807ns", "2562047h47m16.854775807s"),
    ] {
        assert_eq!(GoDuration::parse(text).map(GoDuration::format).as_deref(), Ok(written), "{text}");
    }
    for wrong in ["", "5", "s", ".s", "1.2.3s", "1d", "1 s", "1s2", "-1s", "--1s", "1S", "9223372036854775808ns"] {
        assert!(GoDuration::parse(wrong).is_err(), "{wrong}");
    }
}
