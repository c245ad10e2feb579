//! A box that hides its content from the compiler's proofs of `Send` and `Sync`.
//!
//! The compiler repeats these proofs for each async function, through all fields of each value that it holds. For a member,
//! one proof takes 0.4 s, and the doors need hundreds. A trait object ends the proof, and costs an indirect call for each access.

use std::borrow::Borrow;
use std::ops::Deref;

pub struct Opaque<T>(Box<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> Opaque<T> {
    pub fn new(value: T) -> Self {
        Self(Box::new(value))
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}
