//! Decodes and validates a request header.

use super::{FRAME_BYTES_MAX, HEADER_LEN, frame_kind, header_layout};
use crate::wire::operation::{Operation, Query};

/// A decoded request header.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request {
    /// The raw header, parts of which the reply echoes.
    pub(super) header: [u8; HEADER_LEN],
    pub(crate) operation: Operation,
    /// The query code, if the operation is [`Operation::NonReplicated`].
    pub(crate) query_code: u32,
    /// The id that the client chose for itself. It is never 0.
    pub(crate) client_id: u128,
    pub(crate) session_number: u64,
    /// The request number that the client assigned.
    pub(crate) request_number: u64,
    /// The XXH3-64 of the body, or 0 if the client did not compute it.
    pub(crate) body_checksum: u128,
}

/// Why a header is invalid. Apache Iggy's server drops such a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    /// `size` is below the header's length or above the limit, so the following frames cannot be
    /// delimited.
    #[error("invalid frame size {size}: expected {HEADER_LEN} to {max} bytes")]
    InvalidSize {
        /// The declared size.
        size: u32,
        /// The maximum size.
        max: usize,
    },
    /// The frame is not a request.
    #[error("unexpected command {0}: expected {request} (request)", request = frame_kind::REQUEST)]
    NotARequest(u8),
    /// The operation code is unknown.
    #[error("unknown operation {0}")]
    UnknownOperation(u8),
    /// The client id is 0.
    #[error("invalid client id 0")]
    ZeroClientId,
    /// The session number or the request number does not fit the operation. Both must be zero in a
    /// login, and non-zero in every other operation except a query.
    #[error("invalid session or request number for this operation")]
    InvalidSessionOrRequestNumber,
}

/// Returns the length in bytes of the whole frame that begins with `header`.
///
/// # Errors
/// The length is below the header's or above `max`.
pub(crate) fn frame_len(header: &[u8; HEADER_LEN], max: usize) -> Result<usize, FrameError> {
    let size = u32_at(header, header_layout::FRAME_SIZE_AT);
    let len = size as usize;
    if (HEADER_LEN..=max).contains(&len) {
        Ok(len)
    } else {
        Err(FrameError::InvalidSize { size, max })
    }
}

impl Request {
    /// Decodes and validates `header`.
    ///
    /// # Errors
    /// The header is one that the reference server rejects: see [`FrameError`].
    pub(crate) fn decode(header: &[u8; HEADER_LEN]) -> Result<Request, FrameError> {
        frame_len(header, FRAME_BYTES_MAX)?;
        if header[header_layout::FRAME_KIND_AT] != frame_kind::REQUEST {
            return Err(FrameError::NotARequest(header[header_layout::FRAME_KIND_AT]));
        }
        let operation = Operation::of(header[header_layout::OPERATION_CODE_AT])
            .ok_or(FrameError::UnknownOperation(header[header_layout::OPERATION_CODE_AT]))?;
        let request = Request {
            header: *header,
            operation,
            query_code: u32_at(header, header_layout::QUERY_CODE_AT),
            client_id: u128_at(header, header_layout::CLIENT_ID_AT),
            session_number: u64_at(header, header_layout::SESSION_NUMBER_AT),
            request_number: u64_at(header, header_layout::REQUEST_NUMBER_AT),
            body_checksum: u128_at(header, header_layout::REQUEST_CHECKSUM_AT),
        };
        if request.client_id == 0 {
            return Err(FrameError::ZeroClientId);
        }
        let is_valid = match operation {
            Operation::Register => (request.session_number, request.request_number) == (0, 0),
            Operation::NonReplicated => true,
            _ => request.session_number > 0 && request.request_number > 0,
        };
        if is_valid { Ok(request) } else { Err(FrameError::InvalidSessionOrRequestNumber) }
    }

    /// Whether this is a poll, whose response may contain messages.
    pub(crate) fn is_poll(&self) -> bool {
        let polls = [Query::PollMessages as u32, Query::PollMessagesOnPrimary as u32];
        self.operation == Operation::NonReplicated && polls.contains(&self.query_code)
    }
}

