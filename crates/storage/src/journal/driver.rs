//! Carries out the journal's steps. Each I/O runs in its own task, which runs the next steps when
//! it completes.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::{Rc, Weak};
use std::time::Duration;

use corelog_io::task::caught;
use corelog_io::{Clock, IoError, Platform, Spawn};

use super::file::JournalFile;
use super::ring::{CompletedWrite, FlushTimer, ReachedOffset};
use super::state::{FaultChange, JournalState, JournalStep, MAINTENANCE_TICK_INTERVAL};
use super::{Journal, JournalCore, JournalNotice, JournaledPartition};
use crate::batch::Ack;
use crate::resources::scheduler::{InFlightSyncGuard, SyncableLog, UnsyncedAgeTracker};

/// The journal already syncs its written records once a second. The shard's sync timer, which uses
/// this trait, matters only if the configured sync interval is shorter, or if a long `flush_after`
/// keeps records unwritten.
impl<P: Platform> SyncableLog for JournalCore<P> {
    fn unsynced_age_tracker(&self) -> &UnsyncedAgeTracker {
        &self.unsynced_age
    }

    fn sync_all(self: Rc<Self>, _sync: InFlightSyncGuard) {
        Journal { core: self }.request_flush(Ack::Durable);
    }
}

impl<P: Platform> JournalCore<P> {
    pub(super) fn now_us(&self) -> u64 {
        self.shared.platform().clock().now_us()
    }

    /// Runs all steps that are possible now. A re-entrant call returns immediately, because the
    /// outer call continues the loop.
    pub(super) fn run_steps(self: &Rc<Self>) {
        if self.is_running_steps.replace(true) {
            return;
        }
        loop {
            let Some(step) = self.state.borrow_mut().next_step() else { break };
            // A partition that panics poisons itself, and must not stop the others.
            let _ = catch_unwind(AssertUnwindSafe(|| self.run_step(step)));
        }
        self.is_running_steps.set(false);
        let unsynced = self.state.borrow().unsynced_positions();
        self.shared.track_unsynced(self, unsynced);
        self.became_idle.raise();
    }

