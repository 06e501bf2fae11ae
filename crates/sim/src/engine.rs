//! Opens and closes partitions, directly or through shards, and reports the results to the oracle.

use std::path::PathBuf;
use std::rc::Rc;

use corelog_format::names::QuarantineEntry;
use corelog_format::segment_file_name;
use corelog_io::{Clock, IoOp, Platform, Spawn, align_down};
use corelog_shard::{Client, CopyOut, PartitionId, Shard, ShardContext, Shards};
use corelog_storage::{Location, OpenDamage, OpenReport, Shared};

use crate::coverage_probes::Probe;
use crate::file_damage;
use crate::handle::{
    AdminOperationError, IoCause, PartitionHandle, ShardlessPartition, classify_close_error,
    classify_control_error, classify_open_error, classify_reopen_error,
};
use crate::journals::Journals;
use crate::oracle::OpenMode;
use crate::params::{AccessPath, ProcessSetup};
use crate::purge::move_to_trash;
use crate::unreported_recovery;
use crate::world::World;

/// The shards, shared resources and journals of one process.
pub(crate) struct Engine {
    /// The caches and limits shared by the partitions that the simulator calls directly instead of
    /// through a shard.
    shared_resources: Shared<corelog_io::sim::SimPlatform>,
    shards: Shards,
    client: Client,
    contexts: Vec<ShardContext<corelog_io::sim::SimPlatform, CopyOut>>,
    pub(crate) journals: Journals,
}

/// Marks a partition as being opened until the guard is dropped. Tells the oracle what an open that
/// has not finished by then may have lost.
struct OpenInProgressGuard<'a> {
    world: &'a World,
    partition: usize,
}

impl<'a> OpenInProgressGuard<'a> {
    fn begin(world: &'a World, partition: usize) -> Self {
        world.partitions[partition].is_opening.set(true);
        OpenInProgressGuard { world, partition }
    }
}

impl Drop for OpenInProgressGuard<'_> {
    fn drop(&mut self) {
        let OpenInProgressGuard { world, partition } = *self;
        world.partitions[partition].is_opening.set(false);
        // An open that fails or is interrupted may already have replaced offsets that it could not read.
        if !std::thread::panicking()
            && world.handle(partition).is_none()
            && world.faults().may_lose_consumer_offsets
        {
            world.log_event(&format!("p{partition} open is unfinished, after read errors"));
            world.oracle_mut(partition).allow_replacement_of_unreadable_offsets();
        }
    }
}

pub(crate) fn partition_dir(partition: usize) -> PathBuf {
    PathBuf::from(format!("/streams/0/topics/{partition}/partitions/{partition}"))
}

fn partition_location(world: &World, partition: usize) -> Location {
    Location {
        root: PathBuf::from("/"),
        dir: partition_dir(partition),
        partition_id: partition as u32,
        incarnation: incarnation(world, partition),
    }
}

/// Returns the partition's current incarnation, combined with its index so that it is unique across
/// partitions.
pub(crate) fn incarnation(world: &World, partition: usize) -> u64 {
    (partition as u64) << 32 | world.partitions[partition].incarnation.get()
}

pub(crate) fn partition_id(partition: usize) -> PartitionId {
    PartitionId::new(0, partition as u32, partition as u32)
}

impl Engine {
    /// Starts the shards of a new process.
    pub(crate) fn start(world: &Rc<World>, setup: ProcessSetup) -> Rc<Self> {
        world.partitions.iter().for_each(|part| part.has_retention_rule.set(false));
        let params = &world.params;
        let platform = world.platform();
        let (shards, endpoints) = Shards::new(setup.shards, &params.shard_limits);
        let mut contexts = Vec::new();
        for endpoint in endpoints {
            let shard = Shard::new(endpoint, platform.clone(), CopyOut, params.limits.clone());
            shard.set_sync_interval(world.sync_interval);
            contexts.push(shard.context(&params.client_limits));
            platform.spawn().spawn(shard.run());
        }
        let shared = Shared::new(platform.clone(), params.limits.clone());
        shared.set_sync_interval(world.sync_interval);
        Rc::new(Engine {
            journals: Journals::new(world, setup, &shared, shards.clone()),
            shared_resources: shared,
            client: shards.client(&params.client_limits),
            shards,
            contexts,
        })
    }

