//! Opening and closing partitions, by whichever way, and telling the oracle.

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;

use corelog_io::{Clock, IoOp, Platform, Spawn, align_down};
use corelog_shard::{Client, CopyOut, PartitionId, Shard, ShardContext, Shards};
use corelog_storage::{OpenDamage, OpenReport, Place, Shared};

use crate::file_damage;
use crate::handle::{
    ControlFailure, DirectPartition, IoCause, PartitionHandle, classify_close_error,
    classify_control_error, classify_open_error, classify_reopen_error,
};
use crate::journals::Journals;
use crate::params::{AccessPath, ProcessSetup};
use crate::probes::Probe;
use crate::purge::move_to_trash;
use crate::world::World;

/// What one life's partitions stand on.
pub(crate) struct Engine {
    /// For the partitions without a shard.
    shared: Shared<corelog_io::sim::SimPlatform>,
    shards: Shards,
    client: Client,
    contexts: Vec<ShardContext<corelog_io::sim::SimPlatform, CopyOut>>,
    pub(crate) journals: Journals,
}

/// A partition is being opened, until this is dropped.
struct OpeningGuard<'a>(&'a Cell<bool>);

impl<'a> OpeningGuard<'a> {
    fn begin(world: &'a World, partition: usize) -> Self {
        let opening = &world.partitions[partition].is_opening;
        opening.set(true);
        OpeningGuard(opening)
    }
}

impl Drop for OpeningGuard<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

/// Where a partition lives.
pub(crate) fn partition_dir(partition: usize) -> PathBuf {
    PathBuf::from(format!("/streams/0/topics/{partition}/partitions/{partition}"))
}

fn location(world: &World, partition: usize) -> Place {
    Place {
        root: PathBuf::from("/"),
        dir: partition_dir(partition),
        partition_id: partition as u32,
        incarnation: incarnation(world, partition),
    }
}

/// The number of a partition's present life, made distinct from those of the others.
pub(crate) fn incarnation(world: &World, partition: usize) -> u64 {
    (partition as u64) << 32 | world.partitions[partition].incarnation.get()
}

pub(crate) fn partition_id(partition: usize) -> PartitionId {
    PartitionId::new(0, partition as u32, partition as u32)
}

