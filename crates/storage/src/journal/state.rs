//! Decides what the journal does next, and which batches it admits. No I/O.
//!
//! | fill | effect |
//! | --- | --- |
//! | over three quarters | the partitions with the oldest batches are drained |
//! | over seven eighths | bytes are admitted in proportion to what drains release |
//! | full | appends wait; if nothing is released for two seconds, they go to their segments |
//!
//! Partitions that are written in turn all pin the oldest groups, so no space is freed until the last
//! of them is drained. Pacing spreads that wait over many appends.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::Duration;

use corelog_format::{BATCH_HEADER_LEN, JOURNAL_GROUP_ROOM, JournalHead};
use corelog_io::IoError;

use super::arena::Arena;
use super::cost::RARE_US;
use super::overlap::Overlap;
use super::pins::Pins;
use super::ring::{Group, Receipt, Ring, Urgency};
use super::{JournalStats, Member, Owner, Progress, Reached, Stamped};
use crate::batch::Ack;
use crate::canary::{self, Canary};

/// Drains that the journal runs at a time.
const DRAINS_MAX: usize = 64;
/// The journal syncs, stores its head and looks for a stall this often.
pub(super) const TICK: Duration = Duration::from_secs(1);
/// Ticks without progress after which waiting appends go to their segments.
const STALL_TICKS: u32 = 3;
/// A batch is drained after this many ticks at the latest.
const AGE_TICKS: usize = 600;
/// An automatic journal drains a partition that was idle for one to two times this many ticks.
const IDLE_TICKS: usize = 10;
/// The most bytes that pacing admits at once.
const CREDIT_MAX: i64 = 1 << 20;
/// Partitions count as active for one to two periods of this many microseconds.
const PERIOD_US: u64 = 1_000_000;

/// The journal's answer to a small batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Offer {
    Take,
    Wait,
    /// It goes to its segment.
    Decline,
}

/// What the driver has to do.
pub(super) enum Step {
    Write(Group),
    /// Fill these bytes of the file with zeros, then [`State::wrote_zeros`].
    Zero(Range<u64>),
    /// Let the other tasks run once, then [`State::gathered`].
    Gather,
    /// Let the thread pass its writes to the device, then [`State::submitted`].
    Submit,
    /// After this time, [`State::timer_ended`] for this group.
    Timer(Duration, u64),
    /// Sync what is written up to here.
    Sync(u64),
    StoreHead(JournalHead),
    /// After [`TICK`], [`State::tick`].
    Tick,
    Reached(Weak<dyn Member>, Ack, u64),
    Failed(Receipt, Rc<IoError>),
    Admit(Weak<dyn Member>),
    Drain(Rc<dyn Member>),
    Stalled,
    Resumed,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Stopped,
    Running,
    Closing,
}

/// News wait until a write that is to overlap with them is with the device.
#[derive(Default, PartialEq, Eq)]
enum Submitting {
    #[default]
    No,
    Due,
    Awaited,
}

/// Steps that are under way.
#[derive(Default)]
struct Busy {
    writes: usize,
    drains: usize,
    gathering: bool,
    submitting: Submitting,
    syncing: bool,
    storing: bool,
    ticking: bool,
}

/// Counts the partitions that received small batches in this period and the one before.
#[derive(Default)]
struct Activity {
    period: u64,
    counts: [usize; 2],
}

impl Activity {
    fn count(&mut self, now_us: u64, seen: &mut u64) -> usize {
        let period = now_us / PERIOD_US + 1;
        if period != self.period {
            self.counts = [if period == self.period + 1 { self.counts[1] } else { 0 }, 0];
            self.period = period;
        }
        self.counts[1] += usize::from(std::mem::replace(seen, period) != period);
        self.counts[0].max(self.counts[1])
    }
}

