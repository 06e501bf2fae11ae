//! Decides what the journal does next, and which batches it admits. No I/O.
//!
//! | fill | effect |
//! | --- | --- |
//! | over three quarters | the ring grows if it can; otherwise the partitions with the oldest batches are drained |
//! | over seven eighths | bytes are admitted in proportion to what drains release |
//! | full | appends wait; if nothing is released for two seconds, they go to their segments |
//!
//! If partitions are appended to round-robin, each has a batch in the oldest part of the ring, so
//! no space is freed until the last of them is drained. Admitting bytes gradually spreads that wait
//! over many appends.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::Duration;

use corelog_format::{BATCH_HEADER_LEN, JOURNAL_GROUP_ROOM, JournalHead};
use corelog_io::IoError;

use super::arena::Arena;
use super::cost::{CheaperPath, MAX_BATCH_INTERVAL_FOR_JOURNAL_US};
use super::growth::Growth;
use super::pins::BacklogRegistry;
use super::ring::{
    CompletedWrite, FlushTimer, FlushUrgency, JournalWaiter, ReachedOffset, RecordGroup, Ring,
};
use super::write_overlap::AppendWriteOverlapEstimator;
use super::{
    BatchOwner, JournalConfig, JournalProgress, JournalStats, JournaledOffsets, JournaledPartition,
    StampedBatch,
};
use crate::batch::Ack;
use crate::canary::{self, Canary};

/// The maximum number of concurrent drains.
const CONCURRENT_DRAINS_MAX: usize = 64;
/// The interval at which the journal syncs, stores its head and checks for a stall.
pub(super) const MAINTENANCE_TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of ticks without progress after which the journal counts as stalled, and waiting
/// appends go to their segments.
const TICKS_UNTIL_STALLED: u32 = 3;
/// A batch is drained after this many ticks at the latest.
const MAX_BATCH_AGE_TICKS_BEFORE_DRAIN: usize = 600;
/// A journal that is enabled on demand drains a partition after the partition has been idle for
/// between one and two times this many ticks.
const IDLE_TICKS_BEFORE_DRAIN: usize = 10;
/// While the journal is nearly full, each completed drain allows some more bytes of new batches.
/// This caps the allowance that can accumulate.
const MAX_ADMISSIBLE_BYTES_WHILE_NEARLY_FULL: i64 = 1 << 20;
/// The length of an activity period, in microseconds. After a small batch, a partition counts as
/// active for one to two periods.
const PARTITION_ACTIVITY_PERIOD_US: u64 = 1_000_000;

/// A batch that a partition offers to the journal.
pub(crate) struct BatchOffer<'a> {
    pub(crate) now_us: u64,
    /// Whether its partition counts towards the threshold
    /// [`JournalConfig::direct_partitions`](super::JournalConfig::direct_partitions).
    pub(crate) is_small_or_durable: bool,
    /// State that the partition keeps between offers, initially 0.
    pub(crate) last_active_period: &'a mut u64,
}

/// The journal's decision on a small batch that is offered to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchOfferDecision {
    Accept,
    Wait,
    /// The batch must go to its segment.
    Decline,
}

