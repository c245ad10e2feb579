//! Keeps the plain text of sealed values out of what the library logs or stores of the program's errors.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};

/// It belongs to the process, because `Tree::parse` opens values without a client.
static HAS_OPENED: AtomicBool = AtomicBool::new(false);

#[cfg(feature = "sealed")]
pub(crate) fn note_opened() {
    HAS_OPENED.store(true, Ordering::Relaxed);
}

/// The text of a program's error. After a sealed value has opened, only its type is safe to show.
pub(crate) fn describe<E: Display>(error: &E) -> String {
    if HAS_OPENED.load(Ordering::Relaxed) {
        return format!(
            "{} (its message is left out, because it may quote a sealed value)",
            std::any::type_name::<E>()
        );
    }
    error.to_string()
}
