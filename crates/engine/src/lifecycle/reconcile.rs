//! Applies catalog changes to the partitions: closes them, opens them and deletes their
//! directories. All functions block. `catalog/directory_steps.rs` defines the steps.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use corelog_io::{IoError, IoOp, sort};
use corelog_shard::{Call, ControlError, PartitionId, Shards, Unavailable};
use corelog_storage::OpenReport;

use crate::catalog::{
    CatalogError, CatalogJobQueue, CatalogModel, CatalogWriter, ChangePlan, DirectoryCreation,
    DirectoryStep, EndedIncarnation, PartitionEntry, startup_steps, steps_after_change,
};
use crate::data_dir::{DataDir, PartitionDirContents, list_dir};
use crate::lifecycle::deferred_open::{BackgroundOpenPriority, DeferredPartitionOpener};
use crate::lifecycle::journals::Journals;
use crate::lifecycle::partition_opener::{
    OpenFindings, PartitionOpenResult, PartitionOpenSettings, PartitionOpener, is_io_error,
    is_out_of_space, open_failure_from_io_error, retry_while_busy, unexpected_incarnation,
};
use crate::lifecycle::progress::StartupProgressTracker;
use crate::lifecycle::tier::settings::Tier;
use crate::lifecycle::trash::Trash;
use crate::limits::BUSY_RETRY_DELAY;
use crate::observe::EventLogger;

/// The maximum number of partitions being closed at a time.
const CLOSES_IN_FLIGHT_MAX: usize = 512;
/// How long a close waits for a partition that is still being opened or reopened.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether deferred work is done for a running engine, or for the last time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EnginePhase {
    Running,
    Closing,
}

/// The partitions whose opening is deferred.
#[derive(Clone, Copy)]
enum Deferral {
    /// Only those that get their directory on first use.
    Unused,
    All,
}

/// What to do with a directory that has no readable manifest to identify its incarnation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UnidentifiedDirAction {
    /// Discard the directory. It belonged to the incarnation that has just ended, and would
    /// otherwise be mistaken for the next incarnation's log.
    Discard,
    /// Keep it, because it may belong to another incarnation.
    Keep,
}

/// The result of opening the catalog's partitions at startup.
pub(crate) struct StartupResult {
    pub(crate) open_results: Vec<PartitionOpenResult>,
    /// The number of partitions that will be opened later.
    pub(crate) deferred_partition_count: usize,
    /// The directories that the catalog does not list. They are left unchanged, and their ids are
    /// reserved.
    pub(crate) dirs_missing_from_catalog: Vec<PathBuf>,
}

/// A partition that a change could not open or remove.
pub(crate) type FailedPartition = (PartitionId, ControlError);

/// Opens, closes and deletes partitions to match the catalog.
pub(crate) struct PartitionReconciler {
    dir: DataDir,
    shards: Shards,
    opener: PartitionOpener,
    trash: Trash,
    journals: Journals,
    deferred_opener: DeferredPartitionOpener,
    open_settings: PartitionOpenSettings,
    events: EventLogger,
    /// See [`Catalog::progress`](crate::streams::Catalog::progress).
    completed_step_count: AtomicU64,
}

impl PartitionReconciler {
    pub(crate) fn new(
        dir: DataDir,
        shards: Shards,
        settings: PartitionOpenSettings,
        tier: Option<&Tier>,
        jobs: CatalogJobQueue,
        journals: Journals,
        events: EventLogger,
    ) -> PartitionReconciler {
        let opener =
            PartitionOpener::new(dir.clone(), shards.clone(), settings, tier, events.clone());
        PartitionReconciler {
            trash: Trash::new(dir.clone(), jobs, events.clone()),
            deferred_opener: DeferredPartitionOpener::new(shards.clone()),
            journals,
            dir,
            shards,
            opener,
            open_settings: settings,
            events,
            completed_step_count: AtomicU64::new(0),
        }
    }

    pub(crate) fn completed_step_count(&self) -> u64 {
        self.completed_step_count.load(Ordering::Relaxed)
    }