    /// Returns the bytes held by all caches, or `None` if a shard is too busy to respond.
    pub(crate) async fn cached_bytes(&self) -> Option<usize> {
        let mut bytes = self.shared_resources.cached_bytes();
        for index in 0..self.shards.count() {
            bytes += self.shards.stats(index).await.ok()?.cached_bytes;
        }
        Some(bytes)
    }

    /// Opens a partition and checks the recovered state against the oracle.
    pub(crate) async fn open_partition(
        &self,
        world: &World,
        partition: usize,
    ) -> Result<(), AdminOperationError> {
        let _opening = OpenInProgressGuard::begin(world, partition);
        prepare_oracle_for_open(world, partition);
        // A newly opened partition has no retention rule until it is sent one again.
        world.partitions[partition].has_retention_rule.set(false);
        // Only the manifest shows whose directory this is. Without it, recovery must keep the log,
        // which may hold acknowledged batches of the current incarnation, and an unacknowledged
        // purge then has no effect. The oracle assumes that every purge takes effect. So if reads
        // can fail, the purge is completed first, as in an engine that can read the manifest.
        if world.params.faults.io_errors
            && let Some(manifest) = file_damage::stored_manifest(world, partition)
            && manifest.incarnation < incarnation(world, partition)
        {
            move_to_trash(world, partition, manifest.incarnation).await?;
        }
        let mut opened = self.try_open_partition(world, partition).await;
        if let Err(AdminOperationError::OtherIncarnation(found)) = opened
            && found < incarnation(world, partition)
        {
            // A crash interrupted a purge and left the old directory in place.
            move_to_trash(world, partition, found).await?;
            opened = self.try_open_partition(world, partition).await;
        }
        let (handle, report) = opened.inspect_err(|error| {
            world.log_event(&format!("p{partition} open: {error:?}"));
            unreported_recovery::record_possibility(world, partition);
        })?;
        self.check_recovery_and_give_handle_to_actors(world, partition, handle, &report).await;
        Ok(())
    }

    /// Opens a partition, retrying until that succeeds or the run fails.
    pub(crate) async fn open_until_success(&self, world: &World, partition: usize) {
        while !world.has_failed()
            && let Err(error) = self.open_partition(world, partition).await
        {
            check_failure_has_injected_cause(world, partition, "open", &error);
            world.sleep_us(5_000).await;
        }
    }

    async fn try_open_partition(
        &self,
        world: &World,
        partition: usize,
    ) -> Result<(PartitionHandle, OpenReport), AdminOperationError> {
        let params = world.params.partition(partition);
        let place = partition_location(world, partition);
        let config = params.config.clone();
        match params.access_path {
            AccessPath::Direct => {
                let shared = self.shared_resources.clone();
                let opened = match self.journals.shardless_journal.clone() {
                    Some(journal) => {
                        ShardlessPartition::open_journaled(shared, journal, place, config).await
                    }
                    None => ShardlessPartition::open(shared, place, config).await,
                };
                let opened = opened.map_err(|error| classify_open_error(&error));
                opened.map(|(log, report)| (PartitionHandle::Shardless(log), report))
            }
            AccessPath::Client | AccessPath::Producer | AccessPath::Context => self
                .shards
                .open(partition_id(partition), place, config)
                .await
                .map(|report| (self.shard_handle(params.access_path, partition), report))
                .map_err(|error| classify_control_error(&error)),
        }
    }

