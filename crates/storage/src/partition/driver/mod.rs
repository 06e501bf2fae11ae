//! What the appender asks for is done here, and its answers are given.
//!
//! The appender decides, this file awaits; each I/O is a task of its own that is never cancelled,
//! and its end comes back into [`Inner::pump`].

mod access;
mod panic_guard;
mod shortcut;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_format::Mark;
use corelog_io::task::then;
use corelog_io::{BLOCK, Buf, Clock, File, IoError, Platform, Spawn, align_up};

pub(super) use self::access::Driven;
pub(super) use self::panic_guard::Watch;
use self::panic_guard::{Closing, Giving};
use super::Inner;
use crate::appender::{Action, Appender, Lent, Scheduling};
use crate::batch::Answer;
use crate::canary::{self, Canary};
use crate::condition::Condition;
use crate::error::Fault;
use crate::notice::Notice;
use crate::read::LogEnd;
use crate::resources::scheduler::{IoClass, Request, Transfer, Writer, WriterState};
use crate::resources::{BytesOf, FileOf};

/// How long to wait for a buffer or for the clock's ceiling before looking again.
const RETRY_AFTER: Duration = Duration::from_millis(1);
/// Stamps that lead the wall clock by more than this are reported.
const AHEAD_WARNING_US: u64 = 10_000_000;

/// Zeros are written ahead of the tail in pieces of at most this size.
const ZERO_BYTES: usize = 1 << 20;

impl<P: Platform, A: Answer> Writer for Inner<P, A> {
    fn state(&self) -> &WriterState {
        &self.writer
    }

    fn resume(self: Rc<Self>) {
        Watch::new(self, |_| {}).inner.pump();
    }
}

impl<P: Platform, A: Answer> Scheduling for Rc<Inner<P, A>> {
    fn may_write(&self, request: Request, unwritten: usize) -> bool {
        let may_write = self.shared.may_write(&self.writer, request);
        if !may_write && self.shared.await_write(self, request, unwritten) {
            self.view.tally.add(|c| &c.room_waits, 1);
        }
        may_write
    }

    fn may_buffer(&self, bytes: usize) -> bool {
        self.shared.may_buffer(self, bytes)
    }

    fn may_hold(&self, bytes: usize) -> bool {
        self.shared.may_hold(bytes)
    }

    fn write_bytes(&self) -> usize {
        self.shared.request_bytes()
    }

    fn is_congested(&self) -> bool {
        self.shared.is_congested()
    }
}

impl<P: Platform, A: Answer> Inner<P, A> {
    /// Does everything that can be done now.
    pub(super) fn pump(self: &Rc<Self>) {
        // Nothing is borrowed while an action or an answer runs: a runtime may run a task
        // inside of the spawn. The action goes first, so that a panic of an answer loses none.
        while let Some(action) = self.next_action() {
            self.run(action);
            if !self.defers_answers() {
                self.answer();
            }
        }
        self.settle();
    }

    /// What was just sent is not with the device yet, and an answer may wake a thread that wants this very
    /// CPU: the answers follow when the device has its work. The journal answers in groups, which a task
    /// for each partition would take apart.
    fn defers_answers(&self) -> bool {
        self.answering.get()
            || (!self.appender.borrow().ends_in_journal() && self.shared.has_just_sent())
    }

    /// Runs when the appender has no further action: sends its acknowledgements and wakes the waiting polls.
    fn settle(self: &Rc<Self>) {
        let unsynced = self.appender.borrow().unsynced();
        self.shared.track_unsynced(self, unsynced);
        if self.defers_answers() {
            self.answer_soon();
        } else {
            self.answer();
        }
        self.look_for_rest();
        self.announce(self.view.readable_end(self.appender.0.extent()));
    }

    /// Wakes the polls that wait, if they would end elsewhere than before.
    pub(super) fn announce(&self, readable: u64) {
        if self.announced.replace(readable) != readable {
            self.changed.raise();
        }
    }

