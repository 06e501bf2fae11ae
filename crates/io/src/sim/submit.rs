//! Submitting an operation to the simulated disk, applying faults to it, and awaiting its result.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::disk::SimDisk;
use super::executor::EventTimeTieBreakerAndId;
use super::fault::{FaultEffect, FaultId};
use super::state::{DiskState, InFlightOp, OpCompletion, OpOutcome, stale_handle_error};
use crate::{IoError, IoOp};

/// A request to the simulated disk.
pub(super) struct DiskRequest<'a> {
    pub(super) op: IoOp,
    pub(super) path: &'a Path,
    /// The destination path of a rename.
    pub(super) rename_target: Option<&'a Path>,
    pub(super) position: Option<u64>,
    pub(super) len: usize,
    pub(super) handle_id: Option<u64>,
}

impl<'a> DiskRequest<'a> {
    pub(super) fn on_path(op: IoOp, path: &'a Path) -> Self {
        DiskRequest { op, path, rename_target: None, position: None, len: 0, handle_id: None }
    }
}

/// The state shared between an operation and the future that awaits its result.
struct ResultSlot<T> {
    result: Cell<Option<io::Result<T>>>,
    waker: Cell<Option<Waker>>,
    injects_panic: Cell<bool>,
}

impl<T> ResultSlot<T> {
    fn new() -> Self {
        ResultSlot {
            result: Cell::new(None),
            waker: Cell::new(None),
            injects_panic: Cell::new(false),
        }
    }
}

/// The future of an operation that was submitted. Dropping it does not stop the operation.
pub(super) struct OpFuture<T> {
    slot: Rc<ResultSlot<T>>,
}

impl<T> Future for OpFuture<T> {
    type Output = io::Result<T>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        match self.slot.result.take() {
            Some(_) if self.slot.injects_panic.get() => {
                panic!("panic injected by a simulated fault")
            }
            Some(result) => Poll::Ready(result),
            None => {
                self.slot.waker.set(Some(cx.waker().clone()));
                Poll::Pending
            }
        }
    }
}

/// The combined effect of the active faults on one operation.
struct CombinedFaultEffects {
    outcome: OpOutcome,
    stalled_by: Vec<FaultId>,
    delay_us: u64,
    injects_panic: bool,
}

