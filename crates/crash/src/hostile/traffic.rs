//! A producer and a consumer for each partition, which keep running during disk faults. They check
//! and count every response, so that a test can wait for the outcome that it expects.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use corelog::calls::Call;
use corelog::error::{AppendError, PollError, storage};
use corelog::{Ack, Appended, Client, PartitionId, Poll};
use corelog_testkit::wait::poll_with_timeout;

use crate::batch_generator::{BatchGenerator, BatchKey, verified_end_offset};
use crate::checker::check_partition;
use crate::history::{Crash, History, Violation};
use crate::ledger::Event;

/// The maximum number of unacknowledged appends per producer.
const MAX_APPENDS_IN_FLIGHT: usize = 3;
const ACK_LEVELS: [Ack; 3] = [Ack::Appended, Ack::Written, Ack::Durable];
/// The pause after an error or an empty poll.
const RETRY_DELAY: Duration = Duration::from_millis(2);

/// How long to wait for a drain. It is long enough for the longest fault period to end and for the
/// engine to retry the drain afterwards.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The counts of one partition's traffic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TrafficCounts {
    /// Appends that were acknowledged, by level.
    pub acked: [u64; 3],
    /// Appends that were rejected without storing anything.
    pub refused: u64,
    /// Appends that failed with `Poisoned`.
    pub poisoned: u64,
    /// How often the partition was reopened and verified.
    pub reopened: u64,
    /// Batches replayed from the journal when the partition was reopened.
    pub replayed: u64,
    /// Polls that returned messages.
    pub polls: u64,
    /// Polls that failed with an I/O error.
    pub poll_errors: u64,
}

impl TrafficCounts {
    /// Returns the increase of each count since `baseline`.
    fn since(&self, baseline: &TrafficCounts) -> TrafficCounts {
        TrafficCounts {
            acked: [0, 1, 2].map(|level: usize| self.acked[level] - baseline.acked[level]),
            refused: self.refused - baseline.refused,
            poisoned: self.poisoned - baseline.poisoned,
            reopened: self.reopened - baseline.reopened,
            replayed: self.replayed - baseline.replayed,
            polls: self.polls - baseline.polls,
            poll_errors: self.poll_errors - baseline.poll_errors,
        }
    }

    /// Whether polls, and appends of each acknowledgement level, have each succeeded at least
    /// `min_successes` times.
    #[must_use]
    pub fn shows_progress(&self, min_successes: u64) -> bool {
        self.acked.iter().all(|acked| *acked >= min_successes) && self.polls >= min_successes
    }
}

fn lock_ignoring_poison<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The state shared by one partition's producer and consumer threads.
struct PartitionTrafficState {
    client: Client,
    id: PartitionId,
    generator: BatchGenerator,
    counts: Mutex<TrafficCounts>,
    error_messages: Mutex<Vec<String>>,
    history: Mutex<History>,
    /// Whether the producer may reopen the partition if it is poisoned.
    is_reopen_allowed: Arc<AtomicBool>,
    should_stop: Arc<AtomicBool>,
}

/// A running producer and consumer for each partition.
pub struct Traffic {
    partition_states: Vec<Arc<PartitionTrafficState>>,
    threads: Vec<JoinHandle<Result<(), Violation>>>,
    is_reopen_allowed: Arc<AtomicBool>,
    should_stop: Arc<AtomicBool>,
}

impl Traffic {
    /// Starts the threads, which record their events in `histories` (one per partition).
    /// `run_number` is part of each batch's key, so it must not have been used with these histories
    /// before.
    #[must_use]
    pub fn start(
        client: &Client,
        run_number: u32,
        histories: Vec<(PartitionId, History)>,
    ) -> Traffic {
        let is_reopen_allowed = Arc::new(AtomicBool::new(true));
        let should_stop = Arc::new(AtomicBool::new(false));
        let pair = |(id, history): (PartitionId, History)| {
            Arc::new(PartitionTrafficState {
                client: client.clone(),
                id,
                generator: history.generator(),
                counts: Mutex::default(),
                error_messages: Mutex::default(),
                history: Mutex::new(history),
                is_reopen_allowed: Arc::clone(&is_reopen_allowed),
                should_stop: Arc::clone(&should_stop),
            })
        };
        let workers: Vec<_> = histories.into_iter().map(pair).collect();
        let mut threads = Vec::new();
        for pair in &workers {
            let producer = Arc::clone(pair);
            let consumer = Arc::clone(pair);
            threads.push(thread::spawn(move || producer.produce(run_number)));
            threads.push(thread::spawn(move || consumer.consume()));
        }
        Traffic { partition_states: workers, threads, is_reopen_allowed, should_stop }
    }

