//! The block of user headers that follows a payload. Keys are strings, and values may be of any
//! kind.
//!
//! There are two levels of validation. An append checks only the block's structure, because real
//! clients may send keys that are not strings. `UserHeaders::decode` and iteration reject such
//! keys.

use std::iter::FusedIterator;

use crate::tlv::{self, Field, KeyValuePairs};
use crate::{FormatError, FormatErrorKind, HeaderKind, HeaderValue, RefusedKey};

/// The maximum size of a block built by [`UserHeadersBuilder`], which matches the limit of the Iggy
/// clients. The format has no limit, so decoding enforces none.
pub const USER_HEADERS_BYTES_MAX: usize = 100_000;

/// A borrowed block of user headers. Iteration yields `Result<(key, value)>`. If only the structure
/// was checked, invalid keys can still cause errors. After [`UserHeaders::decode`], iteration
/// cannot fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UserHeaders<'a> {
    bytes: &'a [u8],
}

impl<'a> UserHeaders<'a> {
    /// Decodes all of `bytes`, which may be empty. Checks the structure, and that every key is a
    /// string.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, FormatError> {
        for pair in KeyValuePairs::new(bytes) {
            key_text(&pair?.0)?;
        }
        Ok(UserHeaders { bytes })
    }

    /// Checks only the block's structure, as the validation of an appended batch does. Keys need
    /// not be strings.
    pub fn decode_structure(bytes: &'a [u8]) -> Result<Self, FormatError> {
        tlv::check_structure(bytes)?;
        Ok(UserHeaders { bytes })
    }

    /// Wraps the header block of a verified frame without checking it again.
    pub(crate) const fn from_verified(bytes: &'a [u8]) -> Self {
        UserHeaders { bytes }
    }

    /// The encoded block.
    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Whether there are no headers.
    pub const fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Iterates over the keys and values in order. Positions in errors are relative to the block.
    pub fn iter(&self) -> UserHeadersIter<'a> {
        UserHeadersIter { pairs: KeyValuePairs::new(self.bytes) }
    }

    /// Like `iter`, but yields each key as a `HeaderValue`, for tools that display keys of any
    /// kind.
    pub fn untyped(
        &self,
    ) -> impl Iterator<Item = Result<(HeaderValue<'a>, HeaderValue<'a>), FormatError>> + use<'a>
    {
        let value = |field: Field<'a>| HeaderValue::from_parts(field.kind, field.data);
        KeyValuePairs::new(self.bytes).map(move |pair| pair.map(|(k, v)| (value(k), value(v))))
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.bytes);
    }
}

impl<'a> IntoIterator for UserHeaders<'a> {
    type Item = Result<(&'a str, HeaderValue<'a>), FormatError>;
    type IntoIter = UserHeadersIter<'a>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// Iterates over the keys and values of a block. A non-string key yields an error, and iteration
/// continues. A malformed block yields an error and ends it.
#[derive(Debug, Clone)]
pub struct UserHeadersIter<'a> {
    pairs: KeyValuePairs<'a>,
}

impl<'a> Iterator for UserHeadersIter<'a> {
    type Item = Result<(&'a str, HeaderValue<'a>), FormatError>;

    fn next(&mut self) -> Option<Self::Item> {
        let pair = self.pairs.next()?;
        Some(pair.and_then(|(key, value)| {
            Ok((key_text(&key)?, HeaderValue::from_parts(value.kind, value.data)))
        }))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.pairs.size_hint()
    }
}

impl FusedIterator for UserHeadersIter<'_> {}

/// Returns a key as text, or an error if it is not a UTF-8 string. Option keys follow the same
/// rule.
pub(crate) fn key_text<'a>(key: &Field<'a>) -> Result<&'a str, FormatError> {
    if key.kind != HeaderKind::String.code() {
        let kind = FormatErrorKind::KeyNotString { found: key.kind };
        return Err(FormatError::new(key.position as u64, "key kind", kind));
    }
    std::str::from_utf8(key.data)
        .map_err(|_| FormatError::new(key.data_position() as u64, "key", FormatErrorKind::NotUtf8))
}

/// Appends a key and a value to `block`. Fails and leaves it unchanged if they are invalid or it
/// would exceed `bytes_max`.
pub(crate) fn put_pair(
    block: &mut Vec<u8>,
    bytes_max: usize,
    key: &str,
    value: &HeaderValue<'_>,
) -> Result<(), FormatError> {
    let start = block.len();
    let put = tlv::put_field(block, HeaderKind::String.code(), key.as_bytes(), "key length")
        .and_then(|()| value.encode(block))
        .and_then(|()| match block.len() {
            found if found > bytes_max => {
                let found = found as u64;
                let max = bytes_max as u64;
                let kind = FormatErrorKind::OutOfRange { found, min: 0, max };
                Err(FormatError::new(start as u64, "block length", kind))
            }
            _ => Ok(()),
        });
    if put.is_err() {
        block.truncate(start);
    }
    put
}

/// Adds `key` to an error about a limit that its header exceeds. Other errors are unchanged.
#[cold]
pub(crate) fn name_header(error: FormatError, key: &str) -> FormatError {
    let FormatErrorKind::OutOfRange { found, .. } = error.kind else { return error };
    let key = RefusedKey::new(key);
    let found = u32::try_from(found).unwrap_or(u32::MAX);
    let kind = match error.field {
        "key length" => FormatErrorKind::HeaderKeyLength { key, found },
        "value length" => FormatErrorKind::HeaderValueLength { key, found },
        "value kind" => FormatErrorKind::HeaderValueKind { key, found },
        "block length" => FormatErrorKind::HeadersTooLong { key, found },
        _ => return error,
    };
    FormatError { kind, ..error }
}

/// Like [`name_header`], for the header that contains byte `position` of an encoded block. The
/// error is unchanged if that header has no readable key.
#[cold]
pub(crate) fn name_header_at(error: FormatError, block: &[u8], position: usize) -> FormatError {
    let key = tlv::key_of_pair_at(block, position).and_then(|key| key_text(&key).ok());
    key.map_or(error, |key| name_header(error, key))
}

/// Makes a block, header by header; `clear` keeps its memory for the next message.
#[derive(Debug, Default, Clone)]
pub struct UserHeadersBuilder {
    encoded_headers: Vec<u8>,
}

impl UserHeadersBuilder {
    /// An empty block.
    pub const fn new() -> Self {
        UserHeadersBuilder { encoded_headers: Vec::new() }
    }

    /// Adds a header. Duplicate keys are allowed.
    ///
    /// # Errors
    /// The key or data is not 1..=255 bytes long, an `Unknown` value has a known code, or the block
    /// would exceed [`USER_HEADERS_BYTES_MAX`]. The error names the header, and the block is
    /// unchanged.
    pub fn push(&mut self, key: &str, value: HeaderValue<'_>) -> Result<(), FormatError> {
        put_pair(&mut self.encoded_headers, USER_HEADERS_BYTES_MAX, key, &value)
            .map_err(|error| name_header(error, key))
    }

    /// The block so far.
    pub fn headers(&self) -> UserHeaders<'_> {
        UserHeaders { bytes: &self.encoded_headers }
    }

    /// Empties the block.
    pub fn clear(&mut self) {
        self.encoded_headers.clear();
    }
}
