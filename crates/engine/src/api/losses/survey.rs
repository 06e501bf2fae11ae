//! Finds lost data of every kind, and checks whether another copy, such as the bucket's, still
//! holds it. All requests of one survey share a deadline.

use std::collections::VecDeque;
use std::fs;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use corelog_format::{FileKind, parse_file_name};
use corelog_io::sort;
use corelog_shard::{
    Call, ClientLimits, ControlError, FailureReason, PartitionId, ShardThread, Unavailable,
};
use corelog_storage::{LossQuery, LostRange, OpenError};
use futures_timer::Delay;

use super::{Loss, LossId, LossState};
use crate::api::client::Client;
use crate::catalog::{PartitionIncarnation, now_us};
use crate::data_dir::{DataDir, PartitionDirContents, list_dir};
use crate::lifecycle::operator_decision::OperatorDecisionMarker;
use crate::lifecycle::tier::bucket_check::{BucketCheckError, block_on_until};
use crate::limits::{BUSY_RETRY_DELAY, FOREVER};

/// The number of partitions that are scanned concurrently.
const CONCURRENT_PARTITION_SCANS: usize = 8;
/// A survey stops after the partition that brings the total number of losses to this value.
const LISTED_LOSSES_MAX: usize = 10_000;
const TIMED_OUT: &str = "the time ran out; raise --timeout";

/// A partition's response. `None` if the deadline has passed.
pub(super) type ResponseUnlessTimedOut<T> = Option<Result<T, ControlError>>;

/// The context of one call that lists or accepts losses.
pub(crate) struct LossSurvey<'a> {
    pub(super) client: &'a Client,
    pub(super) dir: &'a DataDir,
    pub(super) deadline: Instant,
    /// Whether the bucket could be read. If it could not, every loss is uncertain.
    pub(super) bucket_status: Result<(), BucketCheckError>,
    shard_client: corelog_shard::Client,
}

impl<'a> LossSurvey<'a> {
    pub(super) fn with_bucket_check(
        client: &'a Client,
        timeout: Option<Duration>,
    ) -> Result<Self, ControlError> {
        if ShardThread::is_current() {
            return Err(Unavailable::OnShard.into());
        }
        let control = &*client.control;
        let survey = LossSurvey::without_bucket_check(client, timeout);
        let mut incarnations =
            Vec::from_iter(control.catalog.model().partitions_by_incarnation().into_keys());
        sort::ascending(&mut incarnations);
        let bucket_status = control
            .reconciler
            .opener()
            .bucket_checker
            .verify_bucket_identity(&incarnations, survey.deadline);
        Ok(LossSurvey { bucket_status, ..survey })
    }

    /// Creates a survey that has not checked the bucket. It must not be used to accept a loss.
    pub(crate) fn without_bucket_check(client: &'a Client, timeout: Option<Duration>) -> Self {
        let control = &*client.control;
        let deadline = Instant::now() + timeout.unwrap_or(FOREVER).min(FOREVER);
        // `pinned` makes requests to a deleted partition fail, instead of reaching a new partition
        // that reuses its id.
        let shard_client = control.shards.client(&ClientLimits::default()).pinned();
        LossSurvey {
            client,
            dir: control.reconciler.dir(),
            deadline,
            bucket_status: Ok(()),
            shard_client,
        }
    }

    pub(super) fn all_losses(&self, query: LossQuery) -> Result<Vec<Loss>, ControlError> {
        let mut losses = self.journal_losses();
        let partitions = self.client.control.incarnations_of_ever_used_partitions();
        if self.bucket_status == Err(BucketCheckError::TimedOut) {
            // The object store did not respond. Each partition query would wait for it again, so
            // report all partitions as unverified instead.
            losses.extend(
                partitions
                    .into_iter()
                    .map(|it| unverified_loss(it.id, &BucketCheckError::TimedOut)),
            );
            return Ok(losses);
        }
        let mut waiting = partitions.into_iter();
        let mut sent = VecDeque::new();
        // These do not count towards the limit, so that they cannot hide an unresolved loss.
        let mut skipped = Vec::new();
        while losses.len() < LISTED_LOSSES_MAX {
            let next = waiting.by_ref().take(CONCURRENT_PARTITION_SCANS - sent.len());
            sent.extend(next.map(|it| {
                (
                    it,
                    self.send_if_before_deadline(|| self.shard_client.losses(it.id, query.clone())),
                )
            }));
            let Some((PartitionIncarnation { id, incarnation }, call)) = sent.pop_front() else {
                break;
            };
            let response =
                self.wait_retrying_on_busy(call, || self.shard_client.losses(id, query.clone()));
            let has_responded = matches!(response, Some(Ok(_)));
            let found = self.partition_losses(id, response);
            if !self.client.control.is_incarnation_deleted(id, incarnation) {
                losses.extend(found?);
                if has_responded {
                    let timed_out = || vec![unverified_loss(id, &TIMED_OUT)];
                    skipped.extend(self.skipped_losses(id).unwrap_or_else(timed_out));
                }
            }
        }
        losses.extend(skipped);
        Ok(losses)
    }

