//! Measures one shard's latencies and tracks its file operations in flight. Slow and hanging
//! operations are logged.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use corelog_io::IoOp;
use corelog_runtime::{IoObserver, RealDisk};

use super::{Events, Latencies, Timed, ticks};

/// An operation counts as hanging after this multiple of the `slow_io` threshold.
const HANG_THRESHOLD_FACTOR: u32 = 10;

/// Statistics of one shard's file operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IoStats {
    /// The number of file and directory operations in flight.
    pub under_way: usize,
    /// The number of operations in flight that have been running for ten times the `slow_io`
    /// threshold.
    pub hanging: usize,
    /// Completed operations that were slow, since the shard started.
    pub slow: u64,
    /// Failed operations, excluding "file not found".
    pub errors: u64,
}

/// One shard's latency histograms and file operation counters. Local to the shard's thread.
pub(crate) struct Meter {
    shard: usize,
    events: Events,
    latencies: RefCell<Latencies>,
    in_flight: RefCell<InFlightOperations>,
    slow: Cell<u64>,
    errors: Cell<u64>,
}

/// A slab of the operations in flight. Free indexes are reused.
#[derive(Default)]
struct InFlightOperations {
    slots: Vec<Option<StartedOperation>>,
    free_slots: Vec<usize>,
}

struct StartedOperation {
    started_ns: u64,
    op: IoOp,
    path: Rc<Path>,
    position: Option<u64>,
    /// Whether the operation has been reported as hanging.
    is_hanging: bool,
}

impl Meter {
    pub(crate) fn new(shard: usize, events: Events) -> Meter {
        Meter {
            shard,
            events,
            latencies: RefCell::new(Latencies::new()),
            in_flight: RefCell::default(),
            slow: Cell::new(0),
            errors: Cell::new(0),
        }
    }

    /// The meter that observes `disk`.
    pub(crate) fn of(disk: &RealDisk) -> Rc<Meter> {
        let observer: Rc<dyn Any> = disk.observer().clone();
        observer.downcast().expect("the engine gives every shard a meter")
    }

    pub(crate) fn shard(&self) -> usize {
        self.shard
    }

    pub(crate) fn events(&self) -> &Events {
        &self.events
    }

    pub(crate) fn took(&self, what: Timed, ns: u64) {
        self.latencies.borrow_mut().record(what, ns);
    }

    /// Returns the next unreported hanging operation from the given index on, with its duration so
    /// far, and marks it as reported.
    fn next_hanging(
        &self,
        place: &mut usize,
        now: u64,
        limit: Duration,
    ) -> Option<(IoOp, Rc<Path>, Option<u64>, Duration)> {
        let mut under_way = self.in_flight.borrow_mut();
        while let Some(begun) = under_way.slots.get_mut(*place) {
            *place += 1;
            let Some(begun) = begun else { continue };
            let since = Duration::from_nanos(now.saturating_sub(begun.started_ns));
            if since >= limit && !begun.is_hanging {
                begun.is_hanging = true;
                return Some((begun.op, Rc::clone(&begun.path), begun.position, since));
            }
        }
        None
    }

    /// Returns a snapshot of the latencies and the file operation statistics.
    pub(crate) fn report(&self) -> (Latencies, IoStats) {
        let under_way = self.in_flight.borrow();
        let stats = IoStats {
            under_way: under_way.slots.len() - under_way.free_slots.len(),
            hanging: under_way.slots.iter().flatten().filter(|begun| begun.is_hanging).count(),
            slow: self.slow.get(),
            errors: self.errors.get(),
        };
        (self.latencies.borrow().clone(), stats)
    }
}

impl IoObserver for Meter {
    fn begin(&self, op: IoOp, path: &Rc<Path>, position: Option<u64>) -> usize {
        let begun = StartedOperation {
            started_ns: ticks(),
            op,
            path: Rc::clone(path),
            position,
            is_hanging: false,
        };
        let under_way = &mut *self.in_flight.borrow_mut();
        match under_way.free_slots.pop() {
            Some(number) => {
                under_way.slots[number] = Some(begun);
                number
            }
            None => {
                under_way.slots.push(Some(begun));
                under_way.slots.len() - 1
            }
        }
    }

    fn end(&self, number: usize, failed: bool) {
        self.errors.set(self.errors.get() + u64::from(failed));
        let begun = {
            let under_way = &mut *self.in_flight.borrow_mut();
            under_way.free_slots.push(number);
            under_way.slots[number].take().expect("it ends once")
        };
        let ns = ticks().saturating_sub(begun.started_ns);
        self.took(Timed::from_io_op(begun.op), ns);
        let took = Duration::from_nanos(ns);
        if took >= self.events.slow_io() {
            self.slow.set(self.slow.get() + 1);
            let StartedOperation { op, path, position, is_hanging, .. } = begun;
            self.events.io_slow(self.shard, op, &path, position, took, is_hanging);
        }
    }

    fn check_interval(&self) -> Duration {
        self.events.slow_io().max(Duration::from_millis(10))
    }

    fn report_hangs(&self) -> bool {
        let (now, limit) = (ticks(), self.events.slow_io() * HANG_THRESHOLD_FACTOR);
        let mut place = 0;
        // No borrow is held while an event is logged, because the subscriber can run arbitrary
        // code.
        while let Some(begun) = self.next_hanging(&mut place, now, limit) {
            let (op, path, position, since) = begun;
            self.events.io_hangs(self.shard, op, &path, position, since);
        }
        let under_way = self.in_flight.borrow();
        under_way.slots.len() > under_way.free_slots.len()
    }
}

#[cfg(test)]
mod tests {
    use corelog_runtime::Operation;
    use corelog_testkit::wait::until;

    use super::*;

    fn meter(slow: Duration) -> (Rc<Meter>, Rc<Path>) {
        (Rc::new(Meter::new(3, Events::new(Path::new("data"), slow))), Path::new("a.log").into())
    }

    #[test]
    fn operations_are_timed_by_kind_and_counted_while_in_flight() {
        let (meter, path) = meter(Duration::from_secs(3600));
        let (read, write) = (
            Operation::begin(meter.clone(), IoOp::Read, &path, Some(0)),
            Operation::begin(meter.clone(), IoOp::Write, &path, None),
        );
        assert_eq!(meter.report().1.under_way, 2);
        assert!(meter.report_hangs());
        drop(read);
        write.end(true);
        Operation::begin(meter.clone(), IoOp::Rename, &path, None).end(false);
        let (latencies, stats) = meter.report();
        assert_eq!(stats, IoStats { errors: 1, ..IoStats::default() });
        for (what, count) in [
            (Timed::DeviceRead, 1),
            (Timed::DeviceWrite, 1),
            (Timed::DeviceSync, 0),
            (Timed::FileOperation, 1),
        ] {
            assert_eq!(latencies[what].count(), count, "{what:?}");
        }
        assert!(!meter.report_hangs());
    }

    #[test]
    fn a_hanging_operation_is_reported_once_and_then_counted_as_slow() {
        let (meter, path) = meter(Duration::from_micros(100));
        let hangs = Operation::begin(meter.clone(), IoOp::Sync, &path, None);
        let look = || {
            assert!(meter.report_hangs());
            meter.report().1
        };
        until("the operation hangs", look, |stats| stats.hanging > 0);
        assert_eq!((meter.report().1.hanging, meter.report().1.slow), (1, 0));
        let mut place = 0;
        assert!(meter.next_hanging(&mut place, u64::MAX, Duration::ZERO).is_none());
        drop(hangs);
        assert_eq!((meter.report().1.hanging, meter.report().1.slow), (0, 1));
    }
}
