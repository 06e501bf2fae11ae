//! One process of a truncation run: it recovers the log, then sends pipelines of requests under faults.

use std::error::Error;
use std::ops::Range;

use corelog_format::{BatchBuilder, Message};
use corelog_io::IoOp;
use corelog_io::sim::Rng;
use corelog_shard::{AppendCall, Client, Shards};
use corelog_storage::{Ack, ConsumerKey, From, NewEnd, PollQuery, Position, SharedLimits};

use super::oracle::Change;
use super::{CheckResult, World};
use crate::Probe;
use crate::journal_tier_setup::{PARTITION_ID as ID, start_shard};
use crate::single_partition::{INCARNATION, RECOVERY_ATTEMPTS_MAX, check_undamaged};

const CONSUMER: ConsumerKey = ConsumerKey::group(1);

/// There are few batch sizes, so that a batch that was truncated often fits after a new one.
const MESSAGE_COUNTS_AND_PAYLOAD_LENS: &[(usize, usize)] =
    &[(1, 100), (1, 100), (4, 100), (4, 100), (3, 3_000), (3, 3_000), (3, 190_000)];

/// The disk operations of a truncation or a recovery, as kind, path substring and typical count.
const FAULT_POINTS: &[(IoOp, &str, u64)] = &[
    (IoOp::Write, "manifest", 5),
    (IoOp::Write, "manifest", 10),
    (IoOp::Write, ".log", 4),
    (IoOp::Write, ".tmp", 2),
    (IoOp::Write, "consumer", 2),
    (IoOp::Sync, "", 8),
    (IoOp::SyncDir, "", 3),
    (IoOp::SyncDir, "", 8),
    (IoOp::SetLen, "", 8),
    (IoOp::Open, "", 40),
    (IoOp::Remove, "", 10),
    (IoOp::Rename, "", 2),
];

/// The error of a request, which an injected fault must explain.
type RequestResult<T = ()> = Result<T, Box<dyn Error>>;

struct AppendInFlight {
    call: AppendCall,
    offsets: Range<u64>,
    last_id: u128,
    ack: Ack,
}

pub(super) struct SimulatedProcess<'a> {
    world: &'a World,
    rng: Rng,
    shards: Shards,
    client: Client,
    /// The first offset of each batch that this process has sent.
    batch_starts: Vec<u64>,
}

impl<'a> SimulatedProcess<'a> {
    pub(super) fn start(world: &'a World, rng: Rng) -> Self {
        let (shards, client) = start_shard(&world.sim, SharedLimits::default(), |_| {});
        SimulatedProcess { world, rng, shards, client, batch_starts: Vec::new() }
    }

    pub(super) async fn run(&mut self, exists: bool, has_faults: bool) -> CheckResult {
        let world = self.world;
        world.load_journal(&self.shards).await?;
        if exists && has_faults && self.rng.chance(1, 4) {
            world.inject_fault(FAULT_POINTS, &mut self.rng);
        }
        self.recover().await?;
        // Otherwise the earlier process's journal stays, and the next process replays it again.
        if world.is_journaled && self.rng.chance(5, 6) {
            self.explain(world.replace_journal(&self.shards).await)?;
        }
        for _ in 0..self.rng.between(1, 5) {
            let result = match self.rng.below(10) {
                0 => self.commit().await,
                1 => self.back_up().await,
                2 => {
                    // Long enough for the mark to be stored, and for the journal to be used again.
                    world.sleep_us(1_100_000).await;
                    Ok(())
                }
                _ => self.run_pipeline(has_faults).await?,
            };
            if self.explain(result)?.is_none() {
                self.recover().await?;
            } else if self.rng.chance(1, 3) {
                self.check_live_log().await?;
            }
        }
        Ok(())
    }