fn bytes_at<const N: usize>(header: &[u8; HEADER_LEN], at: usize) -> [u8; N] {
    header[at..at + N].try_into().expect("fields lie inside of the header")
}

fn u32_at(header: &[u8; HEADER_LEN], at: usize) -> u32 {
    u32::from_le_bytes(bytes_at(header, at))
}

fn u64_at(header: &[u8; HEADER_LEN], at: usize) -> u64 {
    u64::from_le_bytes(bytes_at(header, at))
}

fn u128_at(header: &[u8; HEADER_LEN], at: usize) -> u128 {
    u128::from_le_bytes(bytes_at(header, at))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn valid_header() -> [u8; HEADER_LEN] {
        let mut header = [0; HEADER_LEN];
        header[header_layout::FRAME_SIZE_AT..header_layout::FRAME_SIZE_AT + 4]
            .copy_from_slice(&300_u32.to_le_bytes());
        header[header_layout::FRAME_KIND_AT] = frame_kind::REQUEST;
        header[header_layout::CLIENT_ID_AT] = 7;
        header[header_layout::SESSION_NUMBER_AT] = 3;
        header[header_layout::REQUEST_NUMBER_AT] = 2;
        header[header_layout::OPERATION_CODE_AT] = 128;
        header
    }

    #[test]
    fn header_fields_are_decoded_from_their_positions() {
        let request = Request::decode(&valid_header()).unwrap();
        assert_eq!((request.client_id, request.session_number, request.request_number), (7, 3, 2));
        assert_eq!(request.operation, Operation::CreateStream);
        assert_eq!(frame_len(&valid_header(), 300), Ok(300));
        assert_eq!(
            frame_len(&valid_header(), 299),
            Err(FrameError::InvalidSize { size: 300, max: 299 })
        );
    }

    #[test]
    fn an_invalid_header_is_rejected_with_the_error_for_its_field() {
        type HeaderMutation = fn(&mut [u8; HEADER_LEN]);
        let wrong: [(HeaderMutation, FrameError); 9] = [
            (
                |h| h[header_layout::FRAME_SIZE_AT..header_layout::FRAME_SIZE_AT + 4].fill(0),
                FrameError::InvalidSize { size: 0, max: FRAME_BYTES_MAX },
            ),
            (
                |h| h[header_layout::FRAME_SIZE_AT + 3] = 4,
                FrameError::InvalidSize { size: (4 << 24) + 300, max: FRAME_BYTES_MAX },
            ),
            (|h| h[header_layout::FRAME_KIND_AT] = 8, FrameError::NotARequest(8)),
            (|h| h[header_layout::OPERATION_CODE_AT] = 0, FrameError::UnknownOperation(0)),
            (|h| h[header_layout::OPERATION_CODE_AT] = 64, FrameError::UnknownOperation(64)),
            (|h| h[header_layout::CLIENT_ID_AT] = 0, FrameError::ZeroClientId),
            (
                |h| h[header_layout::SESSION_NUMBER_AT] = 0,
                FrameError::InvalidSessionOrRequestNumber,
            ),
            (
                |h| h[header_layout::REQUEST_NUMBER_AT] = 0,
                FrameError::InvalidSessionOrRequestNumber,
            ),
            (
                |h| h[header_layout::OPERATION_CODE_AT] = 1,
                FrameError::InvalidSessionOrRequestNumber,
            ),
        ];
        for (number, (set, error)) in wrong.into_iter().enumerate() {
            let mut header = valid_header();
            set(&mut header);
            assert_eq!(Request::decode(&header).unwrap_err(), error, "case {number}");
        }
    }

    #[test]
    fn a_query_header_without_a_session_number_is_accepted() {
        let mut header = valid_header();
        header[header_layout::OPERATION_CODE_AT] = 2;
        (header[header_layout::SESSION_NUMBER_AT], header[header_layout::REQUEST_NUMBER_AT]) =
            (0, 0);
        header[header_layout::QUERY_CODE_AT] = 100;
        assert_eq!(Request::decode(&header).unwrap().query_code, 100);
    }
}