/// The next step for the journal's driver to perform.
pub(super) enum JournalStep {
    Write(RecordGroup),
    /// Fill this range of the file with zeros, then call [`JournalState::on_zero_fill_completed`].
    ZeroFill(Range<u64>),
    /// Yield once, so that other tasks can add records, then call
    /// [`JournalState::on_yield_for_records_ended`].
    YieldForMoreRecords,
    /// After the delay, call [`JournalState::on_wait_for_producers_ended`] for the group.
    WaitForProducers(FlushTimer),
    /// Let the thread submit its writes to the device, then call
    /// [`JournalState::on_writes_submitted`].
    SubmitWrites,
    /// After the delay, call [`JournalState::on_flush_timer`] for the group.
    StartFlushTimer(FlushTimer),
    /// Sync the file, which is written up to this position.
    Sync(u64),
    StoreFileHeader(JournalHead),
    /// Extend the ring of `from` bytes and store `head`, then call
    /// [`JournalState::on_growth_ended`].
    Grow {
        from: u64,
        head: JournalHead,
    },
    /// After [`MAINTENANCE_TICK_INTERVAL`], call [`JournalState::on_maintenance_tick`].
    StartMaintenanceTimer,
    NotifyOffsetReached(ReachedOffset),
    NotifyFailure(JournalWaiter, Rc<IoError>),
    NotifySpaceAvailable(Weak<dyn JournaledPartition>),
    Drain(Rc<dyn JournaledPartition>),
    ReportStalled,
    ReportResumed,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum JournalPhase {
    #[default]
    Stopped,
    Running,
    Closing,
}

/// The progress of submitting a write to the device. Acknowledgements of earlier writes are delayed
/// until the submission, so that the device works while the acknowledged producers append again.
#[derive(Default, PartialEq, Eq)]
enum WriteSubmissionState {
    #[default]
    Idle,
    Due,
    InProgress,
}

/// The steps that are in flight.
#[derive(Default)]
struct InFlightJournalSteps {
    writes: usize,
    drains: usize,
    yielding_for_records: bool,
    /// The position of the last group that has waited for producers.
    waiting_group_position: Option<u64>,
    write_submission: WriteSubmissionState,
    /// A sync, or a growth, which includes one. Two syncs must not overlap, because one may report
    /// success although the other has failed and lost the data.
    syncing: bool,
    storing_file_header: bool,
    has_maintenance_timer: bool,
}

/// The effect of a stored file header on the journal's fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultChange {
    Unchanged,
    /// The journal had a fault, and accepts batches again.
    Ended,
}

/// Counts the partitions that received small batches in this period and the one before.
#[derive(Default)]
struct ActivePartitionCounter {
    period_number: u64,
    previous_and_current_counts: [usize; 2],
}

impl ActivePartitionCounter {
    fn mark_active(&mut self, now_us: u64, last_active_period: &mut u64) {
        let period = now_us / PARTITION_ACTIVITY_PERIOD_US + 1;
        if period != self.period_number {
            self.previous_and_current_counts = [
                if period == self.period_number + 1 {
                    self.previous_and_current_counts[1]
                } else {
                    0
                },
                0,
            ];
            self.period_number = period;
        }
        self.previous_and_current_counts[1] +=
            usize::from(std::mem::replace(last_active_period, period) != period);
    }

    fn count(&self) -> usize {
        self.previous_and_current_counts[0].max(self.previous_and_current_counts[1])
    }
}

#[derive(Default)]
pub(super) struct JournalState {
    pub(super) backlogs: BacklogRegistry,
    arena: Arena,
    pub(super) overlap_estimator: AppendWriteOverlapEstimator,
    pub(super) progress: Rc<JournalProgress>,
    /// Whether `Journal::automate` was called. If so, backlogs are drained when their traffic
    /// stops.
    pub(super) is_enabled_on_demand: bool,
    /// The number of bytes that may wait to be written, based on the device's current speed.
    pub(super) unwritten_bytes_max: Option<u64>,
    tick_count: usize,
    last_batch_accepted_us: u64,
    /// Whether the last pause in traffic was short. If so, backlogs are not drained as soon as
    /// traffic stops, because draining in every short pause would cost more writes than the journal
    /// saves.
    is_traffic_bursty: bool,
    ring: Option<Ring>,
    growth: Growth,
    phase: JournalPhase,
    in_flight: InFlightJournalSteps,
    /// The error that stopped the journal. It is cleared once every backlog is drained, and the
    /// start position stored in the file's head is beyond all records.
    fault: Option<Rc<IoError>>,
    /// The partitions that have yet to be notified of the fault.
    partitions_to_notify_of_fault: VecDeque<JournalWaiter>,
    is_stalled: bool,
    max_partitions_without_journal: usize,
    active_partitions: ActivePartitionCounter,
    space_waiters: VecDeque<Weak<dyn JournaledPartition>>,
    /// The number of bytes that may still be admitted while the journal is nearly full. Drains add
    /// to it.
    admissible_bytes_while_nearly_full: i64,
    /// The number of consecutive ticks in which partitions waited for space and the journal made no
    /// progress.
    ticks_without_progress: u32,
    is_file_header_write_due: bool,
    /// The ring's end position at each recent tick, oldest first.
    ring_end_at_recent_ticks: VecDeque<u64>,
    /// Batches below this position are due to be drained, however much space is free.
    drain_below_position: u64,
    counts: JournalStats,
}

