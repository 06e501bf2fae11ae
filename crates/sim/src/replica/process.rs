//! One process of a replica run: it recovers the log, then sends pipelines of requests under faults.

use std::sync::Arc;
use std::time::Duration;

use corelog_io::IoOp;
use corelog_io::sim::{Fault, Rng};
use corelog_shard::{Client, Shards};
use corelog_storage::{Bucket, Cut, From, PollQuery};

use super::CheckResult;
use super::calls::{ErrorClass, Response, SuccessReply, classify_control_error, send};
use super::oracle::{LogModel, ReadContent, ReadResult};
use super::requests::Request;
use super::world::World;
use crate::Probe;
use crate::journal_tier_setup::{BacklogState, PARTITION_ID, claim_bucket, start_shard};
use crate::single_partition::{INCARNATION, RECOVERY_ATTEMPTS_MAX, check_undamaged, segment_path};

/// The disk operations of a truncation, reset or recovery, as kind, path substring and typical
/// count.
const FAULT_POINTS: &[(IoOp, &str, u64)] = &[
    (IoOp::Write, "manifest", 4),
    (IoOp::Write, ".log", 4),
    (IoOp::Write, ".tmp", 2),
    (IoOp::Sync, "", 4),
    (IoOp::SyncDir, "", 3),
    (IoOp::SyncDir, "", 6),
    (IoOp::SetLen, ".log", 8),
    (IoOp::Allocate, "", 1),
    (IoOp::Open, "", 20),
    (IoOp::Remove, "", 6),
    (IoOp::Rename, "", 1),
];

pub(super) struct SimulatedProcess<'a> {
    world: &'a World,
    rng: Rng,
    shards: Shards,
    client: Client,
    pub(super) is_recovering: bool,
    /// The last response acknowledged a truncation or reset.
    pub(super) has_just_truncated: bool,
}

impl<'a> SimulatedProcess<'a> {
    pub(super) fn start(world: &'a World, rng: Rng) -> Self {
        let (shards, client) = start_shard(&world.sim, world.limits.clone(), |shard| {
            shard.open_as_replicas();
            if let Some(tier) = &world.tier {
                let ownership = Arc::default();
                let owner = tier.owner.clone();
                shard.use_tier(tier.store.shared(), Arc::clone(&ownership), tier.config.clone());
                let bucket = Bucket::new(tier.store.shared(), ownership, owner.get(), 0);
                claim_bucket(&world.sim, bucket, INCARNATION, move |new| owner.set(new));
            }
        });
        SimulatedProcess {
            world,
            rng,
            shards,
            client,
            is_recovering: false,
            has_just_truncated: false,
        }
    }

    pub(super) async fn run(&mut self, exists: bool, has_faults: bool) -> CheckResult {
        let world = self.world;
        world.load_journal(&self.shards).await?;
        if exists && has_faults && self.rng.chance(1, 5) {
            world.inject_fault(FAULT_POINTS, &mut self.rng);
        }
        self.recover().await?;
        if world.is_journaled
            && let Err(error) = world.replace_journal(&self.shards).await
        {
            self.require_injected_cause((ErrorClass::Unchanged, error.to_string()))?;
        }
        world.log_with_disk_trace("ready")?;
        world.backlog.take();
        for _ in 0..self.rng.between(1, 5) {
            if let Some(peers) = &world.peers {
                peers
                    .copy_from(world.oracle.borrow().only_possible_log(), || self.rng.chance(1, 5));
            }
            if world.tier.is_some() && self.rng.chance(1, 2) {
                self.wait_for_upload_start().await;
            }
            if self.rng.chance(1, 10) {
                // Long enough for the durable mark to be stored.
                self.world.sleep_us(1_100_000).await;
            }
            // With a `flush_after` of 1 µs, the flush timer would fire so often during a delayed
            // write that the process would exceed `TASK_POLLS_MAX`.
            let may_be_slow = world.config.flush_after > Duration::from_micros(1);
            let is_usable = if may_be_slow
                && world.is_journaled
                && world.tier.is_some()
                && self.rng.chance(1, 4)
            {
                self.race_upload_and_check_log_usable(has_faults).await?
            } else {
                self.run_requests_and_check_log_usable(Vec::new(), has_faults).await?
            };
            if !is_usable {
                self.recover().await?;
            }
            // Returning makes the caller crash the process. Do so right after a truncation: if it
            // failed to sync, any later sync would hide that bug.
            if self.has_just_truncated && self.rng.chance(1, 2) {
                break;
            }
        }
        if !has_faults {
            self.check_repair_and_upload().await?;
            self.shards.close(PARTITION_ID).await.map_err(|error| error.to_string())?;
            self.recover().await?;
        }
        Ok(())
    }

