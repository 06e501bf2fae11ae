//! Opens and closes partitions, and shuts the shard down.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use corelog_io::task::boxed;
use corelog_io::{Clock, Platform, sort};
use corelog_storage::{CloseError, Location, LogConfig, OpenReport, Partition};

use crate::error::{ControlError, FailureReason, PartitionFailure, Unavailable};
use crate::panics::catch_panic_async;
use crate::placement::PartitionId;
use crate::timing::ShardNotice;
use crate::transport::control_types::CloseReport;
use crate::transport::records::Lend;
use crate::transport::reply::ReplySender;
use crate::transport::request::{OpenRequest, OpenSource};
use crate::worker::partitions::OpenPartition;
use crate::worker::shard::{DiskBytesOf, ShardState};
use crate::worker::tasks::TaskCounter;

/// How long a shutdown waits for requests in flight before it begins to close partitions.
const SHUTDOWN_REQUEST_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// A new instance of a partition with the report of its recovery, or why it could not be opened.
pub(crate) type OpenResult<P> = Result<(OpenPartition<P>, OpenReport), FailureReason>;

/// Why a new instance of a partition was opened.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpenCause {
    /// The partition was not open, and a caller requested it.
    Request,
    /// The former instance's log was truncated, reset or extended.
    LogChange,
    /// The former instance had a fault.
    Fault,
}

/// The outcome of closing a partition: the storage layer's result, or a panic.
enum CloseOutcome {
    Done(Result<(), CloseError>),
    Panicked(PartitionFailure),
}

impl<P: Platform, L: Lend<DiskBytesOf<P>>> ShardState<P, L> {
    /// Opens a partition as soon as the limit on concurrent opens allows. From now on, requests to
    /// the partition wait until it is open.
    pub(crate) fn serve_open_request(self: &Rc<Self>, request: OpenRequest) {
        let begun = self.partitions.borrow_mut().begin_opening(request.partition);
        if let Err(error) = begun {
            return request.reply.send(Err(error));
        }
        if self.running_opens.get() >= self.endpoint.limits.openings.max(1) {
            self.queued_opens.borrow_mut().push_back(request);
            return;
        }
        self.running_opens.set(self.running_opens.get() + 1);
        let state = Rc::clone(self);
        self.spawn(async move {
            let mut next = Some(request);
            while let Some(OpenRequest { partition, location, config, source, reply }) = next {
                reply.send(state.open_partition(partition, location, config, source).await);
                next = state.queued_opens.borrow_mut().pop_front();
            }
            state.running_opens.set(state.running_opens.get() - 1);
        });
    }

    pub(crate) async fn open_all(
        self: &Rc<Self>,
        partitions: Vec<(PartitionId, Location, LogConfig)>,
    ) -> Vec<(PartitionId, Result<OpenReport, ControlError>)> {
        let count = partitions.len();
        let done = Rc::new(RefCell::new(Vec::with_capacity(count)));
        let state = Rc::clone(self);
        let results = Rc::clone(&done);
        self.for_each_concurrently(partitions.into_iter().enumerate(), move |(number, request)| {
            let state = Rc::clone(&state);
            let results = Rc::clone(&results);
            async move {
                let (id, location, config) = request;
                let begun = state.partitions.borrow_mut().begin_opening(id);
                let result = match begun {
                    Ok(()) => {
                        state.open_partition(id, location, config, OpenSource::Directory).await
                    }
                    Err(error) => Err(error),
                };
                results.borrow_mut().push((number, (id, result)));
            }
        })
        .await;
        let mut done = done.take();
        sort::by_key(&mut done, |(number, _)| *number);
        done.into_iter().map(|(_, result)| result).collect()
    }

    /// Runs `work` for each of `items`, at most `ShardLimits::openings` at a time, and waits for
    /// all of them.
    async fn for_each_concurrently<T: 'static, F: Future<Output = ()> + 'static>(
        self: &Rc<Self>,
        items: impl Iterator<Item = T>,
        work: impl Fn(T) -> F + 'static,
    ) {
        let items: VecDeque<T> = items.collect();
        let workers = self.endpoint.limits.openings.clamp(1, items.len().max(1));
        let group = TaskCounter::default();
        let items = Rc::new(RefCell::new(items));
        let work = Rc::new(work);
        for _ in 0..workers {
            let items = Rc::clone(&items);
            let work = Rc::clone(&work);
            let running = group.track_task();
            self.spawn(async move {
                loop {
                    let next = items.borrow_mut().pop_front();
                    let Some(item) = next else { break };
                    work(item).await;
                }
                drop(running);
            });
        }
        group.wait_until_idle().await;
    }

    /// Opens a partition that `begin_opening` has marked as opening, then serves the requests that
    /// waited for it.
    async fn open_partition(
        self: &Rc<Self>,
        id: PartitionId,
        location: Location,
        config: LogConfig,
        source: OpenSource,
    ) -> Result<OpenReport, ControlError> {
        self.remove_retention_rule(id);
        let shared = match self.reporter.partition_observer(id) {
            Some(observer) => self.shared_storage.observed_by(observer),
            None => self.shared_storage.clone(),
        };
        let opened = match self.journal.get().cloned() {
            _ if source == OpenSource::Bucket => {
                catch_panic_async(boxed(Partition::open_lost(shared, location, config))).await
            }
            Some(journal) => {
                catch_panic_async(boxed(Partition::open_journaled(
                    shared, journal, location, config,
                )))
                .await
            }
            None => catch_panic_async(Partition::open(shared, location, config)).await,
        };
        let opened = match opened {
            Ok(opened) => opened.map_err(|error| FailureReason::Open(Arc::new(error))),
            Err(message) => Err(FailureReason::Panicked(message)),
        };
        self.finish_open(id, opened, OpenCause::Request)
    }

