//! Opening partitions: the owner shard makes or recovers the directory; one that belongs to another
//! incarnation is moved out of the way first.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::fs;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use corelog_io::IoError;
use corelog_shard::{
    Call, ControlError, FailureReason, Follow, PartitionFailure, PartitionId, Shards, Unavailable,
};
use corelog_storage::{ACCEPT_LOSS, MANIFEST_FILE, OpenError, OpenReport, Place, Policy};

use crate::catalog::{CatalogModel, EndedIncarnation, PartitionEntry, now_us};
use crate::data_dir::{DataDir, DirContents, create_dirs};
use crate::groups::GroupId;
use crate::lifecycle::decision::DecisionMarker;
use crate::lifecycle::progress::ProgressTracker;
use crate::lifecycle::tier::bucket_check::{BucketCheck, BucketCheckError, STORE_TIMEOUT};
use crate::lifecycle::tier::settings::Tier;
use crate::lifecycle::trash::Trash;
use crate::limits::BUSY_RETRY_DELAY;
use crate::observe::Events;

/// Openings on their way at a time, all shards together; each shard limits its own further.
const OPENS_IN_FLIGHT_MAX: usize = 512;
/// A process that was killed holds its segments' locks until the kernel has ended its last writes,
/// which may be after its death. So long that is waited for, and so often looked.
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const LOCK_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Opens partitions and sees to what an opening needs from outside of its shard. For threads that
/// may block.
pub(crate) struct PartitionOpener {
    dir: DataDir,
    shards: Shards,
    pub(crate) rules: OpenRules,
    pub(crate) bucket: BucketCheck,
    /// No partition was opened before this time.
    pub(crate) started_us: u64,
    events: Events,
    state: Mutex<OpenerState>,
}

/// Engine-wide settings that apply to every partition.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OpenRules {
    /// See [`EngineBuilder::strict_directories`](crate::EngineBuilder::strict_directories).
    pub(crate) strict_directories: bool,
    /// See [`EngineBuilder::open_lazily`](crate::EngineBuilder::open_lazily).
    pub(crate) open_lazily: bool,
    /// See [`EngineBuilder::state_machine`](crate::EngineBuilder::state_machine).
    pub(crate) state_machine: bool,
    /// See [`EngineBuilder::accept_journal_loss`](crate::EngineBuilder::accept_journal_loss).
    pub(crate) accept_journal_loss: bool,
    /// The engine has an object store.
    pub(crate) tiered: bool,
    /// The part of each partition's policy that does not depend on its topic.
    pub(crate) policy: Policy,
}

#[derive(Default)]
struct OpenerState {
    /// Incarnations of all partitions that there are.
    live_incarnations: HashSet<u64>,
    /// Those whose directory may not have been created yet.
    uncreated: BTreeSet<u64>,
    /// Those that were created on first use since the catalog last recorded it.
    newly_created: Vec<u64>,
    /// Groups that have stored offsets and are newer than the catalog.
    unlisted_groups: BTreeSet<GroupId>,
    /// When the store last failed to respond. The next partitions do not wait for it again.
    store_timed_out: Option<Instant>,
}

/// How the opening of one partition went.
pub(crate) type PartitionOpenResult = (PartitionId, Result<OpenReport, ControlError>);

impl PartitionOpener {
    pub(crate) fn new(
        dir: DataDir,
        shards: Shards,
        rules: OpenRules,
        tier: Option<&Tier>,
        events: Events,
    ) -> PartitionOpener {
        let (bucket, started_us) = (BucketCheck::new(dir.clone(), tier), now_us());
        PartitionOpener { dir, shards, rules, bucket, started_us, events, state: Mutex::default() }
    }