    /// Reopens a poisoned partition in place. Returns `Refused` if the caller must close and open
    /// it instead.
    pub(crate) async fn reopen_partition(
        &self,
        world: &World,
        partition: usize,
    ) -> Result<(), AdminOperationError> {
        let _opening = OpenInProgressGuard::begin(world, partition);
        let part = &world.partitions[partition];
        part.close_attempts.set(part.close_attempts.get() + 1);
        let handle = part.handle.borrow_mut().take().ok_or(AdminOperationError::Refused)?;
        let reopened = match &handle {
            PartitionHandle::Shardless(log) => {
                // Close first, because the durable mark can advance until then.
                // `prepare_oracle_for_open` needs its final value to decide which damage recovery
                // may truncate.
                let _ = log.close().await;
                prepare_oracle_for_open(world, partition);
                let reopened = log.reopen().await.map_err(|error| classify_reopen_error(&error));
                reopened.map(|(log, report)| (PartitionHandle::Shardless(log), report))
            }
            // With injected damage, the oracle must read the durable mark between the close and the
            // open, to know what recovery may truncate. A shard does both in one request, so make
            // the caller close and open separately.
            _ if world.params.faults.bit_flips || world.params.faults.bad_writes => {
                *part.handle.borrow_mut() = Some(handle);
                return Err(AdminOperationError::Refused);
            }
            _ => {
                let reopen = || self.shards.reopen(partition_id(partition));
                let reopened = world.retry_while_busy(reopen).await;
                world.record_coverage(Probe::ReopenedOnShard);
                reopened.map(|report| (handle, report))
            }
        };
        let (handle, report) = reopened.inspect_err(|error| {
            world.log_event(&format!("p{partition} reopen: {error:?}"));
            unreported_recovery::record_possibility(world, partition);
        })?;
        world.record_coverage(Probe::ReopenedInPlace);
        world.record_coverage_if(report.replayed_batches > 0, Probe::ReplayedInPlace);
        self.check_recovery_and_give_handle_to_actors(world, partition, handle, &report).await;
        Ok(())
    }

    /// Checks the recovered state against the oracle, then makes the handle available to the
    /// actors.
    async fn check_recovery_and_give_handle_to_actors(
        &self,
        world: &World,
        partition: usize,
        handle: PartitionHandle,
        report: &OpenReport,
    ) {
        world.log_event(&format!("p{partition} open: {}", summarize_report(report)));
        record_recovery_coverage(world, report);
        let marks = handle.wait_for_watermarks(world).await;
        world.log_event(&format!("p{partition} stands at {marks:?}"));
        file_damage::report_bad_writes_to_oracles(world);
        check_reported_damage(world, partition, report);
        unreported_recovery::infer_effects(world, partition, report, marks.appended());
        let part = &world.partitions[partition];
        // After damage, recovery truncates nothing, so a torn write in a later segment stays as a gap.
        let start_of_damage = |damage: &OpenDamage| match *damage {
            OpenDamage::Corrupt { segment, position, .. }
            | OpenDamage::Unreadable { segment, position } => Some(
                part.oracle.borrow().batch_at(segment, position).map_or(segment, |it| it.start),
            ),
            _ => None,
        };
        if let Some(first) = report.damage.iter().filter_map(start_of_damage).min() {
            let mut oracle = part.oracle.borrow_mut();
            for gap in file_damage::offsets_after_intact_batches(world, partition, marks.appended())
            {
                oracle.allow_unsynced_batch_loss_in(gap.start.max(first)..gap.end);
            }
        }
        // An earlier attempt to open may have replaced the manifest without reporting that.
        if world.faults().may_lose_manifests {
            part.oracle.borrow_mut().allow_loss_of_exact_start();
        }
        part.oracle.borrow_mut().lower_exact_starts_to_end(marks.appended(), !report.read_only);
        // The consumer offsets file has two slots. Recovery treats one that it cannot read as
        // damaged, so after an injected read error it may recover other offsets than were last
        // stored.
        let had_read_errors = world.faults().may_lose_consumer_offsets;
        let checked = part.oracle.borrow_mut().record_open(
            marks,
            open_mode(world, partition, report, marks.appended()),
            had_read_errors,
            world.update_highest_clock_us(),
        );
        // The reset makes the oracle forget earlier consumer offsets, so it must come after
        // `record_open` has checked the log's start: the previous process may have deleted segments
        // that only those offsets allowed it to delete.
        if !part.has_retention_rule.get() {
            part.oracle.borrow_mut().reset_slowest_consumer_bound();
        }
        if let Some(losses) = world.check(partition, checked) {
            world.record_coverage_if(losses.lost_batches > 0, Probe::AcknowledgedBatchLost);
            world.record_coverage_if(losses.lowered_consumer_offsets > 0, Probe::OffsetLowered);
        }
        part.poisoned.set(false);
        part.saw_storage_full.set(false);
        part.read_only.set(report.read_only);
        *part.handle.borrow_mut() = Some(handle);
    }

