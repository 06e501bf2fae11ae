//! One partition: its public API, and the state that its submodules share.
//!
//! Everything runs on one thread. The appender decides what happens next, and `driver` carries it
//! out.

mod admission;
mod append_refusal;
mod checkpoint;
mod control;
mod drain;
mod driver;
mod exact_truncation;
mod files;
mod hidden_segments;
mod idle_file;
mod log_size;
mod lost_directory;
mod offsets;
mod poll;
mod poll_retry;
mod publish;
mod reindex;
mod removal_detection;
mod reopen;
mod repair;
mod replay;
mod replica;
mod retention;
mod roll;
mod scrub;
mod sealed;
mod snapshot;
mod startup_offsets;
mod timed_sync;
mod trim;
mod truncation;
mod visible_start;

pub use exact_truncation::NewEnd;
pub use log_size::LogSize;
pub use repair::{LossQuery, LostRange};
pub use replica::LogBounds;
pub use retention::Retention;
pub use scrub::{ScrubMeter, Scrubbed};
pub use sealed::SealedSegment;
pub use snapshot::Snapshot;
pub use trim::Trimmed;
pub use truncation::{Cut, CutPlan};

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use corelog_format::tier::RemoteManifest;
use corelog_format::{Mark, OffsetEntry};
use corelog_io::task::boxed;
use corelog_io::{Clock, File, FileId, Platform};

use self::checkpoint::CheckpointState;
use self::drain::JournalLink;
use self::driver::AppenderCell;
use self::files::LogFiles;
use self::hidden_segments::HiddenSegmentDeletion;
use self::log_size::HiddenPrefix;
use self::publish::Tiering;
use self::reopen::Predecessor;
use self::repair::Repairer;
use self::retention::RetentionBlocker;
use self::startup_offsets::{OffsetFacts, RestoreAction, StoreAction};
use crate::appender::Appender;
use crate::appender::requests::{PendingRequest, Waiter};
use crate::batch::{Ack, AdmittedBatch, AppendResponder};
use crate::condition::{Condition, Operation};
use crate::config::{ACCEPT_LOSS, Location, LogConfig};
use crate::consumers::{
    ConsumerOffsets, LoadedOffsets, OffsetsLoad, RereadsOffsets, StoresOffsets, load_offsets,
};
use crate::dir::PartitionDir;
use crate::dir::manifest::ManifestBounds;
use crate::error::{AppendError, CloseError, Fault, LogError, OpenError};
use crate::journal::Journal;
use crate::journal::backlog::BacklogEntry;
use crate::policy::Policy;
use crate::read::{AcceptedLosses, BatchSlicer, ForeignTimestamps, LogView};
use crate::recover::{OpenDamage, OpenReport, OpenedLog};
use crate::repair_source::RepairSource;
use crate::resources::open_files::ActiveSegmentHandle;
use crate::resources::scheduler::{UnsyncedAgeTracker, WriterState};
use crate::resources::tail_cache::TailCache;
use crate::resources::{FileOf, Shared};
use crate::segment::set::{Segment, Segments};
use crate::semaphore::TaskTracker;
use crate::signal::{Promise, Signal};
use crate::stats::PartitionStats;
use crate::tier::remote::RemoteLog;
use crate::watermarks::Watermarks;

/// One partition's log. Cheap to clone; local to its thread.
pub struct Partition<P: Platform, A: AppendResponder> {
    inner: Rc<Inner<P, A>>,
}

impl<P: Platform, A: AppendResponder> Clone for Partition<P, A> {
    fn clone(&self) -> Self {
        Partition { inner: Rc::clone(&self.inner) }
    }
}

