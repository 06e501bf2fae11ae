//! Recovers a partition at startup, and moves the end of a closed partition's log.
//!
//! | module | role |
//! | --- | --- |
//! | `survey` | reads the directory, the manifests and the log's tail; changes nothing |
//! | `plan` | turns the findings into steps, using `decision_table`; performs no I/O |
//! | `execute` | runs the steps; makes no decisions |
//!
//! Each round first makes the directory's state durable and completes interrupted operations. It
//! then walks the log's tail, saves evidence of any damage, changes the files, and finally moves
//! the durable mark. After a crash at any step, the next recovery arrives at the same log.

mod decision_table;
mod execute;
mod journal_bypass;
pub(crate) mod plan;
mod report;
mod step;
mod survey;

pub use report::{OpenDamage, OpenReport};
pub(crate) use survey::PartitionDirMetadata;
pub(crate) use survey::bucket::fetch_published_manifest;

use std::io::ErrorKind;
use std::rc::Rc;

use corelog_format::{JournalTear, Mark};
use corelog_io::task::boxed;
use corelog_io::{Clock, IoError, IoOp, Platform};

use self::decision_table::RecoveryAction;
use self::execute::{ActiveSegment, StepExecutor};
use self::plan::closed_log_change::ClosedLogChange;
use self::plan::{DiskWritability, RecoveryContext};
use self::step::RecoveryStep;
use self::survey::DirSurvey;
use self::survey::walk::{self, TailWalkResult};
use crate::config::{Location, LogConfig};
use crate::dir::manifest::{MANIFEST_FILE, ManifestState};
use crate::dir::{DirReader, PartitionDir};
use crate::error::OpenError;
use crate::journal::backlog::BacklogEntry;
use crate::resources::scheduler::close_if_last_reference;
use crate::resources::{FileOf, Shared};
use crate::segment::index::SparseIndex;

/// The state that recovery hands over to a running partition.
pub(crate) struct OpenedLog<P: Platform> {
    /// The first offset of each segment, ascending. The last segment is the active one.
    pub(crate) segment_base_offsets: Vec<u64>,
    pub(crate) end: Mark,
    /// The active segment's index. The next field is that segment's locked file, which can be
    /// `None` only if `read_only_cause` is set.
    pub(crate) active_index: SparseIndex,
    pub(crate) active_file: Option<Rc<FileOf<P>>>,
    /// The bytes of the active segment from its last block boundary to its end.
    pub(crate) partial_last_block: Vec<u8>,
    pub(crate) manifest: ManifestState,
    pub(crate) dir_metadata: PartitionDirMetadata,
    /// The error that makes the partition refuse appends.
    pub(crate) read_only_cause: Option<IoError>,
    /// The end of the durable data, if that is before `end`. Set only if `read_only_cause` is.
    pub(crate) unsynced_from: Option<Mark>,
}

impl<P: Platform> OpenedLog<P> {
    /// True if recovery changed nothing, because the file system is read-only.
    pub(crate) fn is_read_only(&self) -> bool {
        self.unsynced_from.is_some()
            && self.read_only_cause.as_ref().is_some_and(IoError::is_read_only)
    }

    /// Releases the active segment's lock, before the log is changed or recovered again.
    pub(crate) async fn close_file(&mut self) -> Result<(), IoError> {
        close_if_last_reference(self.active_file.take()).await
    }
}