/// Drains begin when fewer than this many bytes are free. The later they begin, the larger each
/// drain's write is.
fn drain_threshold_free_bytes(ring: &Ring) -> u64 {
    (ring.stored_file_header.size / 4).max(2 * JOURNAL_GROUP_ROOM)
}

/// Batches below this position must be drained to keep that many bytes free.
fn position_to_drain_for_space(ring: &Ring) -> u64 {
    (ring.end_position() + drain_threshold_free_bytes(ring))
        .saturating_sub(ring.stored_file_header.size)
}

impl JournalState {
    pub(super) fn on_file_created(&mut self, ring: Ring, config: &JournalConfig) {
        assert_eq!(self.phase, JournalPhase::Stopped, "a running journal is not created again");
        self.ring = Some(ring);
        self.growth = Growth::up_to(config.bytes);
        self.max_partitions_without_journal = config.direct_partitions;
    }

    pub(super) fn start(&mut self) {
        if self.ring.is_some() {
            self.phase = JournalPhase::Running;
        }
    }

    fn ring(&mut self) -> &mut Ring {
        self.ring.as_mut().expect("a running journal has a ring")
    }

    fn is_running_and_healthy(&self) -> bool {
        self.phase == JournalPhase::Running && self.fault.is_none() && !self.is_stalled
    }

    /// The oldest position that is needed or still being written.
    fn oldest_needed_position(&self, ring: &Ring) -> u64 {
        let oldest = self
            .backlogs
            .oldest_pinned_ring_position()
            .filter(|_| !canary::is_active(Canary::EarlyReuse));
        oldest.map_or(ring.written_position, |oldest| oldest.min(ring.written_position))
    }

    fn is_nearly_full(&self, ring: &Ring) -> bool {
        ring.end_position() - self.oldest_needed_position(ring)
            > ring.stored_file_header.size - drain_threshold_free_bytes(ring) / 2
    }

    fn can_accept_batch(&self, ring: &Ring) -> bool {
        let is_paced = self.admissible_bytes_while_nearly_full <= 0
            && self.in_flight.drains > 0
            && self.is_nearly_full(ring);
        ring.has_space()
            && !ring.has_too_many_unwritten_bytes(self.unwritten_bytes_max)
            && !is_paced
            && !self.growth.blocks_appends(ring)
    }

    pub(super) fn offer_batch(
        &mut self,
        offer: BatchOffer<'_>,
        cheaper: CheaperPath,
    ) -> BatchOfferDecision {
        let BatchOffer { now_us, is_small_or_durable, last_active_period } = offer;
        let has_many_partitions = match self.max_partitions_without_journal {
            0 => true,
            max if is_small_or_durable => {
                self.active_partitions.mark_active(now_us, last_active_period);
                self.active_partitions.count() > max
            }
            _ => false,
        };
        let is_wanted = has_many_partitions || cheaper == CheaperPath::Journal;
        match &self.ring {
            Some(ring) if is_wanted && self.is_running_and_healthy() => {
                match self.can_accept_batch(ring) {
                    true => {
                        let pause_us = now_us
                            .abs_diff(std::mem::replace(&mut self.last_batch_accepted_us, now_us));
                        if pause_us >= MAINTENANCE_TICK_INTERVAL.as_micros() as u64 {
                            self.is_traffic_bursty = pause_us <= MAX_BATCH_INTERVAL_FOR_JOURNAL_US;
                        }
                        self.overlap_estimator.record_append(now_us);
                        BatchOfferDecision::Accept
                    }
                    false => BatchOfferDecision::Wait,
                }
            }
            _ => BatchOfferDecision::Decline,
        }
    }

    pub(super) fn add_space_waiter(&mut self, partition: Weak<dyn JournaledPartition>) {
        self.counts.waits += 1;
        self.space_waiters.push_back(partition);
    }