    /// Records the result of opening or recovering a partition, serves the requests that waited for
    /// it, and notifies the observer.
    pub(crate) fn finish_open(
        self: &Rc<Self>,
        id: PartitionId,
        opened: OpenResult<P>,
        cause: OpenCause,
    ) -> Result<OpenReport, ControlError> {
        let (entry, result) = match opened {
            Ok((partition, report)) => {
                if self.is_shutting_down() {
                    partition.end_waits();
                }
                (Ok(partition), Ok(report))
            }
            Err(reason) => (Err(reason.clone()), Err(reason)),
        };
        let waiting = self.partitions.borrow_mut().finish_open(id, entry);
        waiting.into_iter().for_each(|op| self.dispatch_partition_op(id, op));
        match result {
            Ok(report) => {
                let reopened = cause == OpenCause::Fault;
                self.reporter.report_event(id, &ShardNotice::Opened { report: &report, reopened });
                Ok(report)
            }
            Err(reason) => {
                let failure = PartitionFailure { partition: id, reason };
                self.reporter.report_event(id, &ShardNotice::Failed(&failure));
                Err(Unavailable::PartitionFailed(failure).into())
            }
        }
    }

    pub(crate) fn serve_close_request(
        self: &Rc<Self>,
        id: PartitionId,
        reply: ReplySender<(), ControlError>,
    ) {
        let was_deferred = self.unopened_partitions.try_remove_and_refuse_queued_ops(id);
        let begun = self.partitions.borrow_mut().begin_closing(id);
        if begun.is_ok() {
            self.remove_retention_rule(id);
        }
        let partition = match begun {
            Ok(Some(partition)) => partition,
            Ok(None) => return reply.send(Ok(())),
            Err(ControlError::Unavailable(_)) if was_deferred => return reply.send(Ok(())),
            Err(error) => return reply.send(Err(error)),
        };
        let state = Rc::clone(self);
        self.spawn(async move {
            reply.send(match state.close_partition(id, partition).await {
                CloseOutcome::Done(result) => result.map_err(ControlError::Close),
                CloseOutcome::Panicked(failure) => {
                    Err(Unavailable::PartitionFailed(failure).into())
                }
            });
        });
    }

    async fn close_partition(&self, id: PartitionId, partition: OpenPartition<P>) -> CloseOutcome {
        match catch_panic_async(partition.close()).await {
            Ok(result) => {
                self.partitions.borrow_mut().finish_close(id);
                CloseOutcome::Done(result)
            }
            Err(message) => CloseOutcome::Panicked(self.fail_partition(id, message)),
        }
    }

    /// Shuts the shard down by closing all partitions and the journal. Earlier requests have
    /// already been dispatched. Later ones fail with `Closed` when the shard is dropped.
    pub(crate) async fn shut_down(self: &Rc<Self>) {
        // End the long polls, and let earlier opens, polls and flushes finish. The wait is bounded,
        // so that I/O that hangs cannot keep the other partitions from being closed.
        self.partitions
            .borrow()
            .open_partitions()
            .iter()
            .for_each(|(_, partition)| partition.end_waits());
        self.wait_for_tasks(SHUTDOWN_REQUEST_WAIT_TIMEOUT).await;
        let report = Rc::new(RefCell::new(CloseReport::default()));
        self.close_all_partitions(&report).await;
        self.tasks.wait_until_idle().await;
        // Close the partitions that were opened or recovered in the meantime.
        self.close_all_partitions(&report).await;
        let mut report = report.take();
        if let Some(journal) = self.journal.get() {
            report.journal = boxed(journal.close()).await.err();
            report.has_undrained_batches = journal.has_undrained_batches();
        }
        let unreported = self.unreported_faults.take().into_iter();
        report.failed.extend(
            unreported.map(|(id, fault)| (id, corelog_storage::CloseError::Poisoned(fault))),
        );
        sort::by_key(&mut report.failed, |(id, _)| *id);
        report.out_of_service = self.partitions.borrow().failures();
        if let Some(reply) = self.take_shutdown_reply() {
            reply.send(Ok(report));
        }
    }

    /// Waits until no task is running, or until `timeout` has passed.
    async fn wait_for_tasks(&self, timeout: Duration) {
        let mut idle = pin!(self.tasks.wait_until_idle());
        let mut sleep = pin!(self.platform().clock().sleep(timeout));
        poll_fn(|cx| match idle.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(()),
            Poll::Pending => sleep.as_mut().poll(cx),
        })
        .await;
    }

    async fn close_all_partitions(self: &Rc<Self>, report: &Rc<RefCell<CloseReport>>) {
        let state = Rc::clone(self);
        let results = Rc::clone(report);
        let open: Vec<_> =
            self.partitions.borrow().open_partitions().into_iter().map(|(id, _)| id).collect();
        self.for_each_concurrently(open.into_iter(), move |id| {
            let state = Rc::clone(&state);
            let results = Rc::clone(&results);
            async move {
                state.held_requests.released(id).await;
                let begun = state.partitions.borrow_mut().begin_closing(id);
                let Ok(Some(partition)) = begun else { return };
                match state.close_partition(id, partition).await {
                    CloseOutcome::Done(Ok(())) => results.borrow_mut().closed += 1,
                    CloseOutcome::Done(Err(error)) => results.borrow_mut().failed.push((id, error)),
                    CloseOutcome::Panicked(_) => {}
                }
            }
        })
        .await;
    }
}
