//! The type-length-value encoding that user headers and options share:
//! `[kind u8][length u32][data]`, in pairs of key and value.
//!
//! This module checks only the structure: no kind is zero, every length is 1..=255, the fields form
//! pairs, and the last field ends with the input. The callers check that keys are strings.

use std::iter::FusedIterator;

use crate::{FormatError, FormatErrorKind};

/// The size in bytes of the kind and length that precede a field's data.
pub(crate) const FIELD_HEADER_LEN: usize = 5;

/// The maximum length of a field's data, in bytes. The minimum is one byte.
pub(crate) const FIELD_DATA_LEN_MAX: usize = 255;

/// One field whose structure was checked.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Field<'a> {
    /// Byte position of the field's kind in the block.
    pub(crate) position: usize,
    /// The kind code, never zero.
    pub(crate) kind: u8,
    /// 1..=255 bytes.
    pub(crate) data: &'a [u8],
}

impl Field<'_> {
    /// Byte position just after the field.
    fn end_position(&self) -> usize {
        self.position + FIELD_HEADER_LEN + self.data.len()
    }

    /// Byte position of the field's data.
    pub(crate) fn data_position(&self) -> usize {
        self.position + FIELD_HEADER_LEN
    }
}

/// Checks the structure of a whole block and returns the number of its pairs.
///
/// This runs for every frame of every appended batch, so it is written to cost only one load and
/// one branch per valid field. The exact error is determined separately, after a failure. The work
/// is bounded by the input length, because a field takes at least six bytes.
#[inline]
pub(crate) fn check_structure(bytes: &[u8]) -> Result<u32, FormatError> {
    let mut at = 0;
    let mut fields = 0_usize;
    while let Some(field) = field_at(bytes, at) {
        at = field.end_position();
        fields += 1;
    }
    if at == bytes.len()
        && fields.is_multiple_of(2)
        && let Ok(pairs) = u32::try_from(fields / 2)
    {
        return Ok(pairs);
    }
    Err(structure_error(bytes, at, fields))
}

/// Iterates over the key-value pairs of a block, checking each as it is reached. Iteration ends
/// after an error.
#[derive(Debug, Clone)]
pub(crate) struct KeyValuePairs<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> KeyValuePairs<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        KeyValuePairs { bytes, position: 0 }
    }
}

impl<'a> Iterator for KeyValuePairs<'a> {
    type Item = Result<(Field<'a>, Field<'a>), FormatError>;

    fn next(&mut self) -> Option<Self::Item> {
        let start = self.position;
        if start == self.bytes.len() {
            return None;
        }
        // Move to the end first, so that iteration stops if either field is invalid.
        self.position = self.bytes.len();
        let Some(key) = field_at(self.bytes, start) else {
            return Some(Err(structure_error(self.bytes, start, 0)));
        };
        let Some(value) = field_at(self.bytes, key.end_position()) else {
            return Some(Err(structure_error(self.bytes, key.end_position(), 1)));
        };
        self.position = value.end_position();
        Some(Ok((key, value)))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let shortest_pair = 2 * (FIELD_HEADER_LEN + 1);
        (0, Some((self.bytes.len() - self.position).div_ceil(shortest_pair)))
    }
}

impl FusedIterator for KeyValuePairs<'_> {}

/// Returns the key of the pair that contains byte `position`, even if its value is invalid. Returns
/// `None` if that key or an earlier field is invalid.
pub(crate) fn key_of_pair_at(bytes: &[u8], position: usize) -> Option<Field<'_>> {
    let mut key = field_at(bytes, 0)?;
    loop {
        let value_at = key.end_position();
        match field_at(bytes, value_at) {
            Some(value) if value.end_position() <= position => {
                key = field_at(bytes, value.end_position())?;
            }
            Some(_) => return Some(key),
            None => return (position < value_at + FIELD_HEADER_LEN).then_some(key),
        }
    }
}

/// Appends a field to `out`. Fails and leaves `out` unchanged if the data is not 1..=255 bytes
/// long. The caller must pass a non-zero `kind`.
pub(crate) fn put_field(
    out: &mut Vec<u8>,
    kind: u8,
    data: &[u8],
    length_name: &'static str,
) -> Result<(), FormatError> {
    debug_assert!(kind != 0, "kind 0 is invalid");
    if data.is_empty() || data.len() > FIELD_DATA_LEN_MAX {
        let found = data.len() as u64;
        let max = FIELD_DATA_LEN_MAX as u64;
        let kind = FormatErrorKind::OutOfRange { found, min: 1, max };
        return Err(FormatError::new(out.len() as u64, length_name, kind));
    }
    let length = data.len() as u32;
    out.push(kind);
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(data);
    Ok(())
}

/// Returns the field at `at`, or `None` if the input ends there or the field is invalid.
#[inline]
fn field_at(bytes: &[u8], at: usize) -> Option<Field<'_>> {
    let rest = bytes.get(at..)?;
    let [kind, l0, l1, l2, l3] = *rest.first_chunk::<FIELD_HEADER_LEN>()?;
    let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
    // `|` instead of `||` is deliberate, so that there is only one branch. The wrapping subtraction
    // also rejects a length of 0.
    if (kind == 0) | (length.wrapping_sub(1) >= FIELD_DATA_LEN_MAX) {
        return None;
    }
    let data = rest[FIELD_HEADER_LEN..].get(..length)?;
    Some(Field { position: at, kind, data })
}