    pub(super) fn push(
        &mut self,
        owner: BatchOwner<'_>,
        batch: StampedBatch,
        urgency: FlushUrgency,
    ) {
        let StampedBatch { header, mut entry, awaited_ack_level: awaited_level } = batch;
        entry.bytes = self.arena.copy_batch(&header.encode(), &entry.bytes[BATCH_HEADER_LEN..]);
        entry.ring_position = self.ring().push(owner.incarnation, &header, &entry.bytes, urgency);
        self.counts.batches += 1;
        if self.admissible_bytes_while_nearly_full > 0 {
            self.admissible_bytes_while_nearly_full -= entry.bytes.len() as i64;
        }
        if awaited_level > Ack::Appended {
            let waiter = JournalWaiter {
                partition: owner.partition.clone(),
                end_offset: entry.end_offset(),
            };
            self.add_waiter(awaited_level, waiter);
        }
        self.backlogs.push(owner, entry);
        if let Some(ring) = self.ring.as_ref().filter(|ring| self.growth.may_be_requested(ring))
            && self.oldest_needed_position(ring) < position_to_drain_for_space(ring)
        {
            self.growth.request();
        }
    }

    /// The head that doubles the ring, if that is wanted and possible now.
    fn grown_file_header(&self, ring: &Ring) -> Option<JournalHead> {
        let head = self.current_file_header(ring).filter(|_| self.fault.is_none())?;
        self.growth.doubled(ring, head)
    }

    pub(super) fn add_waiter(&mut self, level: Ack, waiter: JournalWaiter) {
        if let Some(ring) = &mut self.ring {
            ring.add_waiter(level, waiter);
        }
    }

    /// The positions that wait for a sync. Nothing is synced after a fault.
    pub(super) fn unsynced_positions(&self) -> Range<u64> {
        let ring = self.ring.as_ref().filter(|_| self.fault.is_none());
        ring.map_or(0..0, |ring| ring.synced_position..ring.flush_target_covering_all_records())
    }

    pub(super) fn request_flush(&mut self, level: Ack) {
        self.ring.iter_mut().for_each(|ring| ring.request_flush(level));
    }

    pub(super) fn release_drained_batches(&mut self, incarnation: u64, next_offset: u64) {
        let released = self.backlogs.release_batches_below(incarnation, next_offset);
        let Some(ring) = self.ring.as_ref().filter(|_| released > 0) else { return };
        // Each released byte allows some new bytes to be admitted. The free space has to last until
        // all other backlogs are drained, which suggests the ratio of free bytes to backlog bytes.
        // Twice that is still safe, because the ratio is recomputed after each drain, and falls as
        // the free space is used.
        let free = ring
            .stored_file_header
            .size
            .saturating_sub(ring.end_position() - self.oldest_needed_position(ring));
        let ratio = (2.0 * free as f64 / self.backlogs.backlog_bytes().max(1) as f64).min(4.0);
        self.admissible_bytes_while_nearly_full = MAX_ADMISSIBLE_BYTES_WHILE_NEARLY_FULL
            .min(self.admissible_bytes_while_nearly_full + (released as f64 * ratio) as i64);
        self.counts.drains += 1;
        self.ticks_without_progress = 0;
    }

    /// The next step; `None` if only a completion or a new batch can lead to one.
    pub(super) fn next_step(&mut self) -> Option<JournalStep> {
        if self.phase == JournalPhase::Stopped {
            return None;
        }
        // Start I/O before notifying partitions, so that the device is busy while they run.
        self.next_io_step()
            .or_else(|| self.next_callback_step())
            .or_else(|| self.next_maintenance_step())
    }

    fn next_io_step(&mut self) -> Option<JournalStep> {
        let ring = self.ring.as_mut().filter(|_| self.fault.is_none())?;
        if ring.should_close_group()
            && self.overlap_estimator.should_write_now(ring.open_group_record_count_if_dsync())
        {
            ring.close_group();
            self.in_flight.write_submission = WriteSubmissionState::Due;
        }
        if let Some(group) = ring.next_write() {
            self.in_flight.writes += 1;
            self.counts.writes += 1;
            self.counts.syncs += u64::from(group.needs_dsync);
            self.counts.bytes_written += corelog_io::align_up(group.len);
            return Some(JournalStep::Write(group));
        }
        if let Some(zeros) = ring.next_zero_fill() {
            self.in_flight.writes += 1;
            return Some(JournalStep::ZeroFill(zeros));
        }
        if self.in_flight.write_submission == WriteSubmissionState::Due {
            self.in_flight.write_submission = WriteSubmissionState::InProgress;
            return Some(JournalStep::SubmitWrites);
        }
        if ring.is_sync_due() && !std::mem::replace(&mut self.in_flight.syncing, true) {
            self.counts.syncs += 1;
            return Some(JournalStep::Sync(ring.written_position));
        }
        ring.take_flush_timer().map(JournalStep::StartFlushTimer)
    }

