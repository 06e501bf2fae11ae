//! Measures one shard's latencies and tracks its file operations in flight. Slow and hanging
//! operations are logged.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use corelog_io::IoOp;
use corelog_runtime::{IoObserver, RealDisk};

use super::{EventLogger, Latencies, Timed, ticks};

/// An operation counts as hanging after this multiple of the `slow_io` threshold.
const HANG_TO_SLOW_THRESHOLD_RATIO: u32 = 10;

/// Statistics of one shard's file operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IoStats {
    /// The number of file and directory operations in flight.
    pub under_way: usize,
    /// The number of operations in flight that have been reported as hanging, after running for ten
    /// times the `slow_io` threshold.
    pub hanging: usize,
    /// The number of completed operations that reached the `slow_io` threshold, since the shard
    /// started.
    pub slow: u64,
    /// The number of failed operations, excluding "file not found".
    pub errors: u64,
}

/// One shard's latency histograms and file operation counters. Local to the shard's thread.
pub(crate) struct ShardLatencyMeter {
    shard: usize,
    events: EventLogger,
    latencies: RefCell<Latencies>,
    io_in_flight: RefCell<OperationSlab>,
    slow_io_count: Cell<u64>,
    io_error_count: Cell<u64>,
}

/// A slab of the file operations in flight. An operation's id is its index, and is reused after the
/// operation ends.
#[derive(Default)]
struct OperationSlab {
    slots: Vec<Option<InFlightOperation>>,
    free_slots: Vec<usize>,
}

#[derive(Clone)]
struct InFlightOperation {
    started_ns: u64,
    op: IoOp,
    path: Rc<Path>,
    file_position: Option<u64>,
    /// Whether the operation has been reported as hanging.
    is_hang_reported: bool,
}

impl InFlightOperation {
    fn elapsed(&self, now_ns: u64) -> Duration {
        Duration::from_nanos(now_ns.saturating_sub(self.started_ns))
    }
}

impl ShardLatencyMeter {
    pub(crate) fn new(shard: usize, events: EventLogger) -> ShardLatencyMeter {
        ShardLatencyMeter {
            shard,
            events,
            latencies: RefCell::new(Latencies::new()),
            io_in_flight: RefCell::default(),
            slow_io_count: Cell::new(0),
            io_error_count: Cell::new(0),
        }
    }

    /// Returns the meter that observes `disk`.
    pub(crate) fn from_disk(disk: &RealDisk) -> Rc<ShardLatencyMeter> {
        let observer: Rc<dyn Any> = disk.observer().clone();
        observer.downcast().expect("the engine gives every shard a meter")
    }

    pub(crate) fn shard(&self) -> usize {
        self.shard
    }

    pub(crate) fn events(&self) -> &EventLogger {
        &self.events
    }

    pub(crate) fn record_latency(&self, kind: Timed, ns: u64) {
        self.latencies.borrow_mut().record(kind, ns);
    }

    /// Finds the next operation from `next_index` on that has run for at least `threshold` and is
    /// not reported yet. Marks it as hanging, advances `next_index`, and returns a copy of it.
    fn claim_next_unreported_hang(
        &self,
        next_index: &mut usize,
        now: u64,
        threshold: Duration,
    ) -> Option<InFlightOperation> {
        let mut in_flight = self.io_in_flight.borrow_mut();
        while let Some(operation) = in_flight.slots.get_mut(*next_index) {
            *next_index += 1;
            let Some(operation) = operation else { continue };
            if operation.elapsed(now) >= threshold && !operation.is_hang_reported {
                operation.is_hang_reported = true;
                return Some(operation.clone());
            }
        }
        None
    }

    pub(crate) fn snapshot(&self) -> (Latencies, IoStats) {
        let in_flight = self.io_in_flight.borrow();
        let stats = IoStats {
            under_way: in_flight.slots.len() - in_flight.free_slots.len(),
            hanging: in_flight
                .slots
                .iter()
                .flatten()
                .filter(|operation| operation.is_hang_reported)
                .count(),
            slow: self.slow_io_count.get(),
            errors: self.io_error_count.get(),
        };
        (self.latencies.borrow().clone(), stats)
    }
}

