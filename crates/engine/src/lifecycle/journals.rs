//! The journal files of a data directory: replays those of the last run and creates this run's. Blocks.
//!
//! | step | a crash after it leaves |
//! | --- | --- |
//! | the old files are read, and each partition replays its batches when it is opened | the same files |
//! | when all have, the catalog records that there are no journals | files whose replay changes nothing |
//! | the old files are removed, and the new ones created | empty or incomplete files |
//! | the catalog records the new ones, which older releases refuse | journals that are missed if they vanish |
//!
//! Until the last step, appends go to the segments.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use corelog_format::tier::{OWNER_FILE, SAVED_CATALOG_FILE};
use corelog_format::{journal_file_name, parse_journal_file_name};
use corelog_io::{IoError, IoOp};
use corelog_shard::{Bell, ControlError, PartitionId, Shards};
use corelog_storage::{JournalConfig, OpenError as StorageError, Recovered, Replay};

use super::decision::Marker;
use super::error::OpenError;
use super::opening::{LOCKED_PATIENCE, LOCKED_WAIT, call, until_accepted, wait};
use crate::catalog::{Desk, Ended, Model, now_us};
use crate::data_dir::{DataDir, create_dirs, durable, list};
use crate::observe::Events;

/// How soon it looks again whether the old journals are replayed.
const LOOK_AFTER: Duration = Duration::from_secs(1);
/// How soon it tries again to remove or create the files.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Automatic journals take at most this part of the free space, and are not shrunk below this size.
const FREE_SPACE_DIVISOR: u64 = 16;
const AUTOMATIC_BYTES_MIN: u64 = 16 << 20;

type Failure = Box<dyn std::error::Error>;

/// What the journals of this run are like.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JournalSettings {
    pub(crate) bytes: u64,
    pub(crate) direct_partitions: Option<usize>,
    /// They are created when a shard first needs one.
    pub(crate) is_automatic: bool,
}

enum Stage {
    /// The old files are needed until their batches are in the segments.
    Replaying {
        was_reported: bool,
    },
    /// An attempt to replace them failed at this time.
    Failed(Instant),
    /// Batches may be lost. The files stay until the operator accepts that.
    InDoubt,
    /// There are no files, and automatic journals are not needed yet or have no space.
    Standby,
    Done,
}

/// Journaled batches that startup could not replay.
#[derive(Default)]
pub(crate) struct JournalLoss {
    pub(crate) cause: String,
    /// Its line in the marker.
    pub(crate) evidence: String,
    /// The partitions that may have lost batches, with their incarnations.
    pub(crate) victims: Vec<(PartitionId, u64)>,
    /// It was accepted before this run.
    pub(crate) is_applied: bool,
    /// The lost file, and its version at startup.
    file: Option<(PathBuf, Option<FileVersion>)>,
}

/// Length, inode and modification time.
type FileVersion = (u64, u64, i64, i64);

/// `None` if the file is missing or empty.
fn version_of(path: &Path) -> Option<FileVersion> {
    let file = fs::metadata(path).ok().filter(|file| file.len() > 0)?;
    Some((file.len(), file.ino(), file.mtime(), file.mtime_nsec()))
}

impl JournalLoss {
    /// True if a file was put back since startup.
    pub(crate) fn is_replaced(&self) -> bool {
        let Some((path, at_startup)) = &self.file else { return false };
        version_of(path).is_some_and(|now| Some(now) != *at_startup)
    }
}

pub(crate) struct Journals {
    dir: DataDir,
    shards: Shards,
    events: Events,
    settings: Option<JournalSettings>,
    /// False if the shards know nothing of journals.
    is_used: bool,
    /// A loss needs no decision of the operator.
    accepts_loss: bool,
    /// Old files that go to quarantine.
    damaged: BTreeSet<u32>,
    /// Partitions that have batches to replay.
    pub(super) replaying: BTreeSet<PartitionId>,
    pub(crate) losses: Vec<JournalLoss>,
    is_needed: Arc<AtomicBool>,
    stage: Mutex<Stage>,
}

/// Marks journals that predate a rebuild of the catalog. A partition that the new catalog lacks may not have
/// been deleted, so its batches are kept.
pub(super) const REBUILT: &str = "catalog-rebuilt";

