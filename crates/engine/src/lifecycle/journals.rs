//! The journal files of a data directory: replays the previous run's files and creates new ones.
//! All functions block.
//!
//! | step | a crash after it leaves |
//! | --- | --- |
//! | the old files are read, and each partition replays its batches when it is opened | the same files |
//! | after all replays, the catalog records that there are no journals | files whose replay changes nothing |
//! | the old files are removed, and the new ones created | empty or incomplete files |
//! | the catalog records the new ones, and only then do appends go to them | journals whose loss is detected |
//! | a close drains every journal, and then the catalog records that there are none | files whose replay changes nothing |
//! | the files are removed | no journals |

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use corelog_format::names;
use corelog_format::tier::{OWNER_FILE, SAVED_CATALOG_FILE};
use corelog_format::{JournalHead, SLOT_LEN, journal_file_name, parse_journal_file_name};
use corelog_io::{IoError, IoOp, sort};
use corelog_shard::{ControlError, PartitionId, Shards, WorkCallback};
use corelog_storage::{JournalConfig, OpenError as StorageError, Recovered, Replay};

use super::error::OpenError;
use super::operator_decision::OperatorDecisionMarker;
use super::partition_opener::{
    SEGMENT_LOCK_RETRY_DELAY, SEGMENT_LOCK_TIMEOUT, call_retrying_while_busy, retry_while_busy,
    wait_retrying_while_busy,
};
use super::reconcile::EnginePhase;
use crate::catalog::{
    CatalogModel, CatalogWriter, DirectoryCreation, EndedIncarnation, PartitionIncarnation, now_us,
};
use crate::data_dir::proven;
use crate::data_dir::{DataDir, FileVersion, create_dirs, durable, list_dir, read_file_prefix};
use crate::observe::EventLogger;

/// The interval between checks of whether the old journals have been replayed.
const REPLAY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before another attempt to remove or create the journal files.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Automatic journals are not created if their share of the free space is less than this for each.
const ON_DEMAND_JOURNAL_BYTES_MIN: u64 = 2 << 20;

type BoxedError = Box<dyn std::error::Error>;

/// The settings for this run's journals.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JournalSettings {
    pub(crate) file_bytes: u64,
    pub(crate) unjournaled_partitions_max: Option<usize>,
    /// Whether the journals are created only when a shard first needs one.
    pub(crate) is_created_on_demand: bool,
}

enum JournalSetupStage {
    /// The previous run's journal files are kept until their batches are written to the segments.
    Replaying {
        is_slow_replay_logged: bool,
    },
    /// An attempt to replace the journal files failed at this time.
    FailedAt(Instant),
    /// Batches may have been lost. The old files are kept until the operator accepts the loss.
    AwaitingLossAcceptance,
    /// No journal files exist, because automatic journals are not needed yet or do not fit on the
    /// disk.
    CreationDeferred,
    Done,
}

