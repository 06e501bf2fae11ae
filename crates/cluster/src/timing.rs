//! The Raft timings, which are all derived from the election timeout.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::SnapshotPolicy;

/// An election timeout. After a follower has heard from the leader, it votes for no other node for
/// this long, and starts an election after 1.4 to 2 times as long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ElectionTimeout(pub(crate) Duration);

impl ElectionTimeout {
    /// The default, which is also the fixed timeout of releases that lack the option.
    pub(crate) const DEFAULT: ElectionTimeout = ElectionTimeout(Duration::from_millis(1500));

    /// Returns the lowest election timeout that suits a network. A vote takes five round trips, and
    /// must finish within 0.4 times the timeout.
    pub(crate) fn for_round_trip(round_trip: Duration) -> ElectionTimeout {
        ElectionTimeout(15 * round_trip)
    }

    /// Returns the lowest election timeout that suits a disk. A vote must be stored within 0.4
    /// times the timeout.
    pub(crate) fn for_vote_save_time(storing: Duration) -> ElectionTimeout {
        ElectionTimeout(3 * storing)
    }

    pub(crate) fn heartbeat_interval(self) -> Duration {
        self.0 / 6
    }

    /// How long the leader may serve after it sent a request that was acknowledged. The margin
    /// allows for clocks that run at different rates.
    pub(crate) fn leader_lease_duration(self) -> Duration {
        self.0 * 9 / 10
    }

    /// A node that has not responded for this long counts as unreachable.
    pub(crate) fn unreachable_timeout(self) -> Duration {
        self.max(ElectionTimeout::DEFAULT).0 * 4 / 3
    }

    pub(crate) fn raft_config(self) -> io::Result<Arc<openraft::Config>> {
        let millis = |time: Duration| time.as_millis() as u64;
        let config = openraft::Config {
            heartbeat_interval: millis(self.heartbeat_interval()),
            election_timeout_min: millis(self.0 * 2 / 5),
            election_timeout_max: millis(self.0),
            // The `monitor` module enables elections later, unless the node may have lost entries.
            enable_elect: false,
            enable_pre_vote: Some(true),
            // If this were enabled, a former leader would campaign immediately after a restart,
            // even if it may have lost entries.
            enable_leader_restore: Some(false),
            // A leader that has lost its majority must not keep the followers that it still reaches
            // from voting for another node.
            quorum_loss_probe_interval: Some(millis(3 * self.0)),
            // Lets the leader resend entries to a follower that has lost them.
            allow_log_reversion: Some(true),
            max_payload_entries: 1024,
            // The `monitor` module triggers checkpoints and log purges, so openraft must not.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX / 2,
            ..openraft::Config::default()
        };
        config.validate().map(Arc::new).map_err(io::Error::other)
    }
}