    fn next_callback_step(&mut self) -> Option<JournalStep> {
        let ring = self.ring.as_mut()?;
        // Report all progress before a failure. Otherwise durable batches would be reported as
        // lost.
        if (self.in_flight.write_submission == WriteSubmissionState::Idle || self.fault.is_some())
            && let Some(reached) = ring.pop_reached_offset()
        {
            return Some(JournalStep::NotifyOffsetReached(reached));
        }
        if let Some(fault) = &self.fault
            && let Some(waiter) = self.partitions_to_notify_of_fault.pop_front()
        {
            return Some(JournalStep::NotifyFailure(waiter, Rc::clone(fault)));
        }
        let ring = self.ring.as_ref()?;
        if !self.space_waiters.is_empty()
            && (!self.is_running_and_healthy() || self.can_accept_batch(ring))
        {
            return self.space_waiters.pop_front().map(JournalStep::NotifySpaceAvailable);
        }
        let below = match self.fault {
            Some(_) => u64::MAX,
            None if self.grown_file_header(ring).is_some() => self.drain_below_position,
            None => position_to_drain_for_space(ring).max(self.drain_below_position),
        };
        if self.in_flight.drains < CONCURRENT_DRAINS_MAX
            && let Some(partition) = self.backlogs.next_to_drain(below)
        {
            self.in_flight.drains += 1;
            return Some(JournalStep::Drain(partition));
        }
        None
    }

    fn next_maintenance_step(&mut self) -> Option<JournalStep> {
        let ring = self.ring.as_ref()?;
        if self.fault.is_none() && !self.in_flight.yielding_for_records && ring.should_close_group()
        {
            let records = ring.open_group_record_count_if_dsync();
            let Some(delay) = self.overlap_estimator.time_to_wait(records) else {
                self.in_flight.yielding_for_records = true;
                return Some(JournalStep::YieldForMoreRecords);
            };
            let group_position = ring.open_group_position();
            if self.in_flight.waiting_group_position.replace(group_position) != Some(group_position)
            {
                return Some(JournalStep::WaitForProducers(FlushTimer { delay, group_position }));
            }
        }
        if self.phase == JournalPhase::Closing {
            return None;
        }
        if !self.in_flight.storing_file_header
            && !self.in_flight.syncing
            && let Some(head) = self.grown_file_header(ring)
        {
            self.in_flight.storing_file_header = true;
            self.in_flight.syncing = true;
            return Some(JournalStep::Grow { from: ring.stored_file_header.size, head });
        }
        let head = self
            .current_file_header(ring)
            .filter(|head| *head != ring.stored_file_header || self.fault.is_some());
        if let Some(head) = head.filter(|_| !self.in_flight.storing_file_header) {
            let freed = head.start - ring.stored_file_header.start;
            let is_needed =
                freed >= ring.stored_file_header.size / 32 || (freed > 0 && !ring.has_space());
            if self.is_file_header_write_due || (is_needed && self.fault.is_none()) {
                (self.in_flight.storing_file_header, self.is_file_header_write_due) = (true, false);
                return Some(JournalStep::StoreFileHeader(head));
            }
        }
        if self.fault.is_none() {
            if self.is_stalled && !self.is_nearly_full(ring) && self.can_accept_batch(ring) {
                (self.is_stalled, self.ticks_without_progress) = (false, 0);
                return Some(JournalStep::ReportResumed);
            }
            if !self.is_stalled && self.ticks_without_progress >= TICKS_UNTIL_STALLED {
                self.is_stalled = true;
                return Some(JournalStep::ReportStalled);
            }
        }
        let is_idle = self.backlogs.backlogs_in_ring_count() == 0
            && ring.synced_position == ring.end_position()
            && head.is_none();
        (!is_idle && !std::mem::replace(&mut self.in_flight.has_maintenance_timer, true))
            .then_some(JournalStep::StartMaintenanceTimer)
    }

