//! Manages the journals of one simulated process in the same steps as the engine: read the old
//! journals, hand their batches to the shards, open the partitions, remove the old files, then
//! create and start new journals.
//!
//! Each shard has a journal. The shardless partitions, which the simulator calls directly instead
//! of through a shard, share one more. The catalog is modelled as an in-memory set of file numbers
//! that survives every crash.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_format::{journal_file_name, parse_journal_file_name};
use corelog_io::sim::{Rng, SimPlatform};
use corelog_io::{Disk, IoError, IoOp, Platform};
use corelog_shard::{Shards, Unavailable};
use corelog_storage::{Journal, JournalConfig, JournalNotice, JournalStats, Recovered, Shared};

use crate::actors::clear_faults;
use crate::coverage_probes::Probe;
use crate::engine::{check_failure_has_injected_cause, incarnation, partition_id};
use crate::handle::{AdminOperationError, classify_open_error};
use crate::journal_damage::{self, LostRecordsByJournal};
use crate::params::{AccessPath, ProcessSetup};
use crate::world::World;

const JOURNAL_DIR: &str = "/journal";
/// The file number of the journal shared by the partitions that the simulator calls directly
/// instead of through a shard.
const SHARDLESS_JOURNAL_NUMBER: u32 = 9;
/// The virtual time within which the journals must accept batches again after all faults have
/// ended.
const JOURNAL_RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The simulator's record of the journals, which survives a crash.
#[derive(Default)]
pub(crate) struct PersistentJournalState {
    /// The numbers of the journals that are in use.
    pub(crate) journal_numbers_in_catalog: RefCell<BTreeSet<u32>>,
    /// The shard count of the process that created the journals.
    shard_count: Cell<usize>,
    /// The records that injected damage has destroyed.
    pub(crate) lost_records: RefCell<LostRecordsByJournal>,
    /// The damaged journals whose removal only a failed directory sync has covered. A power cut may
    /// bring them back, because a process that starts after the failure cannot know of it.
    damaged_files_that_may_return: RefCell<BTreeSet<u32>>,
    /// The previous process's journal files are being removed and new ones created.
    pub(crate) is_replacing_old_files: Cell<bool>,
}

impl PersistentJournalState {
    /// Forgets the damage of the journals that are gone for good, now that the directory entries in
    /// `synced` are durable. The others may still be found damaged, but that excuses no further loss.
    fn forget_replaced_damage(&self, synced: &BTreeSet<u32>) {
        let mut may_return = self.damaged_files_that_may_return.borrow_mut();
        may_return.retain(|number| !synced.contains(number));
        self.lost_records.replace(may_return.iter().map(|number| (*number, Vec::new())).collect());
    }
}

pub(crate) struct Journals {
    setup: ProcessSetup,
    shards: Shards,
    /// The journal shared by the partitions that the simulator calls directly instead of through a
    /// shard. `None` if this process has journaling disabled and finds no old journals.
    pub(crate) shardless_journal: Option<Journal<SimPlatform>>,
    are_old_files_replaced: Cell<bool>,
}

pub(crate) fn journal_path(number: u32) -> PathBuf {
    Path::new(JOURNAL_DIR).join(journal_file_name(number))
}

/// Returns the numbers of the journal files on disk.
pub(crate) fn journal_numbers_on_disk(world: &World) -> BTreeSet<u32> {
    let number = |path: &PathBuf| parse_journal_file_name(path.file_name()?.to_str()?);
    world.sim.disk().files().iter().filter_map(number).collect()
}

/// Returns the number of the journal that a partition uses with the given shard count.
fn journal_number_for_partition(world: &World, partition: usize, shards: usize) -> u32 {
    match world.params.partition(partition).access_path {
        AccessPath::Direct => SHARDLESS_JOURNAL_NUMBER,
        _ => partition_id(partition).owner(shards) as u32,
    }
}

fn io_failure(error: IoError) -> AdminOperationError {
    AdminOperationError::Io((&error).into())
}

