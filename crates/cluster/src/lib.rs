//! Replicates a Corelog engine across nodes. [openraft] does all consensus, with one Raft group for
//! the whole cluster: it adds availability, not write capacity.
//!
//! This crate is internal, and its API may change in any release. Programs depend on `corelog`.
//!
//! Open the engine as a [state machine](corelog::EngineBuilder::state_machine), start a [`Node`] on
//! it, and make every change through its [`Cluster`] handle. Read from the engine directly, while
//! [`Cluster::serves`] returns true. [`administer`] initialises a cluster and changes its members,
//! and [`restore()`] repairs the files that a member's engine needs in order to open.
//!
//! | change | how |
//! | --- | --- |
//! | append a batch | [`Cluster::append`] |
//! | streams, topics, partitions, groups | [`Cluster::catalog`] |
//! | consumer offsets | change them in the engine, then [`Cluster::offset_stored`] or [`Cluster::offset_moved`] |
//! | delete segments | [`Cluster::delete_segments`] |
//! | the embedder's own state, such as users | [`Record`] and [`Cluster::replace_record`] |
//!
//! A change that succeeded is durable on a majority. Polls see only such batches. The node becomes
//! the engine's [coordinator](corelog::Client::set_coordinator): the leader decides on retention,
//! and damaged batches are repaired from the peers. Tiering runs on each node by itself.
//! `docs/cluster.md` is the operator's guide.
#![forbid(unsafe_code)]

mod address_changes;
mod admin;
mod admin_action;
mod admin_client;
mod append_budget;
mod backup;
mod canary;
mod clock;
mod codec;
mod consumer_offsets;
mod disk_space;
#[cfg(feature = "canary")]
mod early_ack_canary;
mod engine_callbacks;
mod entry;
mod error;
mod events;
#[cfg(feature = "fuzz")]
#[doc(hidden)]
pub mod fuzz;
mod group_commit;
mod handle;
mod health;
mod monitor;
mod net;
mod node;
mod peer_reports;
mod replicate;
mod restore;
mod retention;
mod serve;
mod shared_state;
mod status;
mod store;
mod sync;
mod tasks;
mod timing;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corelog::machine::{DirectIo, Runtime};

pub use admin_action::Action;
pub use admin_client::{CommandError, administer};
#[doc(hidden)]
pub use backup::expected_in_backup;
pub use entry::Addresses;
pub use error::WriteError;
pub use handle::Cluster;
pub use net::auth::{Credentials, CredentialsError};
pub use node::Node;
pub use restore::{expect_empty_partition, restore};
pub use status::{Member, Role, Status};

/// The subdirectory of a data directory that holds the Raft log and the checkpoint.
pub const DIRECTORY: &str = corelog::internal::format::names::CLUSTER_DIR;

/// True if the data directory `data` holds a cluster's state. Its engine must then be opened as a state
/// machine, since it may have batches that were never committed.
pub fn is_member(data: &Path) -> bool {
    store::CHECKPOINT_FILES.iter().any(|name| data.join(DIRECTORY).join(name).exists())
}

/// Application state of the embedder, such as its users, that all nodes share. It is replicated
/// whole, so it must be small.
pub trait Record: Send + Sync {
    /// Returns the current state. It is called when a cluster is initialised, and at startup to
    /// compare the state with the log.
    fn current(&self) -> Vec<u8>;

    /// Replaces the state, durably. It may block. After a restart, it may be called again with
    /// recent states, in order.
    ///
    /// # Errors
    /// After an error, the node pauses and then calls this method again.
    fn replace(&self, bytes: &[u8]) -> io::Result<()>;

    /// Applies the operator's `request`, from [`Action::Amend`], to `state` and returns the new
    /// state. It must not block.
    ///
    /// # Errors
    /// An error refuses the operator's command. The default implementation refuses every request.
    fn amend(&self, state: &[u8], request: &[u8]) -> io::Result<Vec<u8>> {
        let _ = (state, request);
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// The configuration of a [`Node`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Options {
    /// The engine's data directory.
    pub data: PathBuf,
    /// The addresses at which peers and clients reach this node.
    pub addresses: Addresses,
    /// The credentials for the peer protocol. They must be the same on all nodes.
    pub credentials: Credentials,
    /// The longest time between two checkpoints. A node that lags by more than one or two of these
    /// intervals catches up from a snapshot. Default 30 s.
    pub checkpoint_every: Duration,
    /// A follower starts an election when it has not heard from a leader for 1.4 to 2 times this
    /// timeout. The heartbeat interval and the leader's lease are derived from it. It should cover
    /// 15 round trips, and be equal on all nodes. Default 1.5 s.
    pub election_timeout: Duration,
    /// The I/O runtime of the Raft WAL. See [`corelog::EngineBuilder::runtime`].
    pub runtime: Runtime,
    /// The direct I/O mode of the Raft WAL. See [`corelog::EngineBuilder::direct_io`].
    pub direct_io: DirectIo,
}

impl Options {
    /// The default of [`Options::checkpoint_every`].
    pub const CHECKPOINT_EVERY: Duration = Duration::from_secs(30);

    /// The default of [`Options::election_timeout`].
    pub const ELECTION_TIMEOUT: Duration = timing::ElectionTimeout::DEFAULT.0;

    /// Creates options with default values for all other fields.
    pub fn new(
        data: impl Into<PathBuf>,
        addresses: Addresses,
        credentials: Credentials,
    ) -> Options {
        Options::with_runtime(data, addresses, credentials, Runtime::best_available())
    }

    /// As [`Options::new`], but does not probe for io_uring.
    pub fn with_runtime(
        data: impl Into<PathBuf>,
        addresses: Addresses,
        credentials: Credentials,
        runtime: Runtime,
    ) -> Options {
        Options {
            data: data.into(),
            addresses,
            credentials,
            checkpoint_every: Options::CHECKPOINT_EVERY,
            election_timeout: Options::ELECTION_TIMEOUT,
            runtime,
            direct_io: DirectIo::default(),
        }
    }
}
