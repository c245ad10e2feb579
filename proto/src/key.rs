//! Keys of the store. A key has 1 to [`Key::BYTES_MAX`] bytes of any value. Keys are in byte order.

use std::fmt;

use bytes::Bytes;

/// A key of the store.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Bytes);

/// Why bytes are not a key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// There are no bytes.
    #[error("the key is empty; a key has 1 to {} bytes", Key::BYTES_MAX)]
    Empty,
    /// There are too many bytes.
    #[error("the key has {bytes} bytes; a key has 1 to {bytes_max} bytes")]
    TooLong {
        /// The number of bytes.
        bytes: usize,
        /// The limit for this key.
        bytes_max: usize,
    },
}

/// A write to a path also writes each directory above it. So a path with more levels has the lower limit.
const LONG_PATH_LEVELS_MAX: usize = 64;

impl Key {
    /// The longest key, in bytes.
    pub const BYTES_MAX: usize = 16 << 10;
    /// The limit before state version 10, and for a path with more than 64 levels.
    pub const SHORT_BYTES_MAX: usize = 4096;

    /// Checks the length.
    pub fn new(bytes: impl Into<Bytes>) -> Result<Self, KeyError> {
        Self::within(bytes.into(), Self::BYTES_MAX)
    }

    /// The same with a limit below [`Self::BYTES_MAX`].
    pub fn within(bytes: Bytes, bytes_max: usize) -> Result<Self, KeyError> {
        let is_deep =
            || bytes.starts_with(b"/") && bytes.split(|byte| *byte == b'/').nth(LONG_PATH_LEVELS_MAX + 1).is_some();
        match bytes.len() {
            0 => Err(KeyError::Empty),
            bytes if bytes > bytes_max => Err(KeyError::TooLong { bytes, bytes_max }),
            bytes if bytes > Self::SHORT_BYTES_MAX && is_deep() => {
                Err(KeyError::TooLong { bytes, bytes_max: Self::SHORT_BYTES_MAX })
            }
            _ => Ok(Self(bytes)),
        }
    }

    /// The bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The bytes, shared.
    pub fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }

    /// The bytes, without a copy.
    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    /// The smallest byte string greater than `key`.
    pub fn after(key: &[u8]) -> Vec<u8> {
        [key, b"\0"].concat()
    }

    /// The smallest byte string that is greater than all keys with this prefix. `None` if `prefix` is empty or has only
    /// `ff` bytes, because then there is no greater one.
    pub fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
        let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
        let mut end = prefix[..=last].to_vec();
        end[last] += 1;
        Some(end.into())
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

impl fmt::Display for Key {
    /// Text as it is. Other bytes are escaped.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(&self.0) {
            Ok(text) if !text.chars().any(char::is_control) => f.write_str(text),
            _ => write!(f, "{}", self.0.escape_ascii()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_up_to_16_kib_unless_it_is_a_deep_path() {
        assert_eq!(Key::new(&b""[..]), Err(KeyError::Empty));
        assert!(Key::new(vec![0; 16_384]).is_ok());
        assert_eq!(Key::new(vec![0; 16_385]), Err(KeyError::TooLong { bytes: 16_385, bytes_max: 16_384 }));
        let path = |levels| Key::new("/a".repeat(levels) + &"a".repeat(4_096));
        assert!(path(64).is_ok() && Key::new("/a".repeat(2_048)).is_ok());
        assert_eq!(path(65), Err(KeyError::TooLong { bytes: 4_226, bytes_max: 4_096 }));
    }

    #[test]
    fn nothing_lies_between_a_key_and_what_is_after_it() {
        assert_eq!(Key::after(b"a"), b"a\0", "every longer key that begins with a is this, or greater");
    }

    #[test]
    fn prefix_end_is_the_first_key_after_the_prefix() {
        assert_eq!(Key::prefix_end(b"a").as_deref(), Some(&b"b"[..]));
        assert_eq!(Key::prefix_end(b"a\xff\xff").as_deref(), Some(&b"b"[..]));
        assert_eq!(Key::prefix_end(b"\xff"), None);
        assert_eq!(Key::prefix_end(b""), None);
    }
}
