//! Serves polls on their shard: inline (without spawning a task) if the messages are in memory,
//! otherwise in a task.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use corelog_io::Platform;
use corelog_io::task::boxed;
use corelog_storage::{From, PollQuery, Polled, Served};

use crate::error::PollError;
use crate::panics::{catch_panic, catch_panic_async};
use crate::placement::PartitionId;
use crate::timing::{RequestTimer, ShardNotice, Took};
use crate::transport::records::{Lend, Records};
use crate::transport::reply::ReplySender;
use crate::transport::request::{PartitionOp, ReaderKind};
use crate::worker::partitions::OpenPartition;
use crate::worker::shard::{DiskBytesOf, ShardState};

/// The number of bytes that consecutive polls may return inline. The next poll then runs as a task,
/// so that a polling loop on the shard lets other tasks run.
const INLINE_POLL_BUDGET_BYTES: usize = 4 << 20;
/// Each poll that is served inline counts as at least this many bytes towards
/// [`INLINE_POLL_BUDGET_BYTES`], so that a loop of small polls also yields.
const INLINE_POLL_COST_BYTES_MIN: usize = 64 << 10;

/// The state that decides whether a poll may be served inline, without a task.
#[derive(Default)]
pub(crate) struct InlinePollLimiter {
    bytes_served_since_yield: Cell<usize>,
    /// Per partition, the number of running poll tasks that read or commit a consumer offset.
    /// Another such poll must not overtake them, because one poll may commit the offset at which
    /// the next starts.
    consumer_offset_poll_task_counts: RefCell<HashMap<PartitionId, usize>>,
}

fn uses_consumer_offset(query: &PollQuery) -> bool {
    query.commit.is_some() || matches!(query.from, From::Next(_))
}

impl InlinePollLimiter {
    /// Resets the count of inline bytes, after other tasks have had a chance to run.
    pub(crate) fn reset_byte_budget(&self) {
        self.bytes_served_since_yield.set(0);
    }

    fn may_serve_inline(&self, id: PartitionId, query: &PollQuery) -> bool {
        let would_overtake = uses_consumer_offset(query)
            && self.consumer_offset_poll_task_counts.borrow().contains_key(&id);
        self.bytes_served_since_yield.get() < INLINE_POLL_BUDGET_BYTES && !would_overtake
    }

    fn record_poll_task_start(&self, id: PartitionId, query: &PollQuery) {
        if uses_consumer_offset(query) {
            *self.consumer_offset_poll_task_counts.borrow_mut().entry(id).or_default() += 1;
        }
    }

    fn record_poll_task_end(&self, id: PartitionId, query: &PollQuery) {
        let mut tasks = self.consumer_offset_poll_task_counts.borrow_mut();
        if uses_consumer_offset(query)
            && let Some(count @ 2..) = tasks.remove(&id)
        {
            tasks.insert(id, count - 1);
        }
        self.reset_byte_budget();
    }

    fn record_inline_poll(&self, bytes: usize) {
        self.bytes_served_since_yield.update(|sum| sum + bytes.max(INLINE_POLL_COST_BYTES_MIN));
    }
}

impl<P: Platform, L: Lend<DiskBytesOf<P>>> ShardState<P, L> {
    pub(crate) fn serve_poll(
        self: &Rc<Self>,
        id: PartitionId,
        partition: OpenPartition<P>,
        mut query: PollQuery,
        reader: ReaderKind,
        mut timer: Option<RequestTimer>,
        reply: ReplySender<Records, PollError>,
    ) {
        query.max_bytes = query.max_bytes.min(self.endpoint.limits.poll_bytes);
        if let ReaderKind::Consumer(batch_max) = reader
            && self.inline_poll_limiter.may_serve_inline(id, &query)
        {
            let serve = || {
                let polled = partition.poll_memory_within(query, batch_max as usize)?;
                Some(self.report_poll_and_build_records(id, reader, Ok(polled), timer.take()))
            };
            if let Some(polled) = catch_panic(serve).transpose() {
                self.inline_poll_limiter
                    .record_inline_poll(polled.iter().flatten().map(Records::len).sum());
                return self.reply_to_poll(id, polled, reply);
            }
        }
        // The task starts only after the appends that follow this request.
        if !query.max_wait.is_zero() && matches!(reader, ReaderKind::Consumer(_)) {
            query = partition.anchor_start(query);
        }
        self.inline_poll_limiter.record_poll_task_start(id, &query);
        let state = Rc::clone(self);
        self.spawn(async move {
            let lent = async {
                let polled = match reader {
                    ReaderKind::Consumer(max) => partition.poll_within(query, max as usize).await,
                    ReaderKind::Replicator => boxed(partition.read_batches(query)).await,
                };
                state.report_poll_and_build_records(id, reader, polled, timer)
            };
            let polled = match query.max_wait.is_zero() {
                true => Some(catch_panic_async(lent).await),
                false => {
                    state.long_polls.run_unless_cancelled(&reply, catch_panic_async(lent)).await
                }
            };
            state.inline_poll_limiter.record_poll_task_end(id, &query);
            match polled {
                Some(Ok(Err(corelog_storage::PollError::Closed))) if partition.is_replaced() => {
                    state.dispatch_partition_op(
                        id,
                        PartitionOp::Poll { query, reader, sampled_start: None, reply },
                    );
                }
                Some(polled) => state.reply_to_poll(id, polled, reply),
                None => {}
            }
            // Serve any requests that have arrived meanwhile. That is cheap here, and they would
            // otherwise wait for the main loop, which runs late if the shard has many poll tasks.
            state.drain_mailbox();
        });
    }

    /// Reports a poll's latency (unless it waited for messages) or the damage that it found, and
    /// converts its result to `Records`.
    fn report_poll_and_build_records(
        &self,
        id: PartitionId,
        reader: ReaderKind,
        polled: Result<Polled<DiskBytesOf<P>>, corelog_storage::PollError>,
        timer: Option<RequestTimer>,
    ) -> Result<Records, corelog_storage::PollError> {
        use corelog_storage::PollError::{Corrupt, Unreadable};
        match &polled {
            Ok(polled) => {
                let what = match polled.served {
                    Served::FromMemory => Some(Took::PollOfMemory),
                    Served::FromFiles => Some(Took::PollOfFiles),
                    Served::Waited => None,
                };
                what.zip(timer).into_iter().for_each(|(what, timer)| timer.report_latency(what));
            }
            // A replica may lack some offsets (a hole). Replication reads the log to find out which
            // offsets it has, so a hole is not reported as damage here. The repair reports any hole
            // that it cannot fill.
            Err(error) if error.is_hole() && matches!(reader, ReaderKind::Replicator) => {}
            Err(error @ (Corrupt { .. } | Unreadable { .. })) => {
                self.reporter.report_event(id, &ShardNotice::Damaged(error));
            }
            Err(_) => {}
        }
        polled.map(|polled| Records::from_poll_result(polled, &self.buffer_lender))
    }

    /// Sends the poll's result to the caller. The outer error of `polled` is a panic message.
    fn reply_to_poll(
        &self,
        id: PartitionId,
        polled: Result<Result<Records, corelog_storage::PollError>, Arc<str>>,
        reply: ReplySender<Records, PollError>,
    ) {
        reply.send(match polled {
            Ok(Err(corelog_storage::PollError::Fetching)) => Err(PollError::Busy),
            Ok(result) => result.map_err(PollError::from),
            Err(message) => Err(PollError::PartitionFailed(self.fail_partition(id, message))),
        });
    }
}