/// Returns the error for the invalid field at `at`. `fields` is the number of valid fields before
/// it; its parity shows whether a key or a value was expected.
#[cold]
fn structure_error(bytes: &[u8], at: usize, fields: usize) -> FormatError {
    let is_key = fields.is_multiple_of(2);
    let field_names = if is_key {
        ["key kind", "key length", "key"]
    } else {
        ["value kind", "value length", "value"]
    };
    let [kind_name, length_name, data_name] = field_names;
    let error = |at: usize, name, kind| FormatError::new(at as u64, name, kind);
    let truncated = |at: usize, name, needed: usize| {
        let have = (bytes.len() - at) as u64;
        error(at, name, FormatErrorKind::Truncated { needed: needed as u64, have })
    };

    let rest = &bytes[at..];
    let Some(&kind) = rest.first() else {
        if is_key {
            let found = fields as u64 / 2;
            let max = u64::from(u32::MAX);
            return error(at, "pairs", FormatErrorKind::OutOfRange { found, min: 0, max });
        }
        return error(at, "value", FormatErrorKind::KeyWithoutValue);
    };
    if kind == 0 {
        return error(at, kind_name, FormatErrorKind::UnknownCode { found: 0 });
    }
    let Some(&[_, l0, l1, l2, l3]) = rest.first_chunk::<FIELD_HEADER_LEN>() else {
        return truncated(at + 1, length_name, FIELD_HEADER_LEN - 1);
    };
    let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
    if length == 0 || length > FIELD_DATA_LEN_MAX {
        let found = length as u64;
        let max = FIELD_DATA_LEN_MAX as u64;
        return error(at + 1, length_name, FormatErrorKind::OutOfRange { found, min: 1, max });
    }
    truncated(at + FIELD_HEADER_LEN, data_name, length)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_field(kind: u8, data: &[u8]) -> Vec<u8> {
        let mut bytes = vec![kind];
        bytes.extend_from_slice(&(data.len() as u32).to_le_bytes());
        bytes.extend_from_slice(data);
        bytes
    }

    /// Validates a block with both `check_structure` and `KeyValuePairs`, asserts that they agree,
    /// and returns the result.
    fn count_pairs_with_both_parsers(bytes: &[u8]) -> Result<u32, FormatError> {
        let checked = check_structure(bytes);
        let walked =
            KeyValuePairs::new(bytes).try_fold(0_u32, |pairs, pair| pair.map(|_| pairs + 1));
        assert_eq!(checked, walked);
        checked
    }

    #[test]
    fn valid_blocks_return_their_number_of_pairs() {
        assert_eq!(count_pairs_with_both_parsers(&[]), Ok(0));
        let pair = [encode_field(2, b"k"), encode_field(200, &[7; 255])].concat();
        assert_eq!(count_pairs_with_both_parsers(&pair), Ok(1));
        assert_eq!(count_pairs_with_both_parsers(&pair.repeat(40)), Ok(40));
    }

    #[test]
    fn each_structural_error_reports_its_field_and_position() {
        use FormatErrorKind::{KeyWithoutValue, OutOfRange, Truncated, UnknownCode};
        let out = |found| OutOfRange { found, min: 1, max: 255 };
        let key = encode_field(2, b"key");
        let cases: &[(&[u8], u64, &str, FormatErrorKind)] = &[
            (&encode_field(0, b"key"), 0, "key kind", UnknownCode { found: 0 }),
            (&[2], 1, "key length", Truncated { needed: 4, have: 0 }),
            (&[2, 1, 0, 0], 1, "key length", Truncated { needed: 4, have: 3 }),
            (&encode_field(2, b""), 1, "key length", out(0)),
            (&encode_field(2, &[0; 256]), 1, "key length", out(256)),
            (&[2, 255, 255, 255, 255], 1, "key length", out(u64::from(u32::MAX))),
            (&[2, 9, 0, 0, 0, 1], 5, "key", Truncated { needed: 9, have: 1 }),
            (&key, 8, "value", KeyWithoutValue),
            (
                &[&key[..], &encode_field(0, b"v")].concat(),
                8,
                "value kind",
                UnknownCode { found: 0 },
            ),
            (&[&key[..], &[3]].concat(), 9, "value length", Truncated { needed: 4, have: 0 }),
            (&[&key[..], &encode_field(3, b"")].concat(), 9, "value length", out(0)),
            (&[&key[..], &[3, 2, 0, 0, 0]].concat(), 13, "value", Truncated { needed: 2, have: 0 }),
        ];
        for (bytes, at, name, kind) in cases {
            assert_eq!(
                count_pairs_with_both_parsers(bytes),
                Err(FormatError::new(*at, name, *kind)),
                "{bytes:?}"
            );
        }
    }

    #[test]
    fn iteration_ends_after_an_error() {
        let bytes = [
            encode_field(2, b"k"),
            encode_field(3, b"v"),
            encode_field(0, b"k"),
            encode_field(3, b"v"),
        ]
        .concat();
        let mut pairs = KeyValuePairs::new(&bytes);
        assert!(pairs.next().is_some_and(|pair| pair.is_ok()));
        assert!(pairs.next().is_some_and(|pair| pair.is_err()));
        assert!(pairs.next().is_none());
        assert!(pairs.next().is_none());
    }
}