    fn record_step_completed(&self) {
        self.completed_step_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Completes recorded deletions, and opens or defers every partition of the catalog.
    pub(crate) fn open_at_startup(
        &self,
        writer: &CatalogWriter,
        tracker: &StartupProgressTracker,
    ) -> StartupResult {
        let model = writer.model();
        self.opener.bare_mount_points(&model);
        let mut entries = Vec::new();
        let mut discarded = Vec::new();
        for step in startup_steps(&model) {
            match step {
                // The directory is already in the trash. Anything at its old path was created
                // afterwards.
                DirectoryStep::MoveToTrash(ended) if self.trash.path_in_trash(ended).exists() => {
                    self.events.log_directory_deletion_resumed(&self.trash.path_in_trash(ended));
                    discarded.push(ended);
                }
                DirectoryStep::MoveToTrash(ended) => {
                    // If the move fails, the next startup tries again.
                    let Ok(moved) = self.trash_dir_if_incarnation_matches(
                        &model,
                        ended,
                        UnidentifiedDirAction::Keep,
                    ) else {
                        continue;
                    };
                    if moved {
                        self.events
                            .log_directory_deletion_resumed(&self.dir.partition_dir(ended.id));
                    }
                    discarded.push(ended);
                }
                DirectoryStep::OpenPartition(entry) => entries.push(entry),
                DirectoryStep::ClosePartition(_) => {}
            }
        }
        let mut unlisted = self.dirs_missing_from_catalog(&model);
        let mut paths: Vec<_> =
            unlisted.iter().map(|(id, _)| self.dir.partition_dir(*id)).collect();
        let deferral =
            if self.open_settings.open_lazily { Deferral::All } else { Deferral::Unused };
        let deferred = self.defer_partition_opens(&model, &mut entries, deferral);
        let opened = self.opener.open_all(&model, &self.trash, entries, tracker, |_| {});
        let deleted: BTreeSet<_> = sort::into_tree(
            model.directory_tombstones().map(|ended| self.trash.path_in_trash(ended)),
        );
        let in_trash = list_dir(&self.dir.trash_dir()).unwrap_or_default().into_iter();
        paths.extend(in_trash.map(|entry| entry.path()).filter(|path| !deleted.contains(path)));
        paths.iter().for_each(|path| {
            self.events.log_directory_not_in_catalog(path, model.applied_log_index.is_some())
        });
        drop(model);
        self.trash.remove_in_background(discarded);
        unlisted.extend(dirs_with_unexpected_incarnation(&opened));
        writer.reserve_ids_of_unlisted_dirs(&unlisted);
        self.record_opened_partitions_in_catalog(writer);
        if !tracker.is_cancelled() && !self.deferred_opener.has_pending_journal_replays() {
            self.journals.replace_files_if_replayed(writer, EnginePhase::Running);
        }
        StartupResult {
            open_results: opened,
            deferred_partition_count: deferred,
            dirs_missing_from_catalog: paths,
        }
    }

    /// Removes from `entries` the partitions that will be opened later, and returns their number.
    fn defer_partition_opens(
        &self,
        model: &CatalogModel,
        entries: &mut Vec<PartitionEntry>,
        deferral: Deferral,
    ) -> usize {
        self.opener.register_partitions(model, entries);
        let mut deferred = Vec::new();
        entries.retain(|&PartitionEntry { id, incarnation, .. }| {
            let has_replay = self.journals.partitions_to_replay.contains(&id);
            let is_unused = self.journals.directory_creation() == DirectoryCreation::OnFirstUse
                && model.is_directory_creation_pending(incarnation)
                && !has_replay
                && matches!(self.dir.partition_dir(id).try_exists(), Ok(false));
            let sweep = match (is_unused, deferral) {
                (true, _) => BackgroundOpenPriority::OnRequestOnly,
                (false, Deferral::All) if has_replay => BackgroundOpenPriority::High,
                (false, Deferral::All) => BackgroundOpenPriority::Low,
                (false, Deferral::Unused) => return true,
            };
            deferred.push((id, sweep));
            false
        });
        self.deferred_opener.defer(&deferred);
        deferred.len()
    }

    /// Starts the thread that opens deferred partitions and replaces the journals, if there is such work.
    pub(crate) fn start_background_work(
        self: &Arc<Self>,
        jobs: CatalogJobQueue,
    ) -> std::io::Result<()> {
        if !self.open_settings.open_lazily
            && !self.journals.is_enabled()
            && self.journals.is_setup_complete()
        {
            return Ok(());
        }
        self.journals.notify_on_creation_request(self.deferred_opener.wakeup_callback());
        let reconciler = Arc::clone(self);
        self.deferred_opener
            .start(jobs, move |writer| reconciler.run_deferred_work(writer, EnginePhase::Running))
    }

    /// Opens the deferred partitions that are due, and replaces the journals when possible. Returns
    /// the delay until the next call, unless a wake-up comes first.
    pub(crate) fn run_deferred_work(
        &self,
        writer: &CatalogWriter,
        phase: EnginePhase,
    ) -> Option<Duration> {
        let due = self.deferred_opener.take_partitions_to_open(phase);
        let model = writer.model();
        let entries = due.iter().filter_map(|(id, _)| model.partition_entry(*id)).collect();
        let admit =
            |(id, _): &PartitionOpenResult| self.deferred_opener.release_waiting_requests(*id);
        let opened = self.opener.open_all(
            &model,
            &self.trash,
            entries,
            &StartupProgressTracker::default(),
            admit,
        );
        drop(model);
        // If a directory could not be created, as for lack of space or descriptors, defer the
        // partition again so that the next request retries.
        let not_created: BTreeSet<_> =
            sort::into_tree(opened.iter().filter(|o| is_io_error(&o.1)).map(|o| o.0));
        let again = due.into_iter().filter(|(id, priority)| {
            *priority == BackgroundOpenPriority::OnRequestOnly && not_created.contains(id)
        });
        self.deferred_opener.defer(&again.collect::<Vec<_>>());
        writer.reserve_ids_of_unlisted_dirs(
            &dirs_with_unexpected_incarnation(&opened).collect::<Vec<_>>(),
        );
        let record_after = self.deferred_opener.schedule_catalog_update(!opened.is_empty());
        if phase == EnginePhase::Closing || record_after == Some(Duration::ZERO) {
            self.record_opened_partitions_in_catalog(writer);
        }
        let can_replace = !self.deferred_opener.has_pending_journal_replays();
        let pause =
            can_replace.then(|| self.journals.replace_files_if_replayed(writer, phase)).flatten();
        let sweep = self.deferred_opener.has_pending_background_opens().then_some(Duration::ZERO);
        [sweep, pause, record_after].into_iter().flatten().min()
    }

    /// Stops the background thread. Call it after the catalog has been closed.
    pub(crate) fn stop_background_work(&self) {
        self.deferred_opener.stop();
    }

    pub(crate) fn opener(&self) -> &PartitionOpener {
        &self.opener
    }

    pub(crate) fn journals(&self) -> &Journals {
        &self.journals
    }

    /// Returns the directories that hold data but are not in the catalog. An unreadable directory
    /// counts as damaged.
    fn dirs_missing_from_catalog(
        &self,
        model: &CatalogModel,
    ) -> Vec<(PartitionId, PartitionDirContents)> {
        let listing = self.dir.list_partitions();
        listing.errors.iter().for_each(|error| self.events.log_directory_unreadable(error));
        let orphans = listing.ids.into_iter().filter(|id| !model.has_partition(*id));
        let orphans = orphans.map(|id| {
            (
                id,
                self.dir
                    .classify_partition_dir(id)
                    .unwrap_or(PartitionDirContents::DamagedManifest),
            )
        });
        orphans.filter(|(id, contents)| model.holds_live_data(*id, *contents)).collect()
    }

    /// Records in the catalog the directories and groups that were found while opening partitions.
    /// A failure is ignored: the catalog logs it, and the next startup finds them again.
    pub(crate) fn record_opened_partitions_in_catalog(&self, writer: &CatalogWriter) {
        let OpenFindings { first_uncreated, unlisted_groups: groups } = self.opener.take_findings();
        let plan = writer
            .model()
            .plan_recording_created_dirs_and_unlisted_groups(first_uncreated, &groups)
            .with_pending_directory_marks_cleared(
                self.opener.take_incarnations_with_new_directory(),
            );
        if !plan.is_empty() && writer.commit_change(|_| Ok(((), plan))).is_ok() {
            groups.iter().for_each(|group| self.events.log_consumer_group_recovered(*group));
        }
    }

    pub(crate) fn dir(&self) -> &DataDir {
        &self.dir
    }

    /// Returns the deletions that were completed since the last call.
    pub(crate) fn take_completed_deletions(&self) -> Vec<EndedIncarnation> {
        self.trash.take_completed_deletions()
    }

    /// Refuses a `plan` whose partitions would be created in, or deleted from, a replaced directory.
    /// A replica cannot refuse a committed change, so only its directory steps fail.
    pub(crate) fn check_directories_in_place(
        &self,
        model: &CatalogModel,
        plan: &ChangePlan,
    ) -> Result<(), CatalogError> {
        if model.applied_log_index.is_some() {
            return Ok(());
        }
        let refuse_if_replaced =
            |error: IoError| if error.is_replaced() { Err(error) } else { Ok(()) };
        for ended in &plan.ended_incarnations {
            self.dir.has_dir_to_delete(ended.id).map(drop).or_else(refuse_if_replaced)?;
        }
        let bare_mount_points = self.opener.bare_mount_points(model);
        for id in plan.created_partitions.iter().map(|it| it.id) {
            // The directory of a purged partition was checked as a deletion.
            if !model.has_partition(id) {
                self.dir.check_can_create(id).or_else(refuse_if_replaced)?;
            }
            let dir = self.dir.partition_dir(id);
            if let Some(empty) = bare_mount_points.above(&dir, model, &plan.ended_incarnations) {
                let why = format!(
                    "{} is empty, although it should hold partitions; mount its volume and restart, \
                     or accept their loss with `corelog-broker losses`",
                    empty.display()
                );
                return Err(IoError::other(IoOp::CreateDir, &dir, why).into());
            }
        }
        Ok(())
    }

    /// Carries out every step of the committed `plan`, even if some fail, and returns the failures.
    pub(crate) fn apply_plan(
        &self,
        model: &CatalogModel,
        plan: &ChangePlan,
    ) -> Vec<FailedPartition> {
        let mut closes = Vec::new();
        let mut to_open = Vec::new();
        let mut discarded = Vec::new();
        let mut failures = Vec::new();
        self.opener
            .forget_incarnations(plan.ended_incarnations.iter().map(|ended| ended.incarnation));
        for step in steps_after_change(plan) {
            match step {
                DirectoryStep::ClosePartition(id) => closes.push(id),
                DirectoryStep::MoveToTrash(ended) => {
                    self.close_partitions(std::mem::take(&mut closes));
                    self.record_step_completed();
                    self.deferred_opener.forget_closed_partition(ended.id);
                    self.journals.discard_batches(ended);
                    if !model.has_partition(ended.id) {
                        retry_while_busy(|| self.shards.retire(ended.id));
                    }
                    match self.trash_dir_if_incarnation_matches(
                        model,
                        ended,
                        UnidentifiedDirAction::Discard,
                    ) {
                        Ok(_) if model.has_partition(ended.id) => discarded.push(ended),
                        Ok(_) => {
                            self.trash.remove_symlink_to_empty_dir(ended.id);
                            discarded.push(ended);
                        }
                        Err(error) => {
                            failures.push((ended.id, open_failure_from_io_error(ended.id, error)));
                        }
                    }
                }
                DirectoryStep::OpenPartition(entry) => to_open.push(entry),
            }
        }
        self.defer_partition_opens(model, &mut to_open, Deferral::Unused);
        let mut results = self.open_partitions(model, to_open);
        if !discarded.is_empty() && results.iter().any(|(_, opened)| is_out_of_space(opened)) {
            // A purge on a full disk needs the space of the old logs for the new ones.
            self.trash.free_space_now(&discarded);
            let refused = results.extract_if(.., |(_, opened)| is_out_of_space(opened));
            let again = refused.filter_map(|(id, _)| model.partition_entry(id)).collect();
            results.extend(self.open_partitions(model, again));
        }
        self.trash.remove_in_background(discarded);
        failures.extend(results.into_iter().filter_map(|(id, opened)| Some((id, opened.err()?))));
        for (partition, topic_state) in &plan.retention_and_group_updates {
            self.opener.send_topic_state(model, *partition, topic_state);
        }
        failures
    }

    pub(crate) fn open_partitions(
        &self,
        model: &CatalogModel,
        entries: Vec<PartitionEntry>,
    ) -> Vec<PartitionOpenResult> {
        self.opener.open_all(
            model,
            &self.trash,
            entries,
            &StartupProgressTracker::default(),
            |(_, result)| {
                // A failed partition is retried indefinitely, so a failure does not count as
                // progress.
                if result.is_ok() {
                    self.record_step_completed();
                }
            },
        )
    }

    /// Returns the error for a partition that opened, but whose recovered data could not be made
    /// durable. If `report` has no error code, the cause is a full disk.
    pub(crate) fn not_durable_error(&self, id: PartitionId, report: &OpenReport) -> ControlError {
        let source = std::io::Error::from_raw_os_error(report.replay_errno.unwrap_or(libc::ENOSPC));
        open_failure_from_io_error(
            id,
            IoError::new(IoOp::Write, self.dir.partition_dir(id), source),
        )
    }

    /// Stops the thread that empties the trash.
    pub(crate) fn stop_trash_thread(&self) {
        self.trash.stop_removal_thread();
    }

    /// Closes the partitions. Errors are ignored, because their data is about to be deleted.
    fn close_partitions(&self, ids: Vec<PartitionId>) {
        for run in ids.chunks(CLOSES_IN_FLIGHT_MAX) {
            let calls: Vec<_> = run.iter().map(|id| (*id, self.shards.close(*id))).collect();
            for (id, call) in calls {
                self.wait_for_partition_close(id, call);
                self.record_step_completed();
            }
        }
    }

    fn wait_for_partition_close(&self, id: PartitionId, mut call: Call<(), ControlError>) {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while let Err(error) = call.wait() {
            let again = match error {
                ControlError::Unavailable(Unavailable::Busy) => true,
                ControlError::InUse(_) => Instant::now() < deadline,
                _ => false,
            };
            if !again {
                break;
            }
            thread::sleep(BUSY_RETRY_DELAY);
            call = self.shards.close(id);
        }
    }

    /// Moves the directory of `ended` to the trash. Returns false, and keeps the directory, if it
    /// does not belong to that incarnation.
    fn trash_dir_if_incarnation_matches(
        &self,
        model: &CatalogModel,
        ended: EndedIncarnation,
        if_unidentified: UnidentifiedDirAction,
    ) -> Result<bool, IoError> {
        let exists = self.dir.has_dir_to_delete(ended.id)?;
        // The path may already hold a newer incarnation, or files that were put there from outside.
        let should_discard = match self.dir.classify_partition_dir(ended.id) {
            Ok(PartitionDirContents::ManifestWithIncarnation(found)) => found == ended.incarnation,
            Err(error) if if_unidentified == UnidentifiedDirAction::Keep => return Err(error),
            _ => if_unidentified == UnidentifiedDirAction::Discard,
        };
        let discarded = match should_discard && exists {
            true => self.trash.discard_partition_dir(model, ended).map(|()| true),
            false => Ok(false),
        };
        if !discarded.as_ref().is_err_and(IoError::is_replaced) {
            self.dir.known_dirs().forget(&self.dir.partition_dir(ended.id));
        }
        if should_discard && !exists {
            self.dir.remove_empty_parents(ended.id);
        }
        discarded
    }
}

/// Returns the directories that did not open because they belong to another incarnation.
fn dirs_with_unexpected_incarnation(
    opened: &[PartitionOpenResult],
) -> impl Iterator<Item = (PartitionId, PartitionDirContents)> {
    let found = |(id, result): &PartitionOpenResult| {
        Some((*id, PartitionDirContents::ManifestWithIncarnation(unexpected_incarnation(result)?)))
    };
    opened.iter().filter_map(found)
}