    /// The accepted losses among a partition's retained offsets. `None` if the deadline has passed.
    fn skipped_losses(&self, id: PartitionId) -> Option<Vec<Loss>> {
        let gaps = self.query_lost_ranges(id, &LossQuery::Accepted)?.unwrap_or_default();
        if gaps.is_empty() {
            return Some(Vec::new());
        }
        let bounds = self.call_with_deadline(|| self.client.log(id).bounds())?;
        let start = bounds.map_or(0, |it| it.visible_start);
        let mut gaps = Vec::from_iter(gaps.iter().map(|it| (it.offsets.start, it.offsets.end)));
        sort::ascending(&mut gaps);
        let retained = gaps.into_iter().map(|(first, end)| first.max(start)..end);
        let loss = |offsets: Range<u64>| {
            let cause = "accepted as lost, or removed by `corelog-dump repair`";
            let loss = Loss::starting_at_offset(LossId::Messages(id, offsets.clone()), 0, cause);
            Loss { offsets, state: LossState::Skipped, ..loss }
        };
        Some(retained.filter(|offsets| !offsets.is_empty()).map(loss).collect())
    }

    /// Sends the request that `make` creates, unless the deadline has passed.
    fn send_if_before_deadline<T>(&self, make: impl Fn() -> T) -> Option<T> {
        (Instant::now() < self.deadline).then(make)
    }

    fn wait_retrying_on_busy<T>(
        &self,
        call: Option<Call<T, ControlError>>,
        resend: impl Fn() -> Call<T, ControlError>,
    ) -> ResponseUnlessTimedOut<T> {
        let call = call?;
        block_on_until(self.deadline, async {
            let mut result = call.await;
            while let Err(ControlError::Unavailable(Unavailable::Busy)) = result {
                Delay::new(BUSY_RETRY_DELAY).await;
                result = resend().await;
            }
            result
        })
    }

    pub(super) fn call_with_deadline<T>(
        &self,
        make: impl Fn() -> Call<T, ControlError>,
    ) -> ResponseUnlessTimedOut<T> {
        self.wait_retrying_on_busy(self.send_if_before_deadline(&make), make)
    }

    pub(super) fn query_lost_ranges(
        &self,
        id: PartitionId,
        query: &LossQuery,
    ) -> ResponseUnlessTimedOut<Vec<LostRange>> {
        self.call_with_deadline(|| self.shard_client.losses(id, query.clone()))
    }

    pub(super) fn incarnation(&self, id: PartitionId) -> Option<u64> {
        self.client.control.catalog.model().incarnation(id)
    }

    /// Marks `loss` as uncertain if the bucket or the volume that holds `dir` is unavailable. This
    /// applies to every kind of loss.
    fn mark_uncertain_if_storage_unreachable(&self, mut loss: Loss, dir: &Path) -> Loss {
        if let Err(why) = &self.bucket_status {
            loss = loss.with_unreadable_copy("bucket", why);
        }
        let is_dangling = |path: &&Path| path.is_symlink() && !path.exists();
        if let Some(link) = dir.ancestors().find(is_dangling) {
            let why = format!(
                "{} does not exist; mount it and restart, or if it is lost, remove the link {}",
                fs::read_link(link).unwrap_or_default().display(),
                link.display()
            );
            loss = loss.with_unreadable_copy("linked directory", &why);
        }
        loss
    }

