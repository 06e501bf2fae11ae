//! The intervals of consensus.

use std::time::Duration;

pub(crate) const HEARTBEAT: Duration = Duration::from_millis(250);
/// A follower calls an election when it has heard nothing for `ELECTION_MAX` plus a time between these.
pub(crate) const ELECTION_MIN: Duration = Duration::from_millis(600);
pub(crate) const ELECTION_MAX: Duration = Duration::from_millis(1500);