/// Recovers or creates the log. `journaled` lists the partition's batches in the journal. If the
/// partition was closed after a fault, `synced_end` is the point up to which its segments were
/// durable.
pub(crate) async fn open<P: Platform>(
    shared: &Shared<P>,
    location: &Location,
    config: &LogConfig,
    mut journaled: &[BacklogEntry],
    synced_end: Option<Mark>,
) -> Result<(OpenedLog<P>, OpenReport), OpenError> {
    let dir = PartitionDir::new(shared.clone(), Rc::new(location.clone()));
    let clock = shared.platform().clock();
    let mut context = RecoveryContext {
        location,
        config,
        journaled,
        synced_end,
        is_replica: shared.has_replicas(),
        is_tiered: shared.tier().is_some(),
        now_us: clock.now_us().max(shared.last_timestamp_us(location)),
        assigned_timestamp_upper_bound_us: clock.ceiling_us(),
        disk_writability: DiskWritability::Writable,
        progress: plan::RecoveryProgress::default(),
    };
    let mut report = OpenReport::default();
    let mut fault = None;
    let batch_count = journaled.len();
    for round in 0..context.recovery_rounds_max() {
        let reader = DirReader::new(&dir);
        let (mut survey, manifest) =
            boxed(survey_after_pending_truncation(&dir, config, context.disk_writability)).await?;
        if survey.has_quarantine_dir && !journaled.is_empty() {
            survey.read_recorded_journal_tears(&reader).await?;
        }
        if round == 0 {
            report.earlier_damage.extend(&survey.dir_metadata.damage_marker_offsets);
            journaled = &journaled[survey.voided_journal_batch_count(&context)..];
            context.journaled = journaled;
            // Skip journaled batches whose offsets the log has since assigned to other messages. On
            // a replica, replication decides which batches to keep instead.
            if !context.is_replica
                && let Some(first) =
                    boxed(survey.first_superseded_journal_batch(&reader, &context)).await?
            {
                context.journaled = &journaled[..first];
            }
        }
        survey.dir_metadata.voided_journal_batch_count = batch_count - journaled.len();
        survey.dir_metadata.superseded_journal_batch_count =
            journaled.len() - context.journaled.len();
        let mut executor = StepExecutor::new(&dir, config, manifest, &mut report);
        match boxed(run_recovery_round(&mut context, survey, &mut executor)).await {
            Ok(Some(mut opened)) => {
                opened.read_only_cause = fault.or(opened.read_only_cause);
                if context.disk_writability == DiskWritability::ReadOnly {
                    // If the durable end is unknown, any valid batch may have been acknowledged and is served.
                    opened.unsynced_from.get_or_insert(opened.end);
                    report.replay_errno = opened
                        .read_only_cause
                        .as_ref()
                        .and_then(|error| error.source.raw_os_error());
                }
                (report.read_only, report.unsynced) =
                    (opened.read_only_cause.is_some(), opened.unsynced_from.is_some());
                let is_writable = opened.active_file.is_some() && !report.unsynced;
                assert!(report.read_only || is_writable, "a writable log is open and durable");
                return Ok((opened, report));
            }
            Ok(None) => {}
            Err(OpenError::Io(error))
                if error.is_full() && context.try_degrade_after_disk_full() =>
            {
                fault = Some(error)
            }
            Err(OpenError::Io(error))
                if boxed(DirReader::new(&dir).is_file_system_read_only(&error)).await
                    && context.try_switch_to_read_only() =>
            {
                fault = Some(error)
            }
            Err(error) => return Err(error),
        }
        boxed(executor.run(vec![RecoveryStep::CloseActiveSegment])).await?;
    }
    unreachable!("every round that requests another one makes progress")
}

/// Surveys the directory, after carrying out a truncation that its manifest names as pending. The
/// log cannot be served before that, not even read-only.
async fn survey_after_pending_truncation<P: Platform>(
    dir: &PartitionDir<P>,
    config: &LogConfig,
    writability: DiskWritability,
) -> Result<(DirSurvey, Option<ManifestState>), OpenError> {
    for _ in 0..2 {
        let (survey, manifest) = boxed(DirSurvey::read(&DirReader::new(dir), writability)).await?;
        let Some(steps) = plan::recorded_truncation::plan_completion(&survey) else {
            return Ok((survey, manifest));
        };
        let mut report = OpenReport::default();
        boxed(StepExecutor::new(dir, config, manifest, &mut report).run(steps)).await?;
    }
    Err(IoError::other(IoOp::Write, dir.path(MANIFEST_FILE), "the disk does not keep writes")
        .into())
}