impl Journals {
    pub(crate) fn new(
        world: &Rc<World>,
        setup: ProcessSetup,
        shared: &Shared<SimPlatform>,
        shards: Shards,
    ) -> Self {
        let weak = Rc::downgrade(world);
        let observer = move |notice: &JournalNotice<'_>| {
            weak.upgrade().inspect(|world| {
                world.log_event(&format!("journal {SHARDLESS_JOURNAL_NUMBER}: {notice:?}"))
            });
        };
        let is_used = setup.journal_bytes.is_some()
            || !journal_numbers_on_disk(world).is_empty()
            || !world.journal_state.journal_numbers_in_catalog.borrow().is_empty();
        let direct = is_used.then(|| Journal::new(shared.clone(), observer));
        Journals {
            setup,
            shards,
            shardless_journal: direct,
            are_old_files_replaced: Cell::new(!is_used),
        }
    }

    /// Returns the numbers of the journals that this process creates.
    fn journal_numbers(&self) -> impl Iterator<Item = u32> + use<> {
        (0..self.setup.shards as u32).chain([SHARDLESS_JOURNAL_NUMBER])
    }

    /// Reads the old journals and passes their batches to the shards that own the partitions.
    /// Unless `accepts_loss` is set, each partition that may have lost batches refuses appends.
    pub(crate) async fn load_batches_for_replay(&self, world: &World, accepts_loss: bool) {
        let Some(direct) = &self.shardless_journal else { return };
        let catalog = world.journal_state.journal_numbers_in_catalog.borrow().clone();
        let old_shards = world.journal_state.shard_count.get();
        let mut replays = vec![Vec::new(); self.setup.shards];
        for number in &journal_numbers_on_disk(world) | &catalog {
            let Some(mut recovered) = self.read_journal_file(world, direct, number).await else {
                return;
            };
            let is_lost = recovered.loss.is_some() || recovered.is_absent;
            let was_damaged = journal_damage::report_losses_and_check_damaged(world, number);
            let is_lost = is_lost && catalog.contains(&number);
            world.log_event(&format!(
                "journal {number}: absent {}, {} damaged, loss {:?}",
                recovered.is_absent, recovered.damaged_batches, recovered.loss
            ));
            if (is_lost || recovered.damaged_batches > 0) && !was_damaged {
                return world.fail(format!("journal {number} is damaged, but no disk lied"));
            }
            for (partition, part) in world.partitions.iter().enumerate() {
                let incarnation_id = incarnation(world, partition);
                let is_affected = is_lost
                    && journal_number_for_partition(world, partition, old_shards) == number
                    && (recovered.is_absent || recovered.may_have_lost(incarnation_id));
                let mut replay = recovered.replays.remove(&incarnation_id).unwrap_or_default();
                if is_affected {
                    part.oracle.borrow_mut().allow_log_end_at_journal_loss();
                }
                if is_affected && !accepts_loss {
                    let why = IoError::new(
                        IoOp::Read,
                        journal_path(number),
                        io::Error::other("in doubt"),
                    );
                    replay = replay.in_doubt(Arc::new(why));
                    part.is_blocked_by_journal_loss.set(true);
                }
                let now = journal_number_for_partition(world, partition, self.setup.shards);
                if replay.batches() > 0 {
                    world.log_event(&format!("p{partition} has {} to replay", replay.batches()));
                    world.record_coverage_if(now != number, Probe::ReplayedOnOtherShard);
                    world.record_coverage_if(
                        self.setup.journal_bytes.is_none(),
                        Probe::ReplayedWithJournalOff,
                    );
                }
                match now {
                    SHARDLESS_JOURNAL_NUMBER => direct.restore(incarnation_id, replay),
                    shard => replays[shard as usize].push((incarnation_id, replay)),
                }
            }
        }
        for (shard, replays) in replays.iter().enumerate() {
            let restore = || self.shards.restore_journal(shard, replays.clone());
            world.retry_while_busy(restore).await.expect("a running shard takes its batches");
        }
    }

    /// Reads a journal file, retrying after each error as an operator would by restarting the
    /// engine.
    async fn read_journal_file(
        &self,
        world: &World,
        direct: &Journal<SimPlatform>,
        number: u32,
    ) -> Option<Recovered> {
        for tries in 0.. {
            let failures = world.sim.disk().failures(IoOp::Read);
            let shard = number as usize % self.setup.shards;
            let read = match number {
                SHARDLESS_JOURNAL_NUMBER => direct
                    .read(&journal_path(number))
                    .await
                    .map_err(|error| classify_open_error(&error)),
                _ => {
                    world
                        .retry_while_busy(|| self.shards.read_journal(shard, journal_path(number)))
                        .await
                }
            };
            match read {
                // An injected read error made the journal look damaged, because an unreadable block
                // is reported as damage. The data is intact, so read it again.
                Ok(read)
                    if (read.loss.is_some() || read.damaged_batches > 0)
                        && world.sim.disk().failures(IoOp::Read) > failures =>
                {
                    world.record_coverage(Probe::JournalUnreadable);
                }
                Ok(read) => return Some(read),
                Err(error)
                    if check_failure_has_injected_cause(world, 0, "reading a journal", &error) => {}
                Err(_) => break,
            }
            if tries == 3 {
                clear_faults(world);
            }
        }
        None
    }

    /// Discards the journaled batches of a partition that was closed and purged.
    pub(crate) async fn discard_purged_batches(
        &self,
        world: &World,
        partition: usize,
        incarnation_id: u64,
    ) {
        let Some(direct) = &self.shardless_journal else { return };
        if journal_number_for_partition(world, partition, self.setup.shards)
            == SHARDLESS_JOURNAL_NUMBER
        {
            return direct.forget(incarnation_id);
        }
        while matches!(
            self.shards.forget_journaled(partition_id(partition), incarnation_id),
            Err(Unavailable::Busy)
        ) {
            world.sleep_us(500).await;
        }
    }

    async fn stats(&self, world: &World) -> Vec<JournalStats> {
        let mut all = Vec::from_iter(self.shardless_journal.as_ref().map(Journal::stats));
        for shard in 0..self.setup.shards {
            let totals = world.retry_while_busy(|| self.shards.totals(shard)).await;
            all.extend(totals.ok().and_then(|totals| totals.journal));
        }
        all
    }

    pub(crate) fn are_old_files_replaced(&self) -> bool {
        self.are_old_files_replaced.get()
    }

    /// Replaces the old journal files once their batches are in the segments. Appends continue
    /// meanwhile.
    pub(crate) async fn replace_when_drained(&self, world: &World, mut rng: Rng) {
        while !self.are_old_files_replaced() && !world.has_failed() {
            if self.stats(world).await.iter().any(|stats| stats.replays > 0) {
                world.record_coverage(Probe::ReplayPending);
            } else {
                world.journal_state.is_replacing_old_files.set(true);
                let replaced = self.replace_old_files(world, &mut rng).await;
                world.journal_state.is_replacing_old_files.set(false);
                world.log_event(&format!("the journals are replaced: {replaced:?}"));
                let Err(error) = replaced else { return self.are_old_files_replaced.set(true) };
                check_failure_has_injected_cause(world, 0, "replacing the journals", &error);
            }
            world.sleep_us(20_000).await;
        }
    }

    async fn replace_old_files(
        &self,
        world: &World,
        rng: &mut Rng,
    ) -> Result<(), AdminOperationError> {
        let disk = world.platform().disk();
        let dir = Path::new(JOURNAL_DIR);
        let state = &world.journal_state;
        state.journal_numbers_in_catalog.borrow_mut().clear();
        disk.create_dir(dir).await.map_err(io_failure)?;
        if let Err(error) = disk.sync_dir(Path::new("/")).await {
            let _ = disk.remove_dir(dir).await;
            return Err(io_failure(error));
        }
        let old_numbers = journal_numbers_on_disk(world);
        for number in &old_numbers {
            disk.remove(&journal_path(*number)).await.map_err(io_failure)?;
        }
        if let Err(error) = disk.sync_dir(dir).await {
            let damaged = state.lost_records.borrow().keys().copied().collect();
            state.damaged_files_that_may_return.replace(damaged);
            return Err(io_failure(error));
        }
        state.forget_replaced_damage(&old_numbers);
        let (Some(bytes), Some(direct)) = (self.setup.journal_bytes, &self.shardless_journal)
        else {
            return Ok(());
        };
        for number in self.journal_numbers() {
            let mut config = JournalConfig::new(journal_path(number), bytes, rng.next_u64());
            config.shards = self.setup.shards as u32;
            config.direct_partitions = self.setup.journal_threshold;
            config.grows = self.setup.is_journal_automatic || config.salt.is_multiple_of(2);
            let create = || self.shards.create_journal(number as usize, config.clone());
            match number {
                SHARDLESS_JOURNAL_NUMBER => direct.create(&config).await.map_err(io_failure)?,
                _ => world.retry_while_busy(create).await?,
            }
        }
        let new_numbers = self.journal_numbers().collect();
        state.forget_replaced_damage(&new_numbers);
        state.journal_numbers_in_catalog.replace(new_numbers);
        state.shard_count.set(self.setup.shards);
        direct.start();
        if self.setup.is_journal_automatic {
            direct.automate(|| {});
        }
        for shard in 0..self.setup.shards {
            if self.setup.is_journal_automatic {
                world
                    .retry_while_busy(|| self.shards.automate_journal(shard, Arc::new(|| {})))
                    .await?;
            }
            world.retry_while_busy(|| self.shards.start_journal(shard)).await?;
        }
        Ok(())
    }

    /// Counts `Probe::JournalStalled` for each journal that has stopped accepting batches without
    /// an I/O error.
    pub(crate) async fn record_stall_coverage(&self, world: &World) {
        for stats in self.stats(world).await {
            let is_stalled = !stats.is_active && stats.batches > 0 && stats.faults == 0;
            world.record_coverage_if(is_stalled, Probe::JournalStalled);
        }
    }

    /// Checks that, within a bounded time, the old files are replaced and every journal accepts
    /// batches. Call it once all faults have ended and no partition is poisoned.
    pub(crate) async fn check_usable_after_faults(&self, world: &World) {
        if self.shardless_journal.is_none() {
            return;
        }
        let is_on = self.setup.journal_bytes.is_some();
        let is_healthy =
            |stats: &JournalStats| stats.is_active == is_on && stats.waiting_partitions == 0;
        let recovery = async {
            while !self.are_old_files_replaced() || !self.stats(world).await.iter().all(is_healthy)
            {
                world.sleep_us(100_000).await;
            }
        };
        let has_recovered = world.timeout(JOURNAL_RECOVERY_TIMEOUT, recovery).await.is_some();
        for stats in self.stats(world).await {
            if !has_recovered && (stats.replays > 0 || !is_healthy(&stats)) {
                world.fail(format!(
                    "a journal has not recovered in {JOURNAL_RECOVERY_TIMEOUT:?}: {stats:?}"
                ));
            }
            if stats.backlog_bytes > stats.capacity_bytes {
                world.fail(format!("the backlogs exceed their journal: {stats:?}"));
            }
            world.record_coverage_if(
                stats.bytes_written > stats.capacity_bytes,
                Probe::JournalWrapped,
            );
            world.record_coverage_if(stats.faults > 0, Probe::JournalRepaired);
            world.record_coverage_if(stats.doublings > 0, Probe::JournalGrew);
            world.record_coverage_if(stats.waits > 0, Probe::JournalFull);
        }
        if !has_recovered {
            world
                .fail(format!("the old journals are not replaced in {JOURNAL_RECOVERY_TIMEOUT:?}"));
        }
    }

    /// Closes the journal shared by the partitions that the simulator calls directly instead of
    /// through a shard. It does not close the shards' own journals.
    pub(crate) async fn close_shardless_journal(&self, world: &World) {
        if let Some(direct) = &self.shardless_journal
            && let Err(error) = direct.close().await
        {
            check_failure_has_injected_cause(world, 0, "closing a journal", &io_failure(error));
        }
    }
}
