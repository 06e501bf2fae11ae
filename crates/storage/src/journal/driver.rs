//! Carries out the journal's steps. Each I/O is a task of its own, and its end pumps again.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::{Rc, Weak};
use std::time::Duration;

use corelog_io::task::caught;
use corelog_io::{Clock, IoError, Platform, Spawn};

use super::file::Files;
use super::state::{State, Step, TICK};
use super::{Core, Journal, JournalNotice, Member};
use crate::batch::Ack;
use crate::resources::scheduler::{TimedLog, TimedSync, UnsyncedAge};

/// The tick syncs what is written every second. The timer covers a shorter interval and a long `flush_after`.
impl<P: Platform> TimedLog for Core<P> {
    fn age(&self) -> &UnsyncedAge {
        &self.unsynced_age
    }

    fn sync_all(self: Rc<Self>, _sync: TimedSync) {
        Journal { core: self }.hurry(Ack::Durable);
    }
}

impl<P: Platform> Core<P> {
    pub(super) fn now_us(&self) -> u64 {
        self.shared.platform().clock().now_us()
    }

    /// Does everything that can be done now. A call from within a step leaves it to the outer one.
    pub(super) fn pump(self: &Rc<Self>) {
        if self.is_pumping.replace(true) {
            return;
        }
        loop {
            let Some(step) = self.state.borrow_mut().next() else { break };
            // A partition that panics poisons itself, and must not stop the others.
            let _ = catch_unwind(AssertUnwindSafe(|| self.run(step)));
        }
        self.is_pumping.set(false);
        let unsynced = self.state.borrow().unsynced();
        self.shared.track_unsynced(self, unsynced);
        self.rested.raise();
    }

    fn run(self: &Rc<Self>, step: Step) {
        match step {
            Step::Write(group) => {
                let (position, is_durable) = (group.position, group.is_durable);
                self.io(
                    async move |core, files| {
                        let began_us = core.now_us();
                        files.write(&group).await?;
                        let mut state = core.state.borrow_mut();
                        state.unwritten_max = Some(core.shared.buffer_bytes() as u64);
                        if is_durable {
                            state.overlap.wrote(group.records(), began_us, core.now_us());
                        }
                        Ok(())
                    },
                    move |core, is_ok| core.state.borrow_mut().wrote(position, is_durable, is_ok),
                );
            }
            Step::Zero(bytes) => self.io(
                async move |_, files| files.write_zeros(bytes).await,
                |core, _| core.state.borrow_mut().wrote_zeros(),
            ),
            Step::Sync(position) => self.io(
                async |_, files| files.sync().await,
                move |core, is_ok| core.state.borrow_mut().synced(is_ok.then_some(position)),
            ),
            Step::StoreHead(head) => self.io(
                async move |_, files| files.store_head(head).await,
                move |core, is_ok| {
                    if core.state.borrow_mut().stored(is_ok.then_some(head)) {
                        (core.observer)(&JournalNotice::Resumed);
                    }
                },
            ),
            Step::Gather => self.after(self.shared.platform().spawn().yield_now(), State::gathered),
            Step::Submit => {
                self.after(self.shared.platform().spawn().turn_to_io(), State::submitted)
            }
            Step::Timer(time, position) => {
                self.sleep(self.shared.write_delay(time), move |s| s.timer_ended(position))
            }
            Step::Tick => self.sleep(TICK, State::tick),
            Step::Drain(member) => self.after(caught(member.drain(), drop), State::drained),
            Step::Reached(member, level, end) => call(&member, |member| member.reached(level, end)),
            Step::Failed(receipt, error) => {
                call(&receipt.member, |member| member.failed(receipt.end_offset, &error));
            }
            Step::Admit(member) => call(&member, Member::admitted),
            Step::Stalled => (self.observer)(&JournalNotice::Stalled),
            Step::Resumed => (self.observer)(&JournalNotice::Resumed),
        }
    }

    /// Runs `work`, then tells `ended` whether it succeeded. A failure is the journal's fault.
    fn io(
        self: &Rc<Self>,
        work: impl AsyncFnOnce(&Self, &Files<P>) -> Result<(), IoError> + 'static,
        ended: impl FnOnce(&Self, bool) + 'static,
    ) {
        let core = Rc::clone(self);
        let files = self.files.borrow().clone().expect("a journal that runs has its file");
        self.shared.platform().spawn().spawn(async move {
            let result = caught(work(&core, &files), |_| files.panicked()).await.flatten();
            drop(files);
            ended(&core, result.is_ok());
            if let Err(error) = result
                && core.state.borrow_mut().fail(&error)
            {
                (core.observer)(&JournalNotice::Failed(&error));
            }
            core.pump();
        });
    }

    fn sleep(self: &Rc<Self>, time: Duration, then: impl FnOnce(&mut State) + 'static) {
        self.after(self.shared.platform().clock().sleep(time), then);
    }

    /// Calls `then` after `wait`, without keeping the journal alive.
    fn after(
        self: &Rc<Self>,
        wait: impl Future + 'static,
        then: impl FnOnce(&mut State) + 'static,
    ) {
        let core = Rc::downgrade(self);
        self.shared.platform().spawn().spawn(async move {
            wait.await;
            if let Some(core) = core.upgrade() {
                then(&mut core.state.borrow_mut());
                core.pump();
            }
        });
    }
}

fn call(member: &Weak<dyn Member>, call: impl FnOnce(Rc<dyn Member>)) {
    if let Some(member) = member.upgrade() {
        call(member);
    }
}