impl Engine {
    /// Begins a life: the shards run.
    pub(crate) fn start(world: &Rc<World>, setup: ProcessSetup) -> Rc<Self> {
        world.partitions.iter().for_each(|part| part.has_retention_rule.set(false));
        let (params, platform) = (&world.params, world.platform());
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
            shared,
            client: shards.client(&params.client_limits),
            shards,
            contexts,
        })
    }

    /// Bytes that the caches keep; `None` where a shard is too busy to say.
    pub(crate) async fn cached_bytes(&self) -> Option<usize> {
        let mut bytes = self.shared.cached_bytes();
        for index in 0..self.shards.count() {
            bytes += self.shards.stats(index).await.ok()?.cached_bytes;
        }
        Some(bytes)
    }

    /// Opens a partition and holds what it says against what is owed.
    pub(crate) async fn open(&self, world: &World, partition: usize) -> Result<(), ControlFailure> {
        let _opening = OpeningGuard::begin(world, partition);
        prepare_oracle_for_open(world, partition);
        // Who opens a partition tells it of its topic anew.
        world.partitions[partition].has_retention_rule.set(false);
        let mut opened = self.open_once(world, partition).await;
        if let Err(ControlFailure::OtherLife(found)) = opened
            && found < incarnation(world, partition)
        {
            // What a crash has left of a purge.
            move_to_trash(world, partition, found).await?;
            opened = self.open_once(world, partition).await;
        }
        let (handle, report) = opened.inspect_err(|error| {
            world.log_event(&format!("p{partition} open: {error:?}"));
        })?;
        self.finish_open(world, partition, handle, &report).await;
        Ok(())
    }

    async fn open_once(
        &self,
        world: &World,
        partition: usize,
    ) -> Result<(PartitionHandle, OpenReport), ControlFailure> {
        let params = world.params.partition(partition);
        let (place, config) = (location(world, partition), params.config.clone());
        match params.way {
            AccessPath::Direct => {
                let shared = self.shared.clone();
                let opened = match self.journals.direct.clone() {
                    Some(journal) => {
                        DirectPartition::open_journaled(shared, journal, place, config).await
                    }
                    None => DirectPartition::open(shared, place, config).await,
                };
                let opened = opened.map_err(|error| classify_open_error(&error));
                opened.map(|(log, report)| (PartitionHandle::Direct(log), report))
            }
            AccessPath::Client | AccessPath::Producer | AccessPath::Context => self
                .shards
                .open(partition_id(partition), place, config)
                .await
                .map(|report| (self.shard_handle(params.way, partition), report))
                .map_err(|error| classify_control_error(&error)),
        }
    }

    /// Reopens a poisoned partition in place, where there is a call for that.
    pub(crate) async fn reopen(
        &self,
        world: &World,
        partition: usize,
    ) -> Result<(), ControlFailure> {
        let _opening = OpeningGuard::begin(world, partition);
        let part = &world.partitions[partition];
        part.close_attempts.set(part.close_attempts.get() + 1);
        let handle = part.handle.borrow_mut().take().ok_or(ControlFailure::Refused)?;
        let reopened = match &handle {
            PartitionHandle::Direct(log) => {
                // The manifest can still move until the old life has ended; the oracle needs the
                // mark then.
                let _ = log.close().await;
                prepare_oracle_for_open(world, partition);
                let reopened = log.reopen().await.map_err(|error| classify_reopen_error(&error));
                reopened.map(|(log, report)| (PartitionHandle::Direct(log), report))
            }
            // Where damage is possible the mark has to be known, see above.
            _ if world.params.wrongs.rot || world.params.wrongs.lies => {
                *part.handle.borrow_mut() = Some(handle);
                return Err(ControlFailure::Refused);
            }
            _ => loop {
                match self
                    .shards
                    .reopen(partition_id(partition))
                    .await
                    .map_err(|error| classify_control_error(&error))
                {
                    Err(ControlFailure::Busy) => world.sleep_us(500).await,
                    result => {
                        world.hit(Probe::ReopenedOnShard);
                        break result.map(|report| (handle, report));
                    }
                }
            },
        };
        let (handle, report) = reopened.inspect_err(|error| {
            world.log_event(&format!("p{partition} reopen: {error:?}"));
        })?;
        world.hit(Probe::ReopenedInPlace);
        world.hit_if(report.replayed_batches > 0, Probe::ReplayedInPlace);
        self.finish_open(world, partition, handle, &report).await;
        Ok(())
    }

    /// Holds what an opening says against what is owed, and lets the others in.
    async fn finish_open(
        &self,
        world: &World,
        partition: usize,
        handle: PartitionHandle,
        report: &OpenReport,
    ) {
        world.log_event(&format!("p{partition} open: {}", summarize_report(report)));
        hit_open_probes(world, report);
        let marks = loop {
            // A client may be busy.
            match handle.watermarks().await {
                Some(marks) => break marks,
                None => world.sleep_us(500).await,
            }
        };
        world.log_event(&format!("p{partition} stands at {marks:?}"));
        check_reported_damage(world, partition, report);
        let part = &world.partitions[partition];
        if part.had_read_faults.take() {
            part.oracle.borrow_mut().infer_skipped_bytes(marks.appended(), &report.earlier_damage);
        }
        // A slot of the table that the device does not give back counts as damaged.
        let lost = world.injected_faults.borrow().has_errors_in(IoOp::Read);
        let checked = part.oracle.borrow_mut().record_open(marks, lost, world.latest_us());
        // Behind the look at where the log begins: what moved that may have been decided in the life
        // before, when less was stored.
        if !part.has_retention_rule.get() {
            part.oracle.borrow_mut().reset_consumer_barrier();
        }
        match checked {
            Ok(losses) => {
                if losses.lost_batches > 0 {
                    world.hit(Probe::AnsweredLost);
                }
                if losses.lowered_offsets > 0 {
                    world.hit(Probe::PutDown);
                }
            }
            Err(violation) => world.fail(format!("partition {partition}: {violation}")),
        }
        part.poisoned.set(false);
        part.full.set(false);
        part.read_only.set(report.read_only);
        *part.handle.borrow_mut() = Some(handle);
    }

    fn shard_handle(&self, way: AccessPath, partition: usize) -> PartitionHandle {
        let id = partition_id(partition);
        match way {
            AccessPath::Context => {
                PartitionHandle::Context(self.contexts[self.shards.owner(id)].clone(), id)
            }
            _ => PartitionHandle::Client(self.client.clone(), id),
        }
    }

    /// Closes a partition. What was appended before is durable when that succeeds.
    pub(crate) async fn close(
        &self,
        world: &World,
        partition: usize,
    ) -> Result<(), ControlFailure> {
        let part = &world.partitions[partition];
        let Some(handle) = part.handle.borrow_mut().take() else {
            return Err(ControlFailure::Refused);
        };
        part.close_attempts.set(part.close_attempts.get() + 1);
        // Appends that are called while a busy shard is asked again may come before the close.
        let calls = part.oracle.borrow().calls();
        let result = match handle {
            PartitionHandle::Direct(log) => {
                log.close().await.map_err(|error| classify_close_error(&error))
            }
            PartitionHandle::Client(..) | PartitionHandle::Context(..) => loop {
                match self
                    .shards
                    .close(partition_id(partition))
                    .await
                    .map_err(|error| classify_control_error(&error))
                {
                    Err(ControlFailure::Busy) => world.sleep_us(500).await,
                    result => break result,
                }
            },
        };
        world.log_event(&format!("p{partition} close after {calls} calls: {result:?}"));
        if result.is_ok() {
            part.oracle.borrow_mut().record_close(calls);
        }
        result
    }

    /// Ends the shards in order; the partitions they still have are closed by that.
    pub(crate) async fn shut_down(&self, world: &World) {
        self.journals.close(world).await;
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

/// Damage that an opening reports needs a cause.
fn check_reported_damage(world: &World, partition: usize, report: &OpenReport) {
    let oracle = &world.partitions[partition].oracle;
    let expects_damage = oracle.borrow().expects_damage();
    if report.damage.first() == Some(&OpenDamage::Manifest)
        && world.injected_faults.borrow().has_errors_in(IoOp::Remove)
        && let Some((first, _)) = crate::file_damage::segments(world, partition).into_iter().min()
    {
        oracle.borrow_mut().allow_start_at(first);
    }
    for damage in &report.damage {
        match damage {
            // The device did not give the rest of the segment back then; it is not lost.
            OpenDamage::Unreadable { segment, position }
                if world.injected_faults.borrow().has_errors_in(IoOp::Read) =>
            {
                world.hit(Probe::Unreadable);
                oracle.borrow_mut().record_damage(*segment, *position..u64::MAX);
            }
            // Neither of its slots was given back, so it counts as lost.
            OpenDamage::Manifest | OpenDamage::ConsumerOffsets
                if world.injected_faults.borrow().has_errors_in(IoOp::Read) => {}
            // Where the log began is lost with the manifest, and files that could not be removed
            // stand before it.
            OpenDamage::MissingSegment { offset }
                if report.damage[0] == OpenDamage::Manifest
                    && oracle.borrow().may_be_trimmed(*offset) =>
            {
                oracle.borrow_mut().record_lost_start(*offset);
            }
            // A creation that failed half way: its manifest, which was not given back, and no log. What
            // is missing never held a message.
            OpenDamage::MissingSegment { offset }
                if report.damage[0] == OpenDamage::Manifest
                    && world.injected_faults.borrow().has_errors_in(IoOp::Read)
                    && oracle.borrow().known_end() <= *offset => {}
            // A torn tail, but what stands behind could not be read, or up to where it is durable:
            // nothing may be cut.
            OpenDamage::Corrupt { segment, position, .. }
                if (has_unreadable_bytes_after(world, report, *segment, *position)
                    || world.injected_faults.borrow().has_errors_in(IoOp::Read)
                        && report.damage[0] == OpenDamage::Manifest)
                    && oracle.borrow().may_be_torn(*segment, *position) =>
            {
                oracle.borrow_mut().record_damage(*segment, *position..u64::MAX);
            }
            OpenDamage::Journal if world.partitions[partition].in_doubt.get() => {}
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

/// Bytes behind this place were made unreadable, so that the opening left all of them.
fn has_unreadable_bytes_after(
    world: &World,
    report: &OpenReport,
    segment: u64,
    position: u64,
) -> bool {
    let is_after = |damage: &OpenDamage| match damage {
        OpenDamage::Unreadable { segment: at, position: from } => {
            // Reads begin with a block.
            (*at, *from) >= (segment, align_down(position))
        }
        _ => false,
    };
    world.injected_faults.borrow().has_errors_in(IoOp::Read) && report.damage.iter().any(is_after)
}

/// Tells the oracle what an opening now may find damaged.
fn prepare_oracle_for_open(world: &World, partition: usize) {
    file_damage::update_oracles(world);
    let mut oracle = world.partitions[partition].oracle.borrow_mut();
    oracle.set_incarnation(world.partitions[partition].incarnation.get());
    if oracle.expects_damage() {
        oracle.prepare_for_open(file_damage::durable_mark(world, partition).unwrap_or_default());
    }
}

/// A report in short.
fn summarize_report(report: &OpenReport) -> String {
    let OpenReport { created, recovered_batches, cut_bytes, quarantined, damage, .. } = report;
    format!(
        "created {created}, {recovered_batches} batches above the mark, {cut_bytes} bytes cut, {} \
         quarantined, {} replayed, damage {damage:?}",
        quarantined.len(),
        report.replayed_batches
    )
}

fn hit_open_probes(world: &World, report: &OpenReport) {
    world.hit_if(report.replayed_batches > 0, Probe::Replayed);
    let is_stray = |path: &PathBuf| path.to_string_lossy().contains(".journal-");
    world.hit_if(report.quarantined.iter().any(is_stray), Probe::StrayQuarantined);
    let is_gap = |damage: &OpenDamage| matches!(damage, OpenDamage::JournaledBatches { .. });
    world.hit_if(report.damage.iter().any(is_gap), Probe::JournalGap);
    if report.cut_bytes > 0 {
        world.hit(Probe::TornTailCut);
    }
    if !report.quarantined.is_empty() {
        world.hit(Probe::Quarantined);
    }
    if report.damage.iter().any(|damage| matches!(damage, OpenDamage::Corrupt { .. })) {
        world.hit(Probe::DamageAtOpening);
    }
}

/// Judges a failed opening or close. True where the caller may try again.
pub(crate) fn check_control_failure(
    world: &World,
    partition: usize,
    operation: &str,
    error: &ControlFailure,
) -> bool {
    let allowed = match error {
        ControlFailure::Io(cause) | ControlFailure::Unremoved(_, cause) => {
            world.injected_faults.borrow().explains_error(*cause)
                || is_concurrent_bit_flip(world, partition, *cause)
        }
        ControlFailure::Poisoned(cause) => world.may_poison(partition, *cause),
        ControlFailure::Refused | ControlFailure::Busy => true,
        // Its own close gives the lock back before it answers.
        ControlFailure::Locked | ControlFailure::OtherLife(_) | ControlFailure::Bug(_) => false,
    };
    match (operation, error) {
        ("open", ControlFailure::Io(_)) => world.hit(Probe::OpenError),
        ("close", ControlFailure::Io(_) | ControlFailure::Poisoned(_)) => {
            world.hit(Probe::CloseError)
        }
        _ => {}
    }
    if !allowed {
        world.fail(format!("partition {partition}: {operation} failed without a cause: {error:?}"));
    }
    allowed
}

/// A bit flipped between two reads of one opening, which found that they differ.
fn is_concurrent_bit_flip(world: &World, partition: usize, cause: IoCause) -> bool {
    let differs = IoCause { op: IoOp::Read, errno: None, kind: std::io::ErrorKind::Other };
    cause == differs && world.partitions[partition].oracle.borrow().expects_damage()
}

/// Virtual time now, microseconds since the epoch, as the partitions see it.
pub(crate) fn now_us(world: &World) -> u64 {
    world.platform().clock().now_us()
}
