//! A running node: one shard, and a task that claims the bucket.

use std::cell::Cell;
use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_format::{BatchBuilder, Message};
use corelog_io::sim::Rng;
use corelog_io::{Clock, Disk};
use corelog_shard::{Client, ControlError, PollError, Shards, TopicSettings};
use corelog_storage::{
    Ack, Bucket, From, LogConfig, Ownership, PollError as Failed, PollQuery, Retention,
    SharedLimits, TierStats, TrimError,
};

use super::CheckResult;
use super::expected_state::ExpectedNodeState;
use super::world::{INCARNATION, World};
use crate::Probe;
use crate::journal_tier_setup::{
    PARTITION_ID, claim_bucket, load_journal_for_replay, location, replace_journal, start_shard,
};

/// How a node is started. Only a `Service` node may delete segments or objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StartMode {
    Service,
    OneOff,
    Backup,
    /// The node was fenced in an earlier process.
    Fenced,
    /// The node runs on an outdated copy of its directory, which it can detect only by reading the
    /// bucket.
    StaleCopy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Bounds {
    /// The first offset of the oldest segment.
    start: u64,
    visible_start: u64,
    end: u64,
}

pub(super) struct Node<'a> {
    world: &'a World,
    pub(super) expected: Rc<ExpectedNodeState>,
    shards: Shards,
    client: Client,
    ownership: Arc<Ownership>,
    /// A read of a local file may return wrong bytes once.
    pub(super) may_read_flipped_bits: Cell<bool>,
    pub(super) has_disk_faults: Cell<bool>,
    /// When the node started, both local records of the log's start offset had been lost: the local
    /// manifest, and the local copy of the bucket's manifest.
    was_start_offset_lost: bool,
    first_local_offset_at_start: u64,
}

impl<'a> Node<'a> {
    /// Starts the newest node.
    pub(super) async fn start(world: &'a World, mode: StartMode) -> CheckResult<Self> {
        let expected_state = world.expected_bucket_owner_state();
        world.log_with_disk_trace(&format!(
            "node {} starts as {mode:?}",
            expected_state.node_number
        ));
        let ownership = Arc::<Ownership>::default();
        let mut owner = expected_state.bucket_owner_record.get();
        match mode {
            StartMode::Service | StartMode::StaleCopy => {}
            StartMode::OneOff => ownership.restrictions.set_one_off(),
            StartMode::Backup => ownership.restrictions.set_backup(),
            StartMode::Fenced => ownership.restrictions.set_superseded(),
        }
        if !matches!(mode, StartMode::Service | StartMode::OneOff) {
            owner.sequence = 0;
        }
        let (shards, client) = start_shard(&world.sim, SharedLimits::default(), |shard| {
            shard.use_tier(world.store.shared(), Arc::clone(&ownership), world.tier_config.clone());
        });
        let owned = Rc::clone(&expected_state);
        let bucket = Bucket::new(world.store.shared(), Arc::clone(&ownership), owner, 0);
        claim_bucket(&world.sim, bucket, INCARNATION, move |owner| {
            owned.bucket_owner_record.set(owner)
        });
        let location = location(&expected_state.dir(), INCARNATION);
        let has_journal = &expected_state.has_journal;
        let config = LogConfig { segment_bytes: 1 << 20, ..LogConfig::default() };
        let open = async {
            if world.is_journaled {
                load_journal_for_replay(expected_state.journal_path(), has_journal, &shards)
                    .await?;
            }
            let report = shards.open(PARTITION_ID, location, config).await?;
            world.record_coverage_if(report.replayed_batches > 0, Probe::TieredReplay);
            if world.is_journaled {
                replace_journal(&world.sim, expected_state.journal_path(), has_journal, &shards)
                    .await?;
            }
            Ok::<_, Box<dyn Error>>(report)
        };
        let report = open.await.map_err(|error| format!("the start failed: {error}"))?;
        world.log_with_disk_trace(&format!("opened: {}, {:?}", report.row, report.damage));
        if !report.damage.is_empty() && world.damage.borrow().is_empty() {
            return Err(format!("recovery reports {:?} without damage", report.damage));
        }
        world.backlog.take();
        Ok(Node {
            was_start_offset_lost: expected_state.has_rebuilt_manifest.get()
                && world.damage.borrow().is_bucket_manifest_copy_damaged,
            first_local_offset_at_start: world.first_local_offset(&expected_state),
            world,
            expected: expected_state,
            shards,
            client,
            ownership,
            may_read_flipped_bits: Cell::new(false),
            has_disk_faults: Cell::new(false),
        })
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.ownership.is_fenced()
    }

