//! A cursor over untrusted bytes. Every read is bounds-checked, and every error includes its byte
//! position.

use crate::{FormatError, FormatErrorKind, le};

/// Reads fields sequentially. Positions in errors are relative to the start of the input.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> Reader<'a> {
    /// Decodes `bytes` with `read`, and fails if any bytes are left over.
    pub(crate) fn decode_exact<T>(
        bytes: &'a [u8],
        what: &'static str,
        read: impl FnOnce(&mut Self) -> Result<T, FormatError>,
    ) -> Result<T, FormatError> {
        let (value, used) = Self::decode_prefix(bytes, read)?;
        if used < bytes.len() {
            let extra = (bytes.len() - used) as u64;
            return Err(FormatError::new(used as u64, what, FormatErrorKind::Trailing { extra }));
        }
        Ok(value)
    }

    /// Decodes the start of `bytes` with `read`. Returns the value and the number of bytes
    /// consumed.
    pub(crate) fn decode_prefix<T>(
        bytes: &'a [u8],
        read: impl FnOnce(&mut Self) -> Result<T, FormatError>,
    ) -> Result<(T, usize), FormatError> {
        let mut reader = Reader { bytes, position: 0 };
        let value = read(&mut reader)?;
        Ok((value, reader.position))
    }

    pub(crate) fn read_u8(&mut self, field: &'static str) -> Result<u8, FormatError> {
        let value = le::read_u8(self.bytes, self.position, field)?;
        self.position += 1;
        Ok(value)
    }

    pub(crate) fn read_u32(&mut self, field: &'static str) -> Result<u32, FormatError> {
        let value = le::read_u32(self.bytes, self.position, field)?;
        self.position += 4;
        Ok(value)
    }

    pub(crate) fn read_u64(&mut self, field: &'static str) -> Result<u64, FormatError> {
        let value = le::read_u64(self.bytes, self.position, field)?;
        self.position += 8;
        Ok(value)
    }

    /// Reads the next `len` bytes.
    pub(crate) fn read_bytes(
        &mut self,
        len: u64,
        field: &'static str,
    ) -> Result<&'a [u8], FormatError> {
        let rest = &self.bytes[self.position..];
        let kind = FormatErrorKind::Truncated { needed: len, have: rest.len() as u64 };
        let bytes = usize::try_from(len).ok().and_then(|len| rest.get(..len));
        let bytes = bytes.ok_or(FormatError::new(self.position as u64, field, kind))?;
        self.position += bytes.len();
        Ok(bytes)
    }

    /// Reads a length byte, which must equal `expected`.
    pub(crate) fn expect_length_byte(
        &mut self,
        expected: u8,
        field: &'static str,
    ) -> Result<(), FormatError> {
        let found = self.read_u8(field)?;
        if found != expected {
            let expected = u64::from(expected);
            let found = u64::from(found);
            return Err(self.error_before_cursor(
                1,
                field,
                FormatErrorKind::Mismatch { expected, found },
            ));
        }
        Ok(())
    }

    /// Reads `[length u8][value]` with a length of 1..=255.
    pub(crate) fn read_length_prefixed_bytes(
        &mut self,
        length_field: &'static str,
        field: &'static str,
    ) -> Result<&'a [u8], FormatError> {
        let length = usize::from(self.read_u8(length_field)?);
        if length == 0 {
            let kind = FormatErrorKind::OutOfRange { found: 0, min: 1, max: 255 };
            return Err(self.error_before_cursor(1, length_field, kind));
        }
        let rest = &self.bytes[self.position..];
        let Some(value) = rest.get(..length) else {
            let needed = length as u64;
            let have = rest.len() as u64;
            return Err(self.error_before_cursor(
                0,
                field,
                FormatErrorKind::Truncated { needed, have },
            ));
        };
        self.position += length;
        Ok(value)
    }

    /// Reads `[length u8][value]` with a length of 1..=255 and a value that is UTF-8.
    pub(crate) fn read_length_prefixed_str(
        &mut self,
        length_field: &'static str,
        field: &'static str,
    ) -> Result<&'a str, FormatError> {
        let value = self.read_length_prefixed_bytes(length_field, field)?;
        std::str::from_utf8(value)
            .map_err(|_| self.error_before_cursor(value.len(), field, FormatErrorKind::NotUtf8))
    }

    /// Returns an error for a field that begins `back` bytes before the cursor.
    pub(crate) fn error_before_cursor(
        &self,
        back: usize,
        field: &'static str,
        kind: FormatErrorKind,
    ) -> FormatError {
        FormatError::new((self.position - back) as u64, field, kind)
    }
}