    /// Fills and seals a segment, then makes it visible just before a slow journal drain, so that
    /// its upload and eviction overtake the drain. Returns false if the log needs recovery.
    async fn race_upload_and_check_log_usable(&mut self, has_faults: bool) -> CheckResult<bool> {
        let script = Request::requests_to_fill_segment(
            self.world.oracle.borrow().only_possible_log(),
            &mut self.rng,
        );
        if !self.run_requests_and_check_log_usable(script, has_faults).await? {
            return Ok(false);
        }
        // After a large batch, the partition bypasses the journal for a second. Wait until it uses
        // the journal again.
        self.world.sleep_us(1_100_000).await;
        for op in [IoOp::Write, IoOp::Sync] {
            self.world.sim.disk().inject(Fault::delay(Duration::from_secs(1)).of(op).on(".log"));
        }
        let script = Request::requests_to_force_drain(
            self.world.oracle.borrow().only_possible_log(),
            &mut self.rng,
        );
        self.run_requests_and_check_log_usable(script, has_faults).await
    }

    fn is_uploading(&self) -> bool {
        self.world.tier.as_ref().is_some_and(|tier| tier.is_uploading())
    }

    /// Waits up to a second for an upload to begin, so that the next requests race with it and with
    /// the eviction after it.
    async fn wait_for_upload_start(&self) {
        for _ in 0..500 {
            if self.is_uploading() {
                break;
            }
            self.world.sleep_us(2_000).await;
        }
    }

    /// Makes the whole log visible and gives the peers an intact copy. Every hole must then be
    /// filled, and every sealed segment published.
    async fn check_repair_and_upload(&self) -> CheckResult {
        let world = self.world;
        if world.peers.is_none() && world.tier.is_none() {
            return Ok(());
        }
        let LogModel { start, end, .. } = *world.oracle.borrow().only_possible_log();
        self.make_visible_up_to(end).await?;
        if let Some(peers) = &world.peers {
            peers.copy_from(world.oracle.borrow().only_possible_log(), || false);
        }
        self.world.sleep_us(60_000_000).await;
        world.oracle.borrow_mut().record_missing_offsets_repaired();
        world
            .tier
            .iter()
            .try_for_each(|tier| tier.check_published(start..world.active_segment_first_offset()))
    }

    async fn make_visible_up_to(&self, end: u64) -> CheckResult {
        self.world.oracle.borrow_mut().record_request(Request::SetVisible(end));
        let bounds =
            self.client.set_visible(PARTITION_ID, end).await.map_err(|error| error.to_string())?;
        self.world.oracle.borrow_mut().record_success(SuccessReply::Bounds(bounds))
    }

