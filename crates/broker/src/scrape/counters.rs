//! The connection and request counters of a shard. Only the shard's thread writes them, so an
//! increment is a load and a store rather than a locked instruction. Other threads may read them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::traffic::TrafficSinceLastScrape;
use crate::limits::{BudgetStats, CloseReason};
use crate::wire::operation::{Operation, Query};
use crate::wire::status::Status;

/// A counter with a single writer thread.
#[derive(Default)]
pub(crate) struct SingleWriterCounter(AtomicU64);

impl SingleWriterCounter {
    pub(crate) fn add(&self, more: u64) {
        self.0.store(self.get().wrapping_add(more), Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The result of a login attempt.
#[derive(Debug, Clone, Copy)]
pub(crate) enum LoginResult {
    Succeeded,
    Refused,
    /// The login was not checked, because too many are queued or have failed from its address.
    Throttled,
}

/// The reasons why a connection ends, each with its metric label.
pub(super) const CLOSE_REASONS: [(&str, Option<CloseReason>); 8] = [
    ("client", None),
    ("error", None),
    ("no_login", Some(CloseReason::LoginTimeout)),
    ("idle", Some(CloseReason::IdleTimeout)),
    ("slow_frame", Some(CloseReason::ReceiveTimeout)),
    ("slow_reply", Some(CloseReason::ReplyTimeout)),
    ("stopping", Some(CloseReason::Stopping)),
    ("handshake", Some(CloseReason::HandshakeTimeout)),
];

/// The counters of one shard. They are aligned so that shards share no cache line.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct ShardCounters {
    pub(crate) connections_accepted: SingleWriterCounter,
    pub(crate) connections_refused: SingleWriterCounter,
    /// Connections taken over from other shards.
    pub(crate) connections_migrated_in: SingleWriterCounter,
    /// Closed connections, in the order of [`CLOSE_REASONS`].
    pub(super) connections_closed_by_reason: [SingleWriterCounter; CLOSE_REASONS.len()],
    pub(crate) received_bytes: SingleWriterCounter,
    pub(crate) sent_bytes: SingleWriterCounter,
    /// Frames that were ignored because their header is invalid.
    pub(crate) frames_with_invalid_header: SingleWriterCounter,
    /// Requests, indexed by operation code.
    pub(super) requests_by_operation: CounterArray<256>,
    /// Queries, in the order of [`Query::ALL`]. The last element counts unknown codes.
    pub(super) queries_by_kind: [SingleWriterCounter; Query::ALL.len() + 1],
    /// Error responses, in the order of [`Status::ALL`].
    pub(super) errors_by_status: CounterArray<{ Status::ALL.len() }>,
    pub(crate) session_evictions: SingleWriterCounter,
    /// Login attempts, in the order of [`LoginResult`].
    pub(super) logins_by_result: [SingleWriterCounter; 3],
    pub(crate) frame_budget: Arc<BudgetStats>,
    pub(crate) reply_budget: Arc<BudgetStats>,
    pub(crate) topic_traffic: TrafficSinceLastScrape,
}

/// An array of counters. The wrapper provides `Default`, which arrays have only up to 32 elements.
pub(super) struct CounterArray<const N: usize>(pub(super) [SingleWriterCounter; N]);

impl<const N: usize> Default for CounterArray<N> {
    fn default() -> Self {
        CounterArray(std::array::from_fn(|_| SingleWriterCounter::default()))
    }
}

impl ShardCounters {
    /// Counts a request with a valid header.
    pub(crate) fn record_request(&self, operation: Operation, code: u32) {
        if operation != Operation::NonReplicated {
            return self.requests_by_operation.0[usize::from(operation as u8)].add(1);
        }
        let index = Query::ALL.iter().position(|(query, _)| *query as u32 == code);
        self.queries_by_kind[index.unwrap_or(Query::ALL.len())].add(1);
    }

    /// Counts an error response.
    pub(crate) fn record_error(&self, code: u32) {
        if let Some(index) = Status::ALL.iter().position(|status| status.0 == code) {
            self.errors_by_status.0[index].add(1);
        }
    }

    pub(crate) fn record_login(&self, result: LoginResult) {
        self.logins_by_result[result as usize].add(1);
    }

    /// Counts a closed connection: `Ok` if the client closed it, `Err(Some(_))` if the broker did,
    /// and `Err(None)` after an error.
    pub(crate) fn record_connection_closed(&self, outcome: Result<(), Option<CloseReason>>) {
        let index = match outcome {
            Ok(()) => 0,
            Err(None) => 1,
            Err(why) => CLOSE_REASONS
                .iter()
                .position(|(_, end)| *end == why)
                .expect("every reason is listed"),
        };
        self.connections_closed_by_reason[index].add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_shards_share_a_cache_line() {
        assert_eq!([align_of::<ShardCounters>(), align_of::<BudgetStats>()], [128; 2]);
    }

    #[test]
    fn each_event_increments_its_own_counter() {
        let counters = ShardCounters::default();
        counters.record_request(Operation::SendMessages, 0);
        counters.record_request(Operation::NonReplicated, 100);
        counters.record_request(Operation::NonReplicated, 4711);
        assert_eq!(counters.requests_by_operation.0[160].get(), 1);
        let poll = Query::ALL.iter().position(|(query, _)| *query as u32 == 100);
        assert_eq!(counters.queries_by_kind[poll.unwrap()].get(), 1);
        assert_eq!(counters.queries_by_kind[Query::ALL.len()].get(), 1);
        counters.record_error(1009);
        counters.record_error(77);
        assert_eq!(
            counters.errors_by_status.0.iter().map(SingleWriterCounter::get).sum::<u64>(),
            1
        );
        for (index, (_, end)) in CLOSE_REASONS.iter().enumerate().skip(2) {
            counters.record_connection_closed(Err(*end));
            assert_eq!(counters.connections_closed_by_reason[index].get(), 1);
        }
    }
}
