//! Damaged configuration files are refused with a reason, or give a configuration within its limits.

use quorate_fuzzing::fuzz_in;
use quorate_state::testing::fuzz::MemoryLimit;

use super::*;

/// The TOML parser keeps all tokens, and its errors quote the line.
const ROOM: MemoryLimit = MemoryLimit { base: 256 << 10, each: 1_024 };

#[test]
fn configurations() {
    let corpus = include_str!("../../../../tests/corpus/configurations.txt");
    fuzz_in(ROOM, "configurations", corpus, |input| {
        let mut settings = Settings::default();
        if let Err(error) = file::read_bytes(&mut settings, input, Path::new("quorate.toml")) {
            assert!(error.to_string().contains("quorate.toml"));
            return false;
        }
        match settings.resolve() {
            Ok(config) => {
                assert!(config.timing.heartbeat * 2 <= config.timing.election_min);
                assert!(config.limits.value_bytes_max < config.limits.request_bytes_max);
                true
            }
            Err(error) => {
                assert!(!error.to_string().is_empty());
                false
            }
        }
    });
}
