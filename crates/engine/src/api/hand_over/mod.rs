//! Hand-over, the planned move of a node: runs an engine without clients, and blocks until all its
//! data is in its bucket.

mod monitored_store;
mod object_verifier;
pub(crate) mod report;
mod verify;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corelog_io::task::join_all;
use corelog_storage::{Condition, Operation, Verdict};
use futures_lite::future::{block_on, or};
use futures_timer::Delay;

use self::monitored_store::MonitoredStore;
use self::object_verifier::ObjectVerifier;
use self::report::{HandOverError, HandOverProgress};
use self::verify::VerifyError;
use crate::api::builder::EngineBuilder;
use crate::api::client::Client;
use crate::api::losses::{Loss, LossSurvey};
use crate::catalog::PartitionIncarnation;
use crate::lifecycle::tier::bucket_reader::CONCURRENT_PARTITIONS_MAX;
use crate::lifecycle::tier::settings::Tier;

/// The pause between checks while the hand-over makes no progress.
const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Opens the engine of `builder` with `tier`, seals and uploads every segment, publishes the
/// consumer offsets, the catalog and the embedder's files, and closes the engine. A
/// [`restore`](crate::tier::restore) then loses nothing, unless the directory has been used in
/// between.
///
/// It succeeds only after reading all that back from the bucket. It downloads every segment, and
/// replaces a damaged one from the disk. Only accepted losses may be missing. Nothing is evicted
/// unless space is low. It applies no retention and deletes no objects. `on_progress` is called
/// about five times a second.
///
/// # Errors
/// See [`HandOverError`]. It gives up when no transfer has made progress for `timeout`, or after 20
/// s if the store has never responded.
pub fn hand_over(
    builder: EngineBuilder,
    tier: &Tier,
    timeout: Duration,
    mut on_progress: impl FnMut(HandOverProgress),
) -> Result<HandOverProgress, HandOverError> {
    hand_over_while(builder, tier, timeout, |progress, _| {
        on_progress(progress);
        true
    })
}

/// For tests: a [`hand_over`] that also times out when `waits` returns false. `waits` receives the
/// progress and the cause that a timeout would report.
#[doc(hidden)]
pub fn hand_over_while(
    builder: EngineBuilder,
    tier: &Tier,
    timeout: Duration,
    waits: impl FnMut(HandOverProgress, &str) -> bool,
) -> Result<HandOverProgress, HandOverError> {
    let store = MonitoredStore::new(Arc::clone(&tier.store));
    let mut tier = tier.clone().offsets_every(Duration::ZERO).local_bytes(u64::MAX).local_age(None);
    (tier.store, tier.seals_segments_immediately) = (Arc::new(store.clone()), true);
    let engine = builder.one_off().open_lazily(false).tier(tier.clone()).open()?;
    let client = engine.client();
    if client.catalog().applied().is_some() {
        return Err(HandOverError::Member);
    }
    let entries = client.control.catalog.model().partition_entries();
    let pending: VecDeque<_> = entries
        .into_iter()
        .map(|entry| PartitionIncarnation { id: entry.id, incarnation: entry.incarnation })
        .collect();
    fail_on_unaccepted_tail_loss(&client, &pending, timeout)?;
    let progress = HandOverProgress { partitions: pending.len(), ..HandOverProgress::default() };
    let pending_reason = RefCell::new("the store does not respond".to_owned());
    let run = HandOverRun {
        object_verifier: ObjectVerifier::new(&tier),
        client,
        tier,
        store,
        progress: Cell::new(progress),
        why_still_pending: pending_reason,
    };
    block_on(or(
        run.wait_until_all_is_in_bucket(pending),
        run.report_progress_until_stalled(timeout, waits),
    ))?;
    engine.close_blocking()?;
    Ok(run.progress())
}

/// Fails if recovery has truncated messages whose loss was not accepted, because their only copy is
/// in this directory's quarantine.
fn fail_on_unaccepted_tail_loss(
    client: &Client,
    partitions: &VecDeque<PartitionIncarnation>,
    timeout: Duration,
) -> Result<(), HandOverError> {
    let survey = LossSurvey::without_bucket_check(client, Some(timeout));
    partitions.iter().try_for_each(|&PartitionIncarnation { id: partition, incarnation }| {
        let Some(Loss { cause, .. }) = survey.tail_losses(partition, incarnation).pop() else { return Ok(()) };
        let why = format!(
            "{cause}; run `corelog-broker losses` with the same --data and --tier to review and accept the loss"
        );
        Err(HandOverError::Partition { partition, why })
    })
}

struct HandOverRun {
    client: Client,
    tier: Tier,
    store: MonitoredStore,
    object_verifier: ObjectVerifier,
    progress: Cell<HandOverProgress>,
    /// What the bucket lacked at the last failed check, for the timeout's error message.
    why_still_pending: RefCell<String>,
}

