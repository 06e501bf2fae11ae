//! The reader actor. It sends polls of every kind and checks each response against the oracle.

use std::future::{Future, poll_fn};
use std::ops::RangeInclusive;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use corelog_io::sim::Rng;
use corelog_io::{Clock, IoOp, Platform};
use corelog_storage::{ConsumerKey, From, PollQuery, Watermarks};

use crate::coverage_probes::Probe;
use crate::file_damage;
use crate::handle::{PartitionHandle, PollOutcome};
use crate::oracle::{OffsetValue, PollBounds, PollRequest, PollResponse, Violation};
use crate::world::World;

/// A wait that is longer than any delay that can be injected into a read.
const WAIT_LONGER_THAN_ANY_READ: Duration = Duration::from_secs(10);

/// Polls until the process winds down.
pub(super) async fn run_reader(world: Rc<World>, partition: usize, mut rng: Rng) {
    let params = world.params.partition(partition).clone();
    let mut next = 0;
    while !world.actors_should_stop.get() {
        world.sleep_us(1 + rng.below(params.max_pause_us * 2 + 100)).await;
        let Some(handle) = world.handle(partition) else { continue };
        let times = world.oracle(partition).known_batch_timestamps();
        let end = world.oracle(partition).known_end_offset();
        let from = match rng.below(8) {
            0 => From::First,
            1 => From::Last(rng.pick(&[0, 1, 5, 100, u32::MAX])),
            2 if !times.is_empty() => From::Timestamp(rng.pick(&times) - rng.below(2)),
            3 => From::Offset(rng.below(end + 3)),
            4 => From::Offset(rng.pick(&[0, end, u64::MAX])),
            // Most polls are sequential, like those of real consumers.
            _ => From::Offset(next),
        };
        let max_messages = rng.pick(&[0, 1, 3, 1_000, u32::MAX]);
        let max_bytes = rng.pick(&[0, 1_000, 100_000, 8 << 20]);
        let max_wait = Duration::from_millis(rng.pick(&[0, 0, 0, 5]));
        let query = PollQuery { max_wait, ..PollQuery::new(from, max_messages, max_bytes) };
        let progress = poll(&world, partition, &handle, query).await;
        next = progress.and_then(|progress| progress.next_offset).unwrap_or(next);
    }
}

/// What a checked poll has shown to its reader.
#[derive(Clone, Copy)]
pub(super) struct PollProgress {
    /// The offset to continue from, if there is one.
    next_offset: Option<u64>,
    /// The log's start after the poll.
    log_start: u64,
}

