//! The key of a refused user header, as an error holds it.

use std::fmt;

/// Errors are `Copy`, and are returned on hot paths. A longer prefix would enlarge all of them.
const PREFIX_BYTES_MAX: usize = 26;

/// The key of a user header that was refused, truncated to at most 26 bytes. It is displayed in
/// quotes with control characters escaped, and followed by `...` if it was truncated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RefusedKey {
    /// The first bytes of the key, which may end within a character.
    prefix: [u8; PREFIX_BYTES_MAX],
    /// The length of the whole key, or 255 if it is longer.
    len: u8,
}

impl RefusedKey {
    pub(crate) fn new(key: &str) -> Self {
        let mut prefix = [0; PREFIX_BYTES_MAX];
        let kept = key.len().min(PREFIX_BYTES_MAX);
        prefix[..kept].copy_from_slice(&key.as_bytes()[..kept]);
        RefusedKey { prefix, len: u8::try_from(key.len()).unwrap_or(u8::MAX) }
    }

    /// The key, or its first characters if it was truncated.
    pub fn as_str(&self) -> &str {
        let kept = &self.prefix[..usize::from(self.len).min(PREFIX_BYTES_MAX)];
        kept.utf8_chunks().next().map_or("", |chunk| chunk.valid())
    }
}

impl fmt::Display for RefusedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ellipsis = if usize::from(self.len) > PREFIX_BYTES_MAX { "..." } else { "" };
        write!(f, "{:?}{ellipsis}", self.as_str())
    }
}

impl fmt::Debug for RefusedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