    /// Returns one loss for each partition that a lost journal has made read-only.
    pub(super) fn journal_losses(&self) -> Vec<Loss> {
        let all = &self.client.control.reconciler.journals().losses;
        let dir = self.dir.journal_dir();
        let evidence = Vec::from_iter(all.iter().map(|it| &*it.acceptance_marker_line)).join("\n");
        let is_restored = all.iter().any(|journal| journal.is_lost_file_replaced());
        let mut losses = Vec::new();
        for journal in all.iter().filter(|journal| !journal.was_accepted_at_startup) {
            let state = match OperatorDecisionMarker::for_loss_acceptance(&dir)
                .applies_to_problem(&journal.acceptance_marker_line)
            {
                _ if is_restored => LossState::Returned,
                true => LossState::Accepted,
                false => LossState::Lost,
            };
            let live = journal
                .affected_partition_incarnations
                .iter()
                .filter(|it| self.incarnation(it.id) == Some(it.incarnation));
            let mut partitions = Vec::from_iter(live.map(|it| Some(it.id)));
            partitions.extend(partitions.is_empty().then_some(None));
            for partition in partitions {
                let bounds = partition
                    .and_then(|id| self.call_with_deadline(|| self.client.log(id).bounds())?.ok());
                let loss = Loss::starting_at_offset(
                    LossId::Journal,
                    bounds.map_or(0, |it| it.end),
                    &journal.cause,
                );
                let loss = Loss { partition, state, evidence: evidence.clone(), ..loss };
                losses.push(self.mark_uncertain_if_storage_unreachable(loss, &dir));
            }
        }
        losses
    }

    /// The losses of a partition, given its response to a query.
    pub(super) fn partition_losses(
        &self,
        id: PartitionId,
        response: ResponseUnlessTimedOut<Vec<LostRange>>,
    ) -> Result<Vec<Loss>, ControlError> {
        let Some(incarnation) = self.incarnation(id) else { return Ok(Vec::new()) };
        let losses = match response {
            None => vec![unverified_loss(id, &TIMED_OUT)],
            Some(Ok(ranges)) => match ranges.first() {
                Some(lost) if lost.offsets.end == u64::MAX => {
                    vec![self.directory_loss(id, incarnation, Some(lost.offsets.start))]
                }
                _ => [self.message_losses(id, ranges), self.tail_losses(id, incarnation)].concat(),
            },
            Some(Err(ControlError::Unavailable(Unavailable::UnknownPartition(_)))) => Vec::new(),
            Some(Err(ControlError::Unavailable(Unavailable::PartitionFailed(failure)))) => {
                match &failure.reason {
                    FailureReason::Open(error) if matches!(**error, OpenError::Missing { .. }) => {
                        vec![self.directory_loss(id, incarnation, None)]
                    }
                    _ => vec![unverified_loss(id, &failure)],
                }
            }
            Some(Err(error)) => return Err(error),
        };
        let dir = self.dir.partition_dir(id);
        Ok(losses
            .into_iter()
            .map(|loss| self.mark_uncertain_if_storage_unreachable(loss, &dir))
            .collect())
    }

    /// Describes the loss of a partition's directory. `served_end` is the end of the log, if the
    /// partition is serving messages from the bucket.
    fn directory_loss(&self, id: PartitionId, incarnation: u64, served_end: Option<u64>) -> Loss {
        let cause = "the directory is missing or empty";
        let mut loss =
            Loss::starting_at_offset(LossId::Directory(id), served_end.unwrap_or(0), cause);
        match self.dir.classify_partition_dir(id) {
            Ok(PartitionDirContents::Empty) => {}
            Ok(_) => return Loss { state: LossState::Returned, ..loss },
            Err(error) => return unverified_loss(id, &error),
        }
        let bucket = &self.client.control.reconciler.opener().bucket_checker;
        match self
            .bucket_status
            .clone()
            .and_then(|()| bucket.describe_loss(incarnation, self.deadline))
        {
            Ok(found) => {
                loss.offsets.start = found.bucket_end_offset.max(loss.offsets.start);
                loss.evidence = found.acceptance_marker_line;
            }
            Err(why) => return loss.with_unreadable_copy("bucket", &why),
        }
        loss.tried.extend(
            bucket.may_have_messages_in_bucket().then(|| "bucket (not stored there)".to_owned()),
        );
        // Report a recorded decision as `Accepted` only if the partition is open. Otherwise it
        // stays `Lost`, so that the operator can accept the loss again, which retries opening the
        // partition.
        if served_end.is_some()
            && OperatorDecisionMarker::for_loss_acceptance(&self.dir.partition_dir(id))
                .applies_to_problem(&loss.evidence)
        {
            loss.state = LossState::Accepted;
        }
        loss
    }

