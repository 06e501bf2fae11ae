//! Changes a partition's condition, and admits, delays or refuses requests according to it.

use std::rc::Rc;

use corelog_io::Platform;

use super::{Inner, Partition};
use crate::appender::requests::{PendingRequest, Waiter};
use crate::batch::{Ack, AppendResponder};
use crate::condition::{Condition, Operation, Verdict};
use crate::error::{AppendError, LogError};
use crate::signal::{Promise, run_with_deadline};

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Whether an append is in flight that will be visible when it completes.
    pub fn has_invisible_appends(&self) -> bool {
        !self.inner.shared.has_replicas() && self.level_awaited_by_appends().is_some()
    }

    /// Completes when the appends in flight are visible or have failed. The caller must start no
    /// further append meanwhile.
    pub async fn finish_appends(&self) {
        // The first flush ends with every append stamped, and the second with every append visible.
        for _ in 0..2 {
            let Some(ack) = self.level_awaited_by_appends() else { return };
            let (promise, done) = Promise::new();
            self.inner.admit(PendingRequest::Flush { ack, waiter: Waiter::Flush(promise) });
            // The appends report their own errors.
            let _ = done.await;
        }
    }

    fn level_awaited_by_appends(&self) -> Option<Ack> {
        match self.inner.delayed_requests.borrow().is_empty() {
            true => self.inner.appender.borrow().level_awaited_by_appends(),
            false => Some(Ack::Appended),
        }
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    /// The only function that sets a condition. `Refilling` is never set, but is derived from the
    /// repair state.
    pub(super) fn set_condition(&self, condition: Condition, holds: bool) {
        self.view.status.set(condition, holds);
        self.admits_appends.set(self.can_admit_appends_now());
    }

    pub(super) fn can_admit_appends_now(&self) -> bool {
        self.view.status.allows(Operation::Append)
            && self.delayed_requests.borrow().is_empty()
            && self.append_refusal().is_none()
    }

    /// Fails if the condition refuses `operation`.
    pub(super) fn check_allowed(&self, operation: Operation) -> Result<(), AppendError> {
        self.view
            .status
            .check_not_refused(operation)
            .map_err(|condition| self.refusal_error(condition))
    }

    /// Runs `work`, but cancels it once the partition has closed, because it may be waiting for an
    /// unresponsive object store. Cancelling is safe: `work` changes files only under the manifest
    /// lock, which it cannot hold once the partition has closed.
    pub(super) async fn run_until_closed<T>(
        &self,
        work: impl Future<Output = Result<T, LogError>>,
    ) -> Result<T, LogError> {
        let closed = async {
            self.view.status.wait_until_refused(Operation::Poll).await;
            self.files.checkpoints.wait_until_closed().await;
        };
        run_with_deadline(closed, work).await.ok_or(AppendError::Closed)?
    }

    /// The error for a request that `condition` refuses, including the I/O error that caused the
    /// condition.
    pub(super) fn refusal_error(&self, condition: Condition) -> AppendError {
        use Condition::*;
        let detailed = match condition {
            Stopping | Closed => Some(AppendError::Closed),
            OffsetsUnread => self.consumer_offsets.read_error().map(AppendError::Offsets),
            Poisoned | JournalLost | DirectoryLost => {
                self.appender.borrow().fault().cloned().map(AppendError::Poisoned)
            }
            Serving | NoStore | Reconciling | Starting | Refilling | Diverged | BehindBucket
            | RestoredBackup | Fenced | FilesRemoved => None,
        };
        detailed.unwrap_or(AppendError::OutOfService(condition))
    }

    /// Passes a request to the appender. A flush or a close never overtakes a delayed append.
    pub(super) fn admit(self: &Rc<Self>, request: PendingRequest<A>) {
        if self.admits_appends.get() {
            return self.submit_or_refuse(request, None);
        }
        self.delayed_requests.borrow_mut().push_back(request);
        self.admit_delayed_requests();
        if let Some(tiering) =
            self.tiering.as_ref().filter(|_| !self.delayed_requests.borrow().is_empty())
        {
            tiering.prioritize_bucket_end_offset_probe();
        }
    }

    /// Submits or refuses the delayed requests, up to the first that has to wait.
    pub(super) fn admit_delayed_requests(self: &Rc<Self>) {
        loop {
            let Some(request) = self.delayed_requests.borrow_mut().pop_front() else { break };
            let verdict = match request {
                PendingRequest::Append { .. } => self.view.status.verdict(Operation::Append),
                PendingRequest::Flush { .. } | PendingRequest::Close => Verdict::Proceed,
            };
            match verdict {
                Verdict::Proceed if matches!(request, PendingRequest::Append { .. }) => {
                    self.submit_or_refuse(request, self.append_refusal())
                }
                Verdict::Proceed => self.submit_or_refuse(request, None),
                Verdict::Wait(_) => return self.delayed_requests.borrow_mut().push_front(request),
                Verdict::Fail(condition) => {
                    self.submit_or_refuse(request, Some(self.refusal_error(condition)))
                }
            }
        }
        self.delayed_requests.borrow_mut().shrink_to_fit();
        self.admits_appends.set(self.can_admit_appends_now());
    }
}