impl HandOverRun {
    fn progress(&self) -> HandOverProgress {
        let activity = self.store.activity();
        HandOverProgress {
            uploaded_bytes: activity.uploaded_bytes,
            downloaded_bytes: activity.downloaded_bytes,
            ..self.progress.get()
        }
    }

    async fn wait_until_all_is_in_bucket(
        &self,
        mut pending: VecDeque<PartitionIncarnation>,
    ) -> Result<(), HandOverError> {
        self.fail_if_a_partition_cannot_upload().await?;
        self.wait_for_catalog_upload().await?;
        while !pending.is_empty() {
            let to_check: Vec<_> =
                pending.drain(..CONCURRENT_PARTITIONS_MAX.min(pending.len())).collect();
            let check = |&PartitionIncarnation { id, incarnation }: &_| {
                verify::check_partition_is_in_bucket(
                    &self.client,
                    &self.tier,
                    &self.object_verifier,
                    id,
                    incarnation,
                )
            };
            let mut progress = self.progress.get();
            for (partition, checked) in
                to_check.iter().zip(join_all(to_check.iter().map(check)).await)
            {
                match self.ok_or_record_why_pending(checked)? {
                    Some(damaged) => {
                        progress.verified += 1;
                        progress.damaged_segments += damaged;
                    }
                    None => pending.push_back(*partition),
                }
            }
            if self.progress.replace(progress) == progress {
                if self.client.control.tiering.as_ref().is_some_and(|it| it.status().is_fenced) {
                    return Err(HandOverError::NotOwner);
                }
                self.fail_if_a_partition_cannot_upload().await?;
                Delay::new(PROGRESS_CHECK_INTERVAL).await;
            }
        }
        self.fail_if_a_partition_cannot_upload().await?;
        self.wait_for_catalog_upload().await
    }

    /// Fails if a partition is in a condition that prevents the upload of its log.
    async fn fail_if_a_partition_cannot_upload(&self) -> Result<(), HandOverError> {
        let stats = loop {
            match self.client.stats().await {
                Ok(stats) => break stats,
                Err(error) => self.why_still_pending.replace(error.to_string()),
            };
            Delay::new(PROGRESS_CHECK_INTERVAL).await;
        };
        let mut partitions = stats.shards.iter().flat_map(|shard| &shard.partitions);
        partitions.try_for_each(|(id, it)| match it.verdict(Operation::HandOver) {
            Verdict::Proceed | Verdict::Wait(_) => Ok(()),
            Verdict::Fail(Condition::RestoredBackup | Condition::Fenced) => {
                Err(HandOverError::NotOwner)
            }
            Verdict::Fail(why) => {
                Err(HandOverError::Partition { partition: *id, why: why.to_string() })
            }
        })
    }

    async fn wait_for_catalog_upload(&self) -> Result<(), HandOverError> {
        while self
            .ok_or_record_why_pending(
                verify::check_catalog_is_in_bucket(&self.client, &self.tier).await,
            )?
            .is_none()
        {
            Delay::new(PROGRESS_CHECK_INTERVAL).await;
        }
        Ok(())
    }

    fn ok_or_record_why_pending<T>(
        &self,
        checked: Result<T, VerifyError>,
    ) -> Result<Option<T>, HandOverError> {
        match checked {
            Ok(value) => return Ok(Some(value)),
            Err(VerifyError::Failed(error)) => return Err(error),
            Err(VerifyError::NotUploadedYet(pending_reason)) => {
                self.why_still_pending.replace(pending_reason)
            }
        };
        Ok(None)
    }

    /// Passes the progress to `keep_waiting` periodically. Fails when there has been no progress
    /// for `timeout`, or when `keep_waiting` returns false.
    async fn report_progress_until_stalled(
        &self,
        timeout: Duration,
        mut keep_waiting: impl FnMut(HandOverProgress, &str) -> bool,
    ) -> Result<(), HandOverError> {
        let mut last = self.progress();
        let mut since = Instant::now();
        loop {
            let has_responded = self.store.activity().has_responded;
            let timeout =
                if has_responded { timeout } else { timeout.min(self.tier.first_response_timeout) };
            let cause = match &self.store.activity().last_error {
                Some(error) => format!("the store's last error was: {error}"),
                None if !has_responded => format!("{} did not respond", self.tier.store.location()),
                None => "the store reported no error; see the warnings in the log".to_owned(),
            };
            let why = format!("{}; {cause}", self.why_still_pending.borrow());
            if since.elapsed() >= timeout || !keep_waiting(last, &why) {
                return Err(HandOverError::Stalled { timeout, why });
            }
            Delay::new(PROGRESS_CHECK_INTERVAL).await;
            if self.progress() != last {
                (last, since) = (self.progress(), Instant::now());
            }
        }
    }
}
