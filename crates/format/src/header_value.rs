//! Typed values of user headers and options, and their conversion from and to a kind code and data
//! bytes.

use crate::{FormatError, FormatErrorKind, HeaderKind, tlv};

/// A typed value of a user header or option. Bytes and text are borrowed.
///
/// `Unknown` and `Invalid` preserve fields that cannot be interpreted, so they can be forwarded
/// unchanged.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum HeaderValue<'a> {
    /// Arbitrary bytes (kind 1).
    Raw(&'a [u8]),
    /// UTF-8 text (kind 2).
    String(&'a str),
    /// A boolean (kind 3).
    Bool(bool),
    /// A signed 8-bit integer (kind 4).
    Int8(i8),
    /// A signed 16-bit integer (kind 5).
    Int16(i16),
    /// A signed 32-bit integer (kind 6).
    Int32(i32),
    /// A signed 64-bit integer (kind 7).
    Int64(i64),
    /// A signed 128-bit integer (kind 8).
    Int128(i128),
    /// An unsigned 8-bit integer (kind 9).
    Uint8(u8),
    /// An unsigned 16-bit integer (kind 10).
    Uint16(u16),
    /// An unsigned 32-bit integer (kind 11).
    Uint32(u32),
    /// An unsigned 64-bit integer (kind 12).
    Uint64(u64),
    /// An unsigned 128-bit integer (kind 13).
    Uint128(u128),
    /// A 32-bit float (kind 14).
    Float32(f32),
    /// A 64-bit float (kind 15).
    Float64(f64),
    /// An unrecognised kind. It is preserved, so that headers survive in clusters of mixed versions.
    Unknown {
        /// The code, 16..=255.
        code: u8,
        /// The data, 1..=255 bytes.
        bytes: &'a [u8],
    },
    /// Data that is invalid for its kind: a number of the wrong width, a bool other than 0 or 1, or
    /// text that is not UTF-8. Appends accept such data, so readers must expect it.
    Invalid {
        /// The kind that the field declares.
        kind: HeaderKind,
        /// The data, 1..=255 bytes.
        bytes: &'a [u8],
    },
}

impl<'a> HeaderValue<'a> {
    /// Decodes a value from its kind code and data. This cannot fail.
    pub fn from_parts(code: u8, bytes: &'a [u8]) -> Self {
        match HeaderKind::from_code(code) {
            None => HeaderValue::Unknown { code, bytes },
            Some(kind) => {
                Self::decode_as(kind, bytes).unwrap_or(HeaderValue::Invalid { kind, bytes })
            }
        }
    }

    /// Decodes `bytes` as a value of `kind`. Returns `None` if the data is invalid for that kind.
    fn decode_as(kind: HeaderKind, bytes: &'a [u8]) -> Option<Self> {
        Some(match kind {
            HeaderKind::Raw => HeaderValue::Raw(bytes),
            HeaderKind::String => HeaderValue::String(std::str::from_utf8(bytes).ok()?),
            HeaderKind::Bool => match bytes {
                [0] => HeaderValue::Bool(false),
                [1] => HeaderValue::Bool(true),
                _ => return None,
            },
            HeaderKind::Int8 => HeaderValue::Int8(i8::from_le_bytes(exact_array(bytes)?)),
            HeaderKind::Int16 => HeaderValue::Int16(i16::from_le_bytes(exact_array(bytes)?)),
            HeaderKind::Int32 => HeaderValue::Int32(i32::from_le_bytes(exact_array(bytes)?)),
            HeaderKind::Int64 => HeaderValue::Int64(i64::from_le_bytes(exact_array(bytes)?)),
            HeaderKind::Int128 => HeaderValue::Int128(i128::from_le_bytes(exact_array(bytes)?)),
            HeaderKind::Uint8 => HeaderValue::Uint8(u8::from_le_bytes(exact_array(bytes)?)),
            HeaderKind::Uint16 => HeaderValue::Uint16(u16::from_le_bytes(exact_array(bytes)?)),
            HeaderKind::Uint32 => HeaderValue::Uint32(u32::from_le_bytes(exact_array(bytes)?)),
            HeaderKind::Uint64 => HeaderValue::Uint64(u64::from_le_bytes(exact_array(bytes)?)),
            HeaderKind::Uint128 => HeaderValue::Uint128(u128::from_le_bytes(exact_array(bytes)?)),
            HeaderKind::Float32 => HeaderValue::Float32(f32::from_le_bytes(exact_array(bytes)?)),
            HeaderKind::Float64 => HeaderValue::Float64(f64::from_le_bytes(exact_array(bytes)?)),
        })
    }

    /// The kind, or `None` if it is unrecognised.
    pub fn kind(&self) -> Option<HeaderKind> {
        HeaderKind::from_code(self.code())
    }

    /// The kind code that the field carries.
    pub const fn code(&self) -> u8 {
        let kind = match self {
            HeaderValue::Raw(_) => HeaderKind::Raw,
            HeaderValue::String(_) => HeaderKind::String,
            HeaderValue::Bool(_) => HeaderKind::Bool,
            HeaderValue::Int8(_) => HeaderKind::Int8,
            HeaderValue::Int16(_) => HeaderKind::Int16,
            HeaderValue::Int32(_) => HeaderKind::Int32,
            HeaderValue::Int64(_) => HeaderKind::Int64,
            HeaderValue::Int128(_) => HeaderKind::Int128,
            HeaderValue::Uint8(_) => HeaderKind::Uint8,
            HeaderValue::Uint16(_) => HeaderKind::Uint16,
            HeaderValue::Uint32(_) => HeaderKind::Uint32,
            HeaderValue::Uint64(_) => HeaderKind::Uint64,
            HeaderValue::Uint128(_) => HeaderKind::Uint128,
            HeaderValue::Float32(_) => HeaderKind::Float32,
            HeaderValue::Float64(_) => HeaderKind::Float64,
            HeaderValue::Invalid { kind, .. } => *kind,
            HeaderValue::Unknown { code, .. } => return *code,
        };
        kind.code()
    }

    /// Appends the field `[kind][length][data]` to `out`. A decoded value, even an `Invalid` one,
    /// always encodes to its original bytes.
    ///
    /// # Errors
    /// The data is not 1..=255 bytes long, or an `Unknown` has the code of a known kind. `out` is
    /// unchanged, and the error's position is where the field would have begun.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FormatError> {
        let code = self.code();
        let mut put = |data: &[u8]| tlv::put_field(out, code, data, "value length");
        match self {
            HeaderValue::Raw(bytes) | HeaderValue::Invalid { bytes, .. } => put(bytes),
            HeaderValue::String(text) => put(text.as_bytes()),
            HeaderValue::Bool(value) => put(&[u8::from(*value)]),
            HeaderValue::Int8(value) => put(&value.to_le_bytes()),
            HeaderValue::Int16(value) => put(&value.to_le_bytes()),
            HeaderValue::Int32(value) => put(&value.to_le_bytes()),
            HeaderValue::Int64(value) => put(&value.to_le_bytes()),
            HeaderValue::Int128(value) => put(&value.to_le_bytes()),
            HeaderValue::Uint8(value) => put(&value.to_le_bytes()),
            HeaderValue::Uint16(value) => put(&value.to_le_bytes()),
            HeaderValue::Uint32(value) => put(&value.to_le_bytes()),
            HeaderValue::Uint64(value) => put(&value.to_le_bytes()),
            HeaderValue::Uint128(value) => put(&value.to_le_bytes()),
            HeaderValue::Float32(value) => put(&value.to_le_bytes()),
            HeaderValue::Float64(value) => put(&value.to_le_bytes()),
            HeaderValue::Unknown { bytes, .. } if code > 15 => put(bytes),
            HeaderValue::Unknown { .. } => {
                let kind = FormatErrorKind::OutOfRange { found: code.into(), min: 16, max: 255 };
                Err(FormatError::new(out.len() as u64, "value kind", kind))
            }
        }
    }
}

/// Converts `bytes` to an array if its length is exactly `N`.
fn exact_array<const N: usize>(bytes: &[u8]) -> Option<[u8; N]> {
    bytes.try_into().ok()
}