    pub(super) fn has_claimed_bucket(&self) -> bool {
        self.expected.bucket_owner_record.get().is_claimed
    }

    fn is_start_offset_estimated(&self) -> bool {
        // `World::damage` describes only the current owner. A restore clears it, although the
        // former owner's files stay damaged.
        let is_replaced =
            self.world.expected_bucket_owner_state().node_number != self.expected.node_number;
        self.was_start_offset_lost
            && (is_replaced || self.world.damage.borrow().is_bucket_manifest_copy_damaged)
    }

    /// Returns the log's bounds, after checking them against `expected`.
    async fn verified_bounds(&self) -> CheckResult<Bounds> {
        let bounds = self.client.bounds(PARTITION_ID).await;
        let bounds = bounds.map_err(|error| error.to_string())?;
        let start = bounds.start;
        let end = bounds.end;
        let ledger = &self.expected;
        // After the loss of its manifests, the node only estimates its start offset until it has
        // read the bucket, so a start that is too low is tolerated.
        let is_unknown = self.is_start_offset_estimated();
        let start = if is_unknown { start.max(ledger.lowest_allowed_start.get()) } else { start };
        // It then takes the bucket's start, and cannot tell a later owner's trim from its own. That
        // must hide none of its local files.
        let owner = self.world.expected_bucket_owner_state();
        if is_unknown
            && start <= owner.highest_allowed_start.get().min(self.first_local_offset_at_start)
        {
            ledger.highest_allowed_start.update(|highest| highest.max(start));
        }
        if !(ledger.lowest_allowed_start.get()..=ledger.highest_allowed_start.get())
            .contains(&start)
            || end < ledger.durable_end.get()
        {
            return Err(format!("node {} has the offsets {start}..{end}", ledger.node_number));
        }
        let visible_start = bounds.visible_start.max(start);
        let allowed = ledger.lowest_exact_start.get()..=ledger.highest_exact_start.get().max(start);
        if !allowed.contains(&visible_start) {
            let node = ledger.node_number;
            return Err(format!("node {node} is visible from {visible_start}, not {allowed:?}"));
        }
        Ok(Bounds { start, visible_start, end })
    }

    /// The lowest offset that polls must serve. A trim with an unknown result, or one that only the
    /// bucket still records, may take effect at any time.
    fn first_required_offset(&self, bounds: Bounds) -> u64 {
        self.expected.highest_exact_start.get().clamp(bounds.visible_start, bounds.end)
    }

    /// Runs `steps` random operations. `reads` is false for a former owner, because the new owner
    /// may have deleted its segments.
    pub(super) async fn run_workload(&self, rng: &mut Rng, steps: u64, reads: bool) -> CheckResult {
        for _ in 0..steps {
            let bounds @ Bounds { start, end, .. } = self.verified_bounds().await?;
            let first = self.first_required_offset(bounds);
            match rng.below(20) {
                0..8 => self.append(end, rng.between(1, 20)).await?,
                8..13 => self.world.sim.clock().sleep(Duration::from_millis(rng.below(600))).await,
                13 if !self.is_start_offset_estimated() => {
                    self.trim(rng.between(start, start.midpoint(end))).await
                }
                14 if reads => {
                    self.scrub_segment_and_get_next_offset(rng.between(start, end)).await?;
                }
                15 if self.world.has_exact_trims => {
                    let highest = rng.pick(&[first.midpoint(end), first.midpoint(end), end]);
                    self.trim_exactly(rng.between(first, highest)).await?
                }
                _ if reads => drop(self.poll(rng, first, end, true).await?),
                _ => {}
            }
            if reads {
                self.verified_tier_stats().await?;
            }
        }
        Ok(())
    }

    /// Returns the tiering statistics. Fails if an object was repaired although the bucket had no
    /// damage.
    async fn verified_tier_stats(&self) -> CheckResult<TierStats> {
        let totals = self.shards.totals(0).await.map_err(|error| error.to_string())?;
        let stats = totals.tier.unwrap_or_default();
        if stats.repaired_objects > 0 && !self.world.damage.borrow().is_bucket_damaged() {
            return Err(format!("an object was repaired without damage: {stats:?}"));
        }
        Ok(stats)
    }

    /// Scrubs the segment at `offset`, and returns the offset of the next one.
    async fn scrub_segment_and_get_next_offset(&self, offset: u64) -> CheckResult<Option<u64>> {
        let scrubbed = self.client.scrub(PARTITION_ID, offset, 100 << 20).await;
        let scrubbed = scrubbed.map_err(|error| format!("a scrub failed: {error}"))?;
        self.world.log_with_disk_trace(&format!("at {offset}: {scrubbed:?}"));
        if scrubbed.damaged > 0 && self.world.damage.borrow().is_empty() {
            return Err(format!("a scrub at {offset} reports {scrubbed:?} without damage"));
        }
        self.world.record_coverage_if(scrubbed.repaired > 0, Probe::ScrubRepaired);
        Ok(scrubbed.next)
    }