    /// Returns each partition's current counts.
    #[must_use]
    pub fn counts(&self) -> Vec<(PartitionId, TrafficCounts)> {
        self.partition_states.iter().map(|state| (state.id, *state.counts())).collect()
    }

    /// Returns the distinct error messages that a partition has seen so far. Messages that differ only
    /// in their numbers count as one.
    #[must_use]
    pub fn error_messages(&self, id: PartitionId) -> Vec<String> {
        let states = self.partition_states.iter().filter(|state| state.id == id);
        states.flat_map(|state| lock_ignoring_poison(&state.error_messages).clone()).collect()
    }

    /// Waits until `reached` is true for every partition, given its id and the increase of its counts
    /// since `baseline`.
    ///
    /// # Errors
    /// The partitions for which it is not, after `timeout` or once a thread has detected a violation.
    pub fn wait_for_counts(
        &self,
        baseline: &[(PartitionId, TrafficCounts)],
        timeout: Duration,
        reached: impl Fn(PartitionId, &TrafficCounts) -> bool,
    ) -> Result<(), String> {
        let stalled = || -> Vec<_> {
            let pairs = self.counts().into_iter().zip(baseline);
            let new = pairs.map(|((id, now), (_, then))| (id, now.since(then)));
            let describe = |(id, new)| format!("{id}: {new:?} {:?}", self.error_messages(id));
            new.filter(|(id, new)| !reached(*id, new)).map(describe).collect()
        };
        let (Ok(stalled) | Err(stalled)) = poll_with_timeout(timeout, stalled, |stalled| {
            stalled.is_empty() || self.threads.iter().any(JoinHandle::is_finished)
        });
        if stalled.is_empty() { Ok(()) } else { Err(stalled.join("\n")) }
    }

    /// Sets whether producers reopen poisoned partitions.
    pub fn allow_reopen(&self, is_allowed: bool) {
        self.is_reopen_allowed.store(is_allowed, Ordering::Relaxed);
    }

    /// Stops the traffic, waits for all outstanding responses, and returns the histories.
    ///
    /// # Errors
    /// The first violation.
    pub fn stop(mut self) -> Result<Vec<(PartitionId, History)>, Violation> {
        self.should_stop.store(true, Ordering::Relaxed);
        let ended: Vec<_> = self.threads.drain(..).map(JoinHandle::join).collect();
        for one in ended {
            one.expect("worker threads do not panic")?;
        }
        let history = |pair: &Arc<PartitionTrafficState>| {
            (pair.id, lock_ignoring_poison(&pair.history).clone())
        };
        Ok(self.partition_states.iter().map(history).collect())
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
    }
}

/// An append in flight.
struct PendingAppend {
    key: BatchKey,
    ack_level_index: usize,
    call: Call<Appended, AppendError>,
}

