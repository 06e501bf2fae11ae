//! A shard's journal: a write-ahead log that lets the small batches of all its partitions share one
//! write and one sync.
//!
//! A journaled batch also stays in memory, in its partition's *backlog*, which serves polls. It is
//! released after a *drain* has copied it to the segment, synced the segment and stored the durable
//! mark. The journal file is read only at startup.
//!
//! 1. A batch enters the journal only if its predecessors are in the journal or durable in the
//!    segment. The segments therefore always hold a prefix of the log.
//! 2. Space is reused only after every batch in it is below a stored mark or belongs to a deleted
//!    partition, and the start position in both slots of the journal's head has passed it.
//! 3. Replay selects batches by incarnation, offset and timestamp, so it can be repeated.
//! 4. A journal is never continued after a restart. It is replayed, and a new one is created.
//!
//! | file | contents |
//! | --- | --- |
//! | `backlog`, `arena` | a partition's journaled batches, and their memory |
//! | `ring` | groups of records, and the written and synced positions; no I/O |
//! | `write_overlap` | whether a group of durable appends waits for more records |
//! | `cost` | whether batches are cheaper in the journal than in their segments |
//! | `growth` | when the ring may double |
//! | `pins` | which partition still needs which part of the ring |
//! | `state` | decides the next step: admission, writes, syncs, drains; no I/O |
//! | `driver` | carries out those steps |
//! | `file` | creates the file and stores its head (the file header) |
//! | `recovered` | reads the file of an earlier run |
//! | `removal_detection` | detects that the file is no longer at its path |
//! | `salvage` | finds the batches that follow a damaged header |

mod arena;
pub(crate) mod backlog;
mod cost;
mod driver;
mod file;
mod growth;
mod pins;
mod recovered;
mod removal_detection;
mod ring;
mod salvage;
mod state;
mod write_overlap;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::Poll;

use corelog_format::BatchHeader;
use corelog_io::task::boxed;
use corelog_io::{IoError, Platform};

pub(crate) use cost::{BatchArrival, CheaperPath};
pub use recovered::{Recovered, Replay};
pub(crate) use ring::FlushUrgency;
pub(crate) use state::{BatchOffer, BatchOfferDecision};

use self::backlog::{Backlog, BacklogEntry};
use self::cost::CostModel;
use self::file::JournalFile;
use self::growth::Growth;
use self::pins::BacklogForReplay;
use self::ring::{JournalWaiter, Ring};
use self::state::JournalState;
use crate::batch::Ack;
use crate::error::OpenError;
use crate::resources::Shared;
use crate::resources::scheduler::UnsyncedAgeTracker;
use crate::signal::Signal;

/// The configuration of a new journal.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JournalConfig {
    /// The path of the journal file. The file must not exist, but its directory must.
    pub path: PathBuf,
    /// The size of the ring in bytes: a multiple of 4 KiB from 256 KiB to 4 GiB. It also bounds the
    /// memory of the backlogs.
    pub bytes: u64,
    /// Whether the ring starts with a few MiB, and doubles up to `bytes` whenever it fills. Default
    /// false.
    pub grows: bool,
    /// The engine's shard count. Default 1.
    pub shards: u32,
    /// A random number that is mixed into the checksums, so that producers cannot forge journal
    /// records.
    pub salt: u64,
    /// The journal is used while more than this many partitions receive small batches. With 0, it
    /// is used for every batch that fits. Default 8.
    pub direct_partitions: usize,
    /// Whether the journal is also used whenever measurements show that it costs the device less.
    /// Default false.
    pub routes_by_cost: bool,
}

impl JournalConfig {
    /// Journals that grow take at most the free disk space divided by this number, all together.
    pub const FREE_SPACE_TO_JOURNAL_RATIO_MIN: u64 = 16;

