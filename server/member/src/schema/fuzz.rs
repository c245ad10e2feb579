//! Damaged schemas and values. An input has a schema, a key and a value, separated by `|`.

use quorate_fuzzing::fuzz_in;
use quorate_state::testing::fuzz::MemoryLimit;

use super::*;

#[test]
fn schemas_and_values() {
    let corpus = include_str!("../../../../tests/corpus/schemas.txt");
    fuzz_in(MemoryLimit { base: 32 << 20, each: 1_024 }, "schemas and values", corpus, |input| {
        let [schema, key, value] = input.splitn(3, |byte| *byte == b'|').collect::<Vec<_>>()[..] else { return false };
        let Ok(Ok(schema)) = str::from_utf8(schema).map(JsonSchema::compile) else { return false };
        let key = [b"/c/", key].concat();
        let passes = |extent| {
            let faults = schema.faults(b"/c", [(&key[..], value)], extent, &mut Allowance::default());
            assert!(faults.iter().all(|fault| fault.text.starts_with("/c") && fault.text.len() <= FAULT_BYTES_MAX));
            faults.is_empty()
        };
        [Extent::Key, Extent::Parent, Extent::Whole].map(passes).contains(&true)
    });
}
