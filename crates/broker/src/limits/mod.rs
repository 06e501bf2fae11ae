//! The memory limits and timeouts for clients, and their enforcement.
//!
//! | module | contents |
//! | --- | --- |
//! | `budget` | a shard's byte budget for frames or replies, with a FIFO wait queue |
//! | `frame_memory` | separate budgets for small and large request frames |
//! | `buffers` | reuses the buffers of request bodies within a budget |
//! | `memory_plan` | divides the memory at startup |
//! | `oversized_batches` | shared memory for batches that exceed a shard's budgets |
//! | `heap_trimmer` | returns freed memory to the kernel near the limit |
//! | `connection_activity` | a connection's phase and progress, and the signal that closes it |
//! | `timeouts` | decides whether a connection has timed out; no I/O |
//! | `connection_tracker` | the connections of a shard, which are checked periodically |

mod budget;
mod buffers;
mod connection_activity;
mod connection_tracker;
mod frame_memory;
mod heap_trimmer;
mod memory_plan;
mod oversized_batches;
mod timeouts;

use std::time::Duration;

use corelog::machine::Resources;

pub(crate) use budget::{BudgetPermit, BudgetStats, MemoryBudget};
pub(crate) use connection_activity::{CloseReason, ConnectionActivity, ConnectionPhase};
pub(crate) use connection_tracker::{ConnectionTracker, TrackedConnection};
pub(crate) use frame_memory::FrameMemory;
pub(crate) use heap_trimmer::start_heap_trimmer;
pub(crate) use memory_plan::{MemoryPlan, MemoryShortage};
pub(crate) use oversized_batches::{OversizedBatchBudget, PollMemoryReservation};
pub(crate) use timeouts::MemoryPressure;

use crate::config::{size, time};
use crate::wire::frame::{FRAME_BYTES_MAX, HEADER_LEN};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// The longest body, in bytes, that is received into the connection's own buffer instead of a
/// shared budget. Small requests are therefore served even when the budgets are exhausted. It also
/// bounds the memory of unauthenticated clients, whose login takes a few hundred bytes.
pub(crate) const UNBUDGETED_BODY_BYTES_MAX: usize = RECEIVE_CHUNK_BYTES - HEADER_LEN;

/// The bytes that a connection reads at a time while the frame's length is unknown. A small frame
/// takes one system call, and an idle connection holds only this much memory.
pub(crate) const RECEIVE_CHUNK_BYTES: usize = 4 * KIB;

/// The longest body, in bytes, that uses the budget for small frames, and so never waits for large
/// ones.
pub(crate) const SMALL_BODY_BYTES_MAX: usize = 64 * KIB;

/// The resource limits and timeouts for clients. They are fixed when the broker starts.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
pub struct ClientsMay {
    /// Maximum number of connections, capped at half of the open file limit.
    #[arg(value_name = "N", default_value = "8192")]
    pub connections: usize,
    /// Maximum number of connections per shard; no separate limit by default.
    ///
    /// The kernel assigns connections to shards at random. A value below `connections` disables the
    /// migration of connections to their partition's shard.
    #[arg(value_name = "N")]
    pub connections_per_shard: Option<usize>,
    /// Maximum request frame size, up to 64 MiB.
    ///
    /// It includes the 256-byte header, and is at least 64 KiB more. A longer frame closes its
    /// connection.
    #[arg(value_name = "SIZE", value_parser = size, default_value_t = FRAME_BYTES_MAX)]
    pub frame_bytes: usize,
    /// Total memory for requests over 4 KiB; when it is exhausted, socket reads pause. The default
    /// grows with the number of shards.
    ///
    /// Each shard gets an equal share, of which a quarter is reserved for bodies up to 64 KiB. A body
    /// that exceeds a shard's share is admitted while the shard holds no other large body. With many
    /// shards the default is raised to 64 MiB per shard, but not beyond an eighth of the memory.
    #[arg(value_name = "SIZE", value_parser = size, default_value = "256MiB")]
    pub frame_memory: usize,
    /// Total memory for unsent replies; the default grows with the number of shards.
    ///
    /// Each shard gets an equal share. Before a poll starts, it waits to reserve its largest expected
    /// reply (`poll_bytes` of the engine's limits). The budget can be exceeded only by a single batch
    /// that is longer than `poll_bytes`, which clients can send only if `frame_bytes` is above
    /// `poll_bytes`. With many shards the default is raised to 128 MiB per shard, but not beyond an
    /// eighth of the memory.
    #[arg(value_name = "SIZE", value_parser = size, default_value = "256MiB")]
    pub reply_memory: usize,
    /// Failed logins allowed per address per minute; further attempts are rejected.
    ///
    /// For IPv6, an address is one /64 network.
    #[arg(value_name = "N", default_value = "20")]
    #[arg(value_parser = |n: &str| n.parse::<u64>().map(|n| u32::try_from(n).unwrap_or(u32::MAX)))]
    pub failed_logins: u32,
    /// Close a connection that has not logged in within this time.
    #[arg(value_name = "TIME", value_parser = time, default_value = "1m")]
    pub login_timeout: Duration,
    /// Close a connection that sends no request for this long.
    ///
    /// SDK clients send one every 5 s.
    #[arg(value_name = "TIME", value_parser = time, default_value = "5m")]
    pub idle_timeout: Duration,
    /// Close a connection that takes longer than this to send one frame.
    ///
    /// The default is the clients' own timeout.
    #[arg(value_name = "TIME", value_parser = time, default_value = "30s")]
    pub frame_timeout: Duration,
    /// Close a connection that takes longer than this to read a reply.
    #[arg(value_name = "TIME", value_parser = time, default_value = "30s")]
    pub reply_timeout: Duration,
}