    fn message_losses(&self, id: PartitionId, ranges: Vec<LostRange>) -> Vec<Loss> {
        if ranges.is_empty() {
            return Vec::new();
        }
        let files = self.segment_files(id);
        let loss =
            |LostRange {
                 offsets, cause, tried, is_uncertain, absent_from, is_returned, ..
             }| {
                let is_restored = |from| files.any_changed_file_begins_in(from..offsets.end);
                let state = match is_returned || absent_from.is_some_and(is_restored) {
                    true => LossState::Returned,
                    false if is_uncertain && tried.is_empty() => LossState::Unverified,
                    false => LossState::Lost,
                };
                let evidence = files.damage_fingerprint(&offsets);
                let partition = Some(id);
                let id = LossId::Messages(id, offsets.clone());
                Loss { id, partition, offsets, cause, tried, is_uncertain, state, evidence }
            };
        ranges.into_iter().map(loss).collect()
    }

    pub(super) fn segment_files(&self, id: PartitionId) -> SegmentFiles {
        let started_us = self.client.control.reconciler.opener().created_at_us;
        let segment = |entry: &fs::DirEntry| {
            let (base, kind) = parse_file_name(entry.file_name().to_str()?)?;
            let file = entry.metadata().ok().filter(|it| kind == FileKind::Log && it.len() > 0)?;
            let changed_us = file.ctime() * 1_000_000 + file.ctime_nsec() / 1000;
            Some((base, (started_us..=now_us()).contains(&(changed_us as u64))))
        };
        let entries = list_dir(&self.dir.partition_dir(id)).unwrap_or_default();
        let files = entries.iter().filter_map(segment).collect();
        SegmentFiles {
            incarnation: self.incarnation(id).unwrap_or(0),
            base_offsets_and_changed_since_startup: files,
        }
    }
}

/// The segment files of a partition that are not empty.
pub(super) struct SegmentFiles {
    incarnation: u64,
    /// The first offset of each file, and whether the file has changed since the engine started.
    base_offsets_and_changed_since_startup: Vec<(u64, bool)>,
}

impl SegmentFiles {
    /// Returns the [`Loss::evidence`] for the loss of `offsets`. The text changes if the partition
    /// is replaced or a file is restored, which invalidates a decision that was based on it.
    pub(super) fn damage_fingerprint(&self, offsets: &Range<u64>) -> String {
        let files = self
            .base_offsets_and_changed_since_startup
            .iter()
            .filter(|(base, _)| offsets.contains(base))
            .count();
        format!("incarnation {} has {files} files there", self.incarnation)
    }

    /// True if a file that may hold some of `offsets` has changed since the engine started.
    pub(super) fn any_changed_file_may_hold(&self, offsets: Range<u64>) -> bool {
        let bases = self.base_offsets_and_changed_since_startup.iter().map(|(base, _)| *base);
        self.any_changed_file_begins_in(
            bases.filter(|base| *base <= offsets.start).max().unwrap_or(0)..offsets.end,
        )
    }

    /// Whether a file that has changed since the engine started begins within `offsets`.
    fn any_changed_file_begins_in(&self, offsets: Range<u64>) -> bool {
        self.base_offsets_and_changed_since_startup
            .iter()
            .any(|(base, has_changed)| *has_changed && offsets.contains(base))
    }
}

pub(super) fn unverified_loss(id: PartitionId, why: &dyn std::fmt::Display) -> Loss {
    let loss = Loss::starting_at_offset(LossId::Directory(id), 0, &format!("not verified: {why}"));
    Loss { state: LossState::Unverified, is_uncertain: true, ..loss }
}