impl PartitionTrafficState {
    fn counts(&self) -> MutexGuard<'_, TrafficCounts> {
        lock_ignoring_poison(&self.counts)
    }

    fn record_error_message(&self, text: String) {
        let mut messages = lock_ignoring_poison(&self.error_messages);
        let kind = |text: &str| text.chars().filter(|c| !c.is_ascii_digit()).collect::<String>();
        if messages.len() < 16 && messages.iter().all(|known| kind(known) != kind(&text)) {
            messages.push(text);
        }
    }

    fn is_stopping(&self) -> bool {
        self.should_stop.load(Ordering::Relaxed)
    }

    fn record_event(&self, event: &Event) -> Result<(), Violation> {
        lock_ignoring_poison(&self.history).record_event(event)
    }

    fn violation(&self, expected: &str, found: impl std::fmt::Display) -> Violation {
        let violation = lock_ignoring_poison(&self.history).violation(expected, found);
        Violation { partition: Some(self.id), ..violation }
    }

    fn produce(&self, run_number: u32) -> Result<(), Violation> {
        let mut pending = VecDeque::new();
        let mut poisoned = false;
        let mut nth = 0;
        loop {
            if !self.is_stopping() && !poisoned && pending.len() < MAX_APPENDS_IN_FLIGHT {
                pending.push_back(self.submit_append(run_number, nth)?);
                nth += 1;
            } else if let Some(next) = pending.pop_front() {
                poisoned |= self.await_append_and_check_poisoned(next)?;
            } else if poisoned
                && !self.is_stopping()
                && self.is_reopen_allowed.load(Ordering::Relaxed)
            {
                poisoned = !self.try_reopen_and_verify()?;
            } else if poisoned && !self.is_stopping() {
                thread::sleep(RETRY_DELAY);
            } else {
                return Ok(());
            }
        }
    }

    fn submit_append(&self, run_number: u32, nth: u32) -> Result<PendingAppend, Violation> {
        let key = BatchKey::new(0, run_number, nth);
        let ack_level_index = nth as usize % ACK_LEVELS.len();
        let level = ACK_LEVELS[ack_level_index];
        self.record_event(&Event::AppendSubmitted { partition: self.id, key, level })?;
        let call = self.client.append(self.id, self.generator.batch(self.id, key), level);
        Ok(PendingAppend { key, ack_level_index, call })
    }

    /// Waits for an append's response and records it. Returns whether the partition is poisoned.
    fn await_append_and_check_poisoned(&self, pending: PendingAppend) -> Result<bool, Violation> {
        let partition = self.id;
        let key = pending.key;
        let error = match pending.call.wait() {
            Ok(appended) => {
                let level = ACK_LEVELS[pending.ack_level_index];
                self.record_event(&Event::AppendAcked { partition, key, level, appended })?;
                self.counts().acked[pending.ack_level_index] += 1;
                return Ok(false);
            }
            Err(error) => error,
        };
        self.record_error_message(error.to_string());
        match error {
            AppendError::Busy
            | AppendError::Storage(
                storage::AppendError::StorageFull(_)
                | storage::AppendError::NoSegment(_)
                | storage::AppendError::NoFile(_)
                | storage::AppendError::Offsets(_),
            ) => {
                self.record_event(&Event::Refused { partition, key })?;
                self.counts().refused += 1;
                thread::sleep(RETRY_DELAY);
                Ok(false)
            }
            AppendError::Storage(storage::AppendError::Poisoned(_)) => {
                self.record_event(&Event::AppendOutcomeUnknown { partition, key })?;
                self.counts().poisoned += 1;
                Ok(true)
            }
            other => Err(self.violation("a response of the right kind", other)),
        }
    }

    /// Tries to reopen the partition, and verifies its data. Returns `false` if it must be tried
    /// again.
    fn try_reopen_and_verify(&self) -> Result<bool, Violation> {
        match self.client.reopen_partition(self.id).wait() {
            Ok(report) if report.damage.is_empty() => {
                self.counts().replayed += report.replayed_batches;
                if report.replayed_batches > 0 && (report.unsynced || report.read_only) {
                    let drained = wait_and_check_drained(&self.client, self.id);
                    if !drained.map_err(|error| self.violation("a drain that ends", error))? {
                        thread::sleep(RETRY_DELAY);
                        return Ok(false);
                    }
                }
                let mut history = lock_ignoring_poison(&self.history);
                history.record_crash(Crash::Kill);
                check_partition(&mut history, &self.client, self.id)?;
                self.counts().reopened += 1;
                Ok(true)
            }
            Ok(report) => {
                Err(self.violation("no corruption after a transient fault", format!("{report:?}")))
            }
            Err(error) => {
                self.record_error_message(error.to_string());
                thread::sleep(RETRY_DELAY);
                Ok(false)
            }
        }
    }

    /// Reads the partition repeatedly from the start, and checks each batch.
    fn consume(&self) -> Result<(), Violation> {
        let mut next = 0;
        while !self.is_stopping() {
            match self.client.poll(self.id, Poll::offset(next).max_bytes(256 << 10)).wait() {
                Ok(records) if records.is_empty() => {
                    next = 0;
                    thread::sleep(RETRY_DELAY);
                }
                Ok(records) => {
                    next = verified_end_offset(self.generator, self.id, next, &records).map_err(
                        |what| self.violation("the submitted batches, without gaps", what),
                    )?;
                    self.record_event(&Event::PollServed { partition: self.id, end_offset: next })?;
                    self.counts().polls += 1;
                }
                Err(
                    error @ PollError::Storage(
                        storage::PollError::Io(_) | storage::PollError::Unreadable { .. },
                    ),
                ) => {
                    self.record_error_message(error.to_string());
                    self.counts().poll_errors += 1;
                    thread::sleep(RETRY_DELAY);
                }
                // The partition is busy or being reopened, or reopening it has failed.
                Err(
                    PollError::PartitionFailed(_)
                    | PollError::Busy
                    | PollError::Storage(storage::PollError::Closed),
                ) => thread::sleep(RETRY_DELAY),
                Err(error) => return Err(self.violation("polls that are served", error)),
            }
        }
        Ok(())
    }
}

/// Waits until the batches that recovery could not move from the journal to the segment are
/// durable. Returns `false` if the partition is poisoned instead.
pub(super) fn wait_and_check_drained(
    client: &Client,
    id: PartitionId,
) -> Result<bool, AppendError> {
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    loop {
        match client.flush(id, Ack::Durable).wait() {
            Ok(()) => return Ok(true),
            Err(AppendError::Storage(storage::AppendError::Poisoned(_))) => return Ok(false),
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => thread::sleep(RETRY_DELAY),
        }
    }
}
