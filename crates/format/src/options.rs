//! The options block at the end of create and update commands. It is encoded like user headers, but
//! its keys must be unique, and its size and number of entries are limited.

use crate::tlv::KeyValuePairs;
use crate::user_headers::{key_text, put_pair};
use crate::{FormatError, FormatErrorKind, HeaderValue};

/// The maximum number of entries in an options block.
pub const OPTIONS_ENTRIES_MAX: usize = 1024;

/// The maximum size of an options block in bytes.
pub const OPTIONS_BYTES_MAX: usize = 100_000;

/// A borrowed, well-formed options block. The catalog decides which keys are valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OptionsBlock<'a> {
    bytes: &'a [u8],
    entry_count: usize,
}

impl<'a> OptionsBlock<'a> {
    /// Decodes the whole of `bytes`, which may be empty.
    ///
    /// Allocates nothing: the keys are sorted in a fixed array (24 KiB of stack), so the size and
    /// entry limits bound the cost of the search for duplicates.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, FormatError> {
        if bytes.len() > OPTIONS_BYTES_MAX {
            return Err(limit_error(0, "options length", bytes.len(), OPTIONS_BYTES_MAX));
        }
        let mut keys = [("", 0_usize); OPTIONS_ENTRIES_MAX];
        let mut entries = 0;
        for pair in KeyValuePairs::new(bytes) {
            let (key, _) = pair?;
            let Some(slot) = keys.get_mut(entries) else {
                return Err(limit_error(
                    key.position,
                    "options entries",
                    entries + 1,
                    OPTIONS_ENTRIES_MAX,
                ));
            };
            *slot = (key_text(&key)?, key.data_position());
            entries += 1;
        }
        match first_duplicate_position(&mut keys[..entries]) {
            None => Ok(OptionsBlock { bytes, entry_count: entries }),
            Some(at) => Err(FormatError::new(at as u64, "key", FormatErrorKind::DuplicateKey)),
        }
    }

    /// The encoded block.
    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Number of entries.
    pub const fn len(&self) -> usize {
        self.entry_count
    }

    /// Whether the block has no entries.
    pub const fn is_empty(&self) -> bool {
        self.entry_count == 0
    }

    /// Keys and values in order.
    pub fn iter(&self) -> impl Iterator<Item = (&'a str, HeaderValue<'a>)> + use<'a> {
        KeyValuePairs::new(self.bytes).map(|pair| {
            let (key, value) = pair.expect("decode checked the structure of every pair");
            let key = key_text(&key).expect("decode checked that every key is a string");
            (key, HeaderValue::from_parts(value.kind, value.data))
        })
    }

    /// Returns the value of `key`, if present. This is a linear search.
    pub fn get(&self, key: &str) -> Option<HeaderValue<'a>> {
        self.iter().find_map(|(name, value)| (name == key).then_some(value))
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.bytes);
    }
}

/// Returns the byte position of the first key that repeats an earlier key. Sorts `keys` in place.
fn first_duplicate_position(keys: &mut [(&str, usize)]) -> Option<usize> {
    keys.sort_unstable();
    keys.windows(2).filter_map(|pair| (pair[0].0 == pair[1].0).then_some(pair[1].1)).min()
}

#[cold]
fn limit_error(at: usize, field: &'static str, found: usize, max: usize) -> FormatError {
    let found = found as u64;
    let max = max as u64;
    FormatError::new(at as u64, field, FormatErrorKind::OutOfRange { found, min: 0, max })
}

/// Makes an options block, entry by entry.
#[derive(Debug, Default, Clone)]
pub struct OptionsBuilder {
    encoded_options: Vec<u8>,
    entry_count: usize,
}

impl OptionsBuilder {
    /// An empty block.
    pub const fn new() -> Self {
        OptionsBuilder { encoded_options: Vec::new(), entry_count: 0 }
    }

    /// Adds an entry.
    ///
    /// # Errors
    /// The key is a duplicate, the key or data is not 1..=255 bytes long, an `Unknown` value has a
    /// known code, or the block would exceed [`OPTIONS_ENTRIES_MAX`] or [`OPTIONS_BYTES_MAX`]. The
    /// block is then unchanged.
    pub fn push(&mut self, key: &str, value: HeaderValue<'_>) -> Result<(), FormatError> {
        let at = self.encoded_options.len();
        if self.entry_count == OPTIONS_ENTRIES_MAX {
            return Err(limit_error(
                at,
                "options entries",
                self.entry_count + 1,
                OPTIONS_ENTRIES_MAX,
            ));
        }
        if self.block().get(key).is_some() {
            return Err(FormatError::new(at as u64, "key", FormatErrorKind::DuplicateKey));
        }
        put_pair(&mut self.encoded_options, OPTIONS_BYTES_MAX, key, &value)?;
        self.entry_count += 1;
        Ok(())
    }

    /// The block so far.
    pub fn block(&self) -> OptionsBlock<'_> {
        OptionsBlock { bytes: &self.encoded_options, entry_count: self.entry_count }
    }
}