    fn run_step(self: &Rc<Self>, step: JournalStep) {
        match step {
            JournalStep::Write(group) => {
                let write = CompletedWrite {
                    group_position: group.ring_position,
                    is_durable: group.needs_dsync,
                };
                self.spawn_io(
                    async move |core, file| {
                        let began_us = core.now_us();
                        file.write(&group).await?;
                        let mut state = core.state.borrow_mut();
                        state.unwritten_bytes_max = Some(core.shared.max_buffered_bytes() as u64);
                        if write.is_durable {
                            state.overlap_estimator.record_write(
                                group.record_count(),
                                began_us,
                                core.now_us(),
                            );
                        }
                        state.recycle(group);
                        Ok(())
                    },
                    move |core, is_ok| {
                        core.state.borrow_mut().on_write_completed(is_ok.then_some(write))
                    },
                );
            }
            JournalStep::ZeroFill(bytes) => self.spawn_io(
                async move |_, file| file.write_zeros(bytes).await,
                |core, _| core.state.borrow_mut().on_zero_fill_completed(),
            ),
            JournalStep::Sync(position) => self.spawn_io(
                async |_, file| file.sync().await,
                move |core, is_ok| {
                    core.state.borrow_mut().on_sync_completed(is_ok.then_some(position))
                },
            ),
            JournalStep::StoreFileHeader(head) => self.spawn_io(
                async move |_, file| file.store_file_header(head).await,
                move |core, is_ok| {
                    let change =
                        core.state.borrow_mut().on_file_header_stored(is_ok.then_some(head));
                    if change == FaultChange::Ended {
                        (core.observer)(&JournalNotice::Resumed);
                    }
                },
            ),
            JournalStep::Grow { from, head } => {
                let has_grown = Rc::new(Cell::new(false));
                let result = Rc::clone(&has_grown);
                self.spawn_io(
                    async move |_, file| file.grow(from, head).await.map(|it| result.set(it)),
                    move |core, _| {
                        core.state.borrow_mut().on_growth_ended(has_grown.get().then_some(head))
                    },
                )
            }
            JournalStep::YieldForMoreRecords => self.update_state_after(
                self.shared.platform().spawn().yield_now(),
                JournalState::on_yield_for_records_ended,
            ),
            JournalStep::WaitForProducers(FlushTimer { delay, group_position }) => self
                .update_state_after_delay(delay, move |s| {
                    s.on_wait_for_producers_ended(group_position)
                }),
            JournalStep::SubmitWrites => self.update_state_after(
                self.shared.platform().spawn().turn_to_io(),
                JournalState::on_writes_submitted,
            ),
            JournalStep::StartFlushTimer(FlushTimer { delay, group_position }) => self
                .update_state_after_delay(self.shared.write_delay(delay), move |s| {
                    s.on_flush_timer(group_position)
                }),
            JournalStep::StartMaintenanceTimer => self.update_state_after_delay(
                MAINTENANCE_TICK_INTERVAL,
                JournalState::on_maintenance_tick,
            ),
            JournalStep::Drain(partition) => self
                .update_state_after(caught(partition.drain(), drop), JournalState::on_drain_ended),
            JournalStep::NotifyOffsetReached(ReachedOffset { partition, level, end_offset }) => {
                call_if_alive(&partition, |partition| {
                    partition.on_journal_progress(level, end_offset)
                })
            }
            JournalStep::NotifyFailure(waiter, error) => {
                call_if_alive(&waiter.partition, |partition| {
                    partition.on_journal_failure(waiter.end_offset, &error)
                });
            }
            JournalStep::NotifySpaceAvailable(partition) => {
                call_if_alive(&partition, JournaledPartition::on_journal_space_available)
            }
            JournalStep::ReportStalled => (self.observer)(&JournalNotice::Stalled),
            JournalStep::ReportResumed => (self.observer)(&JournalNotice::Resumed),
        }
    }

    /// Runs `work` in a task, then calls `on_completed` with whether it succeeded. A failure puts
    /// the journal into its fault state.
    fn spawn_io(
        self: &Rc<Self>,
        work: impl AsyncFnOnce(&Self, &JournalFile<P>) -> Result<(), IoError> + 'static,
        on_completed: impl FnOnce(&Self, bool) + 'static,
    ) {
        let core = Rc::clone(self);
        let file = self.file.borrow().clone().expect("a journal that runs has its file");
        self.shared.platform().spawn().spawn(async move {
            let result =
                caught(work(&core, &file), |_| file.error_for_panicked_task()).await.flatten();
            drop(file);
            on_completed(&core, result.is_ok());
            if let Err(error) = result
                && core.state.borrow_mut().record_fault_if_first(&error)
            {
                (core.observer)(&JournalNotice::Failed(&error));
            }
            core.run_steps();
        });
    }

    fn update_state_after_delay(
        self: &Rc<Self>,
        time: Duration,
        then: impl FnOnce(&mut JournalState) + 'static,
    ) {
        self.update_state_after(self.shared.platform().clock().sleep(time), then);
    }

    /// Calls `then` after `wait`, without keeping the journal alive.
    fn update_state_after(
        self: &Rc<Self>,
        wait: impl Future + 'static,
        then: impl FnOnce(&mut JournalState) + 'static,
    ) {
        let core = Rc::downgrade(self);
        self.shared.platform().spawn().spawn(async move {
            wait.await;
            if let Some(core) = core.upgrade() {
                then(&mut core.state.borrow_mut());
                core.run_steps();
            }
        });
    }
}

fn call_if_alive(
    partition: &Weak<dyn JournaledPartition>,
    call: impl FnOnce(Rc<dyn JournaledPartition>),
) {
    if let Some(partition) = partition.upgrade() {
        call(partition);
    }
}
