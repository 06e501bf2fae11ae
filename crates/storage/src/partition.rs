//! One partition: what its owner asks of it, and what its parts share.
//!
//! Everything lives on one thread. The appender decides what happens next; `pump.rs` does it.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use corelog_format::Mark;
use corelog_io::{Clock, IoError, Platform};

use crate::actives::Active;
use crate::appender::Appender;
use crate::consumers::{Consumers, Listed};
use crate::index::SparseIndex;
use crate::marks::Marks;
use crate::memory::Memory;
use crate::read::{Foreign, Gaps, LogEnd, LogView, Slices};
use crate::reindex::Reindexed;
use crate::retention::Blocked;
use crate::segments::Segments;
use crate::shared::FileOf;
use crate::signal::{Promise, Signal};
use crate::stats::{Now, Tally};
use crate::waiting::Pending;
use crate::{
    Ack, AdmittedBatch, Answer, AppendError, CloseError, Fault, LogConfig, OpenDamage, OpenError,
    OpenReport, PartitionStats, Policy, Shared, Watermarks,
};

/// Where a partition lives and which one it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// An existing directory above `dir`; directories between the two are created, durably. If it is
    /// `dir` itself, a missing directory is an error.
    pub root: PathBuf,
    /// The partition's directory.
    pub dir: PathBuf,
    /// The id that is stamped into every batch.
    pub partition_id: u32,
    /// Raised whenever the id begins a new life; a directory of another incarnation is refused.
    pub incarnation: u64,
}

/// One partition's log. Cheap to clone; local to its thread.
pub struct Partition<P: Platform, A: Answer> {
    pub(crate) inner: Rc<Inner<P, A>>,
}

impl<P: Platform, A: Answer> Clone for Partition<P, A> {
    fn clone(&self) -> Self {
        Partition { inner: Rc::clone(&self.inner) }
    }
}

pub(crate) struct Inner<P: Platform, A: Answer> {
    pub(crate) shared: Shared<P>,
    pub(crate) place: Rc<Place>,
    pub(crate) config: Rc<LogConfig>,
    pub(crate) appender: Rc<RefCell<Appender<P::Disk, A>>>,
    /// The active segment's file; `None` while parked, with a fault at the opening, once closed.
    pub(crate) file: RefCell<Option<Active<FileOf<P>>>>,
    /// The file was used since others have asked for it last.
    pub(crate) used: Cell<bool>,
    pub(crate) marks: Marks,
    pub(crate) gaps: Gaps,
    pub(crate) policy: Cell<Policy>,
    pub(crate) blocked: Blocked,
    /// The last stamp was ahead of the wall clock, which was reported.
    pub(crate) stamps_ahead: Cell<bool>,
    pub(crate) reindexed: Reindexed,
    pub(crate) consumers: Consumers,
    /// No poll waits any more: the partition is about to close.
    pub(crate) waits_end: Cell<bool>,
    pub(crate) changed: Rc<Signal>,
    /// Where polls ended when `changed` was raised last.
    pub(crate) announced: Cell<u64>,
    /// A task gives the answers that are due.
    pub(crate) answering: Cell<bool>,
    pub(crate) closing: RefCell<Option<Promise<Result<(), CloseError>>>>,
    /// Number of the first chunk that is not under the cache's budget yet.
    pub(crate) cached: Cell<u64>,
    pub(crate) tally: Tally,
    /// Appends are refused for want of space: that was told.
    pub(crate) full: Cell<bool>,
    pub(crate) view: Rc<LogView<P>>,
}

/// What recovery or creation hands over to a running partition.
pub(crate) struct Opened<P: Platform> {
    pub(crate) segments: Segments,
    pub(crate) index: SparseIndex,
    /// The active segment's file; `None` only with a fault.
    pub(crate) file: Option<Rc<FileOf<P>>>,
    pub(crate) start: u64,
    pub(crate) end: Mark,
    /// Bytes of the active file from the block boundary up to its end.
    pub(crate) last_block: Vec<u8>,
    pub(crate) marks: Marks,
    /// What there is of consumers' offsets.
    pub(crate) listed: Listed,
    /// Offsets that a repair has recorded as lost.
    pub(crate) gaps: Vec<Range<u64>>,
    /// Batches below this offset may be another server's, and their times may go back.
    pub(crate) adopted_end: u64,
    /// Why the partition takes no appends.
    pub(crate) fault: Option<IoError>,
    /// Where the durable part ends if that is before `end`. Only with a fault.
    pub(crate) unsynced_from: Option<Mark>,
}

