//! Protocol frames: a header of 256 bytes, followed by a body.
//!
//! | module | contents |
//! | --- | --- |
//! | `request` | decodes and validates a request header |
//! | `reply` | encodes the headers of replies and evictions |

mod reply;
mod request;

pub(crate) use reply::{Eviction, encode_eviction, encode_reply_header};
pub(crate) use request::{FrameError, Request, frame_len};

/// The length of every header in bytes.
pub(crate) const HEADER_LEN: usize = 256;

/// The maximum length of a frame in bytes, including its header.
pub(crate) const FRAME_MAX: usize = 64 << 20;

/// The values of the header's `command` field for the three kinds of frames.
mod frame_kind {
    pub(super) const REQUEST: u8 = 5;
    pub(super) const REPLY: u8 = 8;
    pub(super) const EVICTION: u8 = 13;
}

/// The byte positions of the header fields. The fields before `CLIENT_ID_AT` are common to
/// requests, replies and evictions.
mod position {
    pub(super) const SIZE: usize = 48;
    pub(super) const COMMAND: usize = 60;
    /// The end of the prefix that a reply echoes from its request.
    pub(super) const ECHO_END: usize = 62;

    pub(super) const CLIENT: usize = 128;
    pub(super) const REQUEST_CHECKSUM: usize = 144;
    pub(super) const TIMESTAMP: usize = 160;
    pub(super) const REQUEST: usize = 168;
    pub(super) const OPERATION: usize = 176;
    pub(super) const SESSION: usize = 184;
    /// The query code, which only non-replicated requests have.
    pub(super) const CODE: usize = 196;

    pub(super) const REPLY_CLIENT: usize = 160;
    pub(super) const REPLY_OP: usize = 176;
    pub(super) const REPLY_COMMIT: usize = 184;
    pub(super) const REPLY_TIMESTAMP: usize = 192;
    pub(super) const REPLY_REQUEST: usize = 200;
    pub(super) const REPLY_OPERATION: usize = 208;
    pub(super) const REPLY_STATUS: usize = 216;

    pub(super) const EVICTION_CLIENT: usize = 128;
    pub(super) const EVICTION_VERSION_MAX: usize = 144;
    pub(super) const EVICTION_VERSION_MIN: usize = 148;
    pub(super) const EVICTION_REASON: usize = 255;
}
