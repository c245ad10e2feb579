//! Damaged filters are refused, or are tested with bounded memory. `not` inverts each filter that is accepted.

use quorate_fuzzing::fuzz;

use super::Expression;
use super::tests::{ENTRY, elements};

#[test]
fn filters() {
    let elements = elements();
    fuzz("filters", include_str!("../../../../../tests/corpus/consul-filters.txt"), |input| {
        let text = String::from_utf8_lossy(input);
        let Ok(expression) = Expression::parse(&text, &ENTRY) else { return false };
        let matches = elements.each_ref().map(|element| expression.matches(element));
        // It is refused if the text is blank, or is at a limit.
        if let Ok(inverse) = Expression::parse(&format!("not ({text})"), &ENTRY) {
            assert_eq!(matches, elements.each_ref().map(|element| !inverse.matches(element)), "{text}");
        }
        true
    });
}
