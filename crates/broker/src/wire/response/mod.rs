//! Responses, and the encoding of their bodies. No I/O.

mod catalog;
mod system;
mod users;

use bytes::Bytes;

use crate::wire::frame::ClientEvictionReason;
use crate::wire::status::{Failure, Status};

pub(crate) use catalog::{
    UsageTotals, encode_assignment, encode_group, encode_group_members, encode_partition,
    encode_send_confirmation, encode_stream, encode_topic_header,
};
pub(crate) use system::{
    ClientInfo, NodeInfo, ServerStats, encode_client, encode_client_groups, encode_cluster,
    encode_login_reply, encode_node, encode_option, encode_single_node_cluster, encode_stats,
};
pub(crate) use users::{encode_permissions, encode_token, encode_token_secret, encode_user};

/// The response to a request.
pub(crate) enum Response {
    /// A reply with this status.
    Reply { status: u32, body: ResponseBody },
    /// An eviction frame, which ends the client's session.
    EvictClient(ClientEvictionReason),
}

/// A reply's body: bytes that the broker encoded, followed by views of the engine's buffers.
#[derive(Default)]
pub(crate) struct ResponseBody {
    pub(crate) bytes_before_batches: Vec<u8>,
    pub(crate) batch_slices: Vec<Bytes>,
    /// The error code in the result section, if that section reports a failure.
    pub(crate) error_code: Option<u32>,
}

impl ResponseBody {
    /// The length in bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes_before_batches.len() + self.batch_slices.iter().map(Bytes::len).sum::<usize>()
    }
}

impl Response {
    /// A successful reply whose whole body is `head`.
    pub(crate) fn success(head: Vec<u8>) -> Response {
        Response::Reply {
            status: 0,
            body: ResponseBody { bytes_before_batches: head, ..ResponseBody::default() },
        }
    }

    /// A successful reply with an empty body.
    pub(crate) fn empty() -> Response {
        Response::success(Vec::new())
    }

    /// The reply to a successful change: an empty list of error codes (the result section),
    /// followed by `payload`.
    pub(crate) fn change_succeeded(payload: &[u8]) -> Response {
        let mut head = Vec::with_capacity(4 + payload.len());
        put_u32(&mut head, 0);
        head.extend_from_slice(payload);
        Response::success(head)
    }

    /// An error reply with `status` in the header.
    pub(crate) fn error_in_header(status: Status) -> Response {
        Response::Reply { status: status.0, body: ResponseBody::default() }
    }

    /// An error reply with `status` in the result section, which is the list of error codes at the
    /// start of the body.
    pub(crate) fn error_in_body(status: Status) -> Response {
        let mut head = Vec::with_capacity(12);
        for number in [1, 0, status.0] {
            put_u32(&mut head, number);
        }
        let body = ResponseBody {
            bytes_before_batches: head,
            error_code: Some(status.0),
            ..ResponseBody::default()
        };
        Response::Reply { status: 0, body }
    }

    /// Whether the response reports `wanted`, in the header or in the result section.
    pub(crate) fn has_status(&self, wanted: Status) -> bool {
        matches!(self, Response::Reply { status, body } if *status == wanted.0 || body.error_code == Some(wanted.0))
    }

    /// The bytes of the engine's buffers that the response references.
    pub(crate) fn batch_bytes(&self) -> usize {
        match self {
            Response::Reply { body, .. } => body.batch_slices.iter().map(Bytes::len).sum(),
            Response::EvictClient(_) => 0,
        }
    }
}

impl From<Failure> for Response {
    fn from(failure: Failure) -> Response {
        match failure {
            Failure::InReplyHeader(status) => Response::error_in_header(status),
            Failure::InReplyBody(status) => Response::error_in_body(status),
        }
    }
}

pub(crate) fn put_u32(out: &mut Vec<u8>, number: u32) {
    out.extend_from_slice(&number.to_le_bytes());
}

pub(crate) fn put_u64(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(&number.to_le_bytes());
}

/// Writes a name of 1 to 255 bytes as `[length: 1][text]`.
fn put_name(out: &mut Vec<u8>, name: &str) {
    out.push(u8::try_from(name.len()).expect("names are at most 255 bytes"));
    out.extend_from_slice(name.as_bytes());
}

/// Writes `[length: 4][bytes]`.
fn put_length_prefixed(out: &mut Vec<u8>, bytes: &[u8]) {
    put_u32(out, u32::try_from(bytes.len()).expect("a reply field is far below 4 GiB"));
    out.extend_from_slice(bytes);
}
