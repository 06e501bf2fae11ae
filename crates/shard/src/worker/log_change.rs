//! Truncates or resets a partition, or extends its offset range. Its other requests wait meanwhile,
//! in order.

use std::rc::Rc;
use std::sync::Arc;

use corelog_io::Platform;
use corelog_io::task::boxed;
use corelog_storage::{LogBounds, LogError, NewEnd};

use crate::error::{ControlError, FailureReason};
use crate::panics::catch_panic_async;
use crate::placement::PartitionId;
use crate::transport::records::Lend;
use crate::transport::reply::ReplySender;
use crate::transport::request::{LogChange, fail_later_appends};
use crate::worker::lifecycle::{OpenCause, OpenResult};
use crate::worker::partitions::OpenPartition;
use crate::worker::shard::{DiskBytesOf, ShardState};

impl<P: Platform, L: Lend<DiskBytesOf<P>>> ShardState<P, L> {
    pub(crate) fn serve_log_change_request(
        self: &Rc<Self>,
        id: PartitionId,
        old: OpenPartition<P>,
        change: LogChange,
        reply: ReplySender<LogBounds, ControlError>,
    ) {
        let run = change.run();
        let paused = self.partitions.borrow_mut().pause(id);
        if let Err(error) = paused {
            fail_later_appends(run);
            return reply.send(Err(error));
        }
        let state = Rc::clone(self);
        self.spawn(async move {
            let done = catch_panic_async(state.apply_change_and_reopen(id, &old, change)).await;
            if !matches!(done, Ok(Ok(None | Some(Ok(_))))) {
                fail_later_appends(run);
            }
            match done.unwrap_or_else(|message| Ok(Some(Err(FailureReason::Panicked(message))))) {
                Ok(Some(successor)) => {
                    // Read the bounds before the queued requests change them.
                    let bounds = successor.as_ref().map_or(&old, |(new, _)| new).bounds();
                    reply.send(
                        state.finish_open(id, successor, OpenCause::LogChange).map(|_| bounds),
                    );
                }
                unchanged => {
                    let result = unchanged.map(|_| old.bounds()).map_err(ControlError::Log);
                    let waiting = state.partitions.borrow_mut().finish_open(id, Ok(old));
                    waiting.into_iter().for_each(|op| state.dispatch_partition_op(id, op));
                    reply.send(result);
                }
            }
        });
    }

    /// Applies `change` and reopens the partition. Returns `None` if there is nothing to change.
    async fn apply_change_and_reopen(
        &self,
        id: PartitionId,
        old: &OpenPartition<P>,
        change: LogChange,
    ) -> Result<Option<OpenResult<P>>, LogError> {
        let plan = match change {
            LogChange::TruncateOrReset(cut) => Some(boxed(old.plan_cut(cut)).await?),
            LogChange::ExtendOffsetRange(offsets) => boxed(old.plan_holes(offsets)).await?,
            LogChange::SetEnd(new_end, writer) => {
                let plan = boxed(old.plan_new_end(new_end)).await?;
                // The partition is paused, so a request that follows this sees only the new log.
                if let (Some(_), NewEnd::Truncate(end)) = (&plan, new_end) {
                    let own_watch = writer.as_ref().map(|(watch, _)| watch);
                    self.endpoint.handle.truncation_watchers.notify(id, end, own_watch);
                }
                plan
            }
        };
        let Some(plan) = plan else { return Ok(None) };
        Ok(Some(boxed(old.cut(plan)).await.map_err(|error| FailureReason::Open(Arc::new(error)))))
    }
}