/// The state that all handles and tasks of a partition share. A journaled append uses only the
/// fields before `view`, which are adjacent for cache locality.
#[repr(C)]
struct Inner<P: Platform, A: AppendResponder> {
    shared: Shared<P>,
    config: Rc<LogConfig>,
    appender: AppenderCell<P::Disk, A>,
    readable_end_changed: Rc<Signal>,
    /// The readable end offset at the time when `readable_end_changed` was last raised.
    last_signaled_readable_end: Cell<u64>,
    /// Whether a task is scheduled to send the ready responses.
    is_response_task_scheduled: Cell<bool>,
    /// Whether the last timestamp was ahead of the wall clock. The observer is notified only when
    /// this becomes true.
    is_timestamp_ahead_of_clock: Cell<bool>,
    /// Whether the partition's condition allows appends and no request is delayed.
    admits_appends: Cell<bool>,
    journal_link: Option<JournalLink<P>>,
    view: Rc<LogView<P>>,
    files: Rc<LogFiles<P>>,
    /// Requests that wait for the partition's condition to change. The queue is bounded by the
    /// limits on requests in flight.
    delayed_requests: RefCell<VecDeque<PendingRequest<A>>>,
    /// The active segment's file. `None` while it is closed to save descriptors, after a fault
    /// during recovery, and after the partition is closed.
    active_file: RefCell<Option<ActiveSegmentHandle<FileOf<P>>>>,
    /// The identity of the active segment's file, which is kept while the file is closed to save
    /// descriptors.
    active_file_id: Cell<Option<FileId>>,
    /// The device of the active segment; `None` if recovery opened no segment for writing.
    device_id: Option<u64>,
    /// Whether the file was used since the last attempt to close it as idle.
    was_file_recently_used: Cell<bool>,
    writer: WriterState,
    unsynced_age: UnsyncedAgeTracker,
    policy: Cell<Policy>,
    retention_blocker: RetentionBlocker,
    consumer_offsets: ConsumerOffsets,
    close_promise: RefCell<Option<Promise<Result<(), CloseError>>>>,
    /// The number of the first chunk (written tail buffer) that is not charged to the shard's cache
    /// budget yet.
    next_tail_chunk_to_cache: Cell<u64>,
    /// Whether appends are refused for lack of disk space. The observer is notified only when this
    /// changes.
    is_storage_full: Cell<bool>,
    /// Whether an append has requested its acknowledgement before its write.
    has_early_acks: Cell<bool>,
    /// Whether the partition was closed for a truncation or a reset, and a new [`Partition`]
    /// replaces it.
    is_replaced_by_new_instance: Cell<bool>,
    /// Whether recovery after a restart could not sync the log. Any part of the log may then have
    /// been acknowledged as durable.
    is_durable_end_unknown: Cell<bool>,
    running_trims: TaskTracker,
    /// The exact trims that have yet to store their start.
    unstored_trims: TaskTracker,
    hidden_prefix: Cell<HiddenPrefix>,
    hidden_segment_deletion: HiddenSegmentDeletion,
    tiering: Option<Rc<Tiering<P>>>,
    /// The repairer, which is created on first use.
    repairer: OnceCell<Rc<Repairer<P>>>,
}

/// The state from which a partition is assembled after recovery.
struct StateAfterRecovery<P: Platform> {
    opened: OpenedLog<P>,
    journal_link: Option<JournalLink<P>>,
    /// Where the log ends once all journaled batches are replayed.
    end_offset_after_replay: u64,
    /// New timestamps must be above this value.
    timestamp_floor_us: u64,
    /// `Serving`, unless the journal or the directory is lost.
    condition: Condition,
    /// See [`Predecessor::consumer_offsets`].
    inherited_offsets: Option<Vec<OffsetEntry>>,
}

impl<P: Platform> StateAfterRecovery<P> {
    fn new(opened: OpenedLog<P>) -> Self {
        let end = opened.end.next_offset;
        StateAfterRecovery {
            end_offset_after_replay: end,
            opened,
            journal_link: None,
            timestamp_floor_us: 0,
            condition: Condition::Serving,
            inherited_offsets: None,
        }
    }
}

