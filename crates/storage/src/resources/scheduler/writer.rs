//! Schedules a partition's segment writes, and applies backpressure to appends that do not wait for
//! their write.
//!
//! The scheduler queues the partition rather than a specific write, so batches that arrive in the
//! meantime join that write. Only the bytes of queued partitions count as buffered, so a hung file
//! does not block other partitions' appends.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::{Rc, Weak};

use corelog_io::{Platform, Spawn};

use super::estimate::IN_FLIGHT_BUDGET_INITIAL;
use super::request::{QUEUE_LANE_COUNT, REQUEST_OVERHEAD_BYTES};
use super::{InFlightIoGuard, IoClass, IoRequest, SEQUENTIAL_REQUEST_BYTES_MIN, Urgency, Waiter};
use crate::resources::Shared;

/// The amount of data that may be buffered, in multiples of the I/O budget. The device takes about
/// 50 ms to write that much.
const BUFFER_TO_IO_BUDGET_RATIO: usize = 10;
/// With many partitions, more data must be buffered to fill each write. Buffering is limited to
/// this many budgets (about a second of the device's time), and to `BUFFERED_BYTES_MAX`.
const BUFFER_TO_IO_BUDGET_RATIO_MAX: usize = 200;
const BUFFERED_BYTES_MAX: usize = 16 << 20;

/// A permission that a partition waits for from the scheduler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriterPermission {
    /// Permission to start a write, which is charged to the fair queue's lane with this index.
    WriteInQueueLane(usize),
    /// Permission to buffer one more batch.
    Append,
}

impl WriterPermission {
    fn bit(self) -> u16 {
        match self {
            WriterPermission::WriteInQueueLane(lane) => 1 << lane,
            WriterPermission::Append => 1 << QUEUE_LANE_COUNT,
        }
    }
}

/// A partition whose segment writes go through the scheduler.
pub(crate) trait ScheduledWriter {
    fn state(&self) -> &WriterState;
    /// Retries the write or append that the scheduler refused earlier.
    fn resume(self: Rc<Self>);
}

/// Totals over the partitions that are queued with buffered writes.
#[derive(Default)]
pub(super) struct BufferedWriteTotals {
    bytes: Cell<usize>,
    writer_count: Cell<usize>,
    /// Like `bytes`, but for writes of any class.
    unwritten_bytes_of_any_class: Cell<usize>,
    /// Bytes that may be appended even though too much is buffered. Each write adds a fraction of
    /// its size, so that producers slow down instead of stopping.
    append_credit_bytes: Cell<isize>,
}

/// The bytes that a writer has yet to write while it waits in the queue.
#[derive(Default)]
struct QueuedBytes {
    unwritten: usize,
    /// The part of them that is in [`IoClass::Buffered`].
    buffered: usize,
}

/// One partition's state in the scheduler.
pub(crate) struct WriterState {
    /// A bit set of the permissions that the partition waits for. There can be several, because its
    /// I/O class may change while it waits.
    awaited_permission_bits: Cell<u16>,
    granted_permission: Cell<Option<WriterPermission>>,
    /// The length of the queued write.
    pub(super) next_write_bytes: Cell<usize>,
    /// This field and the next are the partition's contribution to `totals`.
    buffered_bytes: Cell<usize>,
    unwritten_bytes_of_any_class: Cell<usize>,
    totals: Rc<BufferedWriteTotals>,
}

impl WriterState {
    fn clear_queued_bytes(&self) {
        self.set_queued_bytes(QueuedBytes::default());
    }

    fn set_queued_bytes(&self, queued: QueuedBytes) {
        let QueuedBytes { unwritten, buffered: bytes } = queued;
        self.totals
            .unwritten_bytes_of_any_class
            .update(|all| all + unwritten - self.unwritten_bytes_of_any_class.replace(unwritten));
        let before = self.buffered_bytes.replace(bytes);
        self.totals.bytes.update(|all| all + bytes - before);
        self.totals
            .writer_count
            .update(|all| all + usize::from(bytes > 0) - usize::from(before > 0));
    }

    /// Marks the partition as waiting for `permission`. Returns false if it was already waiting for
    /// it.
    fn mark_waiting_if_not_already(&self, permission: WriterPermission) -> bool {
        self.awaited_permission_bits.replace(self.awaited_permission_bits.get() | permission.bit())
            & permission.bit()
            == 0
    }
}

impl Drop for WriterState {
    fn drop(&mut self) {
        self.clear_queued_bytes();
    }
}

pub(super) fn resume_with_permission(
    writer: &Weak<dyn ScheduledWriter>,
    permission: WriterPermission,
) {
    let Some(writer) = writer.upgrade() else { return };
    let state = writer.state();
    state.awaited_permission_bits.update(|bits| bits & !permission.bit());
    state.granted_permission.set(Some(permission));
    if permission != WriterPermission::Append {
        state.clear_queued_bytes();
    }
    // This may run in the task of an unrelated request that has just completed, so a panic must not
    // propagate. The partition that panics poisons itself.
    let _ = catch_unwind(AssertUnwindSafe(|| Rc::clone(&writer).resume()));
    state.granted_permission.set(None);
}

impl<P: Platform> Shared<P> {
    pub(crate) fn new_writer_state(&self) -> WriterState {
        WriterState {
            awaited_permission_bits: Cell::new(0),
            granted_permission: Cell::new(None),
            next_write_bytes: Cell::new(0),
            buffered_bytes: Cell::new(0),
            unwritten_bytes_of_any_class: Cell::new(0),
            totals: Rc::clone(&self.scheduler.buffered_write_totals),
        }
    }

