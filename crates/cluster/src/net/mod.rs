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
//! snapshot it continues with the messages of that exchange. A node that supports only feature
//! level 1 closes the connection when it gets a variant that it does not know.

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
    #[serde(with = "crate::codec::optional_last_field")]
    pub(crate) missing_messages: Option<BTreeMap<u64, u64>>,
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
    // One closed connection proves nothing, because a node that stops or pauses closes all of them. Such
    // a node refuses or answers the next one, whereas a node of level 1 closes that too.
    for _ in 0..2 {
        let mut connection = credentials.dial(0, address).await?;
        connection.writer.send(&Request::Levels, &[], IO_TIMEOUT).await?;
        match connection.reader.receive(IO_TIMEOUT).await {
            Ok(Reply::Levels(levels)) => return Ok(levels),
            Ok(_) => return Err(unexpected_message()),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            Err(error) => return Err(error),
        }
    }
    Ok(FeatureLevelInfo { current: 1, supported: 1, missing_messages: None })
}

pub(crate) fn unexpected_message() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "unexpected message from the peer")
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Queries a node that closes `connections` without a reply, and then stops.
    async fn query_closing_node(connections: usize) -> io::Result<FeatureLevelInfo> {
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&secret, [b'x'; 16]).unwrap();
        let credentials = Credentials::load(secret.path(), None).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let node = async {
            let listener = listener;
            for _ in 0..connections {
                let (socket, _) = listener.accept().await.unwrap();
                let mut connection = credentials.accept(socket).await.unwrap();
                let _: Request = connection.reader.receive(IO_TIMEOUT).await.unwrap();
            }
        };
        futures_util::future::join(query_feature_levels(&credentials, &address), node).await.0
    }

    #[tokio::test]
    async fn a_node_that_stops_during_the_query_is_not_taken_for_an_old_release() {
        assert!(query_closing_node(1).await.is_err());
        assert_eq!(query_closing_node(2).await.unwrap().supported, 1);
    }
}
