//! Protocol frames: a header of 256 bytes, followed by a body.
//!
//! | module | contents |
//! | --- | --- |
//! | `request` | decodes and validates a request header |
//! | `reply` | encodes the headers of replies and evictions |

mod reply;
mod request;

pub(crate) use reply::{ClientEvictionReason, encode_eviction, encode_reply_header};
pub(crate) use request::{FrameError, Request, frame_len};

/// The length of every header in bytes.
pub(crate) const HEADER_LEN: usize = 256;

/// The maximum length of a frame in bytes, including its header.
pub(crate) const FRAME_BYTES_MAX: usize = 64 << 20;

/// The values of the header's `command` field for the three kinds of frames.
mod frame_kind {
    pub(super) const REQUEST: u8 = 5;
    pub(super) const REPLY: u8 = 8;
    pub(super) const EVICTION: u8 = 13;
}

/// The byte positions of the header fields. The fields before `CLIENT_ID_AT` are common to
/// requests, replies and evictions.
mod header_layout {
    pub(super) const FRAME_SIZE_AT: usize = 48;
    pub(super) const FRAME_KIND_AT: usize = 60;
    /// The end of the prefix that a reply echoes from its request.
    pub(super) const HEADER_BYTES_ECHOED_IN_REPLY: usize = 62;

    pub(super) const CLIENT_ID_AT: usize = 128;
    pub(super) const REQUEST_CHECKSUM_AT: usize = 144;
    pub(super) const TIMESTAMP_AT: usize = 160;
    pub(super) const REQUEST_NUMBER_AT: usize = 168;
    pub(super) const OPERATION_CODE_AT: usize = 176;
    pub(super) const SESSION_NUMBER_AT: usize = 184;
    /// The query code, which only non-replicated requests have.
    pub(super) const QUERY_CODE_AT: usize = 196;

    pub(super) const REPLY_CLIENT_ID_AT: usize = 160;
    pub(super) const REPLY_OP_NUMBER_AT: usize = 176;
    pub(super) const REPLY_COMMIT_NUMBER_AT: usize = 184;
    pub(super) const REPLY_TIMESTAMP_AT: usize = 192;
    pub(super) const REPLY_REQUEST_NUMBER_AT: usize = 200;
    pub(super) const REPLY_OPERATION_CODE_AT: usize = 208;
    pub(super) const REPLY_STATUS_AT: usize = 216;

    pub(super) const EVICTION_CLIENT_ID_AT: usize = 128;
    pub(super) const EVICTION_VERSION_MAX_AT: usize = 144;
    pub(super) const EVICTION_VERSION_MIN_AT: usize = 148;
    pub(super) const EVICTION_REASON_AT: usize = 255;
}