#[derive(Default)]
pub(super) struct State {
    pub(super) pins: Pins,
    arena: Arena,
    pub(super) overlap: Overlap,
    pub(super) progress: Rc<Progress>,
    /// Backlogs are drained when their traffic stops.
    pub(super) is_automatic: bool,
    /// Bytes that may wait to be written, for the device's current speed.
    pub(super) unwritten_max: Option<u64>,
    ticks: usize,
    taken_us: u64,
    /// The last pause was short. To drain in each would cost more writes than the journal saves.
    is_bursty: bool,
    ring: Option<Ring>,
    phase: Phase,
    busy: Busy,
    /// Until every backlog is drained and the head has passed all records.
    fault: Option<Rc<IoError>>,
    /// Partitions that are yet to be told of the fault.
    victims: VecDeque<Receipt>,
    is_stalled: bool,
    direct_partitions: usize,
    activity: Activity,
    waiting: VecDeque<Weak<dyn Member>>,
    /// Bytes that pacing admits.
    credit: i64,
    /// Ticks in a row at which partitions waited and nothing had been released.
    idle_ticks: u32,
    is_head_due: bool,
    /// The ring's end at each of the last ticks.
    ends: VecDeque<u64>,
    /// Batches below this position are too old to stay.
    aged_below: u64,
    counts: JournalStats,
}

/// Drains begin when less than this is free. The later they do, the more each one writes.
fn headroom(ring: &Ring) -> u64 {
    (ring.head.size / 4).max(2 * JOURNAL_GROUP_ROOM)
}

impl State {
    pub(super) fn created(&mut self, ring: Ring, direct_partitions: usize) {
        assert_eq!(self.phase, Phase::Stopped, "a running journal is not created again");
        (self.ring, self.direct_partitions) = (Some(ring), direct_partitions);
    }

    pub(super) fn start(&mut self) {
        if self.ring.is_some() {
            self.phase = Phase::Running;
        }
    }

    fn ring(&mut self) -> &mut Ring {
        self.ring.as_mut().expect("only a journal with a file takes steps")
    }

    fn is_active(&self) -> bool {
        self.phase == Phase::Running && self.fault.is_none() && !self.is_stalled
    }

    /// The oldest position that is needed or still being written.
    fn tail(&self, ring: &Ring) -> u64 {
        let oldest = self.pins.oldest().filter(|_| !canary::is(Canary::EarlyReuse));
        oldest.map_or(ring.written, |oldest| oldest.min(ring.written))
    }

    fn is_crowded(&self, ring: &Ring) -> bool {
        ring.end() - self.tail(ring) > ring.head.size - headroom(ring) / 2
    }

    fn has_room(&self, ring: &Ring) -> bool {
        let is_paced = self.credit <= 0 && self.busy.drains > 0 && self.is_crowded(ring);
        ring.has_space() && !ring.is_backed_up(self.unwritten_max) && !is_paced
    }

    pub(super) fn offer(
        &mut self,
        now_us: u64,
        (is_small, is_cheaper): (bool, bool),
        period: &mut u64,
    ) -> Offer {
        let is_wanted = self.direct_partitions == 0
            || (is_small && self.activity.count(now_us, period) > self.direct_partitions)
            || is_cheaper;
        match &self.ring {
            Some(ring) if is_wanted && self.is_active() => match self.has_room(ring) {
                true => {
                    let pause_us = now_us.abs_diff(std::mem::replace(&mut self.taken_us, now_us));
                    if pause_us >= TICK.as_micros() as u64 {
                        self.is_bursty = pause_us <= RARE_US;
                    }
                    self.overlap.appended(now_us);
                    Offer::Take
                }
                false => Offer::Wait,
            },
            _ => Offer::Decline,
        }
    }

    pub(super) fn await_room(&mut self, member: Weak<dyn Member>) {
        self.counts.waits += 1;
        self.waiting.push_back(member);
    }

