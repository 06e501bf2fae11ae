//! The intervals of consensus, which all follow from the election timeout.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::SnapshotPolicy;

/// An election timeout. After a follower has heard the leader, it votes for no other node for this long,
/// and calls an election after 1.4 to 2 times as long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Timing(pub(crate) Duration);

impl Timing {
    /// Releases without the option have this one.
    pub(crate) const DEFAULT: Timing = Timing(Duration::from_millis(1500));

    /// The lowest that suits a network. A vote takes five round trips, within 0.4 timeouts.
    pub(crate) fn for_round_trip(round_trip: Duration) -> Timing {
        Timing(15 * round_trip)
    }

    /// The lowest that suits a disk. A vote must be stored within 0.4 timeouts too.
    pub(crate) fn for_vote_save_time(storing: Duration) -> Timing {
        Timing(3 * storing)
    }

    pub(crate) fn heartbeat(self) -> Duration {
        self.0 / 6
    }

    /// How long an acknowledgement lets the leader serve. The margin allows for clocks that run at
    /// different rates.
    pub(crate) fn lease(self) -> Duration {
        self.0 * 9 / 10
    }

    /// A node that has not responded for this long counts as unreachable.
    pub(crate) fn unreachable_timeout(self) -> Duration {
        self.max(Timing::DEFAULT).0 * 4 / 3
    }

    pub(crate) fn raft_config(self) -> io::Result<Arc<openraft::Config>> {
        let millis = |time: Duration| time.as_millis() as u64;
        let config = openraft::Config {
            heartbeat_interval: millis(self.heartbeat()),
            election_timeout_min: millis(self.0 * 2 / 5),
            election_timeout_max: millis(self.0),
            // Until the monitor allows it.
            enable_elect: false,
            enable_pre_vote: Some(true),
            // A former leader would campaign at once, even if it is suspect.
            enable_leader_restore: Some(false),
            // A leader without a majority must not keep the followers that it reaches from voting.
            quorum_loss_probe_interval: Some(millis(3 * self.0)),
            // A follower that has lost entries gets them again.
            allow_log_reversion: Some(true),
            max_payload_entries: 1024,
            // The monitor asks for checkpoints and purges.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX / 2,
            ..openraft::Config::default()
        };
        config.validate().map(Arc::new).map_err(io::Error::other)
    }
}
