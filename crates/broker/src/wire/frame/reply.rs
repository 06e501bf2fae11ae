//! Encodes the headers of replies and evictions.

use super::{HEADER_LEN, Request, frame_kind, position};

/// The protocol's reasons for evicting a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// The client has not logged in.
    NoSession,
    /// Another connection has since logged in with the same client id.
    Fenced,
    /// The password is wrong, or the user does not exist.
    InvalidCredentials,
    /// The token is invalid or has expired.
    InvalidToken,
    /// The token's user is inactive.
    InactiveUser,
    /// The client was a group member, and was silent for too long.
    Stale,
    /// The client's protocol version is outside this supported range.
    UnsupportedVersion { max: u32, min: u32 },
    /// The login request is malformed.
    Malformed,
}

impl Eviction {
    const fn code(self) -> u8 {
        match self {
            Eviction::NoSession => 1,
            Eviction::Fenced => 7,
            Eviction::InvalidCredentials => 9,
            Eviction::InvalidToken => 10,
            Eviction::InactiveUser => 11,
            Eviction::Stale => 13,
            Eviction::UnsupportedVersion { .. } => 14,
            Eviction::Malformed => 15,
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
    header[..position::ECHO_END].copy_from_slice(&request.header[..position::ECHO_END]);
    // Clear the echoed checksum fields, because replies have no checksums.
    header[..32].fill(0);
    let len = u32::try_from(HEADER_LEN + body_len).expect("bodies are bounded far below 4 GiB");
    put(&mut header, position::SIZE, &len.to_le_bytes());
    header[position::COMMAND] = frame_kind::REPLY;
    put(&mut header, position::REPLY_CLIENT, &request.client.to_le_bytes());
    put(&mut header, position::REPLY_OP, &session.to_le_bytes());
    put(&mut header, position::REPLY_COMMIT, &session.to_le_bytes());
    header[position::REPLY_TIMESTAMP..position::REPLY_TIMESTAMP + 8]
        .copy_from_slice(&request.header[position::TIMESTAMP..position::TIMESTAMP + 8]);
    put(&mut header, position::REPLY_REQUEST, &request.request.to_le_bytes());
    header[position::REPLY_OPERATION] = operation;
    put(&mut header, position::REPLY_STATUS, &status.to_le_bytes());
    header
}

/// Encodes the frame that evicts `client`. It has no body.
pub(crate) fn encode_eviction(client: u128, why: Eviction) -> [u8; HEADER_LEN] {
    let mut header = [0; HEADER_LEN];
    put(&mut header, position::SIZE, &(HEADER_LEN as u32).to_le_bytes());
    header[position::COMMAND] = frame_kind::EVICTION;
    put(&mut header, position::EVICTION_CLIENT, &client.to_le_bytes());
    if let Eviction::UnsupportedVersion { max, min } = why {
        put(&mut header, position::EVICTION_VERSION_MAX, &max.to_le_bytes());
        put(&mut header, position::EVICTION_VERSION_MIN, &min.to_le_bytes());
    }
    header[position::EVICTION_REASON] = why.code();
    header
}

fn put(header: &mut [u8; HEADER_LEN], at: usize, bytes: &[u8]) {
    header[at..at + bytes.len()].copy_from_slice(bytes);
}
