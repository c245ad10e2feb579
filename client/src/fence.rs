//! Fencing on the side of a protected resource: it refuses writes with an old token.
//!
//! Invariants:
//! - The highest admitted token never decreases.
//! - While [`FenceGate::admit_then`] runs its closure, no other token is admitted.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_proto::Token;

/// A token was refused, because a holder with a higher token came later. Stop the work, acquire the lock again, and
/// repeat the write with the new token.
///
/// ```
/// use quorate::{FenceGate, Token};
/// let gate = FenceGate::new();
/// gate.admit(Token(8)).unwrap();
/// let refused = gate.admit(Token(7)).unwrap_err();
/// assert_eq!((refused.token, refused.highest), (Token(7), Token(8)));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "token {token} is refused{}: a holder with token {highest} came later; the lock was lost, acquire it again",
    resource.as_ref().map(|name| format!(" by {name}")).unwrap_or_default()
)]
pub struct Fenced {
    /// The refused token.
    pub token: Token,
    /// The highest admitted token.
    pub highest: Token,
    /// The name of the resource, if it has one.
    pub resource: Option<String>,
}

/// Protects a resource: it admits a token only if no higher one was admitted before. So a holder that lost its lock
/// during a pause cannot write after its successor. A refused token is the error [`Fenced`].
///
/// Use it for resources that a lock or a leadership protects *exclusively*: the tokens of shared holders and permits
/// have no particular order. The gate keeps its state in memory. If the resource outlives the process, store
/// [`highest`](Self::highest) **in the same write as the resource's data**, and start with
/// [`starting_at`](Self::starting_at). A gate that forgets admits late writes. Data in Quorate itself needs no gate:
/// use a [`Fence`](crate::Fence).
///
/// ```
/// use quorate::{FenceGate, Token};
/// let (gate, mut file) = (FenceGate::starting_at(Token(40)), Vec::new());
/// let written = gate.admit_then(Token(41), || file.push("line"));
/// assert!(written.is_ok() && gate.admit(Token(40)).is_err());
/// ```
#[derive(Debug, Default)]
pub struct FenceGate {
    resource: Option<String>,
    highest: Mutex<Token>,
}

impl FenceGate {
    /// Creates a gate that has seen no token.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a gate that has seen this token, which was stored with the resource.
    ///
    /// ```
    /// let gate = quorate::FenceGate::starting_at(quorate::Token(40));
    /// assert!(gate.admit(quorate::Token(39)).is_err());
    /// ```
    pub fn starting_at(highest: Token) -> Self {
        Self { resource: None, highest: Mutex::new(highest) }
    }

    /// Names the resource, for error messages.
    #[must_use]
    pub fn named(mut self, resource: impl Into<String>) -> Self {
        self.resource = Some(resource.into());
        self
    }

    /// Admits a token unless a higher one was admitted before. The caller must ensure that a later write cannot
    /// overtake the write that follows; [`admit_then`](Self::admit_then) does that.
    ///
    /// ```
    /// # let gate = quorate::FenceGate::new();
    /// gate.admit(quorate::Token(7)).unwrap();
    /// gate.admit(quorate::Token(7)).unwrap();
    /// ```
    pub fn admit(&self, token: Token) -> Result<(), Fenced> {
        self.admit_then(token, || ())
    }

    /// Admits a token and runs `write`, as one atomic step.
    ///
    /// ```
    /// # let gate = quorate::FenceGate::new();
    /// let mut value = 1;
    /// gate.admit_then(quorate::Token(7), || value = 2).unwrap();
    /// assert_eq!(value, 2);
    /// ```
    pub fn admit_then<T>(&self, token: Token, write: impl FnOnce() -> T) -> Result<T, Fenced> {
        let mut highest = self.highest.lock();
        if token < *highest {
            return Err(Fenced { token, highest: *highest, resource: self.resource.clone() });
        }
        *highest = token;
        Ok(write())
    }

    /// The highest admitted token; 0 at first. Store it with the resource's data.
    ///
    /// ```
    /// # let gate = quorate::FenceGate::new();
    /// assert_eq!(gate.highest(), quorate::Token(0));
    /// ```
    pub fn highest(&self) -> Token {
        *self.highest.lock()
    }
}

/// One [`FenceGate`] for each of many resources, by name. A refused token is the error [`Fenced`].
///
/// ```
/// use quorate::{FenceGates, Token};
/// let gates = FenceGates::new();
/// gates.gate("/accounts/7").admit(Token(12)).unwrap();
/// gates.gate("/accounts/8").admit(Token(3)).unwrap();
/// assert!(gates.gate("/accounts/7").admit(Token(3)).is_err());
/// ```
#[derive(Debug, Default)]
pub struct FenceGates(Mutex<BTreeMap<String, Arc<FenceGate>>>);

impl FenceGates {
    /// Creates a set without gates.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the gates of resources whose highest tokens were stored.
    ///
    /// ```
    /// let gates = quorate::FenceGates::load([("/accounts/7".to_owned(), quorate::Token(12))]);
    /// assert!(gates.gate("/accounts/7").admit(quorate::Token(11)).is_err());
    /// ```
    pub fn load(stored: impl IntoIterator<Item = (String, Token)>) -> Self {
        let gate = |(name, highest): (String, Token)| {
            let gate = FenceGate::starting_at(highest).named(name.clone());
            (name, Arc::new(gate))
        };
        Self(Mutex::new(stored.into_iter().map(gate).collect()))
    }

    /// The gate of a resource. The first call creates it.
    pub fn gate(&self, resource: &str) -> Arc<FenceGate> {
        let new_gate = || Arc::new(FenceGate::new().named(resource));
        self.0.lock().entry(resource.to_owned()).or_insert_with(new_gate).clone()
    }

    /// The highest token of each resource, by name. Store them with the resources.
    ///
    /// ```
    /// # let gates = quorate::FenceGates::new();
    /// for (name, token) in gates.highest() { println!("{name} {token}"); }
    /// ```
    pub fn highest(&self) -> Vec<(String, Token)> {
        self.0.lock().iter().map(|(name, gate)| (name.clone(), gate.highest())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_token_is_refused_and_says_why() {
        let gate = FenceGate::new().named("the ledger");
        gate.admit(Token(3)).unwrap();
        gate.admit(Token(3)).unwrap();
        gate.admit(Token(9)).unwrap();
        let mut ran = false;
        let error = gate.admit_then(Token(8), || ran = true).unwrap_err();
        assert!(!ran);
        let text = error.to_string();
        assert!(text.contains("token 8 is refused by the ledger") && text.contains("token 9"), "{text}");
        assert_eq!(gate.highest(), Token(9));
    }

    #[test]
    fn a_gate_begins_where_the_stored_one_ended() {
        let gates = FenceGates::new();
        gates.gate("a").admit(Token(5)).unwrap();
        gates.gate("b").admit(Token(2)).unwrap();
        let again = FenceGates::load(gates.highest());
        assert!(again.gate("a").admit(Token(4)).is_err());
        assert!(again.gate("b").admit(Token(4)).is_ok());
        assert!(again.gate("new").admit(Token(1)).is_ok());
    }
}