    /// Sends `script`, or else random requests, then checks their responses. Returns false if the
    /// log needs recovery.
    async fn run_requests_and_check_log_usable(
        &mut self,
        script: Vec<Request>,
        has_faults: bool,
    ) -> CheckResult<bool> {
        let world = self.world;
        let mut calls = Vec::new();
        let mut expected = world.oracle.borrow().only_possible_log().clone();
        let mut widest = expected.clone();
        let count = if script.is_empty() { 1 + self.rng.index(8) } else { script.len() };
        let script = if !script.is_empty() {
            script
        } else if world.peers.is_some()
            && self.rng.chance(if expected.initial_start < expected.start { 3 } else { 1 }, 4)
        {
            vec![Request::random_expect_offsets_request(&expected, &mut self.rng)]
        } else if world.peers.is_some() && self.rng.chance(1, 4) {
            vec![Request::Trim(u64::MAX)]
        } else {
            Vec::new()
        };
        for number in 0..count {
            let mut request = Request::random(&expected, &mut self.rng);
            if let Some(next) = script.get(number) {
                request = next.clone();
                widest = widest.after_request(&request).unwrap_or(widest);
            } else if widest.truncates_inside_missing_batch(&request) {
                continue;
            } else if world.has_raft_like_workload() {
                request = request.adapt_to_raft_like_workload(&expected, &mut self.rng);
            }
            expected = expected.after_request(&request).unwrap_or(expected);
            match request {
                Request::TruncateOrReset(_) | Request::ExpectOffsets { .. }
                    if has_faults && self.rng.chance(1, 2) =>
                {
                    world.inject_fault(FAULT_POINTS, &mut self.rng)
                }
                _ if has_faults && self.rng.chance(1, 40) => {
                    world.inject_fault(FAULT_POINTS, &mut self.rng)
                }
                // A slow read lets later requests overtake this one.
                Request::Poll(_) | Request::ReadBatches(_) if self.rng.chance(1, 2) => {
                    let slow = Fault::delay(Duration::from_millis(50)).of(IoOp::Read);
                    world.sim.disk().inject(slow.from_nth(self.rng.between(1, 3)));
                }
                _ => {}
            }
            world.log_with_disk_trace(&format!("{request:?}"))?;
            match request {
                Request::TruncateOrReset(Cut::Truncate(_))
                    if world.backlog.get() == BacklogState::Journaled =>
                {
                    world.record_coverage(Probe::TruncatedWithBacklog)
                }
                Request::TruncateOrReset(Cut::Reset(_)) if self.is_uploading() => {
                    world.record_coverage(Probe::ResetInUpload)
                }
                _ => {}
            }
            world.oracle.borrow_mut().record_request(request.clone());
            calls.push((send(&self.client, &request), request));
            if self.rng.chance(1, 4) {
                let pause_us = self.rng.below(3_000);
                self.world.sleep_us(pause_us).await;
            }
        }
        let has_snapshot = calls.iter().any(|(_, request)| matches!(request, Request::Snapshot));
        let mut is_usable = true;
        self.has_just_truncated = false;
        for (call, request) in calls {
            let response = call.await;
            world.log_with_disk_trace(&format!("{request:?} -> {response:?}"))?;
            self.record_response_coverage(&request, &response);
            let mut oracle = world.oracle.borrow_mut();
            match response {
                Ok(SuccessReply::Snapshot(snapshot)) => {
                    if snapshot.end().next_offset < oracle.only_possible_log().end
                        && !self.world.has_injected_error_fired()
                    {
                        return Err(format!("{snapshot:?} lacks earlier appends"));
                    }
                    world.check_snapshot_completeness(
                        &snapshot,
                        self.world.has_injected_error_fired(),
                    )?;
                    let seen = world.back_up(&snapshot, oracle.end_of_missing_offsets())?;
                    oracle.record_success(SuccessReply::Read(seen))?;
                }
                Ok(reply) => oracle.record_success(reply)?,
                Err((ErrorClass::Hole(end), _)) => {
                    oracle.record_success(SuccessReply::Read(ReadResult {
                        offsets: end - 1..end,
                        content: ReadContent::MissingOffsets,
                    }))?
                }
                Err((ErrorClass::Invalid, _)) => oracle.record_refusal_as_invalid()?,
                Err((ErrorClass::Pinned, _)) if has_snapshot => {
                    oracle.record_failure_without_effect()?
                }
                Err(error) => {
                    is_usable = false;
                    match self.require_injected_cause(error)? {
                        ErrorClass::Unchanged => oracle.record_failure_without_effect()?,
                        _ => oracle.record_unknown_outcome()?,
                    }
                }
            }
        }
        world.oracle.borrow_mut().check_pipelined_reads_and_trims()?;
        Ok(is_usable)
    }

    /// Accepts an error only if an injected error can have caused it.
    fn require_injected_cause(
        &self,
        (kind, error): (ErrorClass, String),
    ) -> CheckResult<ErrorClass> {
        match kind {
            ErrorClass::Unchanged | ErrorClass::Unknown
                if self.world.has_injected_error_fired() =>
            {
                Ok(kind)
            }
            _ => Err(format!("an error that no fault explains: {error}")),
        }
    }