/// Recovers the log, once more where descriptors had run out and others could give some back:
/// running it twice equals running it once.
async fn recover<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
) -> Result<(Opened<P>, OpenReport), OpenError> {
    match crate::recover::open(shared, place, config).await {
        Err(OpenError::Io(error)) if shared.gave_back(&error).await => {
            crate::recover::open(shared, place, config).await
        }
        recovered => recovered,
    }
}

impl<P: Platform, A: Answer> Partition<P, A> {
    /// Opens the partition in `place`, creating it where nothing is there, recovering it where it
    /// was not closed. Data that is damaged is reported, never a reason to refuse.
    pub async fn open(
        shared: Shared<P>,
        place: Place,
        config: LogConfig,
    ) -> Result<(Self, OpenReport), OpenError> {
        config.validate().map_err(OpenError::Config)?;
        let (mut opened, mut report) = recover(&shared, &place, &config).await?;
        let (found, table, damaged) =
            crate::consumers::load(&shared, &place.dir, place.incarnation, opened.listed).await;
        if damaged {
            report.damage.push(OpenDamage::ConsumerOffsets);
        }
        let (consumers, must_store) = Consumers::new(found, table, opened.end.next_offset);
        report.stored_groups = consumers.group_ids();
        opened.end.last_timestamp = opened.end.last_timestamp.max(shared.stamped_us(&place));
        let inner = Self::assemble(shared, place, config, opened, consumers);
        // Before an append could give an offset that counts as consumed.
        if must_store
            && inner.appender.borrow().fault().is_none()
            && let Err(error) = inner.store_offsets_now().await
        {
            inner.poison(error);
            report.read_only = true;
        }
        if !must_store {
            inner.store_offsets_soon();
        }
        inner.offsets_unread();
        Ok((Partition { inner }, report))
    }

    fn assemble(
        shared: Shared<P>,
        place: Place,
        config: LogConfig,
        opened: Opened<P>,
        consumers: Consumers,
    ) -> Rc<Inner<P, A>> {
        let (place, config) = (Rc::new(place), Rc::new(config));
        let life = shared.begin_life();
        let appender = Appender::new(
            place.partition_id,
            Rc::clone(&config),
            shared.limits(),
            life.tally().clone(),
            opened.start,
            opened.end,
            &opened.last_block,
        )
        .durable_to(opened.unsynced_from.unwrap_or(opened.end));
        let appender = Rc::new(RefCell::new(appender));
        let view = LogView {
            shared: shared.clone(),
            place: Rc::clone(&place),
            config: Rc::clone(&config),
            tally: life.tally().clone(),
            end: appender.clone(),
            segments: RefCell::new(opened.segments),
            index: RefCell::new(opened.index),
            memory: Rc::new(RefCell::new(Memory::new(opened.end.position))),
            hints: RefCell::default(),
            slices: Slices::default(),
            foreign: Foreign::new(opened.adopted_end, shared.platform().clock().now_us()),
            poor_index: Cell::new(None),
            life,
        };
        let inner = Inner {
            appender,
            file: RefCell::new(None),
            used: Cell::new(false),
            marks: opened.marks,
            gaps: Gaps::new(opened.gaps),
            policy: Cell::default(),
            blocked: Blocked::default(),
            stamps_ahead: Cell::new(false),
            reindexed: Reindexed::default(),
            consumers,
            waits_end: Cell::new(false),
            changed: Rc::default(),
            announced: Cell::new(opened.end.next_offset),
            answering: Cell::new(false),
            closing: RefCell::default(),
            cached: Cell::new(0),
            tally: view.tally.clone(),
            full: Cell::new(false),
            view: Rc::new(view),
            shared,
            place,
            config,
        };
        if let Some(error) = opened.fault {
            inner.poison(error);
        }
        let inner = Rc::new(inner);
        opened.file.into_iter().for_each(|file| inner.enter(file));
        inner
    }