/// Sends one poll and checks the response. Returns `None` if it could not be checked.
pub(super) async fn poll(
    world: &World,
    partition: usize,
    handle: &PartitionHandle,
    query: PollQuery,
) -> Option<PollProgress> {
    let part = &world.partitions[partition];
    let known = part.oracle.borrow().observed_bounds();
    let incarnation = part.oracle.borrow().incarnation();
    let marks = handle.watermarks().await?;
    if part.oracle.borrow().incarnation() != incarnation
        || !world.check_watermarks_are_valid(partition, marks, known)
    {
        return None;
    }
    let before = handle.poll_bounds(world, partition, marks, world.faults().has_io_errors());
    let read = world.sim.disk().count(IoOp::Read);
    let PollQuery { from, max_messages, max_bytes, .. } = query;
    let stored_offset = match from {
        From::Next(consumer) => part.oracle.borrow().stored_offset_if_known(consumer),
        _ => None,
    };
    let deletion_version = part.oracle.borrow().group_deletion_version();
    let commit = query.commit.map(|consumer| AutoCommit::begin(world, partition, consumer));
    let long_poll = LongPoll::begin(world, partition);
    let (outcome, halfway) = long_poll.run(world, handle, query).await;
    world.record_coverage_if(world.sim.disk().count(IoOp::Read) > read, Probe::ReadFromDisk);
    // The partition was purged during the poll, and the oracle no longer knows its old content.
    if part.oracle.borrow().incarnation() != incarnation {
        return None;
    }
    // A fault during the poll may have discarded unwritten batches.
    let faults = world.faults().has_io_errors();
    let before = if faults { handle.poll_bounds(world, partition, marks, true) } else { before };
    let stored_offset =
        stored_offset.filter(|_| part.oracle.borrow().group_deletion_version() == deletion_version);
    let request = PollRequest { from, max_messages, max_bytes, stored_offset, before };
    if let Some(commit) = commit {
        let is_interrupted = long_poll.is_interrupted_by_close(world, partition);
        commit.record_outcome(world, partition, &outcome, is_interrupted);
    }
    let PollOutcome::Ok(response) = &outcome else {
        let log_start = handle.watermarks().await.map_or(marks.start(), |marks| marks.start());
        let log_starts = marks.start()..=log_start.max(marks.start());
        let next_offset = check_poll_error(world, partition, from, log_starts, &outcome);
        return Some(PollProgress { next_offset, log_start });
    };
    // If the shard is busy or the partition was closed, the bounds are unknown and the response
    // cannot be checked.
    let marks_after = handle.watermarks().await?;
    let mut after = handle.poll_bounds(world, partition, marks_after, true);
    if part.oracle.borrow().incarnation() != incarnation {
        return None;
    }
    world.log_event(&format!(
        "p{partition} poll {from:?} ({max_messages}, {max_bytes}): {} messages from {:?} to {}",
        response.messages, response.first_offset, response.next_offset
    ));
    let halfway = halfway.map(|marks| {
        handle.poll_bounds(world, partition, marks, faults).with_start_raised_to(after)
    });
    let waited =
        long_poll.check_wait_duration(world, partition, &query, stored_offset, response, halfway);
    // A recovery without the manifest forgets an exact start. If that happened during the poll, the
    // start at which it was served may be above the starts before and after it.
    let served_from = response.first_offset.unwrap_or(response.next_offset);
    if long_poll.is_interrupted_by_close(world, partition)
        && world.faults().may_lose_manifests
        && served_from > after.start
        && part.oracle.borrow().may_have_been_trimmed(served_from - 1)
    {
        after.start = served_from;
    }
    let summary = waited.and_then(|()| {
        let mut oracle = part.oracle.borrow_mut();
        let summary = oracle.check_poll(&request, response, after)?;
        let served_end = if response.messages > 0 { response.next_offset } else { 0 };
        oracle.check_served_batches_reached_their_levels(served_end, marks_after)?;
        Ok(summary)
    });
    let summary = world.check(partition, summary)?;
    let has_resumed = stored_offset.flatten().is_some() && response.messages > 0;
    world.record_coverage_if(has_resumed, Probe::ResumedFromStoredOffset);
    world.record_coverage_if(summary.has_partial_batch, Probe::PartialBatchServed);
    world.record_coverage_if(summary.has_unacknowledged_batch, Probe::UnacknowledgedBatchSurvived);
    world.record_coverage_if(summary.was_timestamp_lookup_checked, Probe::TimestampPoll);
    Some(PollProgress { next_offset: Some(response.next_offset), log_start: after.start })
}

/// The auto-commit of a poll.
struct AutoCommit {
    consumer: ConsumerKey,
    attempt_number: usize,
    /// Other consumers may already have reached the consumer limit when the poll began.
    was_at_consumer_limit: bool,
    /// The number of attempts to store an offset when the poll began.
    offset_update_attempts_at_start: u64,
}

impl AutoCommit {
    fn begin(world: &World, partition: usize, consumer: ConsumerKey) -> Self {
        let now_us = world.platform().clock().now_us();
        let was_at_consumer_limit = is_at_consumer_limit(world, partition, consumer);
        let mut oracle = world.oracle_mut(partition);
        AutoCommit {
            consumer,
            // The committed offset is unknown until the response arrives.
            attempt_number: oracle.record_offset_update_attempt(
                consumer,
                OffsetValue::Unknown,
                now_us,
            ),
            was_at_consumer_limit,
            offset_update_attempts_at_start: oracle.offset_update_attempts(),
        }
    }

