//! Encodes the headers of replies and evictions.

use super::{HEADER_LEN, Request, frame_kind, header_layout};

/// The protocol's reasons for evicting a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientEvictionReason {
    /// The client has not logged in.
    NoSession,
    /// Another connection has since logged in with the same client id.
    FencedByNewerLogin,
    /// The password is wrong, or the user does not exist.
    InvalidCredentials,
    /// The token is invalid or has expired.
    InvalidToken,
    /// The token's user is inactive.
    InactiveUser,
    /// The client was a group member, and was silent for too long.
    GroupMemberTimedOut,
    /// The client's protocol version is outside this supported range.
    UnsupportedVersion { max: u32, min: u32 },
    /// The login request is malformed.
    MalformedLogin,
}

impl ClientEvictionReason {
    const fn code(self) -> u8 {
        match self {
            ClientEvictionReason::NoSession => 1,
            ClientEvictionReason::FencedByNewerLogin => 7,
            ClientEvictionReason::InvalidCredentials => 9,
            ClientEvictionReason::InvalidToken => 10,
            ClientEvictionReason::InactiveUser => 11,
            ClientEvictionReason::GroupMemberTimedOut => 13,
            ClientEvictionReason::UnsupportedVersion { .. } => 14,
            ClientEvictionReason::MalformedLogin => 15,
        }
    }
}

/// Encodes the header of a reply with a body of `body_len` bytes. `operation` is the reply's
/// operation code. The header's op number and commit number, which belong to Iggy's replication
/// protocol, are both set to `session`.
pub(crate) fn encode_reply_header(
    request: &Request,
    operation: u8,
    session: u64,
    status: u32,
    body_len: usize,
) -> [u8; HEADER_LEN] {
    let mut header = [0; HEADER_LEN];
    header[..header_layout::HEADER_BYTES_ECHOED_IN_REPLY]
        .copy_from_slice(&request.header[..header_layout::HEADER_BYTES_ECHOED_IN_REPLY]);
    // Clear the echoed checksum fields, because replies have no checksums.
    header[..32].fill(0);
    let len = u32::try_from(HEADER_LEN + body_len).expect("bodies are bounded far below 4 GiB");
    write_field(&mut header, header_layout::FRAME_SIZE_AT, &len.to_le_bytes());
    header[header_layout::FRAME_KIND_AT] = frame_kind::REPLY;
    write_field(&mut header, header_layout::REPLY_CLIENT_ID_AT, &request.client_id.to_le_bytes());
    write_field(&mut header, header_layout::REPLY_OP_NUMBER_AT, &session.to_le_bytes());
    write_field(&mut header, header_layout::REPLY_COMMIT_NUMBER_AT, &session.to_le_bytes());
    header[header_layout::REPLY_TIMESTAMP_AT..header_layout::REPLY_TIMESTAMP_AT + 8]
        .copy_from_slice(
            &request.header[header_layout::TIMESTAMP_AT..header_layout::TIMESTAMP_AT + 8],
        );
    write_field(
        &mut header,
        header_layout::REPLY_REQUEST_NUMBER_AT,
        &request.request_number.to_le_bytes(),
    );
    header[header_layout::REPLY_OPERATION_CODE_AT] = operation;
    write_field(&mut header, header_layout::REPLY_STATUS_AT, &status.to_le_bytes());
    header
}

/// Encodes the frame that evicts `client`. It has no body.
pub(crate) fn encode_eviction(client: u128, why: ClientEvictionReason) -> [u8; HEADER_LEN] {
    let mut header = [0; HEADER_LEN];
    write_field(&mut header, header_layout::FRAME_SIZE_AT, &(HEADER_LEN as u32).to_le_bytes());
    header[header_layout::FRAME_KIND_AT] = frame_kind::EVICTION;
    write_field(&mut header, header_layout::EVICTION_CLIENT_ID_AT, &client.to_le_bytes());
    if let ClientEvictionReason::UnsupportedVersion { max, min } = why {
        write_field(&mut header, header_layout::EVICTION_VERSION_MAX_AT, &max.to_le_bytes());
        write_field(&mut header, header_layout::EVICTION_VERSION_MIN_AT, &min.to_le_bytes());
    }
    header[header_layout::EVICTION_REASON_AT] = why.code();
    header
}

fn write_field(header: &mut [u8; HEADER_LEN], at: usize, bytes: &[u8]) {
    header[at..at + bytes.len()].copy_from_slice(bytes);
}