    /// Opens `entries` side by side, and tells how each went, in the order given. A partition that
    /// cannot be opened never stops the others. Where `meter` is stopped the rest is left out. `landed`
    /// hears of each as soon as it is known.
    pub(crate) fn open_all(
        &self,
        model: &CatalogModel,
        trash: &Trash,
        entries: Vec<PartitionEntry>,
        progress: &ProgressTracker,
        on_result: impl Fn(&PartitionOpenResult),
    ) -> Vec<PartitionOpenResult> {
        progress.set_total(entries.len());
        let mut results = Vec::with_capacity(entries.len());
        self.register_partitions(model, &entries);
        let mut finish = |entry: &PartitionEntry, call| {
            let opened = self.finish_open(model, trash, entry, call, progress);
            on_result(&opened);
            results.push(opened);
        };
        let mut in_flight: VecDeque<(PartitionEntry, Call<OpenReport, ControlError>)> =
            VecDeque::new();
        for entry in entries {
            if in_flight.len() == OPENS_IN_FLIGHT_MAX
                && let Some((entry, call)) = in_flight.pop_front()
            {
                finish(&entry, call);
            }
            if progress.is_cancelled() {
                break;
            }
            let call = self.start_open(model, &entry);
            in_flight.push_back((entry, call));
        }
        for (entry, call) in in_flight {
            finish(&entry, call);
        }
        results
    }

    /// These partitions exist, whether or not they are opened now.
    pub(crate) fn register_partitions(&self, model: &CatalogModel, entries: &[PartitionEntry]) {
        let incarnations = entries.iter().map(|entry| entry.incarnation);
        let is_uncreated = |incarnation: &u64| {
            !model.was_directory_created(*incarnation) && !model.is_directory_pending(*incarnation)
        };
        self.state().live_incarnations.extend(incarnations.clone());
        self.state().uncreated.extend(incarnations.filter(is_uncreated));
    }

    fn start_open(
        &self,
        model: &CatalogModel,
        entry: &PartitionEntry,
    ) -> Call<OpenReport, ControlError> {
        let dir = self.dir.partition_dir(entry.id);
        // Storage creates only the directories below the root.
        let was_created = model.was_directory_created(entry.incarnation);
        let mut must_exist = self.rules.strict_directories && was_created;
        let is_lost = must_exist && self.has_unaccepted_loss(entry);
        if !self.rules.strict_directories
            && self.rules.tiered
            && was_created
            && self.has_unaccepted_loss(entry)
        {
            // In an empty root, storage continues after what the bucket holds.
            must_exist = create_dirs(&dir).is_ok();
        } else if is_lost {
            self.events.partition_unavailable(&dir);
        }
        let location = Place {
            root: if must_exist { dir.clone() } else { self.dir.root().to_owned() },
            dir,
            partition_id: entry.id.partition,
            incarnation: entry.incarnation,
        };
        let mut config = entry.config.clone();
        config.enforce_fsync &= !self.rules.state_machine;
        loop {
            let call = self.shards.open_as(entry.id, location.clone(), config.clone(), is_lost);
            match call.refusal() {
                Some(ControlError::Unavailable(Unavailable::Busy)) => {
                    thread::sleep(BUSY_RETRY_DELAY)
                }
                _ => return call,
            }
        }
    }

    /// True if the partition's directory holds no log and the operator has not accepted that.
    fn has_unaccepted_loss(&self, entry: &PartitionEntry) -> bool {
        let dir = self.dir.partition_dir(entry.id);
        // Checked first, so that a normal start reads no manifest twice.
        !fs::metadata(dir.join(MANIFEST_FILE)).is_ok_and(|manifest| manifest.len() > 0)
            && matches!(self.dir.contents(entry.id), Ok(DirContents::Empty))
            && !self.is_loss_accepted(&DecisionMarker::for_loss(&dir), entry.incarnation)
    }

    /// True if `marker` names the loss as it is now. This run may have another store than the one that
    /// the operator checked, or none.
    fn is_loss_accepted(&self, marker: &DecisionMarker, incarnation: u64) -> bool {
        let recently_timed_out =
            self.state().store_timed_out.is_some_and(|at| at.elapsed() < STORE_TIMEOUT);
        if recently_timed_out || marker.evidence().is_none() {
            return marker.is_unconditional();
        }
        let found =
            self.bucket.describe_lost_directory(incarnation, Instant::now() + STORE_TIMEOUT);
        self.state().store_timed_out =
            (found == Err(BucketCheckError::TimedOut)).then(Instant::now);
        found.is_ok_and(|(_, evidence)| marker.covers(&evidence))
    }