    /// Accepts an error only if an injected one can have caused it.
    fn explain<T>(&self, result: RequestResult<T>) -> CheckResult<Option<T>> {
        let has_cause = self.world.has_injected_error_fired();
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) if has_cause => {
                self.world.log_with_disk_trace(&error.to_string()).map(|()| None)
            }
            Err(error) => Err(format!("an error that no fault explains: {error}")),
        }
    }

    /// Sends appends, a change and perhaps another append, and only then takes their responses.
    async fn run_pipeline(&mut self, has_faults: bool) -> CheckResult<RequestResult> {
        let world = self.world;
        let earlier = self.send_appends(5)?;
        let change = self.choose_change();
        if has_faults && self.rng.chance(1, 2) {
            world.inject_fault(FAULT_POINTS, &mut self.rng);
        }
        world.log_with_disk_trace(&format!("{change:?}"))?;
        world.oracle.borrow_mut().record_change(change);
        let (result, changed, later) = match change {
            Change::Trim(offset) => {
                let call = self.client.delete_before(ID, offset);
                (self.take_responses(earlier).await, call.await.map(drop), Vec::new())
            }
            Change::Restart(offset) => {
                let call = self.client.set_end(ID, NewEnd::Restart(offset), None);
                (self.take_responses(earlier).await, call.await.map(drop), Vec::new())
            }
            Change::Truncate(offset) => {
                let call = self.client.set_end(ID, NewEnd::Truncate(offset), None);
                // If the truncation fails, a second one might happen to have the log's end.
                let later = self.send_appends(1)?;
                (self.take_responses(earlier).await, call.await.map(drop), later)
            }
        };
        world.log_with_disk_trace(&format!("{change:?} -> {changed:?}"))?;
        match changed {
            Ok(()) => world.oracle.borrow_mut().record_change_acknowledged(),
            Err(_) => world.record_coverage(Probe::ExactTruncationFailed),
        }
        Ok(result.and(changed.map_err(Into::into)).and(self.take_responses(later).await))
    }

    fn choose_change(&mut self) -> Change {
        let log = &self.world.oracle.borrow().log;
        let mut any_offset = || self.rng.between(log.start, log.end());
        let first = any_offset();
        let second = any_offset();
        // Short truncations are more common, so that logs grow to several segments.
        let offset = first.max(second);
        let (change, probe) = match self.rng.below(12) {
            0 => (Change::Restart(log.end() + self.rng.below(3)), Probe::Restarted),
            1 | 2 => return Change::Trim(first.min(second)),
            _ if offset == log.end() => return Change::Truncate(offset),
            _ if offset == log.start => (Change::Truncate(offset), Probe::TruncatedToStart),
            _ if self.batch_starts.contains(&offset) => {
                (Change::Truncate(offset), Probe::TruncatedBetweenBatches)
            }
            _ => (Change::Truncate(offset), Probe::TruncatedInsideBatch),
        };
        self.world.record_coverage(probe);
        change
    }

    /// Sends up to `count_max` appends. They are conditional, so none follows one that has failed.
    fn send_appends(&mut self, count_max: u64) -> CheckResult<Vec<AppendInFlight>> {
        let mut sent = Vec::new();
        for _ in 0..self.rng.between(0, count_max) {
            let (count, len) = self.rng.pick(MESSAGE_COUNTS_AND_PAYLOAD_LENS);
            let ack = self.rng.pick(&[Ack::Written, Ack::Durable, Ack::Durable]);
            let ids = Vec::from_iter((0..count).map(|_| u128::from(self.rng.next_u64() >> 24) + 1));
            let payload = vec![ids[0] as u8 | 1; len];
            let messages = ids.iter().map(|id| Message::new(&payload).id(*id).origin_timestamp(1));
            let batch = BatchBuilder::build(messages).expect("far below the limits of a batch");
            let offset = self.world.oracle.borrow().log.end();
            self.world.log_with_disk_trace(&format!(
                "append {ids:?} of {len} bytes at {offset}, {ack:?}"
            ))?;
            self.world.oracle.borrow_mut().log.ids.extend(&ids);
            self.batch_starts.push(offset);
            let position = Position { incarnation: INCARNATION, offset };
            let call = self.client.append_if(ID, position, batch.into(), ack);
            let offsets = offset..offset + count as u64;
            sent.push(AppendInFlight { call, offsets, last_id: ids[count - 1], ack });
        }
        Ok(sent)
    }

    async fn take_responses(&self, appends: Vec<AppendInFlight>) -> RequestResult {
        let mut result = Ok(());
        for AppendInFlight { call, offsets, last_id, ack } in appends {
            match call.await {
                Ok(_) => {
                    let mut oracle = self.world.oracle.borrow_mut();
                    oracle.record_acknowledged(offsets.end - 1, last_id, ack);
                }
                Err(error) => result = result.and(Err(error.into())),
            }
        }
        result
    }

    async fn commit(&mut self) -> RequestResult {
        let Some(offset) = self.world.oracle.borrow().log.durable.checked_sub(1) else {
            return Ok(());
        };
        self.world.log_with_disk_trace(&format!("commit {offset}"))?;
        self.world.oracle.borrow_mut().record_commit(offset);
        self.client.store_offset(ID, CONSUMER, offset, Ack::Durable).await?;
        self.world.oracle.borrow_mut().record_commit_acknowledged(offset);
        Ok(())
    }

    /// Hard-links the sealed segments, as a backup does.
    async fn back_up(&self) -> RequestResult {
        let snapshot = self.client.snapshot(ID).await?;
        self.world.log_with_disk_trace(&format!("link {:?}", snapshot.sealed()))?;
        for segment in snapshot.sealed() {
            self.world.link_into_backup(*segment)?;
        }
        Ok(())
    }

    async fn check_live_log(&self) -> CheckResult {
        match self.explain(self.read_log().await)? {
            Some((start, ids, commit)) => {
                self.world.oracle.borrow().check_live(start, &ids, commit)
            }
            None => Ok(()),
        }
    }

    /// Opens the partition again and compares its whole log with the oracle.
    async fn recover(&mut self) -> CheckResult {
        let world = self.world;
        for _ in 0..RECOVERY_ATTEMPTS_MAX {
            let opened = match self.shards.reopen(ID).await {
                Ok(report) => Ok(report),
                Err(_) => world.close_and_open(&self.shards).await,
            };
            world.log_with_disk_trace(&format!("opened: {opened:?}"))?;
            let Some(report) = self.explain(opened.map_err(Into::into))? else { continue };
            check_undamaged(&report)?;
            let found = match report.read_only {
                true => Err("the log is read-only".into()),
                false => self.read_log().await,
            };
            let Some((start, ids, commit)) = self.explain(found)? else { continue };
            let mut oracle = world.oracle.borrow_mut();
            let was_interrupted = oracle.has_unacknowledged_change();
            let is_changed = oracle.check_recovered(start, ids, commit)?;
            match (was_interrupted, is_changed) {
                (true, true) => world.record_coverage(Probe::InterruptedChangeCompleted),
                (true, false) => world.record_coverage(Probe::InterruptedChangeAbsent),
                (false, _) => {}
            }
            return Ok(());
        }
        Err(format!("the partition is unusable after {RECOVERY_ATTEMPTS_MAX} recoveries"))
    }

    /// Returns the log's start, the ids of its messages, and the consumer's offset.
    async fn read_log(&self) -> RequestResult<(u64, Vec<u128>, Option<u64>)> {
        let bounds = self.client.bounds_after_appends(ID).await?;
        let mut ids = Vec::new();
        let mut last_timestamp = 0;
        let mut next = bounds.visible_start;
        while next < bounds.end {
            let query = PollQuery::new(From::Offset(next), u32::MAX, usize::MAX);
            let records = self.client.poll(ID, query).await?;
            assert_eq!(records.first_offset(), Some(next), "a poll of {bounds:?}");
            for batch in records.batches() {
                let stored = batch.expect("polls return whole batches");
                let batch = stored.verify().expect("polls return valid batches");
                assert!(batch.header().base_timestamp > last_timestamp, "timestamps increase");
                last_timestamp = batch.header().base_timestamp;
                ids.extend(batch.frames().map(|frame| frame.id()));
            }
            next = records.next_offset();
        }
        let commit = self.client.offset(ID, CONSUMER).await?;
        Ok((bounds.visible_start, ids, commit))
    }
}