    pub(super) fn push(&mut self, owner: Owner<'_>, batch: Stamped, urgency: Urgency) {
        let Stamped { header, mut entry, awaited } = batch;
        entry.bytes = self.arena.keep(&header.encode(), &entry.bytes[BATCH_HEADER_LEN..]);
        entry.position = self.ring().push(owner.incarnation, &header, &entry.bytes, urgency);
        self.counts.batches += 1;
        if self.credit > 0 {
            self.credit -= entry.bytes.len() as i64;
        }
        if awaited > Ack::Appended {
            let receipt = Receipt { member: owner.member.clone(), end_offset: entry.end_offset() };
            self.watch(awaited, receipt);
        }
        self.pins.push(owner, entry);
    }

    pub(super) fn watch(&mut self, level: Ack, receipt: Receipt) {
        if let Some(ring) = &mut self.ring {
            ring.watch(level, receipt);
        }
    }

    /// The positions that wait for a sync. Nothing is synced after a fault.
    pub(super) fn unsynced(&self) -> Range<u64> {
        let ring = self.ring.as_ref().filter(|_| self.fault.is_none());
        ring.map_or(0..0, |ring| ring.synced..ring.pushed_below())
    }

    pub(super) fn hurry(&mut self, level: Ack) {
        self.ring.iter_mut().for_each(|ring| ring.hurry(level));
    }

    pub(super) fn release(&mut self, incarnation: u64, next_offset: u64) {
        let released = self.pins.release(incarnation, next_offset);
        let Some(ring) = self.ring.as_ref().filter(|_| released > 0) else { return };
        // The free space has to last until the other backlogs are drained. As drains go on the ratio
        // falls, so it may begin at twice that.
        let free = ring.head.size.saturating_sub(ring.end() - self.tail(ring));
        let ratio = (2.0 * free as f64 / self.pins.bytes().max(1) as f64).min(4.0);
        self.credit = CREDIT_MAX.min(self.credit + (released as f64 * ratio) as i64);
        self.counts.drains += 1;
        self.idle_ticks = 0;
    }

    /// The next step; `None` if only a completion or a new batch can lead to one.
    pub(super) fn next(&mut self) -> Option<Step> {
        if self.phase == Phase::Stopped {
            return None;
        }
        // The device gets its work before anyone is woken.
        self.next_io().or_else(|| self.next_call()).or_else(|| self.next_upkeep())
    }

    fn next_io(&mut self) -> Option<Step> {
        let ring = self.ring.as_mut().filter(|_| self.fault.is_none())?;
        if ring.is_cut_due() && self.overlap.pays(ring.durable_records()) {
            ring.cut();
            self.busy.submitting = Submitting::Due;
        }
        if let Some(group) = ring.next_write() {
            self.busy.writes += 1;
            self.counts.writes += 1;
            self.counts.syncs += u64::from(group.is_durable);
            self.counts.bytes_written += corelog_io::align_up(group.len);
            return Some(Step::Write(group));
        }
        if let Some(zeros) = ring.next_zeros() {
            self.busy.writes += 1;
            return Some(Step::Zero(zeros));
        }
        if self.busy.submitting == Submitting::Due {
            self.busy.submitting = Submitting::Awaited;
            return Some(Step::Submit);
        }
        if ring.is_sync_due() && !std::mem::replace(&mut self.busy.syncing, true) {
            self.counts.syncs += 1;
            return Some(Step::Sync(ring.written));
        }
        ring.take_timer().map(|(after, position)| Step::Timer(after, position))
    }

    fn next_call(&mut self) -> Option<Step> {
        let ring = self.ring.as_mut()?;
        // A failure comes after all news, or batches that are durable would be reported as lost.
        if (self.busy.submitting == Submitting::No || self.fault.is_some())
            && let Some((member, level, end_offset)) = ring.next_news()
        {
            return Some(Step::Reached(member, level, end_offset));
        }
        if let Some(fault) = &self.fault
            && let Some(receipt) = self.victims.pop_front()
        {
            return Some(Step::Failed(receipt, Rc::clone(fault)));
        }
        let ring = self.ring.as_ref()?;
        if !self.waiting.is_empty() && (!self.is_active() || self.has_room(ring)) {
            return self.waiting.pop_front().map(Step::Admit);
        }
        let below = match self.fault {
            Some(_) => u64::MAX,
            None => {
                (ring.end() + headroom(ring)).saturating_sub(ring.head.size).max(self.aged_below)
            }
        };
        if self.busy.drains < DRAINS_MAX
            && let Some(member) = self.pins.next_to_drain(below)
        {
            self.busy.drains += 1;
            return Some(Step::Drain(member));
        }
        None
    }

