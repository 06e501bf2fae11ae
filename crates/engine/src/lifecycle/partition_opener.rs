//! Opens partitions. The owning shard creates or recovers each directory. A directory that belongs
//! to an obsolete incarnation is moved away first.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::fs;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use corelog_io::IoError;
use corelog_shard::{
    Call, ControlError, FailureReason, PartitionFailure, PartitionId, Shards, TopicSettings,
    Unavailable,
};
use corelog_storage::{ACCEPT_LOSS, Location, MANIFEST_FILE, OpenError, OpenReport, Policy};

use crate::catalog::{CatalogModel, EndedIncarnation, PartitionEntry, now_us};
use crate::data_dir::{DataDir, PartitionDirContents};
use crate::groups::GroupId;
use crate::lifecycle::bare_mount_points::BareMountPoints;
use crate::lifecycle::operator_decision::OperatorDecisionMarker;
use crate::lifecycle::progress::StartupProgressTracker;
use crate::lifecycle::tier::bucket_check::{BucketCheckError, BucketChecker, OBJECT_STORE_TIMEOUT};
use crate::lifecycle::tier::settings::Tier;
use crate::lifecycle::trash::Trash;
use crate::limits::BUSY_RETRY_DELAY;
use crate::observe::EventLogger;

/// The maximum number of partitions being opened at a time, across all shards. Each shard also has
/// its own limit.
const OPENS_IN_FLIGHT_MAX: usize = 512;
/// How long to wait for a segment's lock. A killed process holds its locks until the kernel has
/// completed its last writes, which may be after the process has exited.
pub(super) const SEGMENT_LOCK_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const SEGMENT_LOCK_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Opens partitions, and does the parts of that work that cannot run on a shard. Its methods block.
pub(crate) struct PartitionOpener {
    dir: DataDir,
    shards: Shards,
    pub(crate) settings: PartitionOpenSettings,
    pub(crate) bucket_checker: BucketChecker,
    /// When this opener was created. No partition was opened earlier.
    pub(crate) created_at_us: u64,
    events: EventLogger,
    bare_mount_points: OnceLock<BareMountPoints>,
    state: Mutex<OpenerState>,
}

/// Engine-wide settings that apply to every partition.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PartitionOpenSettings {
    /// See [`EngineBuilder::open_lazily`](crate::EngineBuilder::open_lazily).
    pub(crate) open_lazily: bool,
    /// See [`EngineBuilder::state_machine`](crate::EngineBuilder::state_machine).
    pub(crate) is_replicated_state_machine: bool,
    /// See [`EngineBuilder::accept_journal_loss`](crate::EngineBuilder::accept_journal_loss).
    pub(crate) accept_journal_loss: bool,
    /// The part of each partition's policy that does not depend on its topic.
    pub(crate) base_partition_policy: Policy,
}

/// What the catalog must record after partitions were opened.
pub(crate) struct OpenFindings {
    /// The lowest incarnation that may have no directory yet.
    pub(crate) first_uncreated: Option<u64>,
    /// The consumer groups that were found to be missing from the catalog since the last findings.
    pub(crate) unlisted_groups: BTreeSet<GroupId>,
}

#[derive(Default)]
struct OpenerState {
    /// The incarnations of all existing partitions.
    live_incarnations: HashSet<u64>,
    /// The incarnations whose directory may not have been created yet.
    incarnations_awaiting_directory: BTreeSet<u64>,
    /// The incarnations whose directory was created on first use, and which the catalog has not
    /// recorded yet.
    incarnations_with_new_directory: Vec<u64>,
    /// The consumer groups that have offsets stored in a partition, but were created after this
    /// copy of the catalog was written.
    groups_missing_from_catalog: BTreeSet<GroupId>,
    /// When the object store last timed out. For `OBJECT_STORE_TIMEOUT` afterwards, partitions are
    /// opened without querying the store.
    object_store_timed_out_at: Option<Instant>,
}

/// The result of opening one partition.
pub(crate) type PartitionOpenResult = (PartitionId, Result<OpenReport, ControlError>);

impl PartitionOpener {
    pub(crate) fn new(
        dir: DataDir,
        shards: Shards,
        open_settings: PartitionOpenSettings,
        tier: Option<&Tier>,
        events: EventLogger,
    ) -> PartitionOpener {
        let bucket = BucketChecker::new(dir.clone(), tier);
        let started_us = now_us();
        PartitionOpener {
            dir,
            shards,
            settings: open_settings,
            bucket_checker: bucket,
            created_at_us: started_us,
            events,
            bare_mount_points: OnceLock::new(),
            state: Mutex::default(),
        }
    }

