//! Decides which request goes to the device next: start-time fair queueing within a budget. No I/O.

use std::collections::VecDeque;

use super::class::{CLASSES, IoClass, IoQueueStats, TABLE};
use super::device::{Device, Transfer};

/// Bytes of reads in flight, each of which holds a buffer.
const READ_BYTES_MAX: usize = 8 << 20;
/// After an awaited write, its producer's next one is expected for this long.
const AWAITED_FOR_US: u64 = 1_000;

#[derive(Debug, Clone, Copy)]
pub(super) struct Request {
    pub(super) class: IoClass,
    pub(super) transfer: Transfer,
    pub(super) bytes: usize,
}

/// A request in flight.
pub(super) struct Started {
    request: Request,
    at_us: u64,
    generation: u64,
    was_alone: bool,
}

/// Sums over requests in flight.
#[derive(Clone, Copy, Default)]
struct Load {
    cost: usize,
    read_bytes: usize,
    write_bytes: usize,
    awaited_bytes: usize,
}

impl Load {
    fn count(&mut self, Request { class, transfer, bytes }: Request, apply: fn(&mut usize, usize)) {
        apply(&mut self.cost, transfer.cost(bytes));
        apply(
            if transfer == Transfer::Read { &mut self.read_bytes } else { &mut self.write_bytes },
            bytes,
        );
        if class == IoClass::Awaited {
            apply(&mut self.awaited_bytes, bytes);
        }
    }
}

struct Lane<W> {
    /// Each with the time of its arrival.
    waiting: VecDeque<(Request, u64, W)>,
    /// The virtual time at which its next request is due.
    due: u64,
    stats: IoQueueStats,
}

pub(super) struct Queue<W> {
    pub(super) device: Device,
    lanes: [Lane<W>; CLASSES],
    virtual_time: u64,
    waiting: usize,
    /// Bytes of the reads for polls that wait.
    pub(super) waiting_poll_bytes: usize,
    /// Of this generation and the previous one. Older requests are hung, and do not count.
    loads: [Load; 2],
    generation: u64,
    /// A request of the previous generation has completed since the last tick.
    is_progressing: bool,
    awaited_until_us: u64,
    write_bytes_max: usize,
    /// Bytes of segment writes in flight, including hung ones.
    pub(super) segment_bytes: usize,
}

impl Request {
    fn poll_bytes(self) -> usize {
        if matches!(self.class, IoClass::Poll | IoClass::ReadAhead) { self.bytes } else { 0 }
    }

    fn segment_bytes(self) -> usize {
        if matches!(self.class, IoClass::Awaited | IoClass::Buffered | IoClass::Drain) {
            self.bytes
        } else {
            0
        }
    }
}

