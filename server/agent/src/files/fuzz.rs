//! Damaged service files are read, or refused with a line and a cause.

use quorate_consul_wire::{CheckDefinition, ServiceDefinition, decode_value};
use quorate_fuzzing::fuzz_in;
use quorate_state::testing::fuzz::{MemoryLimit, inputs};

use super::*;
use crate::checks::CheckAction;

#[test]
fn service_files() {
    let corpus = include_str!("../../../../tests/corpus/service-files.txt");
    let target = |input: &[u8]| {
        let mut files = ServiceFiles::default();
        if let Some(fault) = files.add(Path::new("a.hcl"), input).first() {
            let lines = input.split(|byte| b"\r\n".contains(byte)).count();
            assert!((1..=lines).contains(&fault.line) && (1..200).contains(&fault.cause.chars().count()), "{fault:?}");
            return false;
        }
        files.review(crate::AgentSettings::default());
        // Each value has the type that the API expects.
        let services = files.services.into_iter().map(|one| decode_value::<ServiceDefinition>(one.body).unwrap());
        let checks = files.checks.into_iter().map(|one| decode_value::<CheckDefinition>(one.body).unwrap());
        services
            .flat_map(|mut service| service.take_checks())
            .chain(checks)
            .all(|check| CheckAction::of(&check).is_ok())
    };
    assert!(inputs(corpus).iter().all(|input| target(input)));
    // A label of two bytes becomes an object of about 700 bytes.
    fuzz_in(MemoryLimit { base: 64 << 10, each: 512 }, "service files", corpus, target);
}