    /// Creates the configuration for a journal of `bytes` at `path`, with default options.
    pub fn new(path: PathBuf, bytes: u64, salt: u64) -> Self {
        JournalConfig {
            path,
            bytes,
            grows: false,
            shards: 1,
            salt,
            direct_partitions: 8,
            routes_by_cost: false,
        }
    }
}

/// A change in whether a journal accepts batches. While it does not, batches go directly to their
/// segments.
#[derive(Debug)]
#[non_exhaustive]
pub enum JournalNotice<'a> {
    /// A write or a sync failed. Partitions with batches that were not durable are poisoned.
    Failed(&'a IoError),
    /// The journal is full, and its space cannot be freed because a partition cannot be drained.
    Stalled,
    /// The journal accepts batches again.
    Resumed,
}

/// A journal's current usage, and its counters since it was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JournalStats {
    /// Whether the journal is started, and has neither failed nor stalled.
    pub is_active: bool,
    /// Whether the journal is automatic (see `Journal::automate`), has not been needed yet and has
    /// nothing to replay.
    pub is_on_standby: bool,
    /// The current size of the ring in bytes; 0 until it is created.
    pub capacity_bytes: u64,
    /// Bytes of the ring that cannot be reused yet.
    pub used_bytes: u64,
    /// Bytes of batches that wait in memory to be drained.
    pub backlog_bytes: u64,
    /// Partitions that have batches waiting to be drained.
    pub backlog_partitions: usize,
    /// The age of the oldest batch that waits to be drained, in microseconds.
    pub drain_lag_us: u64,
    /// Partitions that wait for journal space.
    pub waiting_partitions: usize,
    /// Partitions whose batches from an earlier run are not yet in their segments.
    pub replays: usize,
    /// Batches journaled.
    pub batches: u64,
    /// Writes to the journal, one per group of records.
    pub writes: u64,
    /// The bytes written, including headers and padding. Divided by `capacity_bytes`, this gives
    /// the number of times that the ring has wrapped.
    pub bytes_written: u64,
    /// Syncs begun, including groups whose write is durable by itself.
    pub syncs: u64,
    /// Drains that released batches.
    pub drains: u64,
    /// Times a partition had to wait for journal space.
    pub waits: u64,
    /// Times the ring has doubled.
    pub doublings: u64,
    /// Writes and syncs that failed.
    pub faults: u64,
}

/// The positions below which a journal's groups are written and synced. Partitions derive their
/// watermarks from these positions, so the journal only has to notify partitions that have waiting
/// requests.
#[derive(Default)]
pub(crate) struct JournalProgress {
    pub(crate) written_position: Cell<u64>,
    pub(crate) synced_position: Cell<u64>,
}

/// The callbacks through which a journal notifies and drains a partition.
pub(crate) trait JournaledPartition {
    /// Reports that the awaited batches below `end_offset` have reached `level` in the journal.
    fn on_journal_progress(self: Rc<Self>, level: Ack, end_offset: u64);
    /// Reports that the journal has failed and makes nothing more durable. The partition's
    /// journaled batches end at `end_offset`.
    fn on_journal_failure(self: Rc<Self>, end_offset: u64, error: &IoError);
    /// Reports that the wait for journal space has ended, so the partition should offer its next
    /// batch again.
    fn on_journal_space_available(self: Rc<Self>);
    /// Makes one attempt to drain the partition's backlog. After a failure, the partition retries
    /// by itself.
    fn drain(self: Rc<Self>) -> Pin<Box<dyn Future<Output = ()>>>;
}

/// What the journal holds for a partition that is being opened.
pub(crate) struct BatchesToReplay {
    pub(crate) entries: Vec<BacklogEntry>,
    /// If the partition may have lost batches, the error that explains why.
    pub(crate) possible_loss: Option<Arc<IoError>>,
}

