//! Bytes of keys and values, readable in a written history.
//!
//! Invariants:
//! - Any bytes that are written are read back unchanged.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Marks bytes that are written in hexadecimal.
const HEX: &str = "hex:";

/// Bytes of a key or value. They are written as text if they are UTF-8, else as `hex:` and hexadecimal digits.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Octets(Vec<u8>);

impl Octets {
    /// Sorts before every key.
    pub const EMPTY: Self = Self(Vec::new());

    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }

    /// The directory of a path; `None` for a key that is not a path.
    pub(crate) fn parent(&self) -> Option<&[u8]> {
        let path = std::str::from_utf8(&self.0).ok()?;
        if path.strip_prefix('/')?.split('/').any(str::is_empty) {
            return None;
        }
        let last = path.rfind('/')?;
        Some(if last == 0 { b"/" } else { &self.0[..last] })
    }

    /// The last segment of a path.
    pub(crate) fn name(&self) -> &[u8] {
        self.0.rsplit(|byte| *byte == b'/').next().unwrap_or_default()
    }

    /// The sequence number, if this is a sequential child of the directory.
    pub(crate) fn sequence_in(&self, directory: &Self) -> Option<u64> {
        let name = Some(self.name()).filter(|name| name.len() == 20 && name.iter().all(u8::is_ascii_digit))?;
        let number = std::str::from_utf8(name).ok()?.parse().ok()?;
        (self.parent()? == directory.as_slice()).then_some(number)
    }
}

impl<T: AsRef<[u8]> + ?Sized> From<&T> for Octets {
    fn from(bytes: &T) -> Self {
        Self(bytes.as_ref().to_vec())
    }
}

impl From<String> for Octets {
    fn from(text: String) -> Self {
        Self(text.into_bytes())
    }
}

impl From<Vec<u8>> for Octets {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }
}

impl fmt::Display for Octets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(&self.0) {
            Ok(text) if !text.starts_with(HEX) => f.write_str(text),
            _ => {
                f.write_str(HEX)?;
                self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
        }
    }
}

impl fmt::Debug for Octets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

impl Serialize for Octets {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Octets {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let Some(digits) = text.strip_prefix(HEX) else { return Ok(Self(text.into_bytes())) };
        let wrong = || de::Error::custom(format!("{text:?} is not {HEX} and pairs of hexadecimal digits"));
        if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) || digits.len() % 2 != 0 {
            return Err(wrong());
        }
        let pairs = (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16));
        pairs.collect::<Result<_, _>>().map(Self).map_err(|_| wrong())
    }
}
