//! The protocol between nodes, and from commands to a node.
//!
//! | file | job |
//! | --- | --- |
//! | `auth` | TLS, and the proof that both sides have the secret |
//! | `frame` | messages on a connection |
//! | `dns_lookup` | resolves host names |
//! | `peers` | the other nodes' reports, and reads of their batches |
//!
//! A connection carries one [`Request`] and its [`Reply`]. After `Appends`, `Queries` and a
//! snapshot it continues with the messages of that exchange.

pub(crate) mod auth;
mod dns_lookup;
pub(crate) mod frame;
pub(crate) mod peers;

use std::collections::BTreeMap;
use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse};
use serde::{Deserialize, Serialize};

use self::auth::Credentials;
use self::frame::Connection;
use crate::admin_action::{Action, AdminAttemptOutcome};
use crate::entry::Types;

/// A connection that makes no progress for this long is closed.
pub(crate) const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// A node closes a connection without requests after this long. It must be equal on all nodes, so only
/// tests change it.
pub(crate) static IDLE_TIMEOUT: LazyLock<Duration> = LazyLock::new(|| {
    let millis = std::env::var("CORELOG_TEST_PEER_IDLE_MS").ok().and_then(|it| it.parse().ok());
    Duration::from_millis(millis.unwrap_or(30_000))
});
/// The connecting side replaces an idle connection after this long, before the other side closes
/// it.
pub(crate) static RECONNECT_AFTER_IDLE: LazyLock<Duration> =
    LazyLock::new(|| *IDLE_TIMEOUT * 2 / 3);

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// A call for the node `target` of this cluster. Any other node refuses it.
    Raft {
        cluster: u128,
        target: u64,
        call: RaftCall,
    },
    /// Makes an empty node a member of this cluster.
    Join {
        cluster: u128,
    },
    /// An operator's command. `is_repeated` means that an earlier attempt may have taken effect.
    Admin {
        action: Action,
        is_repeated: bool,
    },
    Levels,
    /// A hint that members which the receiver cannot reach may be at these peer addresses.
    Locate(Vec<String>),
    /// Requests an export of the catalog, with every committed change, from the leader of this
    /// cluster.
    Catalog {
        cluster: u128,
    },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum RaftCall {
    Vote(#[serde(with = "crate::codec")] VoteRequest<Types>),
    PreVote(#[serde(with = "crate::codec")] VoteRequest<Types>),
    Transfer(#[serde(with = "crate::codec")] TransferLeaderRequest<Types>),
    Appends,
    Snapshot,
    /// A snapshot that includes the partitions' start offsets.
    SnapshotWithStarts,
    Queries,
    /// A snapshot that also states whether it has feature level 3.
    SnapshotWithLevel,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Refused(String),
    Accepted,
    Vote(#[serde(with = "crate::codec")] VoteResponse<Types>),
    Transfer(#[serde(with = "crate::codec")] TransferLeaderResponse<Types>),
    Joined { id: u64, client: String },
    Admin(AdminAttemptOutcome),
    Levels(FeatureLevelInfo),
    Catalog(Vec<u8>),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FeatureLevelInfo {
    /// The cluster's level, or 0 if the node does not know it.
    pub(crate) current: u32,
    /// The highest level that the node's release supports.
    pub(crate) supported: u32,
    /// Each member's count of missing messages, by node id. It is sent here because
    /// [`Status`](crate::Status) does not serialise it.
    pub(crate) missing_messages: BTreeMap<u64, u64>,
}

/// Sends a request to `address` as the node `sender_node_id`, or as an administrative client if
/// that id is 0. A refusal is returned as a `PermissionDenied` error.
pub(crate) async fn request(
    credentials: &Credentials,
    sender_node_id: u64,
    address: &str,
    request: &Request,
    timeout: Duration,
) -> io::Result<(Reply, Connection)> {
    let mut connection = credentials.dial(sender_node_id, address).await?;
    connection.writer.send(request, &[], IO_TIMEOUT).await?;
    match connection.reader.receive(timeout).await? {
        Reply::Refused(why) => Err(io::Error::new(io::ErrorKind::PermissionDenied, why)),
        reply => Ok((reply, connection)),
    }
}

/// Queries the current and the highest supported feature level of the node at `address`.
pub(crate) async fn query_feature_levels(
    credentials: &Credentials,
    address: &str,
) -> io::Result<FeatureLevelInfo> {
    match request(credentials, 0, address, &Request::Levels, IO_TIMEOUT).await?.0 {
        Reply::Levels(levels) => Ok(levels),
        _ => Err(unexpected_message()),
    }
}

pub(crate) fn unexpected_message() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "unexpected message from the peer")
}