    fn shard_handle(&self, access_path: AccessPath, partition: usize) -> PartitionHandle {
        let id = partition_id(partition);
        match access_path {
            AccessPath::Context => {
                PartitionHandle::ShardContext(self.contexts[self.shards.owner(id)].clone(), id)
            }
            _ => PartitionHandle::Client(self.client.clone(), id),
        }
    }

    /// Closes a partition, if it is open. If that succeeds, all earlier appends are durable.
    pub(crate) async fn close_partition(&self, world: &World, partition: usize) {
        let part = &world.partitions[partition];
        let Some(handle) = part.handle.take() else { return };
        part.close_attempts.set(part.close_attempts.get() + 1);
        // Count the calls before the first attempt. Appends submitted during a retry may or may not
        // precede the close.
        let calls = part.oracle.borrow().append_call_count();
        let result = match handle {
            PartitionHandle::Shardless(log) => {
                log.close().await.map_err(|error| classify_close_error(&error))
            }
            _ => world.retry_while_busy(|| self.shards.close(partition_id(partition))).await,
        };
        world.log_event(&format!("p{partition} close after {calls} calls: {result:?}"));
        if !matches!(result, Err(AdminOperationError::Refused)) {
            part.oracle.borrow_mut().record_end_of_close();
        }
        match result {
            Ok(()) => part.oracle.borrow_mut().record_close(calls),
            Err(error) => _ = check_failure_has_injected_cause(world, partition, "close", &error),
        }
    }

    /// Shuts the shards down cleanly, which closes their remaining partitions.
    pub(crate) async fn shut_down(&self, world: &World) {
        self.journals.close_shardless_journal(world).await;
        for index in 0..self.shards.count() {
            match self.shards.close_all(index).await {
                Err(corelog_shard::ControlError::Unavailable(corelog_shard::Unavailable::Busy)) => {
                    world.fail("nobody asks for anything, and a shard is busy".to_owned());
                }
                Ok(report) => world.log_event(&format!("shard {index} ended: {report:?}")),
                Err(error) => world.fail(format!("shard {index} does not end: {error}")),
            }
        }
    }
}

/// Classifies a recovery after which the log ends at `end`.
fn open_mode(world: &World, partition: usize, report: &OpenReport, end: u64) -> OpenMode {
    if !report.read_only {
        return OpenMode::Writable;
    }
    let has = |kind: fn(&OpenDamage) -> bool| report.damage.iter().any(kind);
    let met_read_error = world.faults().has_errors_for_op(IoOp::Read)
        && (has(|it| matches!(it, OpenDamage::Unreadable { .. }))
            || has(|it| *it == OpenDamage::Manifest)
                && has(|it| matches!(it, OpenDamage::Corrupt { .. })));
    let mark = file_damage::durable_mark(world, partition);
    if met_read_error && mark.is_none_or(|mark| mark.next_offset < end) {
        OpenMode::ReadOnlyWithUnrecordedEnd
    } else {
        OpenMode::ReadOnly
    }
}