impl Journals {
    /// Reads the journals of the last run, and gives each shard the batches of its partitions.
    pub(crate) fn recover(
        dir: DataDir,
        shards: Shards,
        events: Events,
        settings: Option<JournalSettings>,
        accepts_loss: bool,
        model: &Model,
    ) -> Result<Journals, OpenError> {
        let mut numbers = files(&dir).map_err(OpenError::Directory)?;
        numbers.extend(0..model.journals());
        let is_used = settings.is_some() || !numbers.is_empty();
        let stage = if is_used { Stage::Replaying { was_reported: false } } else { Stage::Done };
        let (damaged, replaying, stage) = (BTreeSet::new(), BTreeSet::new(), Mutex::new(stage));
        let mut journals = Journals {
            dir,
            shards,
            events,
            settings,
            is_used,
            accepts_loss,
            damaged,
            replaying,
            losses: Vec::new(),
            is_needed: Arc::default(),
            stage,
        };
        if is_used {
            journals.restore(&numbers, model)?;
        }
        Ok(journals)
    }

    fn restore(&mut self, numbers: &BTreeSet<u32>, model: &Model) -> Result<(), OpenError> {
        let (live, is_rebuilt) = (model.incarnations(), self.dir.journals().join(REBUILT).exists());
        let mut replays = vec![Vec::new(); self.shards.count()];
        let read = |number: u32| {
            let shard = number as usize % self.shards.count();
            self.shards.read_journal(shard, self.path(number))
        };
        let calls: Vec<_> = numbers.iter().map(|number| (*number, read(*number))).collect();
        let (mut all, mut unlisted) = (Vec::new(), 0);
        for (number, first) in calls {
            let (mut result, patience) = (wait(first, || read(number)), Instant::now());
            while is_locked(&result) && patience.elapsed() < LOCKED_PATIENCE {
                thread::sleep(LOCKED_WAIT);
                result = call(|| read(number));
            }
            all.push((number, result.map_err(OpenError::Journal)?));
        }
        let newest = newest_timestamps(&all);
        for (number, recovered) in all {
            for (incarnation, replay) in self.judge(number, recovered, model, &live) {
                if let Some(id) = live.get(&incarnation) {
                    if replay.last_timestamp().is_some_and(|last| last < newest[&incarnation]) {
                        // A run has one journal per partition, so this file was put back from an earlier run.
                        self.damaged.insert(number);
                        continue;
                    }
                    self.replaying.extend((replay.batches() > 0).then_some(*id));
                    replays[self.shards.owner(*id)].push((incarnation, replay));
                } else if !model.has_issued(incarnation) || is_rebuilt {
                    if model.is_newer(incarnation) {
                        return Err(OpenError::CatalogOlderThanJournal { path: self.path(number) });
                    }
                    // Of a catalog that was lost or replaced, and not adopted by this one.
                    self.damaged.insert(number);
                    unlisted += 1;
                }
            }
        }
        // The bucket's catalog may list them, and nothing replays a quarantined journal.
        let is_tiered =
            [OWNER_FILE, SAVED_CATALOG_FILE].iter().any(|it| self.dir.root().join(it).exists());
        if unlisted > 0 && is_tiered {
            let cause =
                format!("{unlisted} partitions have journaled batches, but are not in the catalog");
            if !self.add_loss(JournalLoss { evidence: cause.clone(), cause, ..Default::default() })
            {
                self.events.journal_unlisted(unlisted);
            }
        }
        for (shard, replays) in replays.into_iter().enumerate() {
            call(|| self.shards.restore_journal(shard, replays.clone()))
                .map_err(OpenError::Journal)?;
        }
        Ok(())
    }

    /// Returns whether the loss is accepted. If not, the files stay.
    fn add_loss(&mut self, loss: JournalLoss) -> bool {
        let is_applied = self.accepts_loss || self.marker().covers(&loss.evidence);
        if !is_applied {
            self.stage = Mutex::new(Stage::InDoubt);
        }
        self.losses.push(JournalLoss { is_applied, ..loss });
        is_applied
    }

    fn marker(&self) -> Marker {
        Marker::of_loss(&self.dir.journals())
    }

