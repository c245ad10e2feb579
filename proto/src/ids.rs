//! Types for ids and counters, so that they cannot be confused.
//!
//! Invariants:
//! - A [`LeaseId`], [`MemberId`], [`ClusterId`], [`ClientId`] or [`ApiTokenId`] is never 0, because 0 means "none" in
//!   messages.

use std::fmt;
use std::num::{NonZeroI64, NonZeroU64};

/// The number of a change of the store. An empty store has revision 1, and each transaction that changes anything gets
/// the next one. In messages, 0 means "none" or "newest".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Revision(pub i64);

impl Revision {
    /// The revision of an empty store.
    pub const FIRST: Self = Self(1);
    /// No revision.
    pub const ZERO: Self = Self(0);

    /// The number itself.
    pub const fn get(self) -> i64 {
        self.0
    }

    /// The revision after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The id of a lease. Any integer but 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(NonZeroI64);

impl LeaseId {
    /// `None` if `id` is 0.
    pub const fn new(id: i64) -> Option<Self> {
        match NonZeroI64::new(id) {
            Some(id) => Some(Self(id)),
            None => None,
        }
    }

    /// The number itself.
    pub const fn get(self) -> i64 {
        self.0.get()
    }

    /// The id of an optional lease in a message: 0 without a lease.
    pub fn wire(lease: Option<Self>) -> i64 {
        lease.map_or(0, Self::get)
    }
}

impl fmt::Display for LeaseId {
    /// Hexadecimal, as on the command line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

macro_rules! hex_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(NonZeroU64);

        impl $name {
            /// `None` if `id` is 0.
            pub const fn new(id: u64) -> Option<Self> {
                match NonZeroU64::new(id) {
                    Some(id) => Some(Self(id)),
                    None => None,
                }
            }

            /// The number itself.
            pub const fn get(self) -> u64 {
                self.0.get()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }
    };
}

hex_id! {
    /// The id of a member. The member chooses a random one at its first start, and it is never used again.
    MemberId
}

hex_id! {
    /// The id of a cluster. It is derived from the ids of the first members. A restore creates a new one.
    ClusterId
}

hex_id! {
    /// The id of a client process, for request ids. Each process chooses a random one.
    ClientId
}

hex_id! {
    /// The id of an API token, which is no secret. It is random, and never used again.
    ApiTokenId
}

/// A fencing token of a lock. It is larger than the tokens of all earlier holders.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Token(pub i64);

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