/// Checks that an injected fault explains all damage that recovery reports.
fn check_reported_damage(world: &World, partition: usize, report: &OpenReport) {
    let oracle = &world.partitions[partition].oracle;
    let expects_damage = oracle.borrow().expects_damage();
    let record_return_of_trimmed_files = |missing| {
        let files = file_damage::segment_offsets_and_lengths(world, partition);
        oracle.borrow_mut().record_return_of_trimmed_files(&files, missing);
    };
    if report.damage.first() == Some(&OpenDamage::Manifest)
        && world.faults().has_errors_for_op(IoOp::Remove)
    {
        record_return_of_trimmed_files(None);
    }
    for damage in &report.damage {
        match damage {
            // A read error hid the rest of the segment during this recovery. The data is not lost.
            OpenDamage::Unreadable { segment, position }
                if world.faults().has_errors_for_op(IoOp::Read) =>
            {
                world.record_coverage(Probe::Unreadable);
                oracle.borrow_mut().record_damage(*segment, *position..u64::MAX);
            }
            // Each of these files stores its content in two slots. If injected errors make both
            // unreadable, recovery reports the file as damaged.
            OpenDamage::Manifest if world.faults().has_errors_for_op(IoOp::Read) => {}
            OpenDamage::ConsumerOffsets if world.faults().may_lose_consumer_offsets => {}
            // An earlier trim could not remove some of its segment files, and only the lost
            // manifest recorded that they were trimmed. Recovery takes them for part of the log,
            // and reports the removed ones as missing.
            OpenDamage::MissingSegment { offset }
                if report.damage[0] == OpenDamage::Manifest
                    && oracle.borrow().may_have_been_trimmed(*offset) =>
            {
                record_return_of_trimmed_files(Some(*offset));
            }
            // The partition's creation failed halfway, leaving no log and a manifest that could not
            // be read. The missing segment never held a message.
            OpenDamage::MissingSegment { offset }
                if report.damage[0] == OpenDamage::Manifest
                    && world.faults().has_errors_for_op(IoOp::Read)
                    && oracle.borrow().known_end_offset() <= *offset => {}
            // A torn tail is reported as corruption if recovery could not read the bytes after it,
            // or the manifest with the durable mark. Recovery then cannot prove that truncating is
            // safe. A drain may also tear acknowledged batches, whose journaled copies must then be
            // in the quarantine.
            OpenDamage::Corrupt { segment, position, .. }
                if (has_unreadable_bytes_after(world, report, *segment, *position)
                    || world.faults().has_errors_for_op(IoOp::Read)
                        && report.damage[0] == OpenDamage::Manifest)
                    && (oracle.borrow().may_be_torn(*segment, *position)
                        || oracle.borrow().batch_at(*segment, *position).is_some_and(|torn| {
                            has_quarantined_journal_copies_from(report, torn.start)
                        })) =>
            {
                oracle.borrow_mut().record_damage(*segment, *position..u64::MAX);
            }
            OpenDamage::Journal if world.partitions[partition].is_blocked_by_journal_loss.get() => {
            }
            OpenDamage::JournaledBatches { start, end } if expects_damage => {
                oracle.borrow_mut().record_replay_gap(*start..*end);
            }
            _ if expects_damage => {}
            _ => world.fail(format!(
                "partition {partition}: no disk lied, but {}",
                summarize_report(report)
            )),
        }
    }
}

/// Whether recovery quarantined the journaled batches that begin at `offset`.
fn has_quarantined_journal_copies_from(report: &OpenReport, offset: u64) -> bool {
    quarantined_journal_copies(report).any(|name| name.starts_with(&segment_file_name(offset)))
}

/// Returns the names of the files in which recovery quarantined journaled batches.
fn quarantined_journal_copies(report: &OpenReport) -> impl Iterator<Item = &str> {
    let names = report.quarantined.iter().filter_map(|path| path.file_name()?.to_str());
    names.filter(|name| QuarantineEntry::classify(name) == QuarantineEntry::Unreplayed)
}