    /// Reports a journal's damage, and returns its replays with those of possible victims marked.
    fn judge(
        &mut self,
        number: u32,
        mut recovered: Recovered,
        model: &Model,
        live: &HashMap<u64, PartitionId>,
    ) -> BTreeMap<u64, Replay> {
        let path = self.path(number);
        if recovered.is_absent && number < model.journals() {
            let why = io::Error::other("the journal is missing or empty");
            recovered.loss = Some(Arc::new(IoError::new(IoOp::Read, &path, why)));
        }
        if recovered.damaged_batches > 0 || recovered.loss.is_some() {
            self.damaged.insert(number);
        }
        if recovered.damaged_batches > 0 {
            self.events.journal_damaged(&path, recovered.damaged_batches);
        }
        let Some(loss) = recovered.loss.clone() else { return recovered.replays };
        let shards = recovered.shards.unwrap_or(model.journals()) as usize;
        let is_victim = |(incarnation, id): &(&u64, &PartitionId)| {
            (shards == 0 || id.owner(shards) == number as usize)
                && recovered.may_have_lost(**incarnation)
                && (!model.is_unmade(**incarnation) || self.dir.partition(**id).exists())
        };
        let victims: Vec<u64> = live.iter().filter(is_victim).map(|(life, _)| *life).collect();
        if victims.is_empty() {
            self.events.journal_incomplete(&loss);
            return recovered.replays;
        }
        let mut ids: Vec<_> = victims.iter().map(|victim| (live[victim], *victim)).collect();
        ids.sort_unstable();
        let version = version_of(&path);
        let bytes = version.map_or(0, |(len, ..)| len);
        if self.add_loss(JournalLoss {
            cause: loss.to_string(),
            evidence: format!("{} has {bytes} bytes: {}", journal_file_name(number), loss.source),
            victims: ids,
            file: Some((path.clone(), version)),
            is_applied: false,
        }) {
            self.events.journal_loss_accepted(&loss, victims.len());
            for victim in victims {
                let replay = recovered.replays.entry(victim).or_default();
                *replay = std::mem::take(replay).forked();
            }
            return recovered.replays;
        }
        // So that the marker can be created.
        let _ = create_dirs(&self.dir.journals());
        self.events.journal_lost(&loss, victims.len(), self.marker().path());
        let why = format!(
            "{}, so this partition's last batches may be lost; restore the file and restart, or \
             accept the loss with `corelog-broker losses`",
            loss.source
        );
        let why = Arc::new(IoError::new(IoOp::Read, &path, io::Error::other(why)));
        for victim in victims {
            let replay = recovered.replays.entry(victim).or_default();
            *replay = std::mem::take(replay).in_doubt(Arc::clone(&why));
        }
        recovered.replays
    }

    fn path(&self, number: u32) -> PathBuf {
        self.dir.journals().join(journal_file_name(number))
    }

    /// True if this run has journals.
    pub(crate) fn is_enabled(&self) -> bool {
        self.settings.is_some()
    }

    /// True if a new partition gets its directory on first use.
    pub(crate) fn defers_directories(&self) -> bool {
        self.settings.is_some_and(|settings| !settings.is_automatic)
    }

    /// Makes automatic journals ring `bell` when they are needed.
    pub(super) fn ring_on_need(&self, bell: Bell) {
        let is_needed = Arc::clone(&self.is_needed);
        let bell: Bell = Arc::new(move || {
            is_needed.store(true, Ordering::SeqCst);
            bell();
        });
        if self.settings.is_some_and(|settings| settings.is_automatic) {
            for shard in 0..self.shards.count() {
                // Only a shard that is gone refuses.
                let _ = call(|| self.shards.automate_journal(shard, Arc::clone(&bell)));
            }
        }
    }

    /// The journals to create now. Automatic ones shrink to a small part of the free space.
    fn due(&self) -> Option<JournalSettings> {
        let settings = self.settings?;
        if !settings.is_automatic {
            return Some(settings);
        }
        self.is_needed.load(Ordering::SeqCst).then_some(())?;
        let disk = rustix::fs::statvfs(self.dir.journals())
            .or_else(|_| rustix::fs::statvfs(self.dir.root()))
            .ok()?;
        let share = disk.f_bavail.saturating_mul(disk.f_frsize)
            / FREE_SPACE_DIVISOR
            / self.shards.count() as u64;
        let bytes = settings.bytes.min(corelog_io::align_down(share));
        (bytes >= settings.bytes.min(AUTOMATIC_BYTES_MIN))
            .then_some(JournalSettings { bytes, ..settings })
    }

    /// True once the old files are gone and the new ones, if any, take batches.
    pub(crate) fn is_done(&self) -> bool {
        matches!(*self.stage.lock().unwrap_or_else(PoisonError::into_inner), Stage::Done)
    }

    /// Gives up the batches of a partition that is closed and deleted.
    pub(super) fn forget(&self, ended: Ended) {
        if self.is_used {
            until_accepted(|| self.shards.forget_journaled(ended.id, ended.incarnation));
        }
    }

