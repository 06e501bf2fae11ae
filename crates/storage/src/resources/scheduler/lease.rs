//! A shard's part of a device's I/O budget. Performs no I/O.
//!
//! Each grant includes a lease: extra budget that the shard may spend without consulting the
//! device. Completions are reported in amounts of the same size. A faster device has a larger
//! lease, so its lock is taken at a low rate.

use std::sync::{Arc, Mutex};
use std::task::Waker;

use super::class::IoClass;
use super::device::{Bid, Completions, Device, lock};
use super::estimate::{DeviceCapacity, DeviceEstimate};
use super::flushes::FlushPacer;
use super::request::{IoRequest, Transfer};

/// A shard's budget lease and its copy of the device's estimate expire after this long.
const LEASE_US: u64 = 5_000;

/// A request in flight.
pub(super) struct StartedRequest {
    pub(super) request: IoRequest,
    at_us: u64,
    generation: u64,
    was_alone: bool,
}

/// Sums over requests in flight.
#[derive(Clone, Copy, Default)]
pub(super) struct InFlightLoad {
    cost: usize,
    pub(super) read_bytes: usize,
    pub(super) write_bytes: usize,
    pub(super) awaited_bytes: usize,
}

impl InFlightLoad {
    fn apply_request(&mut self, request: IoRequest, apply: fn(&mut usize, usize)) {
        apply(&mut self.cost, request.cost());
        match request.transfer {
            Transfer::Read => apply(&mut self.read_bytes, request.bytes),
            _ => apply(&mut self.write_bytes, request.bytes),
        }
        if request.class == IoClass::Awaited {
            apply(&mut self.awaited_bytes, request.bytes);
        }
    }
}

#[derive(Default)]
pub(super) struct BudgetLease {
    pub(super) estimate: DeviceEstimate,
    /// The latest start of a request in virtual time, on any shard.
    pub(super) virtual_time: u64,
    device: Arc<Mutex<Device>>,
    shard_index: usize,
    /// The I/O cost that the shard may still start without requesting more budget.
    credit: usize,
    size: usize,
    expires_us: u64,
    /// Whether the device currently counts any cost of this shard as in flight.
    is_counted_by_device: bool,
    /// `waker` is woken when the device grants this request.
    bid: Option<Bid>,
    waker: Option<Waker>,
    /// The load of the requests in flight, by the epoch in which they started. Requests from
    /// earlier epochs are considered hung, and do not count.
    loads: [InFlightLoad; 2],
    generation: u64,
    completed: Completions,
    busy_since_us: u64,
    write_latency_us: u64,
    /// A scratch list that is empty between calls, and is kept to reuse its allocation.
    wakers_to_wake: Vec<Waker>,
}

impl BudgetLease {
    pub(super) fn new(device: Arc<Mutex<Device>>) -> Self {
        let mut lease = BudgetLease::default();
        lease.shard_index = lock(&device).add_shard();
        lease.device = device;
        lease
    }

    pub(super) fn capacity(&self) -> DeviceCapacity {
        self.estimate.capacity(self.write_latency_us)
    }

    pub(super) fn with_flush_pacer<T>(&self, with: impl FnOnce(&mut FlushPacer) -> T) -> T {
        with(&mut lock(&self.device).flushes)
    }

    pub(super) fn in_flight(&self, of: fn(&InFlightLoad) -> usize) -> usize {
        self.loads.iter().map(of).sum()
    }

    /// True if no shard is known to have a request in flight.
    pub(super) fn is_device_idle(&self) -> bool {
        self.in_flight(|load| load.cost) == 0 && lock(&self.device).is_idle()
    }

    /// Sets the task to wake on a grant. It also expires the lease, so that the next call checks
    /// the device for a grant that has already arrived.
    pub(super) fn set_waker(&mut self, waker: Option<&Waker>) {
        (self.waker, self.expires_us) = (waker.cloned(), 0);
    }

    /// Records that a request had to queue. If it is the first in its lane, it may be due before
    /// the request for which the shard is awaiting budget, so the scheduler's task is woken to
    /// choose again.
    pub(super) fn record_queued(&mut self, is_first: bool) {
        self.completed.sample.had_queue = true;
        if let Some(waker) = self.waker.as_ref().filter(|_| is_first && self.bid.is_some()) {
            waker.wake_by_ref();
        }
    }