    /// True if `writer` may start `request` now. Otherwise it must call
    /// [`Shared::queue_writer_if_absent`].
    pub(crate) fn try_admit_write(&self, writer: &WriterState, request: IoRequest) -> bool {
        matches!(writer.granted_permission.get(), Some(WriterPermission::WriteInQueueLane(_)))
            || self.scheduler.queue.borrow_mut().try_admit(request, self.monotonic_us())
    }

    /// Queues `writer`, which has `unwritten` bytes, and resumes it when it may write. Returns
    /// false if it was already queued.
    pub(crate) fn queue_writer_if_absent<W: ScheduledWriter + 'static>(
        &self,
        writer: &Rc<W>,
        request: IoRequest,
        unwritten: usize,
    ) -> bool {
        let buffered = if request.class == IoClass::Buffered { unwritten } else { 0 };
        writer.state().set_queued_bytes(QueuedBytes { unwritten, buffered });
        writer.state().next_write_bytes.set(request.bytes);
        let is_new = writer
            .state()
            .mark_waiting_if_not_already(WriterPermission::WriteInQueueLane(request.queue_lane()));
        if is_new {
            self.enqueue(request, Urgency::Normal, Waiter::Writer(Rc::<W>::downgrade(writer)));
        }
        is_new
    }

    /// Counts the write that [`Shared::try_admit_write`] has allowed.
    pub(crate) fn record_write_start(
        &self,
        writer: &WriterState,
        request: IoRequest,
    ) -> InFlightIoGuard<P> {
        let lane = match writer.granted_permission.get() {
            Some(WriterPermission::WriteInQueueLane(lane)) => lane,
            _ => request.queue_lane(),
        };
        writer.granted_permission.update(|permission| {
            permission.filter(|permission| *permission == WriterPermission::Append)
        });
        writer.clear_queued_bytes();
        if request.class == IoClass::Buffered {
            writer
                .totals
                .append_credit_bytes
                .update(|credit| credit.min(0) + 3 * request.bytes as isize / 4);
        }
        self.scheduler
            .event_loop_iteration_of_last_write
            .set(Some(self.platform().spawn().turns()));
        self.start_request(request, lane, self.monotonic_us())
    }

    /// True if a partition may have `bytes` in write buffers. The shard's devices share the buffers, and a
    /// slow one must not take them all.
    pub(crate) fn may_hold_write_buffers(&self, bytes: usize) -> bool {
        let held = self.scheduler.buffered_write_totals.unwritten_bytes_of_any_class.get()
            + self.scheduler.queue.borrow().in_flight_segment_write_bytes;
        bytes <= REQUEST_OVERHEAD_BYTES
            || held < BUFFERED_BYTES_MAX
            || self.inner.schedulers_by_device.borrow().len() == 1
    }

    /// Whether a segment write was started in this event-loop iteration, so that it may not have
    /// been submitted to the kernel yet.
    pub(crate) fn has_unsubmitted_write(&self) -> bool {
        self.scheduler.event_loop_iteration_of_last_write.get()
            == Some(self.platform().spawn().turns())
    }

    /// Whether requests are queued for a device so slow that copying data is cheaper than issuing
    /// another write.
    pub(crate) fn is_device_slow_and_congested(&self) -> bool {
        !self.scheduler.queue.borrow().is_empty()
            && self.single_shard_io_budget() < IN_FLIGHT_BUDGET_INITIAL
    }

    /// True if `writer` may acknowledge one more batch before writing it. Otherwise `writer` is
    /// queued, and is resumed once it may buffer more data.
    pub(crate) fn try_admit_buffered_append<W: ScheduledWriter + 'static>(
        &self,
        writer: &Rc<W>,
        bytes: usize,
    ) -> bool {
        let state = writer.state();
        let mut throttled = self.scheduler.throttled_writers.borrow_mut();
        if state.granted_permission.get() == Some(WriterPermission::Append) {
            state.granted_permission.set(None);
            if self.is_over_buffering_limit() {
                state.totals.append_credit_bytes.update(|credit| credit - bytes as isize);
            }
            return true;
        }
        let is_free = throttled.is_empty() && !self.is_over_buffering_limit();
        if !is_free && state.mark_waiting_if_not_already(WriterPermission::Append) {
            throttled.push_back(Rc::<W>::downgrade(writer));
        }
        is_free
    }

    /// The maximum number of bytes that one sequential writer may have acknowledged but not yet
    /// written.
    pub(crate) fn max_buffered_bytes(&self) -> usize {
        (BUFFER_TO_IO_BUDGET_RATIO * self.io_budget_per_shard()).max(SEQUENTIAL_REQUEST_BYTES_MIN)
    }

    fn is_over_buffering_limit(&self) -> bool {
        let buffered = &self.scheduler.buffered_write_totals;
        let bytes = buffered.bytes.get();
        let writers = buffered.writer_count.get();
        let useful = self.max_buffered_bytes().max(writers * SEQUENTIAL_REQUEST_BYTES_MIN / 2);
        bytes > useful.min(BUFFERED_BYTES_MAX)
            || bytes + writers * REQUEST_OVERHEAD_BYTES > BUFFER_TO_IO_BUDGET_RATIO_MAX * self.io_budget_per_shard()
            // The I/O budget has a lower bound, which overestimates a very slow device. So also
            // check whether the queued writes would take over a second at the measured IOPS.
            || self.device_capacity_per_shard().requests_per_second.is_some_and(|rate| writers as f64 > rate)
    }

    pub(super) fn pop_resumable_writer(&self) -> Option<Weak<dyn ScheduledWriter>> {
        let has_credit = self.scheduler.buffered_write_totals.append_credit_bytes.get() > 0;
        self.scheduler
            .throttled_writers
            .borrow_mut()
            .pop_front_if(|_| has_credit || !self.is_over_buffering_limit())
    }
}
