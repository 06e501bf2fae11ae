//! Decides which of a shard's requests goes to a device next: weighted fair queueing. No I/O.
//!
//! All shards use the same virtual clock, so each lane (queue) of each shard gets a share of the
//! device that is proportional to its weight.

use std::collections::VecDeque;

use super::class::{CLASS_COUNT, IoClass, IoQueueStats};
use super::device::HangCheck;
use super::lease::{BudgetLease, StartedRequest};
use super::request::{IoKind, IoRequest, QUEUE_LANE_COUNT, Urgency};

/// The maximum number of bytes of reads in flight. Each such read holds a buffer.
const IN_FLIGHT_READ_BYTES_MAX: usize = 8 << 20;
/// After a write that a producer waited for, reads stay limited for this long, because the
/// producer's next write is likely to follow.
const READ_THROTTLE_AFTER_WRITE_US: u64 = 1_000;

struct Lane<W> {
    /// The queued requests, each with its arrival time and its waiter.
    requests_with_arrival_us: VecDeque<(IoRequest, u64, W)>,
    /// The virtual time at which the lane's next request starts.
    virtual_start_time: u64,
}

/// The request at the front of a lane. The lowest one is admitted first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NextRequest {
    virtual_finish_time: u64,
    lane: usize,
}

pub(super) struct FairQueue<W> {
    pub(super) lease: BudgetLease,
    lanes: [Lane<W>; QUEUE_LANE_COUNT],
    stats: [IoQueueStats; CLASS_COUNT],
    waiting_requests: usize,
    /// The total size of the queued poll and read-ahead requests, in bytes.
    pub(super) queued_poll_read_bytes: usize,
    reads_throttled_until_us: u64,
    in_flight_write_bytes_max: usize,
    /// Bytes of segment writes in flight, including hung ones.
    pub(super) in_flight_segment_write_bytes: usize,
    /// The cost that may start regardless of all limits, to probe whether the device still
    /// responds.
    extra_budget_for_hang_probe: usize,
}