    fn record_outcome(
        self,
        world: &World,
        partition: usize,
        outcome: &PollOutcome,
        is_interrupted: bool,
    ) {
        let AutoCommit { consumer, attempt_number: number, .. } = self;
        let attempts_before = self.offset_update_attempts_at_start;
        let is_full =
            self.was_at_consumer_limit || is_at_consumer_limit(world, partition, consumer);
        let mut oracle = world.oracle_mut(partition);
        match outcome {
            PollOutcome::Ok(response) if response.messages > 0 => {
                world.record_coverage(Probe::AutoCommitted);
                let may_fail = is_interrupted || world.faults().has_errors_or_shortages();
                let last = response.next_offset - 1;
                let now_us = crate::engine::now_us(world);
                oracle.record_auto_commit(consumer, number, last, may_fail, now_us);
            }
            // The limit need not be reached now, since another consumer may have stored an offset
            // and deleted it again during the poll.
            PollOutcome::TooManyConsumers
                if world.params.partition(partition).consumers <= world.params.limits.consumers
                    || (!is_full && oracle.offset_update_attempts() == attempts_before) =>
            {
                drop(oracle);
                world
                    .fail(format!("partition {partition}: {consumer} was refused below the limit"));
            }
            PollOutcome::Closed | PollOutcome::Unopened(_) | PollOutcome::Bug(_) => {}
            _ => oracle.record_offset_update_refusal(consumer, number),
        }
    }
}

pub(super) fn is_at_consumer_limit(world: &World, partition: usize, consumer: ConsumerKey) -> bool {
    let others = world.oracle(partition).other_consumer_count(consumer);
    others >= world.params.limits.consumers
}

/// A poll that may wait for messages: its start time, and the partition's close count at that time.
#[derive(Clone, Copy)]
struct LongPoll {
    started_at: Duration,
    close_attempts_at_start: u64,
}

impl LongPoll {
    fn begin(world: &World, partition: usize) -> Self {
        let close_attempts = world.partitions[partition].close_attempts.get();
        LongPoll {
            started_at: world.sim.clock().elapsed(),
            close_attempts_at_start: close_attempts,
        }
    }

    /// Whether a close of the partition has begun, which allows the poll to return early.
    fn is_interrupted_by_close(self, world: &World, partition: usize) -> bool {
        let part = &world.partitions[partition];
        part.close_attempts.get() != self.close_attempts_at_start || part.is_reopening.get()
    }

    /// Runs the poll. Returns its outcome, and the watermarks after half of `max_wait` if it waited
    /// that long.
    async fn run(
        self,
        world: &World,
        handle: &PartitionHandle,
        query: PollQuery,
    ) -> (PollOutcome, Option<Watermarks>) {
        let mut outcome = pin!(handle.poll(query));
        let half = query.max_wait / 2;
        let mut halfway_marks = pin!(async {
            world.platform().clock().sleep(half).await;
            handle.watermarks().await
        });
        let mut halfway = None;
        let outcome = poll_fn(|cx| {
            if let Poll::Ready(outcome) = outcome.as_mut().poll(cx) {
                return Poll::Ready(outcome);
            }
            if !half.is_zero()
                && halfway.is_none()
                && let Poll::Ready(marks) = halfway_marks.as_mut().poll(cx)
            {
                halfway = Some(marks);
            }
            Poll::Pending
        })
        .await;
        (outcome, halfway.flatten())
    }

    /// Checks that an empty poll waited for all of `max_wait`, and that a poll stopped waiting once
    /// messages were available.
    fn check_wait_duration(
        self,
        world: &World,
        partition: usize,
        query: &PollQuery,
        next: Option<Option<u64>>,
        response: &PollResponse,
        halfway: Option<PollBounds>,
    ) -> Result<(), Violation> {
        let PollQuery { from, max_wait, max_messages, .. } = *query;
        if max_wait.is_zero() || max_messages == 0 || self.is_interrupted_by_close(world, partition)
        {
            return Ok(());
        }
        let waited = world.sim.clock().elapsed() - self.started_at;
        if response.messages == 0 && waited < max_wait {
            return Err(format!("nothing after {waited:?} of {max_wait:?}"));
        }
        let first = match (from, next) {
            (From::Offset(offset), _) => offset,
            (From::Next(_), Some(Some(stored))) => stored + 1,
            _ => return Ok(()),
        };
        let was_available =
            halfway.is_some_and(|halfway| first < halfway.required_end && halfway.start <= first);
        if !was_available {
            if response.messages == 0 {
                world.record_coverage(Probe::LongPollTimedOut);
            } else if halfway.is_some() {
                world.record_coverage(Probe::LongPollWoken);
            }
            return Ok(());
        }
        // Messages were available halfway through the wait, so the poll must return some before it
        // times out. Lateness counts only with a long `max_wait`, because an injected read delay
        // could use up a short one.
        if response.messages == 0 || (max_wait >= WAIT_LONGER_THAN_ANY_READ && waited >= max_wait) {
            return Err(format!(
                "{from:?} was there after half of {max_wait:?}; {} messages after {waited:?}",
                response.messages
            ));
        }
        Ok(())
    }
}