    /// Appends `batch` behind everything whose `append` was called before. Never waits: `answer`
    /// is called when `ack` is reached: before this returns where it can be, or in the thread's
    /// next turn where the call has sent a write, which goes first.
    pub fn append(&self, batch: AdmittedBatch, ack: Ack, answer: A) {
        self.inner.used.set(true);
        let work = Pending::Append { batch, ack, answer };
        match self.inner.consumers.unread() {
            None => self.inner.appender.borrow_mut().push(work),
            Some(why) => self.inner.appender.borrow_mut().refuse(work, AppendError::Offsets(why)),
        }
        self.inner.pump();
    }

    /// Ends when everything appended before the call has reached `ack`. Takes its place when
    /// called. Dropping the future does not undo the flush.
    pub fn flush(&self, ack: Ack) -> impl Future<Output = Result<(), AppendError>> + use<P, A> {
        let (promise, done) = Promise::new();
        self.inner.appender.borrow_mut().push(Pending::Flush { ack, promise });
        self.inner.pump();
        async move { done.await.unwrap_or(Err(AppendError::Closed)) }
    }

    /// Where the log stands.
    pub fn watermarks(&self) -> Watermarks {
        self.inner.appender.borrow().watermarks()
    }

    /// The offset at which polls end now: nothing at or above it is served.
    pub fn readable_end(&self) -> u64 {
        self.inner.readable_end()
    }

    /// Ends when polls may see more than at the time of the call. Cancel-safe.
    pub fn changed(&self) -> impl Future<Output = ()> + 'static {
        self.inner.changed.wait()
    }

    /// Polls that wait for messages are answered with what is there, from now on.
    pub fn end_waits(&self) {
        self.inner.waits_end.set(true);
        self.inner.changed.raise();
    }

    /// The fault after which the partition takes no more appends.
    pub fn fault(&self) -> Option<Arc<Fault>> {
        self.inner.appender.borrow().fault().cloned()
    }

    /// Makes everything durable, cuts the active file to its exact length, stores the index and
    /// the mark at the end, and gives the handles back. Appends after the call are refused.
    pub async fn close(&self) -> Result<(), CloseError> {
        let (promise, done) = Promise::new();
        {
            let mut closing = self.inner.closing.borrow_mut();
            if closing.is_some() || self.inner.appender.borrow().is_closed() {
                return Err(CloseError::Closed);
            }
            *closing = Some(promise);
        }
        self.end_waits();
        self.inner.appender.borrow_mut().push(Pending::Close);
        self.inner.pump();
        match (done.await, self.fault()) {
            (Some(result), _) => result,
            // A panic ended it.
            (None, Some(fault)) => Err(CloseError::Poisoned(fault)),
            (None, None) => Err(CloseError::Closed),
        }
    }

    /// Counters and queue lengths.
    pub fn stats(&self) -> PartitionStats {
        let inner = &self.inner;
        let appender = inner.appender.borrow();
        let now = Now {
            watermarks: appender.watermarks(),
            segments: inner.view.segments.borrow().len(),
            writes_in_flight: appender.writes_in_flight(),
            waiting_appends: appender.waiting_appends(),
            poisoned: appender.fault().is_some(),
            storage_full: inner.full.get(),
            retention_hold: inner.blocked.hold(),
        };
        PartitionStats::new(now, inner.tally.read())
    }
}

impl<P: Platform, A: Answer> Inner<P, A> {
    pub(crate) fn readable_end(&self) -> u64 {
        self.view.readable_end(self.appender.extent())
    }

    /// The active file. Only asked for while the partition is open and not parked.
    pub(crate) fn active_file(&self) -> Option<Rc<FileOf<P>>> {
        self.file.borrow().as_ref().map(|active| Rc::clone(&active.file))
    }
}