    /// Whether a poll from `from` may report corruption: after an injected bad read, or while
    /// faults prevent a repair from the bucket.
    fn poll_may_report_corruption(&self, from: From) -> bool {
        // A poll by timestamp can succeed only after the damaged local segment is repaired, which
        // disk faults can prevent too.
        let is_blocked = self.world.has_store_faults.get()
            || (self.has_disk_faults.get() && matches!(from, From::Timestamp(_)));
        self.may_read_flipped_bits.get()
            || (is_blocked && !self.world.damage.borrow().damaged_local_segment_offsets.is_empty())
    }

    async fn append(&self, end: u64, count: u64) -> CheckResult {
        let payloads = Vec::from_iter((end..end + count).map(|at| self.expected.payload(at)));
        let messages = payloads.iter().map(|payload| Message::new(payload));
        let batch = BatchBuilder::build(messages).expect("a small batch").into();
        let Ok(appended) = self.client.append(PARTITION_ID, batch, Ack::Durable).await else {
            return Ok(());
        };
        self.world.log_with_disk_trace(&format!(
            "node {} appended {end}..{}",
            self.expected.node_number,
            end + count
        ));
        let mut timestamps = self.expected.timestamps_by_base_offset.borrow_mut();
        if timestamps.values().last().is_some_and(|last| *last >= appended.base_timestamp) {
            return Err(format!("time went back at offset {end}"));
        }
        timestamps.insert(end, appended.base_timestamp);
        self.expected.durable_end.set(end + count);
        Ok(())
    }

    async fn trim(&self, up_to: u64) {
        self.expected.highest_allowed_start.update(|requested| requested.max(up_to));
        let local_start = self.world.first_local_offset(&self.expected);
        if let Ok(trimmed) = self.client.trim(PARTITION_ID, up_to).await {
            self.world.log_with_disk_trace(&format!(
                "node {} trimmed to {}",
                self.expected.node_number, trimmed.start
            ));
            self.expected.lowest_allowed_start.update(|start| start.max(trimmed.start));
            self.world.record_coverage_if(
                trimmed.segments > 0 && trimmed.start <= local_start,
                Probe::RemoteTrimmed,
            );
        }
    }