/// Journaled batches that startup could not replay.
#[derive(Default)]
pub(crate) struct JournalLoss {
    pub(crate) cause: String,
    /// The line that identifies this loss in the marker file that accepts it.
    pub(crate) acceptance_marker_line: String,
    /// The partitions that may have lost batches.
    pub(crate) affected_partition_incarnations: Vec<PartitionIncarnation>,
    /// Whether the loss was already accepted at startup, and has therefore been applied.
    pub(crate) was_accepted_at_startup: bool,
    /// The lost file's path, and its metadata at startup.
    lost_file_metadata_at_startup: Option<(PathBuf, Option<FileVersion>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LossAcceptance {
    Accepted,
    /// The old files are kept until the operator accepts the loss.
    Pending,
}

/// Returns `None` if the file is missing or empty.
fn file_version(path: &Path) -> Option<FileVersion> {
    FileVersion::of(path).filter(|version| version.len > 0)
}

impl JournalLoss {
    /// Whether the lost journal file has been restored or replaced since startup.
    pub(crate) fn is_lost_file_replaced(&self) -> bool {
        let Some((path, at_startup)) = &self.lost_file_metadata_at_startup else { return false };
        file_version(path).is_some_and(|now| Some(now) != *at_startup)
    }
}

pub(crate) struct Journals {
    dir: DataDir,
    shards: Shards,
    events: EventLogger,
    settings: Option<JournalSettings>,
    /// Whether this run has journals or has old ones to replay.
    is_enabled_or_has_old_files: bool,
    /// Whether losses are accepted automatically, without an operator's decision.
    accepts_loss_automatically: bool,
    /// The numbers of the old journal files that must be quarantined.
    file_numbers_to_quarantine: BTreeSet<u32>,
    /// Partitions that have batches to replay.
    pub(super) partitions_to_replay: BTreeSet<PartitionId>,
    pub(crate) losses: Vec<JournalLoss>,
    is_creation_requested: Arc<AtomicBool>,
    stage: Mutex<JournalSetupStage>,
}

/// The marker file for journals that predate a rebuild of the catalog. A partition that the rebuilt
/// catalog lacks was not necessarily deleted, so its journaled batches must not be discarded.
pub(super) const CATALOG_REBUILT_MARKER: &str = names::CATALOG_REBUILT_FILE;

impl Journals {
    /// Reads the journals of the last run, and gives each shard the batches of its partitions.
    pub(crate) fn recover(
        dir: DataDir,
        shards: Shards,
        events: EventLogger,
        settings: Option<JournalSettings>,
        accepts_loss: bool,
        model: &CatalogModel,
    ) -> Result<Journals, OpenError> {
        let mut numbers = journal_numbers_on_disk(&dir).map_err(OpenError::Directory)?;
        numbers.extend(0..model.journal_file_count());
        let is_used = settings.is_some() || !numbers.is_empty() || dir.journal_dir().is_dir();
        let stage = if is_used {
            JournalSetupStage::Replaying { is_slow_replay_logged: false }
        } else {
            JournalSetupStage::Done
        };
        let damaged = BTreeSet::new();
        let replaying = BTreeSet::new();
        let stage = Mutex::new(stage);
        let mut journals = Journals {
            dir,
            shards,
            events,
            settings,
            is_enabled_or_has_old_files: is_used,
            accepts_loss_automatically: accepts_loss,
            file_numbers_to_quarantine: damaged,
            partitions_to_replay: replaying,
            losses: Vec::new(),
            is_creation_requested: Arc::default(),
            stage,
        };
        if is_used {
            journals.send_recovered_batches_to_shards(&numbers, model)?;
        }
        Ok(journals)
    }

    fn send_recovered_batches_to_shards(
        &mut self,
        numbers: &BTreeSet<u32>,
        model: &CatalogModel,
    ) -> Result<(), OpenError> {
        let live = model.partitions_by_incarnation();
        let is_rebuilt = self.dir.journal_dir().join(CATALOG_REBUILT_MARKER).exists();
        let mut replays = vec![Vec::new(); self.shards.count()];
        let read = |number: u32| {
            let shard = number as usize % self.shards.count();
            self.shards.read_journal(shard, self.journal_file_path(number))
        };
        let calls: Vec<_> = numbers.iter().map(|number| (*number, read(*number))).collect();
        let mut all = Vec::new();
        let mut unlisted = 0;
        for (number, first) in calls {
            let mut result = wait_retrying_while_busy(first, || read(number));
            let started = Instant::now();
            while is_file_locked_error(&result) && started.elapsed() < SEGMENT_LOCK_TIMEOUT {
                thread::sleep(SEGMENT_LOCK_RETRY_DELAY);
                result = call_retrying_while_busy(|| read(number));
            }
            all.push((number, result.map_err(OpenError::Journal)?));
        }
        let newest = newest_timestamp_by_incarnation(&all);
        for (number, recovered) in all {
            for (incarnation, replay) in
                self.report_damage_and_take_replays(number, recovered, model, &live)
            {
                if let Some(id) = live.get(&incarnation) {
                    if replay.last_timestamp().is_some_and(|last| last < newest[&incarnation]) {
                        // Another journal has newer batches of this partition. A partition uses
                        // only one journal per run, so this file must have been restored from an
                        // earlier run.
                        self.file_numbers_to_quarantine.insert(number);
                        continue;
                    }
                    self.partitions_to_replay.extend((replay.batches() > 0).then_some(*id));
                    replays[self.shards.owner(*id)].push((incarnation, replay));
                } else if !model.has_issued_incarnation(incarnation) || is_rebuilt {
                    if model.was_issued_by_newer_catalog(incarnation) {
                        return Err(OpenError::CatalogOlderThanJournal {
                            path: self.journal_file_path(number),
                        });
                    }
                    // The partition belongs to a lost or replaced catalog, and the current catalog
                    // has not adopted it.
                    self.file_numbers_to_quarantine.insert(number);
                    unlisted += 1;
                }
            }
        }
        // With tiering, record a loss, so that the journals stay in place instead of being
        // quarantined. The bucket's catalog may list the partitions that the local catalog lacks,
        // and a quarantined journal is never replayed.
        let is_tiered =
            [OWNER_FILE, SAVED_CATALOG_FILE].iter().any(|it| self.dir.root().join(it).exists());
        if unlisted > 0 && is_tiered {
            let cause =
                format!("{unlisted} partitions have journaled batches, but are not in the catalog");
            let loss =
                JournalLoss { acceptance_marker_line: cause.clone(), cause, ..Default::default() };
            if self.record_loss(loss) == LossAcceptance::Pending {
                self.events.log_journal_has_unknown_partitions(unlisted);
            }
        }
        for (shard, replays) in replays.into_iter().enumerate() {
            call_retrying_while_busy(|| self.shards.restore_journal(shard, replays.clone()))
                .map_err(OpenError::Journal)?;
        }
        Ok(())
    }

    fn record_loss(&mut self, loss: JournalLoss) -> LossAcceptance {
        let is_applied = self.accepts_loss_automatically
            || self.loss_acceptance_marker().applies_to_problem(&loss.acceptance_marker_line);
        if !is_applied {
            self.stage = Mutex::new(JournalSetupStage::AwaitingLossAcceptance);
        }
        self.losses.push(JournalLoss { was_accepted_at_startup: is_applied, ..loss });
        if is_applied { LossAcceptance::Accepted } else { LossAcceptance::Pending }
    }

    fn loss_acceptance_marker(&self) -> OperatorDecisionMarker {
        OperatorDecisionMarker::for_loss_acceptance(&self.dir.journal_dir())
    }

    /// Reports a journal's damage, and returns the batches to replay, by incarnation. If a
    /// partition may have lost batches, its [`Replay`] records that, and whether the loss was
    /// accepted.
    fn report_damage_and_take_replays(
        &mut self,
        number: u32,
        mut recovered: Recovered,
        model: &CatalogModel,
        live: &HashMap<u64, PartitionId>,
    ) -> BTreeMap<u64, Replay> {
        let path = self.journal_file_path(number);
        if recovered.is_absent && number < model.journal_file_count() {
            let why = io::Error::other(match file_version(&path) {
                Some(_) => "the journal's head is zeroed",
                None => "the journal is missing or empty",
            });
            recovered.loss = Some(Arc::new(IoError::new(IoOp::Read, &path, why)));
        }
        if recovered.damaged_batches > 0 || recovered.loss.is_some() {
            self.file_numbers_to_quarantine.insert(number);
        }
        if recovered.damaged_batches > 0 {
            self.events.log_journal_damaged(&path, recovered.damaged_batches);
        }
        let Some(loss) = recovered.loss.clone() else { return recovered.replays };
        let shards = recovered.shards.unwrap_or(model.journal_file_count()) as usize;
        let is_affected = |(incarnation, id): &(&u64, &PartitionId)| {
            (shards == 0 || id.owner(shards) == number as usize)
                && recovered.may_have_lost(**incarnation)
                && (!model.is_directory_creation_pending(**incarnation)
                    || self.dir.partition_dir(**id).exists())
        };
        let affected: Vec<u64> = live
            .iter()
            .filter(is_affected)
            .map(|(affected_incarnation, _)| *affected_incarnation)
            .collect();
        if affected.is_empty() {
            self.events.log_journal_partly_unreadable(&loss);
            return recovered.replays;
        }
        let mut ids: Vec<_> = affected
            .iter()
            .map(|&incarnation| PartitionIncarnation { id: live[&incarnation], incarnation })
            .collect();
        sort::ascending(&mut ids);
        let version = file_version(&path);
        let bytes = version.map_or(0, |version| version.len);
        let acceptance = self.record_loss(JournalLoss {
            cause: loss.to_string(),
            acceptance_marker_line: format!(
                "{} has {bytes} bytes: {}",
                journal_file_name(number),
                loss.source
            ),
            affected_partition_incarnations: ids,
            lost_file_metadata_at_startup: Some((path.clone(), version)),
            was_accepted_at_startup: false,
        });
        if acceptance == LossAcceptance::Accepted {
            self.events.log_journal_loss_accepted(&loss, affected.len());
            for victim in affected {
                let replay = recovered.replays.entry(victim).or_default();
                *replay = std::mem::take(replay).forked();
            }
            return recovered.replays;
        }
        // Create the journal directory, so that the operator can accept the loss by putting a
        // marker file in it.
        let _ = create_dirs(&self.dir.journal_dir());
        self.events.log_journal_lost(&loss, affected.len(), self.loss_acceptance_marker().path());
        let why = format!(
            "{}, so this partition's last batches may be lost; restore the file and restart, or \
             accept the loss with `corelog-broker losses`",
            loss.source
        );
        let why = Arc::new(IoError::new(IoOp::Read, &path, io::Error::other(why)));
        for victim in affected {
            let replay = recovered.replays.entry(victim).or_default();
            *replay = std::mem::take(replay).in_doubt(Arc::clone(&why));
        }
        recovered.replays
    }

    fn journal_file_path(&self, number: u32) -> PathBuf {
        self.dir.journal_dir().join(journal_file_name(number))
    }

    /// True if this run has journals.
    pub(crate) fn is_enabled(&self) -> bool {
        self.settings.is_some()
    }

    pub(crate) fn directory_creation(&self) -> DirectoryCreation {
        match self.settings {
            Some(settings) if !settings.is_created_on_demand => DirectoryCreation::OnFirstUse,
            _ => DirectoryCreation::Immediate,
        }
    }

    /// Makes the shards call `wakeup` when they need an automatic journal.
    pub(super) fn notify_on_creation_request(&self, wakeup: WorkCallback) {
        let is_needed = Arc::clone(&self.is_creation_requested);
        let wakeup: WorkCallback = Arc::new(move || {
            is_needed.store(true, Ordering::SeqCst);
            wakeup();
        });
        if self.settings.is_some_and(|settings| settings.is_created_on_demand) {
            for shard in 0..self.shards.count() {
                // This fails only if the shard has stopped.
                let _ = call_retrying_while_busy(|| {
                    self.shards.automate_journal(shard, Arc::clone(&wakeup))
                });
            }
        }
    }

    /// Returns the settings of the journals to create now, if any. Automatic journals are limited
    /// to a small share of the free space.
    fn settings_for_new_files(&self) -> Option<JournalSettings> {
        let settings = self.settings?;
        if !settings.is_created_on_demand {
            return Some(settings);
        }
        self.is_creation_requested.load(Ordering::SeqCst).then_some(())?;
        let disk = rustix::fs::statvfs(self.dir.journal_dir())
            .or_else(|_| rustix::fs::statvfs(self.dir.root()))
            .ok()?;
        let share = disk.f_bavail.saturating_mul(disk.f_frsize)
            / JournalConfig::FREE_SPACE_TO_JOURNAL_RATIO_MIN
            / self.shards.count() as u64;
        let bytes = settings.file_bytes.min(corelog_io::align_down(share));
        (bytes >= settings.file_bytes.min(ON_DEMAND_JOURNAL_BYTES_MIN))
            .then_some(JournalSettings { file_bytes: bytes, ..settings })
    }

    /// Whether the old files are gone and the new journals, if any, accept batches.
    pub(crate) fn is_setup_complete(&self) -> bool {
        matches!(
            *self.stage.lock().unwrap_or_else(PoisonError::into_inner),
            JournalSetupStage::Done
        )
    }

    /// Discards the journaled batches of a partition that has been closed and deleted.
    pub(super) fn discard_batches(&self, ended: EndedIncarnation) {
        if self.is_enabled_or_has_old_files {
            retry_while_busy(|| self.shards.forget_journaled(ended.id, ended.incarnation));
        }
    }

    /// Replaces the old journal files once their batches are replayed, and returns the delay until
    /// the next call. Call it after trying to open the partitions that have batches to replay. A
    /// closing engine creates no new files.
    pub(super) fn replace_files_if_replayed(
        &self,
        writer: &CatalogWriter,
        phase: EnginePhase,
    ) -> Option<Duration> {
        let mut stage = self.stage.lock().unwrap_or_else(PoisonError::into_inner);
        let settings = self.settings_for_new_files().filter(|_| phase == EnginePhase::Running);
        let standby = self.is_creation_requested.load(Ordering::SeqCst).then_some(RETRY_DELAY);
        match &mut *stage {
            JournalSetupStage::CreationDeferred if settings.is_none() => return standby,
            JournalSetupStage::AwaitingLossAcceptance | JournalSetupStage::Done => return None,
            JournalSetupStage::FailedAt(at) if at.elapsed() < RETRY_DELAY => {
                return Some(REPLAY_CHECK_INTERVAL);
            }
            JournalSetupStage::FailedAt(_) | JournalSetupStage::CreationDeferred => {}
            JournalSetupStage::Replaying { is_slow_replay_logged: was_reported } => {
                let replays = |shard| {
                    Some(
                        call_retrying_while_busy(|| self.shards.totals(shard))
                            .ok()?
                            .journal
                            .map_or(0, |it| it.replays),
                    )
                };
                let left: usize = (0..self.shards.count()).map(replays).sum::<Option<_>>()?;
                if left > 0 {
                    if !std::mem::replace(was_reported, true) {
                        self.events.log_old_journals_kept(&self.dir.journal_dir(), left);
                    }
                    return Some(REPLAY_CHECK_INTERVAL);
                }
            }
        }
        let replaced =
            self.remove_files(writer, &self.file_numbers_to_quarantine).and_then(
                |()| match settings {
                    Some(settings) => self.create_files(writer, settings),
                    None => Ok(()),
                },
            );
        if let Err(error) = replaced {
            self.events.log_journal_start_failed(&*error);
            *stage = JournalSetupStage::FailedAt(Instant::now());
            return Some(REPLAY_CHECK_INTERVAL);
        }
        if settings.is_none() && self.is_enabled() && phase == EnginePhase::Running {
            *stage = JournalSetupStage::CreationDeferred;
            return standby;
        }
        *stage = JournalSetupStage::Done;
        None
    }

    /// Removes this run's journals. Call it after a close that has drained all of them. If it fails,
    /// the next startup finds the files, and has nothing to replay.
    pub(crate) fn remove_drained_files(&self, writer: &CatalogWriter) {
        if self.is_setup_complete() && writer.model().journal_file_count() > 0 {
            let _ = self.remove_files(writer, &BTreeSet::new());
        }
    }

    fn remove_files(
        &self,
        writer: &CatalogWriter,
        to_quarantine: &BTreeSet<u32>,
    ) -> Result<(), BoxedError> {
        writer.set_journal_file_count(0)?;
        let dir = self.dir.journal_dir();
        for number in journal_numbers_on_disk(&self.dir)? {
            let path = self.journal_file_path(number);
            if to_quarantine.contains(&number) && file_version(&path).is_some() {
                self.quarantine(&path, number)?;
            }
        }
        if dir.is_dir() {
            durable::remove_matching(&dir, |name| parse_journal_file_name(name).is_some())?;
            // Remove the markers, so that they do not apply to later journals.
            self.loss_acceptance_marker().remove()?;
            durable::remove(&dir.join(CATALOG_REBUILT_MARKER))?;
        }
        if self.directory_creation() == DirectoryCreation::Immediate {
            // This fails harmlessly if the directory is a mount point or holds quarantined files.
            let _ = proven::remove_dir(&dir);
        }
        Ok(())
    }

    fn quarantine(&self, path: &Path, number: u32) -> Result<(), IoError> {
        let dir = self.dir.journal_dir().join(names::QUARANTINE_DIR);
        create_dirs(&dir)?;
        let to = dir.join(names::quarantined_journal_name(number, now_us()));
        durable::rename(path, &to)?;
        self.events.log_journal_quarantined(&to);
        Ok(())
    }

    fn create_files(
        &self,
        writer: &CatalogWriter,
        settings: JournalSettings,
    ) -> Result<(), BoxedError> {
        durable::create_dir(&self.dir.journal_dir(), 0o755)?;
        let count = self.shards.count();
        let create = |shard: usize| {
            let salt = RandomState::new().hash_one(shard);
            let mut config =
                JournalConfig::new(self.journal_file_path(shard as u32), settings.file_bytes, salt);
            config.shards = count as u32;
            config.grows = settings.is_created_on_demand;
            let default =
                if settings.is_created_on_demand { usize::MAX } else { config.direct_partitions };
            config.direct_partitions = settings.unjournaled_partitions_max.unwrap_or(default);
            config.routes_by_cost = settings.unjournaled_partitions_max.is_none();
            self.shards.create_journal(shard, config)
        };
        let calls: Vec<_> = (0..count).map(create).collect();
        let created: Vec<_> = calls
            .into_iter()
            .enumerate()
            .map(|(shard, call)| wait_retrying_while_busy(call, || create(shard)))
            .collect();
        let created = created.into_iter().collect::<Result<(), _>>().map_err(BoxedError::from);
        if let Err(error) = created.and_then(|()| Ok(writer.set_journal_file_count(count as u32)?))
        {
            // Truncate the new files, which would otherwise use the last space on a full disk.
            // Unlinking does not free the space of an open file. While the catalog's file may count
            // them, they must stay, or the next startup would report them as lost.
            if writer.set_journal_file_count(0).is_ok() {
                for number in 0..count as u32 {
                    let _ = proven::create(&self.journal_file_path(number));
                }
            }
            return Err(error);
        }
        for shard in 0..count {
            // This fails only if the shard has stopped. Ignore it, because a retry would remove the
            // running journals.
            let _ = call_retrying_while_busy(|| self.shards.start_journal(shard));
        }
        self.events.log_journal_started(&self.dir.journal_dir(), settings.file_bytes);
        Ok(())
    }
}

/// Returns the shard numbers for which a journal file exists.
pub(super) fn journal_numbers_on_disk(dir: &DataDir) -> Result<BTreeSet<u32>, IoError> {
    let number = |entry: &fs::DirEntry| parse_journal_file_name(entry.file_name().to_str()?);
    Ok(sort::into_tree(list_dir(&dir.journal_dir())?.iter().filter_map(number)))
}

/// Reads the head of a stopped engine's journal. Returns `None` if it is missing or damaged.
pub(super) fn read_journal_head(path: &Path) -> Result<Option<JournalHead>, IoError> {
    Ok(JournalHead::of_file(&read_file_prefix(path, 2 * SLOT_LEN)?))
}

/// The timestamp of each incarnation's last batch in any of the `journals`.
fn newest_timestamp_by_incarnation(journals: &[(u32, Recovered)]) -> HashMap<u64, u64> {
    let mut newest = HashMap::new();
    for (incarnation, replay) in journals.iter().flat_map(|(_, journal)| &journal.replays) {
        let known = newest.entry(*incarnation).or_insert(0);
        *known = replay.last_timestamp().unwrap_or(0).max(*known);
    }
    newest
}

fn is_file_locked_error(result: &Result<Recovered, ControlError>) -> bool {
    matches!(result, Err(ControlError::Journal(error)) if matches!(**error, StorageError::Locked { .. }))
}