    /// Gives the answers that are due, each taken when its turn has come: one that panics takes none
    /// with it.
    pub(super) fn answer(self: &Rc<Self>) {
        let _giving = Giving(self);
        loop {
            let next = self.appender.borrow_mut().ready.pop_front();
            let Some(answer) = next else { return };
            if answer.is_refused_append() {
                self.view.tally.add(|c| &c.append_errors, 1);
            }
            answer.give();
        }
    }

    /// Goes on in a task of its own: nothing is done, and nobody is called, from inside of a panic,
    /// which may be that of a thread that takes its whole executor down.
    pub(super) fn pump_apart(self: &Rc<Self>) {
        let inner = Rc::clone(self);
        self.spawn(async move {
            inner.admit_delayed();
            inner.pump();
        });
    }

    /// Gives the answers that are due after the thread has turned to its I/O. One task at a time
    /// does it, so that they stay in order.
    fn answer_soon(self: &Rc<Self>) {
        if self.appender.borrow().ready.is_empty() || self.answering.replace(true) {
            return;
        }
        let inner = Rc::clone(self);
        let turn = self.shared.platform().spawn().turn_to_io();
        self.spawn(async move {
            turn.await;
            inner.answering.set(false);
            inner.answer();
        });
    }

    fn next_action(self: &Rc<Self>) -> Option<Action<BytesOf<P>>> {
        let clock = self.shared.platform().clock();
        let wall_us = Cell::new(None);
        let lent = Lent {
            alloc: &|len| self.shared.alloc(len),
            memory: &self.view.memory,
            index: &self.view.index,
            now_us: &|| {
                let now_us = clock.now_us();
                wall_us.set(Some(now_us));
                now_us
            },
            ceiling_us: clock.ceiling_us(),
            visible: self.view.visible.get(),
            scheduler: self,
            has_file: self.file.borrow().is_some(),
            offer: &|now_us, gains, period| self.link().offer(now_us, gains, period),
        };
        let action = self.record(|appender| appender.next(&lent));
        if let Some(wall_us) = wall_us.get() {
            let stamped_us = self.appender.borrow().last_timestamp();
            self.check_lead(stamped_us, wall_us);
        }
        action
    }

    /// Reports once that timestamps lead the wall clock.
    pub(super) fn check_lead(&self, stamped_us: u64, wall_us: u64) {
        let by_us = stamped_us.saturating_sub(wall_us);
        let is_ahead = by_us > AHEAD_WARNING_US;
        if !self.stamps_ahead.replace(is_ahead) && is_ahead {
            self.shared.tell(&Notice::TimestampsAhead { by_us });
        }
    }

    /// Runs a step of this partition. A step that panics, which is our bug, poisons the partition:
    /// what waits for it is answered, and nothing is appended behind a state that nobody knows.
    pub(super) fn spawn(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        self.spawn_step(|_| {}, task);
    }

    /// As [`Inner::spawn`], a step that the appender counts as under way: after a panic `stopped` says
    /// that it is not any more, else a close would wait for the end of it.
    pub(super) fn spawn_step(
        self: &Rc<Self>,
        stopped: fn(&mut Appender<P::Disk, A>),
        task: impl Future<Output = ()> + 'static,
    ) {
        let watch = Watch::new(Rc::clone(self), stopped);
        self.shared.platform().spawn().spawn(then(task, move |()| watch.ended()));
    }

