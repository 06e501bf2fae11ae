//! The protocol between nodes, and from commands to a node.
//!
//! | file | job |
//! | --- | --- |
//! | `auth` | TLS, and the proof that both sides have the secret |
//! | `frame` | messages on a connection |
//!
//! A connection carries one [`Request`] and its [`Reply`]. After `Appends` and `Snapshot` it continues
//! with the messages of that exchange.

pub(crate) mod auth;
pub(crate) mod frame;

use std::io;
use std::time::Duration;

use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse};
use serde::{Deserialize, Serialize};

use self::auth::Credentials;
use self::frame::Connection;
use crate::action::{Action, Step};
use crate::entry::Types;

/// A connection that makes no progress for this long is given up.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// For the node with this id in this cluster, and refused by any other.
    Raft { cluster: u128, target: u64, call: Call },
    /// Makes an empty node one of this cluster.
    Join { cluster: u128 },
    /// `is_repeated` says that an earlier attempt may have taken effect.
    Admin { action: Action, is_repeated: bool },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Call {
    Vote(VoteRequest<Types>),
    PreVote(VoteRequest<Types>),
    Transfer(TransferLeaderRequest<Types>),
    Appends,
    Snapshot,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Refused(String),
    Accepted,
    Vote(VoteResponse<Types>),
    Transfer(TransferLeaderResponse<Types>),
    Joined { id: u64, client: String },
    Admin(Step),
}

/// Makes a request to `address` as the node `from`, or as a command if that is 0. A refusal is an error
/// of the kind `PermissionDenied`.
pub(crate) async fn request(
    credentials: &Credentials,
    from: u64,
    address: &str,
    request: &Request,
    patience: Duration,
) -> io::Result<(Reply, Connection)> {
    let mut connection = credentials.dial(from, address).await?;
    connection.writer.send(request, &[], PATIENCE).await?;
    match connection.reader.receive(patience).await? {
        Reply::Refused(why) => Err(io::Error::new(io::ErrorKind::PermissionDenied, why)),
        reply => Ok((reply, connection)),
    }
}

pub(crate) fn unexpected() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "unexpected message from the peer")
}