impl<W> FairQueue<W> {
    pub(super) fn new(lease: BudgetLease, write_bytes_max: usize) -> Self {
        FairQueue {
            lease,
            lanes: std::array::from_fn(|_| Lane {
                requests_with_arrival_us: VecDeque::new(),
                virtual_start_time: 0,
            }),
            stats: Default::default(),
            waiting_requests: 0,
            queued_poll_read_bytes: 0,
            reads_throttled_until_us: 0,
            in_flight_write_bytes_max: write_bytes_max.max(1),
            in_flight_segment_write_bytes: 0,
            extra_budget_for_hang_probe: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting_requests == 0
    }

    /// The number of bytes of reads that may be in flight. A producer that waits for each write
    /// never has another one queued, so fair queueing alone would let reads fill the device's own
    /// queue and delay its next write. Reads are therefore limited while such writes occur.
    pub(super) fn in_flight_read_bytes_limit(&self, now_us: u64) -> usize {
        match self.lease.sum_in_flight(|load| load.awaited_write_bytes) {
            0 if now_us >= self.reads_throttled_until_us => IN_FLIGHT_READ_BYTES_MAX,
            awaited => {
                (awaited / 2).clamp(super::SEQUENTIAL_REQUEST_BYTES_MIN, IN_FLIGHT_READ_BYTES_MAX)
            }
        }
    }

    /// Whether the shard's own limits allow another request of this kind.
    fn is_below_in_flight_limit(&self, kind: IoKind, now_us: u64) -> bool {
        match kind {
            IoKind::Read => {
                self.lease.sum_in_flight(|load| load.read_bytes)
                    < self.in_flight_read_bytes_limit(now_us)
            }
            _ => self.lease.sum_in_flight(|load| load.write_bytes) < self.in_flight_write_bytes_max,
        }
    }

    /// The next request that is within the shard's limits.
    fn next_request(&self, now_us: u64) -> Option<NextRequest> {
        if self.is_empty() {
            return None;
        }
        let ready = self.lanes.iter().enumerate().filter_map(|(at, lane)| {
            let (request, ..) = lane.requests_with_arrival_us.front()?;
            (self.extra_budget_for_hang_probe > 0
                || self.is_below_in_flight_limit(request.kind, now_us))
            .then(|| NextRequest {
                virtual_finish_time: lane.virtual_start_time
                    + request.fair_queue_virtual_duration(),
                lane: at,
            })
        });
        ready.min()
    }

    /// True if `request` may start now. Otherwise it must be queued.
    pub(super) fn try_admit(&mut self, request: IoRequest, now_us: u64) -> bool {
        let lane = &mut self.lanes[request.queue_lane()];
        // Move an idle lane up to the current virtual time, so that it cannot save up its share for
        // a later burst.
        if lane.requests_with_arrival_us.is_empty() {
            lane.virtual_start_time =
                lane.virtual_start_time.max(self.lease.fair_queue_virtual_time);
        }
        let virtual_finish = lane.virtual_start_time + request.fair_queue_virtual_duration();
        self.is_below_in_flight_limit(request.kind, now_us)
            && self.next_request(now_us).is_none()
            && self.lease.try_acquire_budget(request, virtual_finish, now_us)
    }

    pub(super) fn push(&mut self, request: IoRequest, urgency: Urgency, waiter: W, now_us: u64) {
        let waiting = &mut self.lanes[request.queue_lane()].requests_with_arrival_us;
        self.lease.record_request_queued(waiting.is_empty());
        let at = if urgency == Urgency::Urgent { 0 } else { waiting.len() };
        waiting.insert(at, (request, now_us, waiter));
        self.waiting_requests += 1;
        self.queued_poll_read_bytes += request.poll_read_bytes();
    }

    /// Dequeues the next request and its waiter, if the device has capacity. `current_len` returns
    /// the current length of a write that can grow while it is queued.
    pub(super) fn pop_if_admitted(
        &mut self,
        now_us: u64,
        current_len: fn(&W) -> Option<usize>,
    ) -> Option<(IoRequest, W)> {
        let Some(NextRequest { virtual_finish_time: virtual_finish, lane }) =
            self.next_request(now_us)
        else {
            self.extra_budget_for_hang_probe = 0;
            self.lease.release_unused_budget(now_us);
            return None;
        };
        let (request, since_us, waiter) =
            self.lanes[lane].requests_with_arrival_us.pop_front_if(|(request, _, waiter)| {
                let bytes = current_len(waiter).unwrap_or(request.bytes);
                self.extra_budget_for_hang_probe > 0
                    || self.lease.try_acquire_budget(
                        IoRequest { bytes, ..*request },
                        virtual_finish,
                        now_us,
                    )
            })?;
        self.stats[request.class as usize].delay_us += now_us.saturating_sub(since_us);
        self.waiting_requests -= 1;
        self.queued_poll_read_bytes -= request.poll_read_bytes();
        Some((request, waiter))
    }

    /// Starts `request`, and charges it to the `lane` in which it was scheduled.
    pub(super) fn record_request_start(
        &mut self,
        request: IoRequest,
        lane: usize,
        now_us: u64,
    ) -> StartedRequest {
        self.in_flight_segment_write_bytes += request.segment_write_bytes();
        self.extra_budget_for_hang_probe =
            self.extra_budget_for_hang_probe.saturating_sub(request.cost());
        let due = &mut self.lanes[lane].virtual_start_time;
        self.lease.fair_queue_virtual_time = self.lease.fair_queue_virtual_time.max(*due);
        // A lane that was blocked by the shard's limits also moves up to the current virtual time,
        // so that it cannot save up its share.
        *due = self.lease.fair_queue_virtual_time.max(*due + request.fair_queue_virtual_duration());
        let stats = &mut self.stats[request.class as usize];
        stats.requests += 1;
        stats.bytes += request.bytes as u64;
        self.lease.record_request_start(request, now_us)
    }

    /// Records that a request completed at `now_us`, or was abandoned if that is `None`.
    pub(super) fn record_request_end(&mut self, started: &StartedRequest, now_us: Option<u64>) {
        self.in_flight_segment_write_bytes -= started.request.segment_write_bytes();
        self.lease.record_request_end(started, now_us);
        if let Some(now_us) = now_us.filter(|_| started.request.class == IoClass::Awaited) {
            self.reads_throttled_until_us = now_us + READ_THROTTLE_AFTER_WRITE_US;
        }
    }

    /// Checks for hung requests, if any requests are queued.
    pub(super) fn check_for_hung_requests(&mut self, now_us: u64) {
        if !self.is_empty() && self.lease.detect_hangs(now_us) == HangCheck::ProbeDue {
            self.extra_budget_for_hang_probe = super::SEQUENTIAL_REQUEST_BYTES_MIN;
        }
    }

    /// Adds this queue's counters to `sums`, which has one entry per class.
    pub(super) fn add_stats_to(&self, sums: &mut [(IoClass, IoQueueStats)], now_us: u64) {
        for ((_, sum), own) in sums.iter_mut().zip(self.stats) {
            sum.requests += own.requests;
            sum.bytes += own.bytes;
            sum.delay_us += own.delay_us;
        }
        for lane in &self.lanes {
            let Some((first, since_us, _)) = lane.requests_with_arrival_us.front() else {
                continue;
            };
            let sum = &mut sums[first.class as usize].1;
            sum.waiting += lane.requests_with_arrival_us.len();
            sum.oldest_us = sum.oldest_us.max(now_us.saturating_sub(*since_us));
        }
    }
}