    async fn trim_exactly(&self, offset: u64) -> CheckResult {
        let expected = &self.expected;
        expected.highest_allowed_start.update(|requested| requested.max(offset));
        expected.highest_exact_start.update(|requested| requested.max(offset));
        let result = self.client.delete_before(PARTITION_ID, offset).await;
        let node = expected.node_number;
        self.world
            .log_with_disk_trace(&format!("node {node} trims exactly to {offset}: {result:?}"));
        match result {
            Ok(_) => expected.lowest_exact_start.update(|start| start.max(offset)),
            Err(ControlError::Trim(error @ TrimError::BeyondEnd { .. })) => {
                return Err(error.to_string());
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Polls from `start` or, with faults, from a random later offset or timestamp. Checks the
    /// messages and returns the next offset.
    async fn poll(
        &self,
        rng: &mut Rng,
        start: u64,
        end: u64,
        has_faults: bool,
    ) -> CheckResult<u64> {
        let mut first = if has_faults { rng.between(start, end) } else { start };
        let mut from = From::Offset(first);
        let timestamps = &self.expected.timestamps_by_base_offset;
        let stamped = timestamps.borrow().range(first..).next().map(|(at, time)| (*at, *time));
        if let Some((offset, time)) = stamped.filter(|_| has_faults && rng.chance(1, 3)) {
            (first, from) = (offset, From::Timestamp(time));
        }
        let is_remote = first < self.world.first_local_offset(&self.expected);
        // A poll from below an exact start must begin at it.
        let is_at_exact_start = from == From::Offset(self.expected.lowest_exact_start.get());
        let query = PollQuery::new(
            if is_at_exact_start { From::First } else { from },
            rng.pick(&[1, 7, 10_000]),
            rng.pick(&[1, 1 << 20]),
        );
        let records = match self.client.poll(PARTITION_ID, query).await {
            Ok(records) => records,
            Err(PollError::Storage(Failed::Io(_)) | PollError::Busy) if has_faults => {
                self.world.record_coverage_if(is_remote, Probe::RemoteReadFailed);
                return Ok(first);
            }
            Err(PollError::Storage(Failed::Corrupt { .. }))
                if self.poll_may_report_corruption(from) =>
            {
                return Ok(first);
            }
            // A node that has lost the records of a trim may not repeat the bucket's until it has
            // proven that it owns the bucket. To that node the trimmed messages are missing, and one
            // of them may be the first match.
            Err(PollError::Storage(Failed::Corrupt { resume_offset, .. }))
                if matches!(from, From::Timestamp(_))
                    && self.is_start_offset_estimated()
                    && self.world.has_store_faults.get()
                    && first == self.expected.lowest_allowed_start.get()
                    && resume_offset == Some(first) =>
            {
                return Ok(first);
            }
            Err(error) => return Err(format!("{query:?} failed: {error}")),
        };
        if records.is_empty() && first < self.expected.durable_end.get() {
            return Err(format!("{query:?} found nothing at offset {first}"));
        }
        for (offset, record) in (first..).zip(records.iter()) {
            let record = record.map_err(|error| error.to_string())?;
            if record.offset() != offset || record.payload() != self.expected.payload(offset) {
                let found = record.offset();
                let time = record.timestamp();
                return Err(format!(
                    "{query:?} returned wrong data for offset {offset}: {found}, stamped {time}"
                ));
            }
        }
        let probe = if from == From::Offset(first) {
            Probe::RemoteRead
        } else {
            Probe::RemoteTimestampPoll
        };
        self.world.record_coverage_if(is_remote, probe);
        Ok(records.next_offset())
    }

    /// Sets a retention rule that would delete every segment, and checks that nothing is deleted. A
    /// backup must also refuse appends.
    pub(super) async fn check_deletes_nothing(&self, mode: StartMode) -> CheckResult {
        let before = self.verified_bounds().await?;
        let retention = Retention { expiry: Some(Duration::from_micros(1)), sealed_bytes: Some(0) };
        let settings = TopicSettings { retention, ..TopicSettings::default() };
        self.shards
            .set_topic_settings(PARTITION_ID, settings)
            .map_err(|error| error.to_string())?;
        self.world.sim.clock().sleep(Duration::from_secs(8)).await;
        if mode == StartMode::Backup {
            self.append(before.end, 1).await?;
        }
        let after = self.verified_bounds().await;
        let stats = self.verified_tier_stats().await?;
        if after != Ok(before) || stats.deleted_objects + stats.evicted_segments > 0 {
            return Err(format!("{mode:?} changed {before:?} without proof: {after:?}, {stats:?}"));
        }
        Ok(())
    }

    pub(super) async fn read_all(&self, rng: &mut Rng) -> CheckResult {
        let bounds = self.verified_bounds().await?;
        let mut next = self.first_required_offset(bounds);
        let end = bounds.end;
        while next < end {
            next = self.poll(rng, next, end, false).await?;
        }
        Ok(())
    }

    /// Waits for background work without faults. Everything must then be published, all garbage
    /// deleted, and all damage repaired by one scrub.
    pub(super) async fn finish_background_work(&self) -> CheckResult {
        let world = self.world;
        let Bounds { start, end, .. } = self.verified_bounds().await?;
        self.append(end, 1).await?;
        world.sim.clock().sleep(Duration::from_secs(1)).await;
        let mut next = Some(start);
        while let Some(offset) = next {
            next = self.scrub_segment_and_get_next_offset(offset).await?;
        }
        world.sim.clock().sleep(Duration::from_secs(20)).await;
        let stats = self.verified_tier_stats().await?;
        let unlisted = world.count_objects_not_in_manifest();
        world.record_coverage_if(stats.deleted_objects > 0, Probe::ObjectsDeleted);
        world.record_coverage_if(stats.repaired_objects > 0, Probe::ObjectRepaired);
        if stats.lag_segments + stats.failing_partitions + stats.damaged_objects > 0 || unlisted > 0
        {
            return Err(format!("not settled, with {unlisted} unlisted objects: {stats:?}"));
        }
        // The engine replaces its local copy of the bucket's manifest without syncing the
        // directory. Sync it here, so that a power cut cannot bring back a damaged copy after it
        // was checked as repaired.
        let dir = self.expected.dir();
        world.sim.disk().sync_dir(dir.as_ref()).await.map_err(|error| error.to_string())?;
        world.log_with_disk_trace("settled");
        // A trim that a crash interrupted has by now either taken effect or been discarded.
        let Bounds { start, visible_start, .. } = self.verified_bounds().await?;
        self.expected.lowest_allowed_start.set(start);
        self.expected.lowest_exact_start.set(visible_start);
        self.expected.highest_exact_start.set(visible_start);
        world.check_repaired(visible_start)
    }
}