    fn next_upkeep(&mut self) -> Option<Step> {
        let ring = self.ring.as_ref()?;
        if self.fault.is_none() && !self.busy.gathering && ring.is_cut_due() {
            self.busy.gathering = true;
            return Some(Step::Gather);
        }
        if self.phase == Phase::Closing {
            return None;
        }
        let head = self.wanted_head(ring).filter(|head| *head != ring.head || self.fault.is_some());
        if let Some(head) = head.filter(|_| !self.busy.storing) {
            let freed = head.start - ring.head.start;
            let is_needed = freed >= ring.head.size / 32 || (freed > 0 && !ring.has_space());
            if self.is_head_due || (is_needed && self.fault.is_none()) {
                (self.busy.storing, self.is_head_due) = (true, false);
                return Some(Step::StoreHead(head));
            }
        }
        if self.fault.is_none() {
            if self.is_stalled && !self.is_crowded(ring) && self.has_room(ring) {
                (self.is_stalled, self.idle_ticks) = (false, 0);
                return Some(Step::Resumed);
            }
            if !self.is_stalled && self.idle_ticks >= STALL_TICKS {
                self.is_stalled = true;
                return Some(Step::Stalled);
            }
        }
        let is_idle = self.pins.len() == 0 && ring.synced == ring.end() && head.is_none();
        (!is_idle && !std::mem::replace(&mut self.busy.ticking, true)).then_some(Step::Tick)
    }

    /// The head that describes the ring now. After a fault there is none until all of it is unused.
    fn wanted_head(&self, ring: &Ring) -> Option<JournalHead> {
        let start = match self.fault {
            None => self.tail(ring),
            Some(_) if self.pins.len() == 0 && self.is_still() => ring.end(),
            Some(_) => return None,
        };
        Some(JournalHead { start, synced: ring.synced.max(start), ..ring.head })
    }

    fn is_still(&self) -> bool {
        self.busy.writes == 0 && !self.busy.syncing && !self.busy.gathering
    }

    pub(super) fn wrote(&mut self, position: u64, is_durable: bool, has_landed: bool) {
        self.busy.writes -= 1;
        self.submitted();
        if has_landed {
            self.ring().wrote(position, is_durable);
            self.idle_ticks = 0;
            self.publish();
        }
    }

    pub(super) fn wrote_zeros(&mut self) {
        self.busy.writes -= 1;
        self.ring().wrote_zeros();
    }

    fn publish(&mut self) {
        let (written, synced) = (self.ring().written, self.ring().durable());
        self.progress.written.set(written);
        self.progress.synced.set(synced);
    }

    pub(super) fn gathered(&mut self) {
        self.busy.gathering = false;
        if self.ring().is_cut_due() {
            self.ring().cut();
        }
    }

    pub(super) fn submitted(&mut self) {
        self.busy.submitting = Submitting::No;
    }

    pub(super) fn timer_ended(&mut self, position: u64) {
        self.ring().timer_ended(position);
    }

    pub(super) fn synced(&mut self, position: Option<u64>) {
        self.busy.syncing = false;
        if let Some(position) = position {
            self.ring().synced = position;
            self.publish();
        }
    }

    /// True if this ends a fault.
    pub(super) fn stored(&mut self, head: Option<JournalHead>) -> bool {
        self.busy.storing = false;
        let Some(head) = head else { return false };
        let is_unused = self.pins.len() == 0 && self.is_still() && head.start == self.ring().end();
        let is_repaired = is_unused && self.fault.take().is_some();
        match is_repaired {
            true => (self.ring, self.is_stalled) = (Some(Ring::new(head)), false),
            false => self.ring().head = head,
        }
        self.idle_ticks = 0;
        is_repaired
    }