    fn run(self: &Rc<Self>, action: Action<BytesOf<P>>) {
        let inner = Rc::clone(self);
        match action {
            Action::Write { id, bytes, at, request } => self.write(id, bytes, at, request),
            Action::Journal(batch, urgency) => self.journal(batch, urgency),
            Action::FlushJournal(level, end) => {
                self.link().journal.flush(self.member(), level, end)
            }
            Action::AwaitJournal => self.link().journal.await_room(self.member()),
            Action::Drain => self.drain_apart(),
            Action::OpenFile => {
                self.spawn_step(Appender::file_opened, async move { inner.unpark().await });
            }
            Action::Sync(mark) => {
                self.spawn_step(|a| a.synced(None), async move { inner.sync(mark).await });
            }
            Action::Allocate(to) => {
                self.spawn_step(|a| a.allocated(None), async move { inner.allocate(to).await });
            }
            Action::Seal => {
                self.spawn_step(Appender::seal_ended, async move {
                    super::roll::seal(&inner).await;
                });
            }
            Action::Close => {
                self.set_condition(Condition::Closed, true);
                let closing = Closing(inner);
                self.spawn(async move {
                    let result = super::roll::close(&closing.0).await;
                    if let Some(promise) = closing.0.closing.take() {
                        promise.give(result);
                    }
                });
            }
            Action::Regroup => {
                self.spawn_step(Appender::regrouped, async move {
                    inner.answer();
                    inner.shared.platform().spawn().yield_now().await;
                    inner.drive(Appender::regrouped);
                });
            }
            Action::FlushTimer { is_awaited: true } => {
                self.after(self.config.flush_after, Appender::flush_due)
            }
            Action::FlushTimer { .. } => {
                self.after(self.shared.write_delay(self.config.flush_after), Appender::flush_due)
            }
            Action::Retry => {
                self.view.tally.add(|c| &c.stalls, 1);
                self.after(RETRY_AFTER, Appender::retry);
            }
        }
    }

    fn after(self: &Rc<Self>, delay: Duration, change: fn(&mut Appender<P::Disk, A>)) {
        let inner = Rc::clone(self);
        self.spawn(then(self.shared.platform().clock().sleep(delay), move |()| {
            inner.drive(change)
        }));
    }

    fn write(self: &Rc<Self>, id: u64, bytes: BytesOf<P>, at: u64, request: Request) {
        let Some(file) = self.active_file() else { return };
        self.view.tally.add(|c| &c.writes, 1);
        self.view.tally.add(|c| &c.bytes_written, bytes.as_ref().len() as u64);
        let ticket = self.shared.start_write(&self.writer, request);
        let watch = Watch::new(Rc::clone(self), |_| {});
        file.write_then(self.shared.platform().spawn(), bytes, at, move |outcome| {
            watch.inner.wrote(id, request.bytes, outcome);
            // Those who wait for room come first: they have been ready for longer.
            ticket.completed();
            watch.inner.pump();
            watch.ended();
        });
    }

    fn wrote(self: &Rc<Self>, id: u64, bytes: usize, outcome: Result<(), IoError>) {
        match outcome {
            Ok(()) => {
                let moved = self.appender.borrow_mut().wrote(id);
                if !self.config.enforce_fsync && self.shared.count_unsynced(bytes) {
                    self.appender.borrow_mut().request_sync();
                }
                self.cache_written();
                self.give_up_unwritten();
                if moved && self.config.enforce_fsync {
                    self.durable_moved();
                }
            }
            Err(error) => {
                self.appender.borrow_mut().write_failed(id);
                self.poison(error);
            }
        }
    }

    /// Chunks below the last written batch come under the cache's budget. Before, the write itself
    /// needs them, or a batch that begins in them and is not on the disk as a whole.
    fn cache_written(&self) {
        let written = self.appender.borrow().written().position;
        loop {
            let number = self.cached.get();
            let next = self.view.memory.borrow().chunk(number).map(|chunk| chunk.end);
            let evicted = number < self.view.memory.borrow().first_chunk();
            match next {
                Some(end) if end <= written => self.shared.cache(&self.view.memory, number),
                None if evicted => {}
                _ => return,
            }
            self.cached.set(number + 1);
        }
    }

    async fn sync(self: &Rc<Self>, mark: Mark) {
        let Some(file) = self.active_file() else { return };
        self.view.tally.add(|c| &c.syncs, 1);
        let synced = match canary::is(Canary::SkippedSync) {
            true => Ok(()),
            false => self.shared.sync_segment(&file).await,
        };
        self.appender.borrow_mut().synced(synced.is_ok().then_some(mark));
        match synced {
            Ok(()) => self.durable_moved(),
            // A failed sync may have dropped the data, so it is never retried.
            Err(error) => self.poison(error),
        }
        self.pump();
    }