    /// Opens `entries` concurrently, and returns their results in the same order. One partition's
    /// failure does not stop the others. If `progress` is cancelled, the remaining partitions are
    /// skipped. `on_result` is called for each result as it is collected.
    pub(crate) fn open_all(
        &self,
        model: &CatalogModel,
        trash: &Trash,
        entries: Vec<PartitionEntry>,
        progress: &StartupProgressTracker,
        on_result: impl Fn(&PartitionOpenResult),
    ) -> Vec<PartitionOpenResult> {
        progress.set_total(entries.len());
        let mut results = Vec::with_capacity(entries.len());
        self.register_partitions(model, &entries);
        let known = self.dir.known_dirs();
        let dir_of = |id| self.dir.partition_dir(id);
        let opened_before: HashSet<_> =
            entries.iter().map(|it| it.id).filter(|id| known.is_recorded(&dir_of(*id))).collect();
        let mut finish = |entry: &PartitionEntry, call| {
            let opened = self.finish_open(model, trash, entry, call, progress);
            // An operator may replace a directory that has never been served.
            if as_storage_open_error(&opened.1).is_some() && !opened_before.contains(&entry.id) {
                known.forget(&dir_of(entry.id));
            }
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

    /// Records that these partitions exist, whether or not they are opened now.
    pub(crate) fn register_partitions(&self, model: &CatalogModel, entries: &[PartitionEntry]) {
        let incarnations = entries.iter().map(|entry| entry.incarnation);
        let is_uncreated = |incarnation: &u64| {
            !model.was_directory_created(*incarnation)
                && !model.is_directory_creation_pending(*incarnation)
        };
        self.state().live_incarnations.extend(incarnations.clone());
        self.state().incarnations_awaiting_directory.extend(incarnations.filter(is_uncreated));
    }

    fn start_open(
        &self,
        model: &CatalogModel,
        entry: &PartitionEntry,
    ) -> Call<OpenReport, ControlError> {
        let dir = self.dir.partition_dir(entry.id);
        // The storage layer creates missing directories only below `Location::root`. If the
        // partition's directory must already exist, that root is therefore set to `dir` itself, so
        // that opening fails instead of creating the directory.
        let was_created = model.was_directory_created(entry.incarnation);
        let is_lost = was_created && self.has_unaccepted_loss(entry);
        if is_lost {
            self.events.log_partition_directory_missing(&dir);
        }
        // A topic that has merely lost its only directory so far still creates its other ones.
        let bare = self.bare_mount_points(model).above(&dir, model, &[]);
        let must_exist = was_created || bare.is_some_and(|bare| Some(bare) != dir.parent());
        let location = Location {
            root: if must_exist { dir.clone() } else { self.dir.root().to_owned() },
            dir,
            partition_id: entry.id.partition,
            incarnation: entry.incarnation,
        };
        let mut config = entry.config.clone();
        config.enforce_fsync &= !self.settings.is_replicated_state_machine;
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

    /// The first call, which startup makes, finds them in `model`.
    pub(super) fn bare_mount_points(&self, model: &CatalogModel) -> &BareMountPoints {
        // Otherwise lost directories are created again, and a replica refills them.
        let keeps_lost = !self.settings.is_replicated_state_machine;
        self.bare_mount_points.get_or_init(|| match keeps_lost {
            true => BareMountPoints::find(&self.dir, model),
            false => BareMountPoints::default(),
        })
    }

    /// Whether the partition's directory holds no log and the operator has not accepted that loss.
    fn has_unaccepted_loss(&self, entry: &PartitionEntry) -> bool {
        let dir = self.dir.partition_dir(entry.id);
        // Check the manifest's size first, so that a normal startup reads no manifest twice.
        !fs::metadata(dir.join(MANIFEST_FILE)).is_ok_and(|manifest| manifest.len() > 0)
            && matches!(self.dir.classify_partition_dir(entry.id), Ok(PartitionDirContents::Empty))
            && !self.is_loss_accepted(
                &OperatorDecisionMarker::for_loss_acceptance(&dir),
                entry.incarnation,
            )
    }

    /// Whether the loss that the operator accepted in `marker` is the same as the partition's
    /// current loss. They can differ, because the extent of the loss depends on what the bucket
    /// holds, and this run may use a different object store from the one that the operator checked,
    /// or none.
    fn is_loss_accepted(&self, marker: &OperatorDecisionMarker, incarnation: u64) -> bool {
        let recently_timed_out = self
            .state()
            .object_store_timed_out_at
            .is_some_and(|at| at.elapsed() < OBJECT_STORE_TIMEOUT);
        if recently_timed_out || marker.read_reviewed_problems().is_none() {
            return marker.applies_to_all_problems();
        }
        let found =
            self.bucket_checker.describe_loss(incarnation, Instant::now() + OBJECT_STORE_TIMEOUT);
        self.state().object_store_timed_out_at =
            (found == Err(BucketCheckError::TimedOut)).then(Instant::now);
        found.is_ok_and(|loss| marker.applies_to_problem(&loss.acceptance_marker_line))
    }

    fn finish_open(
        &self,
        model: &CatalogModel,
        trash: &Trash,
        entry: &PartitionEntry,
        call: Call<OpenReport, ControlError>,
        progress: &StartupProgressTracker,
    ) -> PartitionOpenResult {
        let id = entry.id;
        let begin = || self.start_open(model, entry);
        let mut result = wait_retrying_while_busy(call, begin);
        let deadline = Instant::now() + SEGMENT_LOCK_TIMEOUT;
        while matches!(as_storage_open_error(&result), Some(OpenError::Locked { .. }))
            && Instant::now() < deadline
            && !progress.is_cancelled()
        {
            thread::sleep(SEGMENT_LOCK_RETRY_DELAY);
            result = wait_retrying_while_busy(begin(), begin);
        }
        if let Some(error @ OpenError::Locked { .. }) = as_storage_open_error(&result) {
            self.events.log_partition_open_failed(self.shards.owner(id), id, error);
        }
        let was_created = model.was_directory_created(entry.incarnation);
        if let Some(incarnation) = unexpected_incarnation(&result)
            && self.is_obsolete_incarnation(entry, incarnation)
            && !was_created
        {
            let found = EndedIncarnation { id, incarnation };
            let cleared = match model.has_directory_tombstone(found) {
                true => trash.discard_partition_dir(model, found).map(|()| {
                    self.events.log_directory_deletion_resumed(&self.dir.partition_dir(id));
                    trash.remove_in_background(vec![found]);
                }),
                false => trash
                    .move_aside_and_keep(found)
                    .map(|path| self.events.log_unknown_directory_moved_aside(id, &path)),
            };
            result = cleared
                .map_err(|error| open_failure_from_io_error(id, error))
                .and_then(|()| wait_retrying_while_busy(begin(), begin));
        }
        if let Ok(report) = &mut result {
            let dir = self.dir.partition_dir(id);
            let marker = OperatorDecisionMarker::for_loss_acceptance(&dir);
            let is_unknown = model.predates_directory_tracking()
                && !model.is_directory_creation_pending(entry.incarnation);
            if report.created && (was_created || is_unknown) {
                // On a replica, a loss acceptance marker that names no specific loss means that the
                // directory was recreated on purpose, to be refilled from other replicas.
                match self.settings.is_replicated_state_machine && marker.applies_to_all_problems()
                {
                    true => self.events.log_partition_refilling_from_replicas(&dir),
                    false => self.events.log_partition_files_lost(&dir),
                }
            }
            report.ignored.retain(|name| name != ACCEPT_LOSS || marker.remove().is_err());
            report
                .ignored
                .iter()
                .for_each(|name| self.events.log_non_regular_file_ignored(&dir.join(name)));
            // On a read-only file system, a new partition is served without a directory.
            if !report.created || report.replay_errno != Some(libc::EROFS) {
                self.state().incarnations_awaiting_directory.remove(&entry.incarnation);
                self.state().incarnations_with_new_directory.extend(
                    Some(entry.incarnation).filter(|opened_incarnation| {
                        model.is_directory_creation_pending(*opened_incarnation)
                    }),
                );
            }
            // The partition may have missed the last topic change because of a crash.
            self.send_topic_state(
                model,
                id,
                &self.topic_state_with_recovered_groups(entry, report),
            );
        }
        progress.record_partition_finished();
        (id, result)
    }

    /// Returns the entry's topic state, extended with the groups that have stored offsets but are
    /// newer than the catalog. Their offsets would otherwise be deleted.
    fn topic_state_with_recovered_groups(
        &self,
        entry: &PartitionEntry,
        report: &OpenReport,
    ) -> TopicSettings {
        let mut topic_state = entry.retention_and_groups.clone();
        let PartitionId { stream, topic, .. } = entry.id;
        let is_newer =
            |group: &u32| (entry.retention_and_groups.next_group..u32::MAX).contains(group);
        let newer: Vec<u32> = report.stored_groups.iter().copied().filter(is_newer).collect();
        if !newer.is_empty() {
            self.state()
                .groups_missing_from_catalog
                .extend(newer.iter().map(|id| GroupId::new(stream, topic, *id)));
            topic_state.groups = topic_state.groups.iter().copied().chain(newer).collect();
        }
        topic_state
    }

    pub(crate) fn take_findings(&self) -> OpenFindings {
        let mut state = self.state();
        OpenFindings {
            first_uncreated: state.incarnations_awaiting_directory.first().copied(),
            unlisted_groups: std::mem::take(&mut state.groups_missing_from_catalog),
        }
    }

    /// Returns the incarnations whose directories were created on first use since the last call.
    pub(crate) fn take_incarnations_with_new_directory(&self) -> Vec<u64> {
        std::mem::take(&mut self.state().incarnations_with_new_directory)
    }

    /// Sends a partition its topic's policy and state. A partition that is not open receives them
    /// when it is opened.
    pub(crate) fn send_topic_state(
        &self,
        model: &CatalogModel,
        id: PartitionId,
        topic_state: &TopicSettings,
    ) {
        if let Some(options) = model.topic_options(id.stream, id.topic) {
            let mut policy = options.apply_to_policy(self.settings.base_partition_policy);
            policy.durable_offsets &= !self.settings.is_replicated_state_machine;
            policy.is_listed_in_newer_catalog =
                model.is_topic_listed_in_newer_catalog(id.stream, id.topic);
            retry_while_busy(|| self.shards.set_policy(id, policy));
        }
        retry_while_busy(|| self.shards.set_topic_settings(id, topic_state.clone()));
    }

    /// Whether the data of incarnation `found` is obsolete: it is older than the incarnation of
    /// `entry`, and belongs to no other partition. A newer incarnation means that the catalog is an
    /// old copy, and another partition's incarnation means that directories were swapped. Only an
    /// operator can resolve those cases.
    fn is_obsolete_incarnation(&self, entry: &PartitionEntry, found: u64) -> bool {
        found < entry.incarnation && !self.state().live_incarnations.contains(&found)
    }

    /// Forgets incarnations that have been deleted or purged.
    pub(crate) fn forget_incarnations(&self, incarnations: impl IntoIterator<Item = u64>) {
        let mut state = self.state();
        for incarnation in incarnations {
            state.live_incarnations.remove(&incarnation);
            state.incarnations_awaiting_directory.remove(&incarnation);
        }
    }

    fn state(&self) -> MutexGuard<'_, OpenerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Repeats `send` while the shard's mailbox is full. Other errors are ignored.
pub(crate) fn retry_while_busy(send: impl Fn() -> Result<(), Unavailable>) {
    while let Err(Unavailable::Busy) = send() {
        thread::sleep(BUSY_RETRY_DELAY);
    }
}

/// Returns the incarnation that was found instead of the expected one, if that is why the open
/// failed.
pub(crate) fn unexpected_incarnation(result: &Result<OpenReport, ControlError>) -> Option<u64> {
    match as_storage_open_error(result)? {
        OpenError::OtherIncarnation { found, .. } => Some(*found),
        _ => None,
    }
}

/// Whether the open failed with an I/O error.
pub(super) fn is_io_error(result: &Result<OpenReport, ControlError>) -> bool {
    matches!(as_storage_open_error(result), Some(OpenError::Io(_)))
}

pub(super) fn is_out_of_space(result: &Result<OpenReport, ControlError>) -> bool {
    matches!(as_storage_open_error(result), Some(OpenError::Io(error)) if error.is_full())
}

/// Waits for `call`, and repeats it with `again` while the shard's mailbox is full.
pub(crate) fn wait_retrying_while_busy<T>(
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

/// Makes a call and waits for its result, retrying while it fails with `Busy`.
pub(crate) fn call_retrying_while_busy<T>(
    make: impl Fn() -> Call<T, ControlError>,
) -> Result<T, ControlError> {
    wait_retrying_while_busy(make(), make)
}

/// Returns the storage layer's error, if that is why the partition did not open.
fn as_storage_open_error(result: &Result<OpenReport, ControlError>) -> Option<&OpenError> {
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

pub(crate) fn open_failure_from_io_error(partition: PartitionId, error: IoError) -> ControlError {
    let reason = FailureReason::Open(Arc::new(OpenError::Io(error)));
    Unavailable::PartitionFailed(PartitionFailure { partition, reason }).into()
}