    fn finish_open(
        &self,
        model: &CatalogModel,
        trash: &Trash,
        entry: &PartitionEntry,
        call: Call<OpenReport, ControlError>,
        progress: &ProgressTracker,
    ) -> PartitionOpenResult {
        let (id, begin) = (entry.id, || self.start_open(model, entry));
        let mut result = wait_with_retry(call, begin);
        let deadline = Instant::now() + LOCK_TIMEOUT;
        while matches!(open_error(&result), Some(OpenError::Locked { .. }))
            && Instant::now() < deadline
            && !progress.is_cancelled()
        {
            thread::sleep(LOCK_RETRY_DELAY);
            result = wait_with_retry(begin(), begin);
        }
        if let Some(error @ OpenError::Locked { .. }) = open_error(&result) {
            self.events.partition_not_opened(self.shards.owner(id), id, error);
        }
        let was_created = model.was_directory_created(entry.incarnation);
        if let Some(incarnation) = other_incarnation(&result)
            && self.is_obsolete(entry, incarnation)
            && !(self.rules.strict_directories && was_created)
        {
            let found = EndedIncarnation { id, incarnation };
            let cleared = match model.has_tombstone(found) {
                true => trash.discard(model, found).map(|()| {
                    self.events.deletion_resumed(&self.dir.partition_dir(id));
                    trash.remove(vec![found]);
                }),
                false => {
                    trash.set_aside(found).map(|path| self.events.directory_set_aside(id, &path))
                }
            };
            result = cleared
                .map_err(|error| open_failure(id, error))
                .and_then(|()| wait_with_retry(begin(), begin));
        }
        if let Ok(report) = &mut result {
            let dir = self.dir.partition_dir(id);
            let marker = DecisionMarker::for_loss(&dir);
            let is_unknown =
                model.lacks_creation_records() && !model.is_directory_pending(entry.incarnation);
            if report.created && (was_created || is_unknown) {
                // A replica that will refill a directory leaves a marker without evidence.
                match self.rules.state_machine && marker.is_unconditional() {
                    true => self.events.partition_refilling(&dir),
                    false => self.events.partition_lost(&dir),
                }
            }
            report.ignored.retain(|name| name != ACCEPT_LOSS || marker.remove().is_err());
            report.ignored.iter().for_each(|name| self.events.file_ignored(&dir.join(name)));
            // On a read-only file system, a new partition is served without a directory.
            if !report.created || report.replay_errno != Some(libc::EROFS) {
                self.state().uncreated.remove(&entry.incarnation);
                self.state().newly_created.extend(
                    Some(entry.incarnation).filter(|life| model.is_directory_pending(*life)),
                );
            }
            // A crash may have kept it from hearing of the last change.
            self.send_topic_state(model, id, &self.with_newer_groups(entry, report));
        }
        progress.count_done();
        (id, result)
    }

    /// The entry's groups plus those that an older copy of the catalog cannot know. Their offsets
    /// would otherwise be deleted.
    fn with_newer_groups(&self, entry: &PartitionEntry, report: &OpenReport) -> Follow {
        let (mut follow, PartitionId { stream, topic, .. }) = (entry.topic_state.clone(), entry.id);
        let is_newer = |group: &u32| (entry.topic_state.next_group..u32::MAX).contains(group);
        let newer: Vec<u32> = report.stored_groups.iter().copied().filter(is_newer).collect();
        if self.rules.strict_directories && !newer.is_empty() {
            self.state()
                .unlisted_groups
                .extend(newer.iter().map(|id| GroupId::new(stream, topic, *id)));
            follow.groups = follow.groups.iter().copied().chain(newer).collect();
        }
        follow
    }