/// Whether an injected read error hit bytes after this position, so that recovery truncated none of
/// them.
fn has_unreadable_bytes_after(
    world: &World,
    report: &OpenReport,
    segment: u64,
    position: u64,
) -> bool {
    let is_after = |damage: &OpenDamage| match damage {
        OpenDamage::Unreadable { segment: at, position: from } => {
            // Reads start at a block boundary.
            (*at, *from) >= (segment, align_down(position))
        }
        _ => false,
    };
    world.faults().has_errors_for_op(IoOp::Read) && report.damage.iter().any(is_after)
}

/// Updates the oracle with the incarnation, and with the damage that the coming recovery may find.
fn prepare_oracle_for_open(world: &World, partition: usize) {
    file_damage::report_disk_state_to_oracles(world);
    let mut oracle = world.oracle_mut(partition);
    oracle.set_incarnation(world.partitions[partition].incarnation.get());
    oracle.record_recovery_start(file_damage::durable_mark(world, partition).unwrap_or_default());
}

fn summarize_report(report: &OpenReport) -> String {
    let OpenReport { created, recovered_batches, cut_bytes, quarantined, damage, .. } = report;
    format!(
        "created {created}, {recovered_batches} batches above the mark, {cut_bytes} bytes cut, {} \
         quarantined, {} replayed, damage {damage:?}",
        quarantined.len(),
        report.replayed_batches
    )
}

fn record_recovery_coverage(world: &World, report: &OpenReport) {
    world.record_coverage_if(report.replayed_batches > 0, Probe::Replayed);
    world.record_coverage_if(
        quarantined_journal_copies(report).next().is_some(),
        Probe::JournaledBatchQuarantined,
    );
    let is_gap = |damage: &OpenDamage| matches!(damage, OpenDamage::JournaledBatches { .. });
    world.record_coverage_if(report.damage.iter().any(is_gap), Probe::JournalGap);
    world.record_coverage_if(report.cut_bytes > 0, Probe::TornTailTruncated);
    world.record_coverage_if(!report.quarantined.is_empty(), Probe::Quarantined);
    if report.damage.iter().any(|damage| matches!(damage, OpenDamage::Corrupt { .. })) {
        world.record_coverage(Probe::CorruptionAtRecovery);
    }
}

/// Fails the run unless an injected fault explains the error. Returns true if the caller may retry.
pub(crate) fn check_failure_has_injected_cause(
    world: &World,
    partition: usize,
    operation: &str,
    error: &AdminOperationError,
) -> bool {
    let allowed = match error {
        AdminOperationError::Io(cause) | AdminOperationError::RemovalFailed(_, cause) => {
            world.faults().explains_error(*cause)
                || is_bit_flip_during_recovery(world, partition, *cause)
        }
        AdminOperationError::Poisoned(cause) => world.is_valid_poisoning_cause(partition, *cause),
        AdminOperationError::Refused | AdminOperationError::Busy => true,
        // `Locked` is never valid, because a close releases the lock before it returns.
        AdminOperationError::Locked
        | AdminOperationError::OtherIncarnation(_)
        | AdminOperationError::Bug(_) => false,
    };
    match (operation, error) {
        ("open", AdminOperationError::Io(_)) => world.record_coverage(Probe::OpenError),
        ("close", AdminOperationError::Io(_) | AdminOperationError::Poisoned(_)) => {
            world.record_coverage(Probe::CloseError)
        }
        _ => {}
    }
    if !allowed {
        world.fail(format!("partition {partition}: {operation} failed without a cause: {error:?}"));
    }
    allowed
}

/// Whether recovery failed because a bit flipped between two of its reads of the same bytes.
fn is_bit_flip_during_recovery(world: &World, partition: usize, cause: IoCause) -> bool {
    let mismatch = IoCause { op: IoOp::Read, errno: None, kind: std::io::ErrorKind::Other };
    cause == mismatch && world.oracle(partition).expects_damage()
}

/// Returns the virtual time as the partitions see it, in microseconds since the epoch.
pub(crate) fn now_us(world: &World) -> u64 {
    world.platform().clock().now_us()
}