/// Recovers the log. If file descriptors have run out, it closes idle files and retries once, which
/// is safe because recovery is idempotent.
async fn recover<P: Platform>(
    shared: &Shared<P>,
    location: &Location,
    config: &LogConfig,
    journaled: &[BacklogEntry],
    synced: Option<Mark>,
) -> Result<(OpenedLog<P>, OpenReport), OpenError> {
    let open = || crate::recover::open(shared, location, config, journaled, synced);
    match boxed(open()).await {
        Err(OpenError::Io(error)) if shared.try_reclaim_descriptors(&error).await => {
            boxed(open()).await
        }
        recovered => recovered,
    }
}

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Opens the partition at `location`. It is created if it does not exist, and recovered if it
    /// was not closed cleanly. Damaged data is reported, and never makes this fail.
    pub async fn open(
        shared: Shared<P>,
        location: Location,
        config: LogConfig,
    ) -> Result<(Self, OpenReport), OpenError> {
        let predecessor = Predecessor::default();
        boxed(Self::open_with_optional_journal(shared, None, location, config, predecessor)).await
    }

    /// Opens the partition, with or without a journal.
    async fn open_with_optional_journal(
        shared: Shared<P>,
        journal: Option<Journal<P>>,
        mut location: Location,
        config: LogConfig,
        predecessor: Predecessor,
    ) -> Result<(Self, OpenReport), OpenError> {
        config.validate().map_err(OpenError::Config)?;
        if location.dir.ends_with(ACCEPT_LOSS)
            && location.dir == location.root
            && location.dir.pop()
        {
            return boxed(Self::open_lost(shared, location, config)).await;
        }
        let (partition, report) = if let Some(journal) = journal {
            boxed(Self::recover_and_replay(shared, journal, location, config, predecessor)).await?
        } else {
            let (opened, mut report) =
                boxed(recover(&shared, &location, &config, &[], predecessor.synced_end)).await?;
            let state = StateAfterRecovery {
                inherited_offsets: predecessor.consumer_offsets,
                ..StateAfterRecovery::new(opened)
            };
            (
                boxed(Self::finish_opening(shared, location, config, state, &mut report)).await,
                report,
            )
        };
        partition.allow_trims_if_only_space_is_lacking(&report);
        Ok((partition, report))
    }

    async fn finish_opening(
        shared: Shared<P>,
        location: Location,
        config: LogConfig,
        mut initial: StateAfterRecovery<P>,
        report: &mut OpenReport,
    ) -> Self {
        let shared = shared.with_scheduler_for_device(
            initial.opened.active_file.as_ref().map_or(0, |file| file.device()),
        );
        let listed = initial.opened.dir_metadata.consumer_offset_files;
        let OffsetsLoad { offsets, file, is_damaged } =
            boxed(load_offsets(&shared, &location.dir, location.incarnation, listed))
                .await
                .or_inherit(initial.inherited_offsets.take());
        if is_damaged {
            report.damage.push(OpenDamage::ConsumerOffsets);
        }
        let is_lost = is_damaged && !matches!(offsets, LoadedOffsets::Inherited(_));
        let end = startup_offsets::offset_limit(initial.condition, initial.end_offset_after_replay);
        let (consumers, readiness) = ConsumerOffsets::new(offsets, file, listed, end);
        report.stored_groups = consumers.group_ids();
        let recorded_damage =
            std::mem::take(&mut initial.opened.dir_metadata.damage_marker_offsets);
        let published = initial.opened.dir_metadata.bucket_manifest_copy.as_ref();
        let has_offsets_in_bucket = published.is_some_and(|copy| !copy.offsets.is_empty());
        let restore = startup_offsets::restore_action(OffsetFacts {
            has_file: listed.has_offsets_file,
            is_file_damaged: is_lost,
            has_incomplete_marker: listed.has_incomplete_offsets_marker,
            has_offsets_in_bucket,
            has_object_store: shared.tier().is_some(),
            is_replica: shared.has_replicas(),
        });
        let inner = Self::build_inner(shared, location, config, initial, consumers);
        inner.files.awaits_consumer_offset_restore.set(restore == RestoreAction::AwaitRestore);
        let is_poisoned = inner.appender.borrow().fault().is_some();
        match startup_offsets::store_action(readiness, is_poisoned) {
            StoreAction::Soon => inner.store_offsets_soon(),
            StoreAction::Now => {
                if let Err(error) = inner.store_offsets_now().await {
                    inner.poison(error);
                    report.read_only = true;
                }
            }
            StoreAction::Skip => {}
        }
        if let Err(error) = inner.limit_visible_start(end).await {
            inner.poison(error);
            report.read_only = true;
        }
        inner.handle_unreadable_offsets();
        if has_offsets_in_bucket {
            boxed(inner.files.stop_relying_on_offsets_in_bucket()).await;
        }
        if let Some(tiering) = &inner.tiering {
            tiering.start(report.created, restore);
        }
        if !report.damage.is_empty() || !recorded_damage.is_empty() {
            inner.repairer().report_startup_damage(&report.damage, recorded_damage);
        }
        let partition = Partition { inner };
        partition.delete_hidden_segments_in_background();
        partition
    }

    fn build_inner(
        shared: Shared<P>,
        location: Location,
        config: LogConfig,
        start: StateAfterRecovery<P>,
        consumers: ConsumerOffsets,
    ) -> Rc<Inner<P, A>> {
        let StateAfterRecovery { opened, journal_link, timestamp_floor_us, condition, .. } = start;
        let ManifestBounds {
            start_offset: start,
            visible_start_offset: visible_start,
            local_start_offset: local_start,
            foreign_timestamps_end_offset: adopted_end,
            truncation,
            ..
        } = opened.manifest.bounds();
        // A manifest that was rebuilt from the local files starts at the first of them, although
        // the bucket may hold earlier segments.
        let is_start_unknown = shared.tier().is_some()
            && opened.dir_metadata.bucket_manifest_copy.is_none()
            && opened.manifest.bounds().may_have_inferred_start();
        let start = if is_start_unknown { 0 } else { start };
        let published = opened.dir_metadata.bucket_manifest_copy.as_ref();
        let had_bucket = published.is_some();
        let visible_start = visible_start.max(published.map_or(0, |it| it.visible_start));
        let location = Rc::new(location);
        let config = shared.intern_config(config);
        let instance = shared.register_partition_instance();
        let mut appender = Appender::new(
            location.partition_id,
            Rc::clone(&config),
            shared.limits(),
            instance.counters.clone(),
            start,
            opened.end,
            &opened.partial_last_block,
        )
        .with_timestamp_floor(shared.last_timestamp_us(&location).max(timestamp_floor_us))
        .with_durable_mark(opened.unsynced_from.unwrap_or(opened.end));
        appender.raise_last_timestamp(truncation.timestamp);
        journal_link.iter().for_each(|journal_link| journal_link.attach_to_appender(&mut appender));
        let backlog = journal_link.as_ref().map(|journal_link| Rc::clone(&journal_link.backlog));
        let appender = Rc::new(RefCell::new(appender));
        let remote = (shared.tier().is_some() || start < local_start).then(|| {
            let empty =
                || RemoteManifest { incarnation: location.incarnation, ..Default::default() };
            let known =
                opened.dir_metadata.bucket_manifest_copy.map_or_else(empty, |known| known.manifest);
            Rc::new(RemoteLog::new(
                known,
                start,
                local_start,
                opened.dir_metadata.evicted_segments_with_local_file,
            ))
        });
        let segments = opened.segment_base_offsets.into_iter().map(Segment::new).collect();
        let view = Rc::new(LogView {
            status: Default::default(),
            shared: shared.clone(),
            location: Rc::clone(&location),
            config: Rc::clone(&config),
            counters: instance.counters.clone(),
            writer_view: appender.clone(),
            segments: RefCell::new(Segments::new(segments)),
            active_index: RefCell::new(opened.active_index),
            tail_cache: Rc::new(RefCell::new(TailCache::new(opened.end.position))),
            backlog,
            remote,
            reader_hints: RefCell::default(),
            slicer: BatchSlicer::default(),
            foreign_timestamps: ForeignTimestamps::new(
                adopted_end,
                shared.platform().clock().now_us(),
            ),
            segment_needing_index_rebuild: Cell::new(None),
            visible_start: Cell::new(visible_start),
            unstored_start: Cell::new(0),
            visible_end_limit: Cell::new(if shared.has_replicas() { 0 } else { u64::MAX }),
            partition_resources: instance,
        });
        let inner = Rc::new_cyclic(|host: &Weak<Inner<P, A>>| {
            let files = Rc::new(LogFiles {
                view: Rc::clone(&view),
                partition: host.clone(),
                dir: PartitionDir::new(shared.clone(), location),
                checkpoints: CheckpointState::new(
                    opened.manifest,
                    opened.read_only_cause.is_some(),
                ),
                accepted_losses: AcceptedLosses::new(opened.dir_metadata.accepted_losses),
                history_forks: RefCell::new(opened.dir_metadata.forks),
                truncation,
                had_bucket,
                awaits_consumer_offset_restore: Cell::new(false),
                is_trimmable_despite_fault: Cell::new(false),
                snapshot_pin: RefCell::default(),
                segment_replacement_count: Cell::new(0),
                segments_with_reindex_attempt: RefCell::default(),
            });
            let repairer = OnceCell::new();
            let shared_repairer = || Rc::clone(repairer.get_or_init(|| Repairer::new(&files)));
            Inner {
                appender: AppenderCell::new(appender),
                active_file: RefCell::new(None),
                active_file_id: Cell::new(opened.active_file.as_ref().and_then(|file| file.id())),
                device_id: opened.active_file.as_ref().map(|file| file.device()),
                was_file_recently_used: Cell::new(false),
                writer: shared.new_writer_state(),
                unsynced_age: shared.new_unsynced_age_tracker(),
                policy: Cell::default(),
                retention_blocker: RetentionBlocker::default(),
                is_timestamp_ahead_of_clock: Cell::new(false),
                consumer_offsets: consumers,
                admits_appends: Cell::new(true),
                delayed_requests: RefCell::default(),
                readable_end_changed: Rc::default(),
                last_signaled_readable_end: Cell::new(opened.end.next_offset),
                is_response_task_scheduled: Cell::new(false),
                close_promise: RefCell::default(),
                next_tail_chunk_to_cache: Cell::new(0),
                is_storage_full: Cell::new(false),
                has_early_acks: Cell::new(false),
                is_replaced_by_new_instance: Cell::new(false),
                is_durable_end_unknown: Cell::new(opened.unsynced_from.is_some()),
                running_trims: TaskTracker::default(),
                unstored_trims: TaskTracker::default(),
                hidden_prefix: Cell::default(),
                hidden_segment_deletion: HiddenSegmentDeletion::default(),
                tiering: Tiering::new(&files, shared_repairer, is_start_unknown),
                repairer,
                view,
                files,
                journal_link,
                shared,
                config,
            }
        });
        inner.set_condition(condition, condition != Condition::Serving);
        inner.set_condition(Condition::NoStore, start < local_start && inner.tiering.is_none());
        let is_backup = inner.shared.bucket_ownership().restrictions.is_restored_backup();
        inner.set_condition(Condition::RestoredBackup, is_backup && !inner.shared.has_replicas());
        inner.set_condition(Condition::Fenced, inner.files.is_fenced());
        opened.read_only_cause.into_iter().for_each(|error| inner.poison(error));
        let weak = Rc::downgrade(&inner);
        inner.files.dir.set_failure_callback(move |error| {
            if let Some(inner) = weak.upgrade() {
                inner.poison(error);
                inner.run_driver();
            }
        });
        opened.active_file.into_iter().for_each(|file| inner.register_active_file(file));
        inner
    }

    /// Appends `batch` after all earlier appends, without blocking. `responder` is called when the
    /// batch reaches `ack`, if possible before this returns. If the call has started a write, the
    /// response is deferred to the next event-loop iteration, so that the write is submitted first.
    pub fn append(&self, batch: AdmittedBatch, ack: Ack, responder: A) {
        self.inner.has_early_acks.update(|it| it || ack == Ack::Appended);
        if let Err(error) = batch.check_history(|| self.inner.view.location.incarnation) {
            let request = PendingRequest::Append { batch, ack, responder };
            return self.inner.submit_or_refuse(request, Some(error));
        }
        if let Some(link) =
            self.inner.journal_link.as_ref().filter(|_| self.inner.admits_appends.get())
            && let Some(now_us) = self.inner.try_admit_to_journal_fast_path(link, &batch, ack)
        {
            return self.inner.append_via_journal(batch, ack, responder, now_us);
        }
        self.inner.was_file_recently_used.set(true);
        let is_unstamped = self.inner.shared.has_replicas() && batch.stamped_header().is_none();
        let request = PendingRequest::Append { batch, ack, responder };
        match is_unstamped {
            true => self.inner.submit_or_refuse(request, Some(AppendError::NotStamped)),
            false => self.inner.admit(request),
        }
    }

    /// Completes when all batches appended before the call have reached `ack`. The flush is queued
    /// when this is called, not when the future is polled. Dropping the future does not cancel it.
    pub fn flush(&self, ack: Ack) -> impl Future<Output = Result<(), AppendError>> + use<P, A> {
        let (promise, done) = Promise::new();
        self.inner.admit(PendingRequest::Flush { ack, waiter: Waiter::Flush(promise) });
        // The replication layer makes every partition durable at each of its checkpoints, which
        // should not cause a drain.
        let is_routine = ack == Ack::Durable && self.inner.shared.has_replicas();
        let automatic = self
            .inner
            .journal_link
            .as_ref()
            .filter(|link| link.journal.is_enabled_on_demand() && !is_routine);
        let drained = automatic.map(|_| boxed(Rc::clone(&self.inner).drain_after_flush()));
        async move {
            done.await.unwrap_or(Err(AppendError::Closed))?;
            if let Some(drained) = drained {
                drained.await;
            }
            Ok(())
        }
    }

    /// Returns the current watermarks of the log. Their start is that of the oldest segment: see
    /// [`Partition::visible_watermarks`].
    pub fn watermarks(&self) -> Watermarks {
        self.inner.appender.borrow().watermarks()
    }

    /// The offset at which polls end now: nothing at or above it is served.
    pub fn readable_end(&self) -> u64 {
        self.inner.view.visible_end()
    }

    /// Completes when polls may see more messages than at the time of the call. Cancel-safe.
    pub fn changed(&self) -> impl Future<Output = ()> + 'static {
        self.inner.readable_end_changed.wait()
    }

    /// Stops long polls from waiting. Current and future polls return the messages that are
    /// available.
    pub fn end_waits(&self) {
        self.inner.set_condition(Condition::Stopping, true);
        self.inner.readable_end_changed.raise();
    }

    /// The most severe condition that holds.
    pub fn condition(&self) -> Condition {
        self.stats().condition
    }

    /// Sets the source from which damaged batches are repaired if the bucket lacks them. The
    /// setting survives [`Partition::reopen`].
    pub fn set_repair_source(&self, source: Option<Arc<dyn RepairSource>>) {
        self.inner.repairer().set_source(source);
    }

    /// Returns the losses that were not accepted before this call, in offset order and about a
    /// thousand at most. Depending on `query`, it also accepts them.
    ///
    /// # Errors
    /// The partition's condition refuses the query, or the acceptance cannot be stored.
    pub async fn losses(&self, query: LossQuery) -> Result<Vec<LostRange>, LogError> {
        self.inner.check_allowed(match query {
            LossQuery::Accept(_) | LossQuery::AcceptEach(_) | LossQuery::Adopt(_) => {
                Operation::AcceptLoss
            }
            LossQuery::Known | LossQuery::All | LossQuery::Accepted => Operation::Poll,
        })?;
        // Only recovery can determine which messages were lost with the removed files.
        if self.has_removed_files() && !matches!(query, LossQuery::Accepted) {
            return Err(AppendError::OutOfService(Condition::FilesRemoved).into());
        }
        self.inner.run_until_closed(self.inner.repairer().run_loss_query(query)).await
    }

    /// The fault after which the partition takes no more appends.
    pub fn fault(&self) -> Option<Arc<Fault>> {
        self.inner.appender.borrow().fault().cloned()
    }

    /// Closes the partition. This makes everything durable, truncates the active file to its exact
    /// length, stores the index and the final durable mark, and releases the file handles. Later
    /// appends are refused.
    pub async fn close(&self) -> Result<(), CloseError> {
        let (promise, done) = Promise::new();
        if self.inner.close_promise.borrow().is_some() || self.inner.appender.borrow().is_closed() {
            return Err(CloseError::Closed);
        }
        self.inner.close_promise.replace(Some(promise));
        self.end_waits();
        self.inner.admit(PendingRequest::Close);
        match (done.await, self.fault()) {
            (Some(result), _) => result,
            // The close task has panicked.
            (None, Some(fault)) => Err(CloseError::Poisoned(fault)),
            (None, None) => Err(CloseError::Closed),
        }
    }

    /// Counters and queue lengths.
    pub fn stats(&self) -> PartitionStats {
        let inner = &self.inner;
        let is_replica = inner.shared.has_replicas();
        let missing_messages =
            if is_replica { inner.repairer().missing_message_count() } else { 0 };
        let conditions = inner
            .view
            .status
            .conditions()
            .with_membership(Condition::Refilling, missing_messages > 0);
        let appender = inner.appender.borrow();
        let watermarks = self.visible_watermarks();
        PartitionStats {
            missing_messages,
            readable_messages: self.readable_end().saturating_sub(watermarks.start()),
            segments: inner.segment_count(),
            writes_in_flight: appender.writes_in_flight(),
            waiting_appends: appender.pending_request_count(),
            storage_full: inner.is_storage_full.get(),
            retention_hold: inner.retention_blocker.blocking_consumer.get(),
            ..PartitionStats::new(watermarks, conditions, inner.view.counters.partition_snapshot())
        }
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    fn repairer(&self) -> &Rc<Repairer<P>> {
        self.repairer.get_or_init(|| Repairer::new(&self.files))
    }

    /// The number of segments, both local and evicted.
    fn segment_count(&self) -> usize {
        let local = self.view.segments.borrow();
        local.len()
            + self
                .view
                .remote
                .as_ref()
                .map_or(0, |remote| remote.evicted_segments(local.first_base_offset()).len())
    }

    /// The active segment's file, or `None` if it is not open, for example because it was closed to
    /// save file descriptors.
    fn active_file(&self) -> Option<Rc<FileOf<P>>> {
        self.active_file.borrow().as_ref().map(|active| Rc::clone(&active.file))
    }
}