/// Plans and executes one round. Returns `None` if the directory must be surveyed again.
async fn run_recovery_round<P: Platform>(
    context: &mut RecoveryContext<'_>,
    mut survey: DirSurvey,
    executor: &mut StepExecutor<'_, P>,
) -> Result<Option<OpenedLog<P>>, OpenError> {
    let shared = &executor.dir.shared;
    let dir = &DirReader::new(executor.dir);
    context.progress.is_creating_log = survey.is_new_partition;
    if !context.is_replica && survey.needs_log_end_from_bucket(context.location) {
        survey.fetched_bucket_manifest =
            Some(boxed(fetch_published_manifest(shared, context.location)).await?);
    }
    let steps = plan::directory::plan_directory_preparation(context, &mut survey, executor.report);
    let is_read_only = context.disk_writability == DiskWritability::ReadOnly;
    let needs_write =
        || IoError::new(IoOp::Write, &dir.location.dir, ErrorKind::ReadOnlyFilesystem.into());
    if !is_read_only {
        boxed(executor.run(steps)).await?;
    }
    let mut continued = TailWalkResult::default();
    let (steps, outcome) = if survey.is_new_partition {
        plan::tail::plan_log_creation(&survey, executor.report)
    } else {
        let (walked, file) = boxed(walk::walk_tail(dir, context, &survey)).await?;
        executor.active_segment =
            file.map(|file| ActiveSegment { base_offset: walked.intact_end.segment, file });
        executor.report.bytes_read += walked.bytes_read;
        if let Some(steps) = plan::tail::plan_restore_from_journal(context, &walked) {
            if is_read_only {
                return Err(needs_write().into());
            }
            boxed(executor.run(steps)).await?;
            context.progress.last_journal_restore_offset = Some(walked.intact_end.next_offset);
            return Ok(None);
        }
        let planned = plan::tail::plan_tail_recovery(context, &survey, &walked, executor.report)?;
        if walked.rule().action != RecoveryAction::ContinueInNewSegment {
            continued = walked;
        }
        planned
    };
    let published_end =
        survey.dir_metadata.bucket_manifest_copy.as_ref().map_or(0, |remote| remote.end());
    if !is_read_only {
        boxed(executor.run(steps)).await?;
    } else if outcome.bounds.durable_mark.next_offset < published_end {
        // The bucket has offsets beyond the local files, and a read-only file system cannot record
        // that. Polls would mistake the end of the local files for the end of the log.
        return Err(needs_write().into());
    }
    executor.report.cut_bytes += outcome.truncated_bytes;
    if context.disk_writability == DiskWritability::Writable
        && executor.manifest_commit_error.is_none()
        && let Some(steps) =
            plan::closed_log_change::plan_pending_truncation_or_bucket_reconciliation(
                context,
                &survey,
                &outcome,
                executor.report,
            )
    {
        return boxed(executor.run(steps)).await.map(|()| None);
    }
    Ok(Some(OpenedLog {
        segment_base_offsets: outcome.segment_base_offsets,
        end: outcome.bounds.durable_mark,
        // An empty segment may have been created again, without its index file.
        active_index: match outcome.bounds.durable_mark.position {
            0 => SparseIndex::default(),
            _ => continued.index,
        },
        active_file: executor.active_segment.take().map(|active| active.file),
        partial_last_block: continued.partial_last_block,
        manifest: executor.manifest.take().unwrap_or(ManifestState::new(outcome.bounds)),
        dir_metadata: survey.dir_metadata,
        read_only_cause: executor
            .manifest_commit_error
            .take()
            .or(executor.dir.check_not_failed().err()),
        unsynced_from: outcome.unsynced_from,
    }))
}

/// Applies `change` to the files of a closed partition, durably.
pub(crate) async fn apply_change<P: Platform>(
    dir: &PartitionDir<P>,
    config: &LogConfig,
    change: ClosedLogChange,
) -> Result<(), OpenError> {
    let (survey, manifest) =
        boxed(DirSurvey::read(&DirReader::new(dir), DiskWritability::Writable)).await?;
    let lost =
        || IoError::other(IoOp::Read, dir.path(MANIFEST_FILE), "the manifest became unreadable");
    let steps = change.plan(&survey, survey.bounds.ok_or_else(lost)?, dir.shared.tier().is_some());
    boxed(StepExecutor::new(dir, config, manifest, &mut OpenReport::default()).run(steps)).await
}

/// Saves journaled batches that will not be replayed to the quarantine directory.
pub(crate) async fn quarantine_batches<P: Platform>(
    dir: &PartitionDir<P>,
    config: &LogConfig,
    batches: &[BacklogEntry],
    tear: Option<JournalTear>,
    report: &mut OpenReport,
) -> Result<(), OpenError> {
    boxed(
        StepExecutor::new(dir, config, None, report)
            .run(plan::replay::quarantine_step(batches, tear).into_iter().collect()),
    )
    .await
}