/// Checks that a failed poll has a cause. Returns the resume offset if the poll reported
/// corruption.
fn check_poll_error(
    world: &World,
    partition: usize,
    from: From,
    log_starts: RangeInclusive<u64>,
    outcome: &PollOutcome,
) -> Option<u64> {
    world.log_event(&format!("p{partition} poll: {outcome:?}"));
    let injected_faults = world.faults();
    let is_valid = match outcome {
        PollOutcome::Ok(_) | PollOutcome::Closed | PollOutcome::Busy => true,
        // `AutoCommit::record_outcome` has checked the number of consumers.
        PollOutcome::TooManyConsumers => true,
        PollOutcome::Io(cause) | PollOutcome::Unopened(cause) => {
            world.record_coverage(Probe::ReadError);
            injected_faults.explains_error(*cause)
        }
        PollOutcome::Corrupt(reported, _) => {
            drop(injected_faults);
            file_damage::report_disk_state_to_oracles(world);
            world.record_coverage(Probe::CorruptRead);
            let checked =
                world.oracle(partition).check_corruption_report(from, log_starts, *reported);
            if let Err(violation) = checked {
                world
                    .fail(format!("partition {partition}, {from:?}: {outcome:?}, but {violation}"));
            }
            return reported.resume_offset;
        }
        PollOutcome::Bug(_) => false,
    };
    drop(injected_faults);
    if !is_valid {
        world.fail(format!("partition {partition}: a poll without a cause: {outcome:?}"));
    }
    None
}

/// Polls from the first retained offset to the end, in steps of random size, and checks the whole
/// log against the oracle.
pub(crate) async fn read_and_check_whole_log(world: &World, partition: usize, rng: &mut Rng) {
    let Some(handle) = world.handle(partition) else { return };
    let known = world.oracle(partition).observed_bounds();
    let marks = handle.wait_for_watermarks(world).await;
    if !world.check_watermarks_are_valid(partition, marks, known) {
        return;
    }
    let end =
        handle.poll_bounds(world, partition, marks, world.faults().has_io_errors()).required_end;
    let mut next = marks.start();
    // The offset from which every message was polled or reported as damaged.
    let mut read_from = next;
    let mut tries = 0;
    while next < end && !world.has_failed() {
        let max_bytes = rng.pick(&[1, 10_000, 300_000, 8 << 20]);
        let max_messages = rng.pick(&[u32::MAX, u32::MAX, 7]);
        let query = PollQuery::new(From::Offset(next), max_messages, max_bytes);
        let corrupt = world.probes.borrow().count(Probe::CorruptRead);
        let progress = poll(world, partition, &handle, query).await;
        if let Some(PollProgress { log_start, .. }) = progress
            && log_start > next
        {
            // Retention has overtaken the reader, whose poll may then begin at the new start. The
            // deleted offsets are no gap, although they may hold batches that the oracle never saw.
            read_from = log_start.min(end);
        }
        let after = progress.and_then(|progress| progress.next_offset);
        if world.probes.borrow().count(Probe::CorruptRead) > corrupt {
            // Skip the damage, so that the rest of the log is checked too.
            let resume = after.unwrap_or(end);
            let skipped = next.max(read_from.min(resume))..resume;
            let checked = world.oracle(partition).check_skipped_offsets(skipped);
            if let Err(violation) = checked {
                return world.fail(format!("partition {partition}: {violation}"));
            }
            world.record_coverage(Probe::CorruptionSkipped);
            next = resume;
            continue;
        }
        match after {
            Some(after) if after > next => next = after,
            // `Busy`, or an injected error. Retry a limited number of times.
            _ if tries < 1_000 => {
                tries += 1;
                if tries == 100 {
                    super::clear_faults(world);
                }
                world.sleep_us(1_000).await;
            }
            _ => return world.fail(format!("partition {partition}: no way past offset {next}")),
        }
    }
    if !world.has_failed() {
        let whole = world.oracle_mut(partition).record_whole_log_read(read_from, end);
        world.check(partition, whole);
    }
}