    /// The lowest incarnation that may have no directory yet, and the groups found since the last call.
    pub(crate) fn take_catalog_updates(&self) -> (Option<u64>, BTreeSet<GroupId>) {
        let mut state = self.state();
        (state.uncreated.first().copied(), std::mem::take(&mut state.unlisted_groups))
    }

    /// The incarnations that got their directories on first use since the last call.
    pub(crate) fn take_newly_created(&self) -> Vec<u64> {
        std::mem::take(&mut self.state().newly_created)
    }

    /// Tells a partition of its topic. One that is not served is told when it is opened.
    pub(crate) fn send_topic_state(&self, model: &CatalogModel, id: PartitionId, follow: &Follow) {
        if let Some(options) = model.options(id.stream, id.topic) {
            let mut policy = options.policy(self.rules.policy);
            policy.durable_offsets &= !self.rules.state_machine;
            retry_while_busy(|| self.shards.set_policy(id, policy));
        }
        retry_while_busy(|| self.shards.follow(id, follow.clone()));
    }

    /// True where nothing of incarnation `found` is wanted any more: it is an earlier one than that
    /// of `entry`, and no other partition's. A later one says that the catalog is an old copy, and
    /// another's that files changed places: then nobody but a person can tell what belongs where.
    fn is_obsolete(&self, entry: &PartitionEntry, found: u64) -> bool {
        found < entry.incarnation && !self.state().live_incarnations.contains(&found)
    }

    /// These lives are over.
    pub(crate) fn forget(&self, incarnations: impl IntoIterator<Item = u64>) {
        let mut state = self.state();
        for incarnation in incarnations {
            state.live_incarnations.remove(&incarnation);
            state.uncreated.remove(&incarnation);
        }
    }

    fn state(&self) -> MutexGuard<'_, OpenerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Repeats a notification while the shard's mailbox is full.
pub(crate) fn retry_while_busy(send: impl Fn() -> Result<(), Unavailable>) {
    while let Err(Unavailable::Busy) = send() {
        thread::sleep(BUSY_RETRY_DELAY);
    }
}

/// The incarnation that was found in place of the expected one.
pub(crate) fn other_incarnation(result: &Result<OpenReport, ControlError>) -> Option<u64> {
    match open_error(result)? {
        OpenError::OtherIncarnation { found, .. } => Some(*found),
        _ => None,
    }
}

/// True if the disk refused the opening.
pub(super) fn is_io_error(result: &Result<OpenReport, ControlError>) -> bool {
    matches!(open_error(result), Some(OpenError::Io(_)))
}

/// True if the opening failed for lack of space.
pub(super) fn is_out_of_space(result: &Result<OpenReport, ControlError>) -> bool {
    matches!(open_error(result), Some(OpenError::Io(error)) if error.is_full())
}

/// Waits for `call`; one that a full mailbox refused on its way is made again.
pub(crate) fn wait_with_retry<T>(
    mut call: Call<T, ControlError>,
    again: impl Fn() -> Call<T, ControlError>,
) -> Result<T, ControlError> {
    loop {
        match call.wait() {
            Err(ControlError::Unavailable(Unavailable::Busy)) => {
                thread::sleep(BUSY_RETRY_DELAY);
                call = again();
            }
            other => return other,
        }
    }
}

/// Makes a call and waits for it, as often as it is answered `Busy`.
pub(crate) fn call_with_retry<T>(
    make: impl Fn() -> Call<T, ControlError>,
) -> Result<T, ControlError> {
    wait_with_retry(make(), make)
}

/// Why storage could not open the partition, where that is the reason.
fn open_error(result: &Result<OpenReport, ControlError>) -> Option<&OpenError> {
    match result {
        Err(ControlError::Unavailable(Unavailable::PartitionFailed(failure))) => {
            match &failure.reason {
                FailureReason::Open(error) => Some(error),
                _ => None,
            }
        }
        _ => None,
    }
}

pub(crate) fn open_failure(partition: PartitionId, error: IoError) -> ControlError {
    let reason = FailureReason::Open(Arc::new(OpenError::Io(error)));
    Unavailable::PartitionFailed(PartitionFailure { partition, reason }).into()
}