    /// Counts the coverage probe that `response` reaches, if any. This compares the response with
    /// the oracle's previous state, so call it before the oracle records the response.
    fn record_response_coverage(&mut self, request: &Request, response: &Response) {
        let oracle = self.world.oracle.borrow();
        let log = oracle.only_possible_log();
        let follows_truncation = self.has_just_truncated;
        self.has_just_truncated = matches!(
            (request, response),
            (Request::TruncateOrReset(_) | Request::ExpectOffsets { .. }, Ok(_))
        );
        self.world.record_coverage(match (request, response) {
            (Request::ExpectOffsets { start, .. }, Ok(_)) if *start < log.start => {
                Probe::StartLowered
            }
            (_, Err((ErrorClass::Hole(_), _))) => Probe::HoleRead,
            (Request::TruncateOrReset(Cut::Truncate(end)), Ok(_)) if log.holes.contains(end) => {
                Probe::TruncatedInHole
            }
            (Request::TruncateOrReset(Cut::Truncate(end)), Ok(_)) if *end < log.end => {
                match *end > log.start && self.world.sim.disk().exists(segment_path(*end)) {
                    true => Probe::TruncatedAtSegment,
                    false => Probe::Truncated,
                }
            }
            (Request::TruncateOrReset(Cut::Reset(_)), Ok(_)) if log.start < log.end => Probe::Reset,
            (Request::TruncateOrReset(_), Err((ErrorClass::Unknown, _))) => Probe::TruncationFailed,
            (Request::Append(..), Ok(_)) if follows_truncation => {
                Probe::AppendQueuedAfterTruncation
            }
            (Request::ReadBatches(_), Ok(SuccessReply::Read(ReadResult { offsets, .. })))
                if !offsets.is_empty() && offsets.end > log.visible =>
            {
                Probe::HiddenBatchRead
            }
            (Request::Poll(_), Ok(SuccessReply::Read(ReadResult { offsets, .. })))
                if !offsets.is_empty() && offsets.end == log.visible && log.visible < log.end =>
            {
                Probe::PollStoppedAtVisibleEnd
            }
            (_, Ok(SuccessReply::Trimmed { segments: 1.., .. })) => Probe::ReplicaTrimmed,
            (_, Err((ErrorClass::Invalid, _))) => Probe::InvalidRefused,
            (_, Err((ErrorClass::Pinned, _))) => Probe::RefusedForSnapshot,
            _ => return,
        });
    }

    /// Opens the partition again and compares its whole log with the oracle.
    async fn recover(&mut self) -> CheckResult {
        (self.is_recovering, self.has_just_truncated) = (true, false);
        let committed = self.world.oracle.borrow().highest_visible_end();
        for attempt in 0..RECOVERY_ATTEMPTS_MAX {
            let reopened = match attempt {
                0 => self.shards.reopen(PARTITION_ID).await.ok(),
                _ => None,
            };
            let is_in_place = reopened.is_some();
            let opened = match reopened {
                Some(report) => Ok(report),
                None => self.world.close_and_open(&self.shards).await,
            };
            self.world.log_with_disk_trace(&format!("opened: {opened:?}"))?;
            opened.iter().try_for_each(check_undamaged)?;
            match opened {
                Ok(report) if report.read_only => {
                    self.require_injected_cause((ErrorClass::Unknown, "it is read-only".into()))?;
                }
                Ok(_) if self.verify_log_if_readable(is_in_place).await? => {
                    self.is_recovering = false;
                    if self.world.has_raft_like_workload() {
                        self.make_visible_up_to(committed).await?;
                    }
                    if let Some(peers) = &self.world.peers {
                        peers.copy_from(self.world.oracle.borrow().only_possible_log(), || true);
                        self.client
                            .set_repair_source(PARTITION_ID, Some(peers.clone()))
                            .await
                            .map_err(|error| error.to_string())?;
                    }
                    return Ok(());
                }
                Ok(_) => {}
                Err(error) => {
                    self.require_injected_cause((
                        classify_control_error(&error),
                        error.to_string(),
                    ))?;
                }
            }
        }
        Err(format!("the partition is unusable after {RECOVERY_ATTEMPTS_MAX} recoveries"))
    }

    /// Reads the whole log and checks it against the oracle. Returns false if an injected error
    /// prevented that.
    async fn verify_log_if_readable(&self, is_in_place: bool) -> CheckResult<bool> {
        let bounds = self.client.bounds(PARTITION_ID).await.map_err(|error| error.to_string())?;
        let mut next = bounds.start;
        let mut seen = Vec::new();
        while next < bounds.end {
            let query = PollQuery::new(From::Offset(next), u32::MAX, usize::MAX);
            match send(&self.client, &Request::ReadBatches(query)).await {
                Ok(SuccessReply::Read(ReadResult { offsets, content }))
                    if offsets.start == next && !offsets.is_empty() =>
                {
                    next = offsets.end;
                    seen.push(ReadResult { offsets, content });
                }
                Err((ErrorClass::Hole(end), _)) if end > next => {
                    seen.push(ReadResult {
                        offsets: next..end,
                        content: ReadContent::MissingOffsets,
                    });
                    next = end;
                }
                Ok(reply) => return Err(format!("reading at {next} of {bounds:?} gave {reply:?}")),
                Err(error) => return self.require_injected_cause(error).map(|_| false),
            }
        }
        self.world.log_with_disk_trace(&format!("recovered {bounds:?}"))?;
        if self.world.oracle.borrow_mut().recover_and_detect_partial_truncation(
            bounds,
            &seen,
            is_in_place,
        )? {
            self.world.record_coverage(Probe::PartlyTruncated);
        }
        if is_in_place {
            self.world.record_coverage(Probe::ReplicaReopened);
        }
        Ok(true)
    }
}
