//! A message that a producer passes to the batch builder.

use crate::{FormatError, FormatErrorKind, HeaderValue, UserHeaders, tlv, user_headers};

/// A message to add to a batch. It borrows its payload and user headers.
#[derive(Debug, Clone, Copy)]
pub struct Message<'a> {
    pub(super) id: u128,
    pub(super) origin_timestamp: u64,
    pub(super) payload: &'a [u8],
    headers: Headers<'a>,
}

#[derive(Debug, Clone, Copy)]
enum Headers<'a> {
    Encoded(&'a [u8]),
    Typed(&'a [(&'a str, HeaderValue<'a>)]),
}

impl<'a> Message<'a> {
    /// A message with id 0, origin time 0 and no user headers. The payload may be empty.
    pub fn new(payload: &'a [u8]) -> Self {
        Message { id: 0, origin_timestamp: 0, payload, headers: Headers::Encoded(&[]) }
    }

    /// Sets the id. It is stored unchanged; no id is generated for 0.
    #[must_use]
    pub fn id(mut self, id: u128) -> Self {
        self.id = id;
        self
    }

    /// Sets the producer's time in microseconds.
    #[must_use]
    pub fn origin_timestamp(mut self, us: u64) -> Self {
        self.origin_timestamp = us;
        self
    }

    /// Sets the user headers, which are encoded directly into the batch. Duplicate keys are allowed.
    /// Each key and each value must have 1 to 255 bytes.
    #[must_use]
    pub fn headers(mut self, headers: &'a [(&'a str, HeaderValue<'a>)]) -> Self {
        self.headers = Headers::Typed(headers);
        self
    }

    /// Sets the user headers to an already encoded block: see [`crate::UserHeadersBuilder`].
    #[must_use]
    pub fn user_headers(self, headers: UserHeaders<'a>) -> Self {
        self.user_headers_block(headers.bytes())
    }

    /// Sets the user headers from encoded bytes. Their structure is validated when the message is
    /// pushed.
    #[must_use]
    pub fn user_headers_block(mut self, block: &'a [u8]) -> Self {
        self.headers = Headers::Encoded(block);
        self
    }

    /// The length of pre-encoded user headers, or 0 for typed headers, whose length is not known
    /// yet.
    pub(super) fn encoded_headers_len(&self) -> usize {
        match self.headers {
            Headers::Encoded(block) => block.len(),
            Headers::Typed(_) => 0,
        }
    }

    /// The length of the message's frame, excluding typed headers, whose length is known only once
    /// they are encoded.
    pub(super) fn min_frame_len(&self) -> usize {
        super::FRAME_HEADER_LEN + self.payload.len() + self.encoded_headers_len()
    }

    /// Appends the encoded user headers, at most `bytes_max` bytes of them. On an error `out` may
    /// have grown.
    pub(super) fn put_headers(
        &self,
        out: &mut Vec<u8>,
        bytes_max: usize,
    ) -> Result<(), FormatError> {
        match self.headers {
            Headers::Encoded(block) => {
                if block.len() > bytes_max {
                    let found = block.len() as u64;
                    let max = bytes_max as u64;
                    let kind = FormatErrorKind::OutOfRange { found, min: 0, max };
                    let error = FormatError::new(0, "block length", kind);
                    return Err(user_headers::name_header_at(error, block, bytes_max));
                }
                tlv::check_structure(block).map_err(|error| {
                    user_headers::name_header_at(error, block, error.at as usize)
                })?;
                out.extend_from_slice(block);
            }
            Headers::Typed(headers) => {
                let start = out.len();
                for (key, value) in headers {
                    user_headers::put_pair(out, start + bytes_max, key, value)
                        .map_err(|error| error_relative_to_user_headers(error, start))
                        .map_err(|error| user_headers::name_header(error, key))?;
                }
            }
        }
        Ok(())
    }
}

/// Makes an error from `put_pair` relative to the header block, which begins at byte `start` of the
/// output buffer.
fn error_relative_to_user_headers(mut error: FormatError, start: usize) -> FormatError {
    error.at = error.at.saturating_sub(start as u64);
    if let FormatErrorKind::OutOfRange { found, max, .. } = &mut error.kind
        && error.field == "block length"
    {
        *found = found.saturating_sub(start as u64);
        *max = max.saturating_sub(start as u64);
    }
    error
}
