//! Recovers a partition in place after a fault, while the shard keeps serving the others.

use std::rc::Rc;
use std::sync::Arc;

use corelog_io::Platform;
use corelog_io::task::boxed;
use corelog_storage::{AppendError, Condition, OpenReport, Partition, ReopenError};

use crate::error::{ControlError, FailureReason, Unavailable};
use crate::panics::catch_panic_async;
use crate::placement::PartitionId;
use crate::transport::records::Lend;
use crate::transport::reply::ReplySender;
use crate::worker::lifecycle::OpenCause;
use crate::worker::partitions::OpenPartition;
use crate::worker::shard::{DiskBytesOf, ShardState};

impl<P: Platform, L: Lend<DiskBytesOf<P>>> ShardState<P, L> {
    /// Closes the poisoned instance and recovers the partition. Fails with `NotPoisoned` if it has
    /// had no fault.
    pub(crate) fn serve_reopen_request(
        self: &Rc<Self>,
        id: PartitionId,
        is_automatic: bool,
        reply: ReplySender<OpenReport, ControlError>,
    ) {
        let begun = self.partitions.borrow_mut().begin_quiescing(id);
        let old = match begun {
            Ok(old) => old,
            Err(ControlError::Unavailable(Unavailable::UnknownPartition(_)))
                if self.unopened_partitions.contains(id) =>
            {
                return reply.send(Err(ControlError::NotPoisoned(id)));
            }
            Err(error) => return reply.send(Err(error)),
        };
        let state = Rc::clone(self);
        self.spawn(async move {
            reply.send(boxed(state.reopen_partition(id, old, is_automatic)).await)
        });
    }

    async fn reopen_partition(
        self: &Rc<Self>,
        id: PartitionId,
        old: OpenPartition<P>,
        is_automatic: bool,
    ) -> Result<OpenReport, ControlError> {
        // Refuse if the files were removed or replaced. Recovery would treat whatever is now at the
        // path as the log, and could assign the same offsets again.
        let _ = catch_panic_async(Partition::check_files(std::slice::from_ref(&old))).await;
        if old.has_removed_files() {
            self.partitions.borrow_mut().cancel_quiescing(id);
            return Err(ControlError::Log(
                AppendError::OutOfService(Condition::FilesRemoved).into(),
            ));
        }
        // A close error is expected after a fault, and is ignored. It only matters that the
        // partition's I/O has ended.
        if let Err(message) = catch_panic_async(old.close()).await {
            return Err(Unavailable::PartitionFailed(self.fail_partition(id, message)).into());
        }
        if let Some(fault) = old.fault_that_loses_appends().filter(|_| is_automatic) {
            self.unreported_faults.borrow_mut().insert(id, fault);
        }
        self.partitions.borrow_mut().begin_recovery(id)?;
        let opened = match catch_panic_async(old.reopen()).await {
            Ok(Ok(opened)) => Ok(opened),
            Ok(Err(ReopenError::Open(error))) => Err(FailureReason::Open(Arc::new(error))),
            // The other errors are impossible for an idle partition that has had a fault, so they
            // indicate a bug.
            Ok(Err(bug)) => Err(FailureReason::Panicked(bug.to_string().into())),
            Err(message) => Err(FailureReason::Panicked(message)),
        };
        self.finish_open(id, opened, OpenCause::Fault)
    }
}