/// The journal of one shard. Cheap to clone; local to its thread.
///
/// Its partitions are opened with [`Partition::open_journaled`](crate::Partition::open_journaled)
/// and must have distinct incarnations. At startup:
///
/// 1. [`Journal::read`] each file of the last run, and [`Journal::restore`] its batches on the
///    shards that own their partitions.
/// 2. Open the partitions. They take appends at once, without the journal.
/// 3. When [`JournalStats::replays`] is 0 on every shard, remove the old files.
/// 4. [`Journal::create`] the new file and [`Journal::start`].
#[derive(Clone)]
pub struct Journal<P: Platform> {
    core: Rc<JournalCore<P>>,
}

struct JournalCore<P: Platform> {
    shared: Shared<P>,
    state: RefCell<JournalState>,
    file: RefCell<Option<Rc<JournalFile<P>>>>,
    /// `None` unless batches are routed by cost.
    cost_model: RefCell<Option<CostModel>>,
    file_creation_callback: Cell<Option<Box<dyn FnOnce()>>>,
    is_running_steps: Cell<bool>,
    unsynced_age: UnsyncedAgeTracker,
    /// Raised whenever the driver has run out of steps.
    became_idle: Rc<Signal>,
    observer: Box<dyn Fn(&JournalNotice<'_>)>,
}

impl<P: Platform> Journal<P> {
    /// Creates a journal that has no file yet. `observer` must not call back into the journal.
    pub fn new(shared: Shared<P>, observer: impl Fn(&JournalNotice<'_>) + 'static) -> Self {
        let core = JournalCore {
            unsynced_age: shared.new_unsynced_age_tracker(),
            shared,
            state: RefCell::default(),
            file: RefCell::default(),
            cost_model: RefCell::default(),
            file_creation_callback: Cell::default(),
            is_running_steps: Cell::new(false),
            became_idle: Rc::default(),
            observer: Box::new(observer),
        };
        Journal { core: Rc::new(core) }
    }

    /// Makes the journal automatic. It is then used whenever it costs the device less than segment
    /// writes, and a partition is drained on a flush and when its traffic stops. `on_need` is
    /// called when the file is worth creating, and must not call back into the journal.
    pub fn automate(&self, on_need: impl FnOnce() + 'static) {
        self.core.state.borrow_mut().is_enabled_on_demand = true;
        self.core.cost_model.borrow_mut().get_or_insert_default();
        self.core.file_creation_callback.set(Some(Box::new(on_need)));
    }

    /// Reads any shard's journal file from an earlier run, and makes its records durable.
    ///
    /// # Errors
    /// The file is locked, is of a newer release, or cannot be read for a reason other than damage.
    pub async fn read(&self, path: &Path) -> Result<Recovered, OpenError> {
        boxed(recovered::recover_journal_file(&self.core.shared, path)).await
    }

    /// Makes the partition of `incarnation` replay these batches when it is opened.
    pub fn restore(&self, incarnation: u64, replay: Replay) {
        self.core.state.borrow_mut().backlogs.register_recovered_backlog(incarnation, replay);
    }

    /// Discards the batches of a partition that is closed and deleted.
    pub fn forget(&self, incarnation: u64) {
        self.core.state.borrow_mut().backlogs.remove_backlog(incarnation);
        self.core.run_steps();
    }

    /// Creates the journal file durably, with all its space allocated. This must not be called
    /// after [`Journal::start`].
    ///
    /// # Errors
    /// The file may be left behind; remove it before the next attempt.
    pub async fn create(&self, config: &JournalConfig) -> Result<(), IoError> {
        let earlier = self.core.file.take();
        drop(earlier);
        let bytes = if config.grows { Growth::first_size(config.bytes) } else { config.bytes };
        let (file, head) = JournalFile::create(&self.core.shared, config, bytes).await?;
        self.core.file.replace(Some(Rc::new(file)));
        self.core.state.borrow_mut().on_file_created(Ring::new(head), config);
        if config.routes_by_cost {
            self.core.cost_model.borrow_mut().get_or_insert_default();
        }
        Ok(())
    }

    /// Starts to accept batches, if the file was created. A replica's batches that are not visible
    /// yet bypass the journal.
    pub fn start(&self) {
        self.core.state.borrow_mut().start();
    }

    /// Makes every journaled batch durable and closes the file. Close the partitions first. Batches
    /// that they could not drain stay in the file.
    ///
    /// # Errors
    /// The head was not stored. The next startup reads the file as after a crash.
    pub async fn close(&self) -> Result<(), IoError> {
        let core = &self.core;
        core.state.borrow_mut().begin_closing();
        core.run_steps();
        while !core.state.borrow().is_quiescent() {
            core.became_idle.wait().await;
        }
        let head = core.state.borrow_mut().stop();
        let Some(file) = core.file.take() else { return Ok(()) };
        if let Some(head) = head {
            file.store_file_header(head).await?;
        }
        match Rc::into_inner(file) {
            Some(file) => file.close().await,
            None => Ok(()),
        }
    }

    /// Whether the journal holds a batch, of this run or an earlier one, that may be in no segment.
    pub fn has_undrained_batches(&self) -> bool {
        !self.core.state.borrow().backlogs.is_empty()
    }

    /// Returns the journal's current usage and counters.
    pub fn stats(&self) -> JournalStats {
        self.core.state.borrow().stats(self.core.now_us())
    }

    pub(crate) fn is_enabled_on_demand(&self) -> bool {
        self.core.state.borrow().is_enabled_on_demand
    }

    /// Records a small batch in the cost model, and returns where it is cheaper to write.
    /// `last_segment_write_us` is state that the partition keeps between calls, initially 0.
    pub(crate) fn record_batch(
        &self,
        batch: BatchArrival,
        last_segment_write_us: &mut u64,
    ) -> CheaperPath {
        let Some(cost_model) = &mut *self.core.cost_model.borrow_mut() else {
            return CheaperPath::Segment;
        };
        let cheaper = cost_model.record_batch(
            batch,
            last_segment_write_us,
            self.core.shared.device_capacity_per_shard(),
        );
        if cost_model.is_journal_worth_creating()
            && let Some(on_need) = self.core.file_creation_callback.take()
        {
            on_need();
        }
        cheaper
    }

    /// Returns whether the journal accepts a batch now. `cheaper` is the last result of
    /// [`Journal::record_batch`] for its partition.
    pub(crate) fn offer_batch(
        &self,
        offer: BatchOffer<'_>,
        cheaper: CheaperPath,
    ) -> BatchOfferDecision {
        self.core.state.borrow_mut().offer_batch(offer, cheaper)
    }

    /// Calls [`JournaledPartition::on_journal_space_available`] once an offer would no longer
    /// return [`BatchOfferDecision::Wait`].
    pub(crate) fn notify_when_space_available(&self, partition: Weak<dyn JournaledPartition>) {
        self.core.state.borrow_mut().add_space_waiter(partition);
        self.core.run_steps();
    }

    /// Adds the batch for which [`Journal::offer_batch`] has just returned
    /// [`BatchOfferDecision::Accept`].
    pub(crate) fn push(&self, owner: BatchOwner<'_>, batch: StampedBatch, urgency: FlushUrgency) {
        self.core.state.borrow_mut().push(owner, batch, urgency);
        self.core.run_steps();
    }

    /// Flushes all pushed batches to `level` without delay, then calls
    /// [`JournaledPartition::on_journal_progress`].
    pub(crate) fn flush(
        &self,
        partition: Weak<dyn JournaledPartition>,
        level: Ack,
        end_offset: u64,
    ) {
        self.core.state.borrow_mut().add_waiter(level, JournalWaiter { partition, end_offset });
        self.request_flush(level);
    }

    /// Calls [`JournaledPartition::on_journal_progress`] when the batches that a partition has
    /// pushed are written.
    pub(crate) fn notify_when_written(&self, incarnation: u64) {
        let mut state = self.core.state.borrow_mut();
        if let Some(waiter) = state.backlogs.waiter_for(incarnation) {
            state.add_waiter(Ack::Written, waiter);
        }
    }

    fn request_flush(&self, level: Ack) {
        self.core.state.borrow_mut().request_flush(level);
        self.core.run_steps();
    }

    pub(crate) fn progress(&self) -> Rc<JournalProgress> {
        Rc::clone(&self.core.state.borrow().progress)
    }

    /// Tries to make a partition's batches durable in the journal, and returns how far they are
    /// written and durable. Returns `None` if that is unknown, in which case any of them may have
    /// been acknowledged.
    pub(crate) async fn sync_partition_batches(
        &self,
        incarnation: u64,
    ) -> Option<JournaledOffsets> {
        self.request_flush(Ack::Durable);
        loop {
            if let Poll::Ready(reached) = self.core.state.borrow().journaled_offsets(incarnation) {
                return reached;
            }
            self.core.became_idle.wait().await;
        }
    }

    /// Releases a partition's batches below `next_offset`, which the durable mark in its manifest
    /// has reached.
    pub(crate) fn release_drained_batches(&self, incarnation: u64, next_offset: u64) {
        self.core.state.borrow_mut().release_drained_batches(incarnation, next_offset);
        self.core.run_steps();
    }

    /// Whether the partition must record that it assigns the offsets of lost messages again (see
    /// [`Replay::forked`]). This clears the flag.
    pub(crate) fn take_pending_history_fork(&self, incarnation: u64) -> bool {
        self.core
            .state
            .borrow_mut()
            .backlogs
            .incarnations_with_pending_history_fork
            .remove(&incarnation)
    }

    /// Returns the batches that a partition must replay as it opens, from an earlier run or an
    /// earlier open instance.
    pub(crate) fn batches_to_replay(&self, incarnation: u64) -> BatchesToReplay {
        let BacklogForReplay { batches, earlier_instance } =
            self.core.state.borrow_mut().backlogs.copy_backlog_for_replay(incarnation);
        // After a panic, the earlier instance of the partition may still be alive. Poison it, so
        // that it cannot write.
        if let Some(earlier) = earlier_instance {
            let why = std::io::Error::other("the partition was opened again");
            earlier.on_journal_failure(
                u64::MAX,
                &IoError::new(corelog_io::IoOp::Write, "journal", why),
            );
        }
        batches
    }

    /// The salt of the earlier run's journal, if a partition's batches come from there.
    pub(crate) fn replayed_journal_salt(&self, incarnation: u64) -> Option<u64> {
        self.core.state.borrow().backlogs.old_journal_salt(incarnation)
    }
}

/// The offsets below which a partition's journaled batches are written and durable.
#[derive(Clone, Copy)]
pub(crate) struct JournaledOffsets {
    pub(crate) written_end: u64,
    pub(crate) durable_end: u64,
    /// The offset after the partition's last journaled batch.
    end_offset: u64,
}

impl JournaledOffsets {
    /// Returns the state in which every batch below `end` is durable.
    pub(crate) fn all_durable(end: u64) -> JournaledOffsets {
        JournaledOffsets { written_end: end, durable_end: end, end_offset: end }
    }
}

/// A batch that has its offset and timestamp, and is ready to be pushed into the journal.
pub(crate) struct StampedBatch {
    pub(crate) header: BatchHeader,
    /// The backlog entry. Its bytes are still the producer's, with the unstamped header.
    pub(crate) entry: BacklogEntry,
    /// The level at which [`JournaledPartition::on_journal_progress`] is called. With
    /// [`Ack::Appended`] it is not called.
    pub(crate) awaited_ack_level: Ack,
}

/// The partition that pushes a batch.
pub(crate) struct BatchOwner<'a> {
    pub(crate) incarnation: u64,
    pub(crate) backlog: &'a Rc<RefCell<Backlog>>,
    pub(crate) partition: Weak<dyn JournaledPartition>,
}