    fn is_report_due(&self, now_us: u64) -> bool {
        let has_become_idle = self.completed.cost > 0 && self.in_flight(|load| load.cost) == 0;
        now_us >= self.expires_us
            || self.completed.cost > self.size
            || (has_become_idle && self.is_counted_by_device)
    }

    /// Returns true if the I/O may start. Otherwise the budget request `bid` stays pending at the
    /// device.
    pub(super) fn acquire(&mut self, bid: Bid, now_us: u64) -> bool {
        if self.is_report_due(now_us) || (self.credit < bid.cost && self.bid != Some(bid)) {
            self.report_and_renew(Some(bid), now_us);
        }
        self.credit >= bid.cost
    }

    /// Gives unused budget back to the device for other shards. Called when no request is ready.
    pub(super) fn release(&mut self, now_us: u64) {
        if self.is_report_due(now_us) || self.bid.is_some() || self.credit > self.size {
            self.report_and_renew(None, now_us);
        }
    }

    /// See [`Device::tick`].
    pub(super) fn tick(&mut self, now_us: u64) -> bool {
        let is_probing = lock(&self.device).tick(now_us);
        self.report_and_renew(self.bid, now_us);
        is_probing
    }

    /// Reports completions to the device, replaces the pending budget request with `bid`, and
    /// renews the lease.
    fn report_and_renew(&mut self, bid: Option<Bid>, now_us: u64) {
        let mut device = lock(&self.device);
        let mut catch_up = |generation: u64| {
            self.loads = match generation - std::mem::replace(&mut self.generation, generation) {
                0 => self.loads,
                1 => [InFlightLoad::default(), self.loads[0]],
                _ => Default::default(),
            };
            self.loads.map(|load| load.cost)
        };
        self.virtual_time = self.virtual_time.max(device.virtual_time);
        device.virtual_time = self.virtual_time;
        let cost = catch_up(device.generation);
        device.report(self.shard_index, std::mem::take(&mut self.completed), cost, now_us);
        // The report may have started a new request epoch.
        let cost = catch_up(device.generation);
        let granted =
            device.submit_bid(self.shard_index, bid, self.waker.as_ref(), &mut self.wakers_to_wake);
        (self.estimate, self.size) = (device.estimate(), device.lease_size());
        drop(device);
        self.credit = if bid.is_some() { granted } else { self.credit.min(self.size) };
        self.bid = bid.filter(|_| granted == 0);
        self.is_counted_by_device = granted > 0 || cost != [0; 2];
        self.expires_us = now_us + LEASE_US;
        self.wakers_to_wake.drain(..).for_each(Waker::wake);
    }

    pub(super) fn start(&mut self, request: IoRequest, now_us: u64) -> StartedRequest {
        let was_alone = self.in_flight(|load| load.cost) == 0;
        if was_alone {
            self.busy_since_us = now_us;
        }
        self.loads[0].apply_request(request, |sum, part| *sum += part);
        // A request that probes for a hung device starts without budget. Expire the lease, so that
        // the next call reports its cost to the device.
        if request.cost() > self.credit {
            self.expires_us = 0;
        }
        self.credit = self.credit.saturating_sub(request.cost());
        StartedRequest { request, at_us: now_us, generation: self.generation, was_alone }
    }

    /// Records that a request completed at `now_us`, or was abandoned if that is `None`.
    pub(super) fn end(&mut self, started: &StartedRequest, now_us: Option<u64>) {
        let request = started.request;
        if let Some(load) = self.loads.get_mut((self.generation - started.generation) as usize) {
            load.apply_request(request, |sum, part| *sum -= part);
        }
        self.completed.cost += request.cost();
        let Some(now_us) = now_us else { return };
        let oldest = self.completed.oldest_generation.get_or_insert(started.generation);
        *oldest = started.generation.min(*oldest);
        let latency_us = now_us.saturating_sub(started.at_us);
        if request.transfer != Transfer::Read {
            self.write_latency_us = (15 * self.write_latency_us + latency_us) / 16;
        }
        let mut sample = self.estimate.sample(request, latency_us, started.was_alone);
        sample.busy_us = now_us.saturating_sub(std::mem::replace(&mut self.busy_since_us, now_us));
        self.completed.sample.add(&sample);
    }
}

impl Drop for BudgetLease {
    fn drop(&mut self) {
        self.report_and_renew(None, self.busy_since_us);
    }
}