impl<W> Queue<W> {
    pub(super) fn new(write_bytes_max: usize) -> Self {
        let lane = |_| Lane { waiting: VecDeque::new(), due: 0, stats: IoQueueStats::default() };
        Queue {
            device: Device::default(),
            lanes: std::array::from_fn(lane),
            virtual_time: 0,
            waiting: 0,
            waiting_poll_bytes: 0,
            loads: Default::default(),
            generation: 0,
            is_progressing: false,
            awaited_until_us: 0,
            write_bytes_max: write_bytes_max.max(1),
            segment_bytes: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting == 0
    }

    fn load(&self, of: fn(&Load) -> usize) -> usize {
        self.loads.iter().map(of).sum()
    }

    /// Bytes of reads that may be in flight. Producers that wait for their writes have none queued here,
    /// so they get their share only if the device's own queue is divided too.
    pub(super) fn read_limit(&self, now_us: u64) -> usize {
        match self.load(|load| load.awaited_bytes) {
            0 if now_us >= self.awaited_until_us => READ_BYTES_MAX,
            awaited => (awaited / 2).clamp(super::REQUEST_BYTES_MIN, READ_BYTES_MAX),
        }
    }

    fn has_room(&self, transfer: Transfer, now_us: u64) -> bool {
        self.load(|load| load.cost) < self.device.budget
            && match transfer {
                Transfer::Read => self.load(|load| load.read_bytes) < self.read_limit(now_us),
                _ => self.load(|load| load.write_bytes) < self.write_bytes_max,
            }
    }

    fn next_lane(&self, now_us: u64) -> Option<usize> {
        if self.is_empty() {
            return None;
        }
        let is_ready = |lane: &usize| {
            let first = self.lanes[*lane].waiting.front();
            first.is_some_and(|(request, ..)| self.has_room(request.transfer, now_us))
        };
        (0..CLASSES).filter(is_ready).min_by_key(|lane| self.lanes[*lane].due)
    }

    /// True if a request may start without waiting its turn.
    pub(super) fn is_open(&self, transfer: Transfer, now_us: u64) -> bool {
        self.has_room(transfer, now_us) && self.next_lane(now_us).is_none()
    }

    pub(super) fn push(&mut self, request: Request, is_urgent: bool, waiter: W, now_us: u64) {
        let waiting = &mut self.lanes[request.class as usize].waiting;
        waiting.insert(if is_urgent { 0 } else { waiting.len() }, (request, now_us, waiter));
        self.waiting += 1;
        self.waiting_poll_bytes += request.poll_bytes();
        self.device.queued();
    }

    /// The waiter whose turn it is, if the device has room.
    pub(super) fn pop(&mut self, now_us: u64) -> Option<(Request, W)> {
        let lane = &mut self.lanes[self.next_lane(now_us)?];
        let (request, since_us, waiter) = lane.waiting.pop_front()?;
        lane.stats.delay_us += now_us.saturating_sub(since_us);
        self.waiting -= 1;
        self.waiting_poll_bytes -= request.poll_bytes();
        Some((request, waiter))
    }

    pub(super) fn start(&mut self, request: Request, now_us: u64) -> Started {
        let was_alone = self.load(|load| load.cost) == 0;
        if was_alone {
            self.device.became_busy(now_us);
        }
        self.loads[0].count(request, |sum, part| *sum += part);
        self.segment_bytes += request.segment_bytes();
        let lane = &mut self.lanes[request.class as usize];
        // An idle class saves no credit.
        self.virtual_time = self.virtual_time.max(lane.due);
        lane.due = self.virtual_time
            + request.transfer.cost(request.bytes) as u64 / request.class.weight();
        lane.stats.requests += 1;
        lane.stats.bytes += request.bytes as u64;
        Started { request, at_us: now_us, generation: self.generation, was_alone }
    }

    /// A request has completed at `now_us`, or was abandoned.
    pub(super) fn end(&mut self, started: &Started, now_us: Option<u64>) {
        let (request, age) = (started.request, self.generation - started.generation);
        self.segment_bytes -= request.segment_bytes();
        let Some(load) = self.loads.get_mut(age as usize) else { return };
        load.count(request, |sum, part| *sum -= part);
        self.is_progressing |= age == 1;
        let Some(now_us) = now_us else { return };
        let latency_us = now_us.saturating_sub(started.at_us);
        if started.was_alone {
            self.device.was_idle(request.transfer, request.bytes, latency_us);
        }
        self.device.completed(request.transfer, request.bytes, latency_us, now_us);
        if request.class == IoClass::Awaited {
            self.awaited_until_us = now_us + AWAITED_FOR_US;
        }
    }

    /// Stops counting the previous generation, unless the device is still working through it.
    pub(super) fn tick(&mut self) {
        if !std::mem::take(&mut self.is_progressing) || self.loads[1].cost == 0 {
            self.generation += 1;
            self.loads = [Load::default(), self.loads[0]];
        }
    }

    pub(super) fn stats(&self, now_us: u64) -> Vec<(IoClass, IoQueueStats)> {
        let stats = self.lanes.iter().map(|lane| IoQueueStats {
            waiting: lane.waiting.len(),
            oldest_us: lane
                .waiting
                .front()
                .map_or(0, |(_, since, _)| now_us.saturating_sub(*since)),
            ..lane.stats
        });
        TABLE.iter().map(|row| row.0).zip(stats).collect()
    }
}
