//! Decodes and validates a request header.

use super::{FRAME_MAX, HEADER_LEN, frame_kind, position};
use crate::wire::operation::{Operation, Query};

/// A decoded request header.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request {
    /// The raw header, parts of which the reply echoes.
    pub(super) header: [u8; HEADER_LEN],
    pub(crate) operation: Operation,
    /// The query code, if the operation is [`Operation::NonReplicated`].
    pub(crate) code: u32,
    /// The id that the client chose for itself. It is never 0.
    pub(crate) client: u128,
    pub(crate) session: u64,
    /// The request number that the client assigned.
    pub(crate) request: u64,
    /// The XXH3-64 of the body, or 0 if the client did not compute it.
    pub(crate) checksum: u128,
}

/// Why a header is invalid. Apache Iggy's server drops such a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    /// `size` is below the header's length or above the limit, so the following frames cannot be
    /// delimited.
    #[error("invalid frame size {size}: expected {HEADER_LEN} to {max} bytes")]
    Size {
        /// The declared size.
        size: u32,
        /// The maximum size.
        max: usize,
    },
    /// The frame is not a request.
    #[error("unexpected command {0}: expected {request} (request)", request = frame_kind::REQUEST)]
    Command(u8),
    /// The operation code is unknown.
    #[error("unknown operation {0}")]
    Operation(u8),
    /// The client id is 0.
    #[error("invalid client id 0")]
    NoClient,
    /// The session number or the request number does not fit the operation. Both must be zero in a
    /// login, and non-zero in every other operation except a query.
    #[error("invalid session or request number for this operation")]
    Session,
}

/// Returns the length in bytes of the whole frame that begins with `header`.
///
/// # Errors
/// The length is below the header's or above `max`.
pub(crate) fn frame_len(header: &[u8; HEADER_LEN], max: usize) -> Result<usize, FrameError> {
    let size = u32_at(header, position::SIZE);
    let len = size as usize;
    if (HEADER_LEN..=max).contains(&len) { Ok(len) } else { Err(FrameError::Size { size, max }) }
}

impl Request {
    /// Decodes and validates `header`.
    ///
    /// # Errors
    /// The header is one that the reference server rejects: see [`FrameError`].
    pub(crate) fn decode(header: &[u8; HEADER_LEN]) -> Result<Request, FrameError> {
        frame_len(header, FRAME_MAX)?;
        if header[position::COMMAND] != frame_kind::REQUEST {
            return Err(FrameError::Command(header[position::COMMAND]));
        }
        let operation = Operation::of(header[position::OPERATION])
            .ok_or(FrameError::Operation(header[position::OPERATION]))?;
        let request = Request {
            header: *header,
            operation,
            code: u32_at(header, position::CODE),
            client: u128_at(header, position::CLIENT),
            session: u64_at(header, position::SESSION),
            request: u64_at(header, position::REQUEST),
            checksum: u128_at(header, position::REQUEST_CHECKSUM),
        };
        if request.client == 0 {
            return Err(FrameError::NoClient);
        }
        let is_valid = match operation {
            Operation::Register => (request.session, request.request) == (0, 0),
            Operation::NonReplicated => true,
            _ => request.session > 0 && request.request > 0,
        };
        if is_valid { Ok(request) } else { Err(FrameError::Session) }
    }

    /// Whether this is a poll, whose response may contain messages.
    pub(crate) fn is_poll(&self) -> bool {
        let polls = [Query::PollMessages as u32, Query::PollMessagesOnPrimary as u32];
        self.operation == Operation::NonReplicated && polls.contains(&self.code)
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

    fn header() -> [u8; HEADER_LEN] {
        let mut header = [0; HEADER_LEN];
        header[position::SIZE..position::SIZE + 4].copy_from_slice(&300_u32.to_le_bytes());
        header[position::COMMAND] = frame_kind::REQUEST;
        header[position::CLIENT] = 7;
        header[position::SESSION] = 3;
        header[position::REQUEST] = 2;
        header[position::OPERATION] = 128;
        header
    }

    #[test]
    fn header_fields_are_decoded_from_their_positions() {
        let request = Request::decode(&header()).unwrap();
        assert_eq!((request.client, request.session, request.request), (7, 3, 2));
        assert_eq!(request.operation, Operation::CreateStream);
        assert_eq!(frame_len(&header(), 300), Ok(300));
        assert_eq!(frame_len(&header(), 299), Err(FrameError::Size { size: 300, max: 299 }));
    }

    #[test]
    fn an_invalid_header_is_rejected_with_the_error_for_its_field() {
        type Set = fn(&mut [u8; HEADER_LEN]);
        let wrong: [(Set, FrameError); 9] = [
            (
                |h| h[position::SIZE..position::SIZE + 4].fill(0),
                FrameError::Size { size: 0, max: FRAME_MAX },
            ),
            (
                |h| h[position::SIZE + 3] = 4,
                FrameError::Size { size: (4 << 24) + 300, max: FRAME_MAX },
            ),
            (|h| h[position::COMMAND] = 8, FrameError::Command(8)),
            (|h| h[position::OPERATION] = 0, FrameError::Operation(0)),
            (|h| h[position::OPERATION] = 64, FrameError::Operation(64)),
            (|h| h[position::CLIENT] = 0, FrameError::NoClient),
            (|h| h[position::SESSION] = 0, FrameError::Session),
            (|h| h[position::REQUEST] = 0, FrameError::Session),
            (|h| h[position::OPERATION] = 1, FrameError::Session),
        ];
        for (number, (set, error)) in wrong.into_iter().enumerate() {
            let mut header = header();
            set(&mut header);
            assert_eq!(Request::decode(&header).unwrap_err(), error, "case {number}");
        }
    }

    #[test]
    fn a_query_needs_no_session() {
        let mut header = header();
        header[position::OPERATION] = 2;
        (header[position::SESSION], header[position::REQUEST]) = (0, 0);
        header[position::CODE] = 100;
        assert_eq!(Request::decode(&header).unwrap().code, 100);
    }
}