    async fn allocate(self: &Rc<Self>, to: u64) {
        let Some(file) = self.active_file() else { return };
        let reserved = self.appender.borrow().reserved();
        let from = align_up(reserved);
        let fault = match file.extend(from, to).await {
            Ok(()) => self.write_zeros(&file, from, to).await.err(),
            Err(error) if error.is_full() => {
                // ext4 keeps what it could allocate, which is all the free space. If this fails too,
                // the next seal or close gives it back.
                let _ = file.set_len(reserved).await;
                let told = error.duplicate();
                if self.appender.borrow_mut().full(to, error) {
                    self.refused_for_space(&told);
                }
                return self.pump();
            }
            Err(error) => Some(error),
        };
        self.appender.borrow_mut().allocated(fault.is_none().then_some(to));
        match fault {
            Some(error) => self.poison(error),
            None => self.has_space(),
        }
        self.pump();
    }

    /// Small synced writes go to blocks that were written before: then a synced write changes
    /// no metadata. The zeros, and the file's length, are durable before the tail reaches them.
    async fn write_zeros(&self, file: &FileOf<P>, from: u64, to: u64) -> Result<(), IoError> {
        if !self.config.enforce_fsync {
            return Ok(());
        }
        let mut at = if self.appender.borrow().wants_zeros() { from } else { to };
        while at < to {
            let len = (to - at).min(ZERO_BYTES.min(self.shared.request_bytes()) as u64) as usize;
            // Without a buffer the blocks stay unwritten: slower, not wrong.
            let Some(mut buf) = self.shared.alloc(len) else { break };
            buf.as_mut().fill(0);
            self.shared
                .write_at((IoClass::Awaited, Transfer::SyncedWrite), file, buf.freeze(len), at)
                .await?;
            self.view.tally.add(|c| &c.bytes_zeroed, len as u64);
            at += len as u64;
        }
        debug_assert!(to.is_multiple_of(BLOCK as u64));
        file.sync().await
    }

    /// The first fault latches: the partition takes no more appends until it is reopened.
    pub(super) fn poison(&self, error: IoError) {
        let since_us = self.shared.platform().clock().now_us();
        self.shared.lost_time(&self.view.place, self.appender.borrow().last_timestamp());
        let is_first = self.appender.borrow().fault().is_none();
        // A lost journal or directory stays the cause.
        let condition = self.view.status.conditions().fault().unwrap_or(Condition::Poisoned);
        self.set_condition(condition, true);
        let fault = Arc::new(Fault { since_us, error, condition });
        self.appender.borrow_mut().poison(Arc::clone(&fault));
        self.give_up_unwritten();
        if is_first {
            // Polls now end at what is written, so those that wait must hear when that moves.
            if let Some(link) = &self.link {
                link.journal.tell_when_written(self.view.place.incarnation);
            }
            self.view.life.poisoned();
            self.shared.tell(&Notice::Poisoned(&fault));
        }
    }

    /// An append was refused for want of space.
    pub(super) fn refused_for_space(&self, error: &IoError) {
        self.shared.tier().iter().for_each(|tier| tier.disk_is_full());
        if !self.full.replace(true) {
            self.shared.tell(&Notice::StorageFull(error));
        }
    }

    /// Space was found.
    pub(super) fn has_space(&self) {
        if self.full.replace(false) {
            self.shared.tell(&Notice::SpaceIsBack);
        }
    }

    /// A partition with a fault must not sit on the shard's buffers until it is reopened.
    fn give_up_unwritten(&self) {
        let written = self.appender.borrow_mut().give_up_unwritten();
        if let Some(written) = written {
            self.view.memory.borrow_mut().cut(written.position);
        }
    }
}