impl IoObserver for ShardLatencyMeter {
    fn begin(&self, op: IoOp, path: &Rc<Path>, position: Option<u64>) -> usize {
        let operation = InFlightOperation {
            started_ns: ticks(),
            op,
            path: Rc::clone(path),
            file_position: position,
            is_hang_reported: false,
        };
        let in_flight = &mut *self.io_in_flight.borrow_mut();
        match in_flight.free_slots.pop() {
            Some(id) => {
                in_flight.slots[id] = Some(operation);
                id
            }
            None => {
                in_flight.slots.push(Some(operation));
                in_flight.slots.len() - 1
            }
        }
    }

    fn end(&self, id: usize, failed: bool) {
        self.io_error_count.set(self.io_error_count.get() + u64::from(failed));
        let operation = {
            let in_flight = &mut *self.io_in_flight.borrow_mut();
            in_flight.free_slots.push(id);
            in_flight.slots[id].take().expect("it ends once")
        };
        let ns = ticks().saturating_sub(operation.started_ns);
        self.record_latency(Timed::from_io_op(operation.op), ns);
        let duration = Duration::from_nanos(ns);
        if duration >= self.events.slow_io_threshold() {
            self.slow_io_count.set(self.slow_io_count.get() + 1);
            let InFlightOperation {
                op,
                path,
                file_position: position,
                is_hang_reported: is_hanging,
                ..
            } = operation;
            self.events.log_slow_io(self.shard, op, &path, position, duration, is_hanging);
        }
    }

    fn check_interval(&self) -> Duration {
        self.events.slow_io_threshold().max(Duration::from_millis(10))
    }

    fn report_hangs(&self) -> bool {
        let now = ticks();
        let threshold = self.events.slow_io_threshold() * HANG_TO_SLOW_THRESHOLD_RATIO;
        let mut next_index = 0;
        // No borrow is held while an event is logged, because the subscriber can run arbitrary
        // code.
        while let Some(operation) = self.claim_next_unreported_hang(&mut next_index, now, threshold)
        {
            let InFlightOperation { op, ref path, file_position, .. } = operation;
            self.events.log_hung_io(self.shard, op, path, file_position, operation.elapsed(now));
        }
        let in_flight = self.io_in_flight.borrow();
        in_flight.slots.len() > in_flight.free_slots.len()
    }
}

#[cfg(test)]
mod tests {
    use corelog_runtime::ObservedOperation;
    use corelog_testkit::wait::until;

    use super::*;

    fn meter_and_test_path(slow: Duration) -> (Rc<ShardLatencyMeter>, Rc<Path>) {
        (
            Rc::new(ShardLatencyMeter::new(3, EventLogger::new(Path::new("data"), slow))),
            Path::new("a.log").into(),
        )
    }

    #[test]
    fn operations_are_timed_by_kind_and_counted_while_in_flight() {
        let (meter, path) = meter_and_test_path(Duration::from_secs(3600));
        let read = ObservedOperation::begin(meter.clone(), IoOp::Read, &path, Some(0));
        let write = ObservedOperation::begin(meter.clone(), IoOp::Write, &path, None);
        assert_eq!(meter.snapshot().1.under_way, 2);
        assert!(meter.report_hangs());
        drop(read);
        write.end(true);
        ObservedOperation::begin(meter.clone(), IoOp::Rename, &path, None).end(false);
        let (latencies, stats) = meter.snapshot();
        assert_eq!(stats, IoStats { errors: 1, ..IoStats::default() });
        for (kind, count) in [
            (Timed::DeviceRead, 1),
            (Timed::DeviceWrite, 1),
            (Timed::DeviceSync, 0),
            (Timed::FileOperation, 1),
        ] {
            assert_eq!(latencies[kind].count(), count, "{kind:?}");
        }
        assert!(!meter.report_hangs());
    }

    #[test]
    fn a_hanging_operation_is_reported_once_and_then_counted_as_slow() {
        let (meter, path) = meter_and_test_path(Duration::from_micros(100));
        let hanging_sync = ObservedOperation::begin(meter.clone(), IoOp::Sync, &path, None);
        let check_for_hangs = || {
            assert!(meter.report_hangs());
            meter.snapshot().1
        };
        until("the operation hangs", check_for_hangs, |stats| stats.hanging > 0);
        assert_eq!((meter.snapshot().1.hanging, meter.snapshot().1.slow), (1, 0));
        let mut next_index = 0;
        assert!(
            meter.claim_next_unreported_hang(&mut next_index, u64::MAX, Duration::ZERO).is_none()
        );
        drop(hanging_sync);
        assert_eq!((meter.snapshot().1.hanging, meter.snapshot().1.slow), (0, 1));
    }
}