impl Default for ClientsMay {
    fn default() -> ClientsMay {
        crate::config::defaults()
    }
}

impl ClientsMay {
    /// Subtracts the file descriptors for connections from `machine`. Returns a message if the
    /// connection limit had to be reduced.
    pub(crate) fn reserve_descriptors(&mut self, machine: &mut Resources) -> Option<String> {
        let wanted = self.connections;
        let max = machine.open_files / 2;
        self.connections = wanted.min(max);
        machine.open_files -= self.connections;
        (wanted > max).then(|| format!("reduced connections from {wanted} to {max}"))
    }

    /// Validates the limits. The error holds the name of the invalid field and a description.
    pub(crate) fn validate(&self) -> Result<(), (&'static str, String)> {
        let counts = [
            ("connections", self.connections, 1, usize::MAX),
            ("connections_per_shard", self.connections_per_shard.unwrap_or(1), 1, usize::MAX),
            ("frame_bytes", self.frame_bytes, SMALL_BODY_BYTES_MAX + HEADER_LEN, FRAME_BYTES_MAX),
            ("frame_memory", self.frame_memory, MIB, usize::MAX),
            ("failed_logins", self.failed_logins as usize, 1, usize::MAX),
            ("reply_memory", self.reply_memory, MIB, usize::MAX),
        ];
        for (name, value, min, max) in counts {
            if !(min..=max).contains(&value) {
                let to = if max == usize::MAX { "or more".to_owned() } else { format!("to {max}") };
                return Err((name, format!("{value} is out of range: expected {min} {to}")));
            }
        }
        let times = [
            ("login_timeout", self.login_timeout),
            ("idle_timeout", self.idle_timeout),
            ("frame_timeout", self.frame_timeout),
            ("reply_timeout", self.reply_timeout),
        ];
        for (name, time) in times {
            if time < Duration::from_millis(10) {
                return Err((name, format!("{time:?} is out of range: expected 10ms or more")));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_limits_are_valid_and_an_error_names_the_invalid_field() {
        ClientsMay::default().validate().unwrap();
        type SetInvalidLimit = fn(&mut ClientsMay);
        let wrong: [(&str, SetInvalidLimit); 8] = [
            ("connections", |limits| limits.connections = 0),
            ("connections_per_shard", |limits| limits.connections_per_shard = Some(0)),
            ("frame_bytes", |limits| limits.frame_bytes = FRAME_BYTES_MAX + 1),
            ("frame_bytes", |limits| limits.frame_bytes = SMALL_BODY_BYTES_MAX),
            ("frame_memory", |limits| limits.frame_memory = 0),
            ("reply_memory", |limits| limits.reply_memory = MIB - 1),
            ("failed_logins", |limits| limits.failed_logins = 0),
            ("reply_timeout", |limits| limits.reply_timeout = Duration::ZERO),
        ];
        for (name, set) in wrong {
            let mut limits = ClientsMay::default();
            set(&mut limits);
            assert_eq!(limits.validate().unwrap_err().0, name);
        }
    }
}