    pub(super) fn is_running(&self) -> bool {
        self.phase == Phase::Running
    }

    /// Makes every batch that is in the ring now due for a drain.
    pub(super) fn drain_all(&mut self) {
        self.aged_below = self.ring().end();
    }

    pub(super) fn drained(&mut self) {
        self.busy.drains -= 1;
    }

    /// True for the first fault.
    pub(super) fn fail(&mut self, error: &IoError) -> bool {
        self.counts.faults += 1;
        let is_first = self.fault.is_none();
        if is_first {
            (self.fault, self.victims) = (Some(Rc::new(error.duplicate())), self.pins.receipts());
        }
        is_first
    }

    pub(super) fn tick(&mut self) {
        (self.busy.ticking, self.is_head_due) = (false, true);
        self.idle_ticks = if self.waiting.is_empty() { 0 } else { self.idle_ticks + 1 };
        self.ring().sync_written();
        let end = self.ring().end();
        if self.ends.back() == Some(&end) || self.pins.len() == 0 {
            self.arena.shrink();
        }
        self.ticks += 1;
        if self.is_automatic && !self.is_bursty && self.ends.back() == Some(&end) {
            self.aged_below = end;
        } else if self.is_automatic
            && self.ticks.is_multiple_of(IDLE_TICKS)
            && let Some(earlier) = self.ends.iter().nth_back(IDLE_TICKS - 1)
        {
            self.pins.find_idle(*earlier);
        }
        self.ends.push_back(end);
        if self.ends.len() > AGE_TICKS {
            self.aged_below = self.aged_below.max(self.ends.pop_front().unwrap_or_default());
        }
    }

    pub(super) fn begin_closing(&mut self) {
        if self.phase == Phase::Running {
            self.phase = Phase::Closing;
            self.hurry(Ack::Durable);
        }
    }

    /// As [`Pins::reached`]; pending while a sync may still raise it.
    pub(super) fn reached(&self, incarnation: u64) -> Poll<Option<Reached>> {
        let reached = self.pins.reached(incarnation, self.ring.as_ref());
        let is_synced = self.ring.as_ref().is_none_or(|ring| ring.synced == ring.end());
        let is_final =
            reached.is_none_or(|it| it.durable == it.end) || self.fault.is_some() || is_synced;
        if is_final { Poll::Ready(reached) } else { Poll::Pending }
    }

    /// True if nothing is in flight, and nothing more will be synced.
    pub(super) fn is_quiet(&self) -> bool {
        let is_synced = self.ring.as_ref().is_none_or(|ring| ring.synced == ring.end());
        self.is_still() && !self.busy.storing && (is_synced || self.fault.is_some())
    }

    /// Stops the journal, and returns its last head.
    pub(super) fn end(&mut self) -> Option<JournalHead> {
        self.phase = Phase::Stopped;
        let head = self.wanted_head(self.ring.as_ref()?)?;
        Some(JournalHead { is_closed: true, ..head })
    }

    pub(super) fn stats(&self, now_us: u64) -> JournalStats {
        let ring = self.ring.as_ref();
        JournalStats {
            is_active: self.is_active(),
            is_on_standby: self.is_automatic && ring.is_none() && self.pins.replays() == 0,
            capacity_bytes: ring.map_or(0, |ring| ring.head.size),
            used_bytes: ring.map_or(0, |ring| ring.head.size.min(ring.end() - self.tail(ring))),
            backlog_bytes: self.pins.bytes(),
            backlog_partitions: self.pins.len(),
            drain_lag_us: self.pins.oldest_timestamp().map_or(0, |at| now_us.saturating_sub(at)),
            waiting_partitions: self.waiting.len(),
            replays: self.pins.replays(),
            ..self.counts
        }
    }
}