    /// Replaces the old files if their batches are replayed; call it after trying to open the partitions
    /// that have some. Returns when to call again. A closing engine creates no new files.
    pub(super) fn tend(&self, desk: &Desk, is_closing: bool) -> Option<Duration> {
        let mut stage = self.stage.lock().unwrap_or_else(PoisonError::into_inner);
        let settings = self.due().filter(|_| !is_closing);
        let standby = self.is_needed.load(Ordering::SeqCst).then_some(RETRY_AFTER);
        match &mut *stage {
            Stage::Standby if settings.is_none() => return standby,
            Stage::InDoubt | Stage::Done => return None,
            Stage::Failed(at) if at.elapsed() < RETRY_AFTER => return Some(LOOK_AFTER),
            Stage::Failed(_) | Stage::Standby => {}
            Stage::Replaying { was_reported } => {
                let replays = |shard| {
                    Some(
                        call(|| self.shards.totals(shard)).ok()?.journal.map_or(0, |it| it.replays),
                    )
                };
                let left: usize = (0..self.shards.count()).map(replays).sum::<Option<_>>()?;
                if left > 0 {
                    if !std::mem::replace(was_reported, true) {
                        self.events.journal_kept(&self.dir.journals(), left);
                    }
                    return Some(LOOK_AFTER);
                }
            }
        }
        let replaced = self.retire(desk).and_then(|()| match settings {
            Some(settings) => self.create(desk, settings),
            None => Ok(()),
        });
        if let Err(error) = replaced {
            self.events.journal_not_started(&*error);
            *stage = Stage::Failed(Instant::now());
            return Some(LOOK_AFTER);
        }
        if settings.is_none() && self.is_enabled() && !is_closing {
            *stage = Stage::Standby;
            return standby;
        }
        *stage = Stage::Done;
        None
    }

    fn retire(&self, desk: &Desk) -> Result<(), Failure> {
        desk.set_journals(0)?;
        let dir = self.dir.journals();
        for number in files(&self.dir)? {
            let path = self.path(number);
            if self.damaged.contains(&number) && version_of(&path).is_some() {
                self.quarantine(&path, number)?;
            }
        }
        if dir.is_dir() {
            durable::remove_matching(&dir, |name| parse_journal_file_name(name).is_some())?;
            // So that they do not apply to later journals.
            self.marker().remove()?;
            durable::remove(&dir.join(REBUILT))?;
        }
        if !self.defers_directories() {
            // It stays if it is a mount point or holds a quarantine.
            let _ = fs::remove_dir(&dir);
        }
        Ok(())
    }

    fn quarantine(&self, path: &Path, number: u32) -> Result<(), IoError> {
        let dir = self.dir.journals().join("quarantine");
        create_dirs(&dir)?;
        let to = dir.join(format!("{}.{}", journal_file_name(number), now_us()));
        durable::rename(path, &to)?;
        self.events.journal_quarantined(&to);
        Ok(())
    }

    fn create(&self, desk: &Desk, settings: JournalSettings) -> Result<(), Failure> {
        durable::create_dir(&self.dir.journals(), 0o755)?;
        let count = self.shards.count();
        let create = |shard: usize| {
            let salt = RandomState::new().hash_one(shard);
            let mut config = JournalConfig::new(self.path(shard as u32), settings.bytes, salt);
            config.shards = count as u32;
            let default = if settings.is_automatic { usize::MAX } else { config.direct_partitions };
            config.direct_partitions = settings.direct_partitions.unwrap_or(default);
            config.routes_by_cost = settings.direct_partitions.is_none();
            self.shards.create_journal(shard, config)
        };
        let calls: Vec<_> = (0..count).map(create).collect();
        let created: Vec<_> = calls
            .into_iter()
            .enumerate()
            .map(|(shard, call)| wait(call, || create(shard)))
            .collect();
        let created = created.into_iter().collect::<Result<(), _>>().map_err(Failure::from);
        if let Err(error) = created.and_then(|()| Ok(desk.set_journals(count as u32)?)) {
            // On a full disk they would take the last space. An open file keeps it unless it is emptied.
            for number in 0..count as u32 {
                let _ = fs::File::create(self.path(number));
            }
            return Err(error);
        }
        for shard in 0..count {
            // Only a shard that is gone refuses. A retry would remove the journals that run.
            let _ = call(|| self.shards.start_journal(shard));
        }
        self.events.journal_started(&self.dir.journals(), settings.bytes);
        Ok(())
    }
}

/// The shards that have a journal file.
pub(super) fn files(dir: &DataDir) -> Result<BTreeSet<u32>, IoError> {
    let number = |entry: &fs::DirEntry| parse_journal_file_name(entry.file_name().to_str()?);
    Ok(list(&dir.journals())?.iter().filter_map(number).collect())
}

/// The timestamp of each incarnation's last batch in any of the `journals`.
fn newest_timestamps(journals: &[(u32, Recovered)]) -> HashMap<u64, u64> {
    let mut newest = HashMap::new();
    for (incarnation, replay) in journals.iter().flat_map(|(_, journal)| &journal.replays) {
        let known = newest.entry(*incarnation).or_insert(0);
        *known = replay.last_timestamp().unwrap_or(0).max(*known);
    }
    newest
}

fn is_locked(result: &Result<Recovered, ControlError>) -> bool {
    matches!(result, Err(ControlError::Journal(error)) if matches!(**error, StorageError::Locked { .. }))
}