impl SimDisk {
    /// Submits an operation. `effect` runs when it completes.
    pub(super) fn submit<T: 'static>(
        &self,
        request: &DiskRequest<'_>,
        effect: impl FnOnce(&mut DiskState, OpCompletion) -> io::Result<T> + 'static,
    ) -> OpFuture<T> {
        self.prepare_and_submit(request, |_, _| (), effect)
    }

    /// Like `submit`, but first calls `prepare` with the operation's id.
    pub(super) fn prepare_and_submit<T: 'static>(
        &self,
        request: &DiskRequest<'_>,
        prepare: impl FnOnce(&mut DiskState, u64),
        effect: impl FnOnce(&mut DiskState, OpCompletion) -> io::Result<T> + 'static,
    ) -> OpFuture<T> {
        let slot = Rc::new(ResultSlot::new());
        let future = OpFuture { slot: Rc::clone(&slot) };
        let mut state = self.inner.state.borrow_mut();
        let state = &mut *state;
        if let Some(handle) = request.handle_id {
            let Some(handle) = state.handles_by_id.get_mut(&handle) else {
                slot.result.set(Some(Err(stale_handle_error())));
                return future;
            };
            handle.in_flight_op_count += 1;
        }
        let id = state.next_op_or_handle_id();
        let submitted_at = state.next_seq();
        let dsync = request.handle_id.is_some_and(|h| state.handles_by_id[&h].dsync);
        let extent = (request.position, request.len);
        let trace_index = state.trace.record_submission(
            request.op,
            request.path,
            request.rename_target,
            extent,
            dsync,
            submitted_at,
        );
        let CombinedFaultEffects { outcome, stalled_by, delay_us, injects_panic } =
            self.apply_faults(state, request);
        slot.injects_panic.set(injects_panic);
        prepare(state, id);
        let on_completion = move |state: &mut DiskState, completion: OpCompletion| {
            let result = effect(state, completion);
            let errno = result.as_ref().err().and_then(io::Error::raw_os_error);
            slot.result.set(Some(result));
            (slot.waker.take(), errno)
        };
        let completion_event =
            stalled_by.is_empty().then(|| self.schedule_completion(id, delay_us));
        let description = match request.position {
            Some(at) => format!("{:?} of {} at {at}", request.op, request.path.display()),
            None => format!("{:?} of {}", request.op, request.path.display()),
        };
        let kind = request.op;
        let handle = request.handle_id;
        let on_completion = Box::new(on_completion);
        let op = InFlightOp {
            kind,
            submitted_at,
            outcome,
            handle_id: handle,
            completion_event,
            stalled_by,
            trace_index,
            on_completion,
            description,
        };
        state.in_flight_ops_by_id.insert(id, op);
        future
    }

    fn apply_faults(
        &self,
        state: &mut DiskState,
        request: &DiskRequest<'_>,
    ) -> CombinedFaultEffects {
        let bytes = request.len as u64;
        let now_us = self.inner.executor.now_us();
        let delay_us = state.random_delay_us()
            + state.limits.throttles.enqueue_and_get_delay_us(
                request.op,
                request.path,
                bytes,
                now_us,
            );
        let outcome = OpOutcome::Normal;
        let stalled_by = Vec::new();
        let mut plan = CombinedFaultEffects { outcome, stalled_by, delay_us, injects_panic: false };
        for (fault, effect) in state.faults.trigger_matching(request) {
            match effect {
                FaultEffect::FailWithErrno(errno) => plan.outcome = OpOutcome::FailWithErrno(errno),
                FaultEffect::LoseWrite => plan.outcome = OpOutcome::LoseWrite,
                FaultEffect::MisdirectWrite(by) => plan.outcome = OpOutcome::MisdirectWrite(by),
                FaultEffect::FlipBitOnRead => plan.outcome = OpOutcome::FlipBitOnRead,
                FaultEffect::Delay(by) => {
                    let by = u64::try_from(by.as_micros()).unwrap_or(u64::MAX);
                    plan.delay_us = plan.delay_us.saturating_add(by);
                }
                FaultEffect::Stall => plan.stalled_by.push(fault),
                FaultEffect::HaltSimulation => self.inner.executor.halt(),
                FaultEffect::Panic => plan.injects_panic = true,
            }
        }
        plan
    }

    fn schedule_completion(&self, id: u64, delay_us: u64) -> EventTimeTieBreakerAndId {
        let disk = self.clone();
        self.inner.executor.schedule_after(
            delay_us,
            Box::new(move || {
                let waker = disk.inner.state.borrow_mut().complete_op(id, None);
                // Wake outside the borrow, because a waker can run arbitrary code.
                if let Some(waker) = waker {
                    waker.wake();
                }
            }),
        )
    }

    /// Submits an atomic operation and awaits it.
    pub(super) async fn submit_atomic<T: 'static>(
        &self,
        request: DiskRequest<'_>,
        effect: impl FnOnce(&mut DiskState, OpCompletion) -> io::Result<T> + 'static,
    ) -> Result<T, IoError> {
        let op = request.op;
        let path = request.path.to_path_buf();
        self.submit(&request, all_or_nothing_effect(effect))
            .await
            .map_err(|e| IoError::new(op, path, e))
    }

    pub(super) fn resume_stalled(&self, is_deactivated: impl Fn(FaultId) -> bool) {
        let mut state = self.inner.state.borrow_mut();
        for (id, op) in &mut state.in_flight_ops_by_id {
            op.stalled_by.retain(|by| !is_deactivated(*by));
            if op.stalled_by.is_empty() && op.completion_event.is_none() {
                op.completion_event = Some(self.schedule_completion(*id, 1));
            }
        }
    }
}

/// Wraps `effect` as an atomic operation. An injected failure skips it, and a crash applies it
/// fully or not at all.
pub(super) fn all_or_nothing_effect<T>(
    effect: impl FnOnce(&mut DiskState, OpCompletion) -> io::Result<T>,
) -> impl FnOnce(&mut DiskState, OpCompletion) -> io::Result<T> {
    move |state, completion| match completion.outcome {
        OpOutcome::FailWithErrno(errno) => Err(io::Error::from_raw_os_error(errno)),
        OpOutcome::Crashed { took_effect: applied, .. } => {
            if applied {
                // The caller has crashed, so the result is discarded.
                let _ = effect(state, completion);
            }
            Err(stale_handle_error())
        }
        _ => effect(state, completion),
    }
}