    /// The head that describes the ring now. After a fault, this is `None` until the whole ring is
    /// unused.
    fn current_file_header(&self, ring: &Ring) -> Option<JournalHead> {
        let start = match self.fault {
            None => self.oldest_needed_position(ring),
            Some(_) if self.backlogs.backlogs_in_ring_count() == 0 && self.is_ring_idle() => {
                ring.end_position()
            }
            Some(_) => return None,
        };
        Some(JournalHead {
            start,
            synced: ring.synced_position.max(start),
            ..ring.stored_file_header
        })
    }

    fn is_ring_idle(&self) -> bool {
        self.in_flight.writes == 0
            && !self.in_flight.syncing
            && !self.in_flight.yielding_for_records
    }

    /// Records that a write has completed, or with `None` that it has failed.
    pub(super) fn on_write_completed(&mut self, write: Option<CompletedWrite>) {
        self.in_flight.writes -= 1;
        self.on_writes_submitted();
        if let Some(write) = write {
            self.ring().on_write_completed(write);
            self.ticks_without_progress = 0;
            self.publish_progress();
        }
    }

    pub(super) fn recycle(&mut self, written: RecordGroup) {
        self.ring().recycle(written);
    }

    pub(super) fn on_zero_fill_completed(&mut self) {
        self.in_flight.writes -= 1;
        self.ring().on_zero_fill_completed();
    }

    fn publish_progress(&mut self) {
        let written = self.ring().written_position;
        let synced = self.ring().durable_position();
        self.progress.written_position.set(written);
        self.progress.synced_position.set(synced);
    }

    pub(super) fn on_yield_for_records_ended(&mut self) {
        self.in_flight.yielding_for_records = false;
        if self.ring().should_close_group() {
            self.ring().close_group();
        }
    }

    pub(super) fn on_wait_for_producers_ended(&mut self, position: u64) {
        if self.ring().open_group_position() == position {
            self.ring().close_group();
        }
    }

    pub(super) fn on_writes_submitted(&mut self) {
        self.in_flight.write_submission = WriteSubmissionState::Idle;
    }

    pub(super) fn on_flush_timer(&mut self, position: u64) {
        self.ring().on_flush_timer(position);
    }

    pub(super) fn on_sync_completed(&mut self, position: Option<u64>) {
        self.in_flight.syncing = false;
        if let Some(position) = position {
            self.ring().synced_position = position;
            self.publish_progress();
        }
    }

    /// Records that `head` was stored, or with `None` that storing it failed.
    pub(super) fn on_file_header_stored(&mut self, head: Option<JournalHead>) -> FaultChange {
        self.in_flight.storing_file_header = false;
        let Some(head) = head else { return FaultChange::Unchanged };
        let is_unused = self.backlogs.backlogs_in_ring_count() == 0
            && self.is_ring_idle()
            && head.start == self.ring().end_position();
        let is_repaired = is_unused && self.fault.take().is_some();
        match is_repaired {
            true => (self.ring, self.is_stalled) = (Some(Ring::new(head)), false),
            false => self.ring().stored_file_header = head,
        }
        self.ticks_without_progress = 0;
        if is_repaired { FaultChange::Ended } else { FaultChange::Unchanged }
    }

    /// Records that the ring has grown and `head` is stored, or with `None` that it has not.
    pub(super) fn on_growth_ended(&mut self, head: Option<JournalHead>) {
        self.in_flight.storing_file_header = false;
        self.in_flight.syncing = false;
        let Some(ring) = &mut self.ring else { return };
        match head {
            Some(head) => ring.on_grown(head),
            None => self.growth.postpone(ring),
        }
        self.counts.doublings += u64::from(head.is_some());
        self.growth.end();
    }

    pub(super) fn is_running(&self) -> bool {
        self.phase == JournalPhase::Running
    }

    /// Makes every batch that is in the ring now due for a drain.
    pub(super) fn request_drain_of_all_backlogs(&mut self) {
        self.drain_below_position = self.ring().end_position();
    }

    pub(super) fn on_drain_ended(&mut self) {
        self.in_flight.drains -= 1;
    }

    /// Records an I/O error. Returns true if the journal was not already in its fault state.
    pub(super) fn record_fault_if_first(&mut self, error: &IoError) -> bool {
        self.counts.faults += 1;
        let is_first = self.fault.is_none();
        if is_first {
            (self.fault, self.partitions_to_notify_of_fault) =
                (Some(Rc::new(error.duplicate())), self.backlogs.waiters_for_all_partitions());
        }
        is_first
    }

    pub(super) fn on_maintenance_tick(&mut self) {
        (self.in_flight.has_maintenance_timer, self.is_file_header_write_due) = (false, true);
        self.ticks_without_progress =
            if self.space_waiters.is_empty() { 0 } else { self.ticks_without_progress + 1 };
        self.ring().request_sync_of_written();
        let end = self.ring().end_position();
        if self.ring_end_at_recent_ticks.back() == Some(&end)
            || self.backlogs.backlogs_in_ring_count() == 0
        {
            self.arena.shrink();
        }
        self.tick_count += 1;
        if self.is_enabled_on_demand
            && !self.is_traffic_bursty
            && self.ring_end_at_recent_ticks.back() == Some(&end)
        {
            self.drain_below_position = end;
        } else if self.is_enabled_on_demand
            && self.tick_count.is_multiple_of(IDLE_TICKS_BEFORE_DRAIN)
            && let Some(earlier) =
                self.ring_end_at_recent_ticks.iter().nth_back(IDLE_TICKS_BEFORE_DRAIN - 1)
        {
            self.backlogs.schedule_drains_of_idle_partitions(*earlier);
        }
        self.ring_end_at_recent_ticks.push_back(end);
        if self.ring_end_at_recent_ticks.len() > MAX_BATCH_AGE_TICKS_BEFORE_DRAIN {
            self.drain_below_position = self
                .drain_below_position
                .max(self.ring_end_at_recent_ticks.pop_front().unwrap_or_default());
        }
    }

    pub(super) fn begin_closing(&mut self) {
        if self.phase == JournalPhase::Running {
            self.phase = JournalPhase::Closing;
            self.request_flush(Ack::Durable);
        }
    }

    /// Like [`BacklogRegistry::journaled_offsets`], but pending while a sync may still raise the
    /// result.
    pub(super) fn journaled_offsets(&self, incarnation: u64) -> Poll<Option<JournaledOffsets>> {
        let reached = self.backlogs.journaled_offsets(incarnation, self.ring.as_ref());
        let is_synced =
            self.ring.as_ref().is_none_or(|ring| ring.synced_position == ring.end_position());
        let is_final = reached.is_none_or(|it| it.durable_end == it.end_offset)
            || self.fault.is_some()
            || is_synced;
        if is_final { Poll::Ready(reached) } else { Poll::Pending }
    }

    /// True if nothing is in flight, and nothing more will be synced.
    pub(super) fn is_quiescent(&self) -> bool {
        let is_synced =
            self.ring.as_ref().is_none_or(|ring| ring.synced_position == ring.end_position());
        self.is_ring_idle()
            && !self.in_flight.storing_file_header
            && (is_synced || self.fault.is_some())
    }

    /// Stops the journal, and returns the final head to store, if there is one.
    pub(super) fn stop(&mut self) -> Option<JournalHead> {
        self.phase = JournalPhase::Stopped;
        let head = self.current_file_header(self.ring.as_ref()?)?;
        Some(JournalHead { is_closed: true, ..head })
    }

    pub(super) fn stats(&self, now_us: u64) -> JournalStats {
        let ring = self.ring.as_ref();
        JournalStats {
            is_active: self.is_running_and_healthy(),
            is_on_standby: self.is_enabled_on_demand
                && ring.is_none()
                && self.backlogs.pending_replay_count() == 0,
            capacity_bytes: ring.map_or(0, |ring| ring.stored_file_header.size),
            used_bytes: ring.map_or(0, |ring| {
                ring.stored_file_header
                    .size
                    .min(ring.end_position() - self.oldest_needed_position(ring))
            }),
            backlog_bytes: self.backlogs.backlog_bytes(),
            backlog_partitions: self.backlogs.backlogs_in_ring_count(),
            drain_lag_us: self
                .backlogs
                .oldest_timestamp()
                .map_or(0, |at| now_us.saturating_sub(at)),
            waiting_partitions: self.space_waiters.len(),
            replays: self.backlogs.pending_replay_count(),
            ..self.counts
        }
    }
}
