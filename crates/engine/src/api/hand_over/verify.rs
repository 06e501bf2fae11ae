//! Checks that the bucket holds all the data of an idle engine.

use std::collections::HashSet;

use corelog_format::gap_file_name;
use corelog_shard::PartitionId;
use corelog_storage::{ConsumerKey, TierError};

use super::object_verifier::ObjectVerifier;
use super::report::HandOverError;
use crate::api::client::Client;
use crate::catalog::CatalogSnapshot;
use crate::data_dir::{PartitionDirContents, read_file_prefix};
use crate::lifecycle::tier::bucket_reader::{read_catalog, read_manifest};
use crate::lifecycle::tier::local_log::LocalLog;
use crate::lifecycle::tier::log_comparison::{LogComparison, compare_logs};
use crate::lifecycle::tier::settings::Tier;

/// Why a check did not pass.
pub(super) enum VerifyError {
    /// The bucket is not complete yet, so the check must be repeated. The text describes what is
    /// missing.
    NotUploadedYet(String),
    Failed(HandOverError),
}

impl From<TierError> for VerifyError {
    fn from(error: TierError) -> Self {
        VerifyError::NotUploadedYet(error.to_string())
    }
}

fn require_uploaded(
    holds: bool,
    describe_missing: impl FnOnce() -> String,
) -> Result<(), VerifyError> {
    if holds { Ok(()) } else { Err(VerifyError::NotUploadedYet(describe_missing())) }
}

/// Checks that this directory owns the bucket, and that the bucket has the current catalog rows and
/// the embedder's files.
pub(super) async fn check_catalog_is_in_bucket(
    client: &Client,
    tier: &Tier,
) -> Result<(), VerifyError> {
    let dir = client.control.reconciler.dir();
    let outdated = || "the bucket's catalog is not current".to_owned();
    let not_owner = || VerifyError::Failed(HandOverError::NotOwner);
    let status = client.control.tiering.as_ref().map(|worker| worker.status()).unwrap_or_default();
    if status.needs_restore || (status.is_new && status.is_fenced) {
        return Err(VerifyError::Failed(TierError::NotRestored.into()));
    }
    if status.is_fenced || status.is_read_only || status.is_provisional {
        return Err(not_owner());
    }
    if status.is_outdated {
        return Err(VerifyError::Failed(TierError::Outdated.into()));
    }
    require_uploaded(status.is_current, outdated)?;
    let stored = read_catalog(tier).await?.value.ok_or(TierError::NoCatalog)?;
    let file = |name: &str| stored.files.iter().find(|file| file.0 == name).map(|file| &file.1[..]);
    let claim = client.control.catalog.model().bucket_owner_claim().unwrap_or_default();
    if stored.owner != claim.owner_id || stored.sequence > claim.published_sequence {
        return Err(not_owner());
    }
    require_uploaded(
        CatalogSnapshot::from_model(&client.control.catalog.model()).to_remote().rows
            == stored.rows,
        outdated,
    )?;
    for name in &tier.embedder_file_names {
        let theirs = file(name).unwrap_or_default();
        let ours =
            read_file_prefix(&dir.root().join(name), theirs.len() + 1).map_err(TierError::from)?;
        require_uploaded(ours.is_empty() || ours == theirs, || {
            format!("the bucket lacks the current file {name:?}")
        })?;
    }
    Ok(())
}

/// Returns the offset below which the partition has sealed its segments and considers them
/// published.
///
/// The bucket's manifest may list more. After this directory has taken a bucket over, the manifest
/// can list a segment that is still active locally. The partition removes that segment from the
/// manifest and uploads it again, so the bucket would lack it if the engine were closed in between.
async fn published_end_offset(client: &Client, id: PartitionId) -> Result<u64, VerifyError> {
    let snapshot = client
        .shard_client
        .snapshot(id)
        .await
        .map_err(|why| VerifyError::NotUploadedYet(why.to_string()))?;
    Ok(snapshot.remote().map_or(0, |known| known.end()).min(snapshot.end().segment))
}

/// Checks a partition's bounds, consumer offsets, objects and last batch. Returns the number of its
/// segments that are flagged as damaged.
pub(super) async fn check_partition_is_in_bucket(
    client: &Client,
    tier: &Tier,
    objects: &ObjectVerifier,
    id: PartitionId,
    incarnation: u64,
) -> Result<usize, VerifyError> {
    let failed = |why: String| VerifyError::Failed(HandOverError::Partition { partition: id, why });
    let dir = client.control.reconciler.dir();
    if dir.classify_partition_dir(id).map_err(TierError::from)? == PartitionDirContents::Empty {
        if client.control.catalog.model().is_directory_creation_pending(incarnation) {
            return Ok(0);
        }
        let path = dir.partition_dir(id).display().to_string();
        return Err(failed(format!(
            "{path} is missing or empty; put it back, or give up what was not uploaded with \
             `corelog-broker losses`"
        )));
    }
    let bounds = client.log(id).bounds().await.map_err(|why| failed(why.to_string()))?;
    let offsets = client.log(id).offsets().await.map_err(|why| failed(why.to_string()))?;
    if bounds.end == 0 {
        return Ok(0);
    }
    let published_until = published_end_offset(client, id).await?;
    let manifest = read_manifest(tier, incarnation).await?.value.unwrap_or_default();
    let ours = bounds.start..bounds.end;
    let theirs = manifest.start..manifest.end();
    require_uploaded(ours == theirs, || {
        format!("{id} has the offsets {ours:?}, the bucket {theirs:?}")
    })?;
    require_uploaded(
        client.control.is_state_machine || manifest.first_visible_offset() >= bounds.visible_start,
        || format!("the bucket lacks the deletion of the first messages of {id}"),
    )?;
    require_uploaded(ours.is_empty() || published_until >= bounds.end, || {
        format!("{id} has not sealed and published the offsets from {published_until} on")
    })?;
    let published = manifest.offsets.iter().map(|it| (ConsumerKey::from(it), it.offset));
    let is_published = published.collect::<HashSet<_>>() == offsets.into_iter().collect();
    require_uploaded(is_published, || format!("the bucket lacks consumer offsets of {id}"))?;
    let keys = tier.store.list(&incarnation.to_string()).await.map_err(TierError::from)?;
    let keys: HashSet<String> = keys.into_iter().map(|(key, _)| key).collect();
    let log = LocalLog::read(dir, id, incarnation, Vec::new()).await.map_err(TierError::from)?;
    for gap in log
        .accepted_lost_offsets
        .iter()
        .filter(|gap| bounds.start < gap.end && gap.end <= bounds.end)
    {
        let key = format!("{incarnation}/{}", gap_file_name(gap));
        require_uploaded(keys.contains(&key), || format!("the bucket lacks `{key}` of {id}"))?;
    }
    if let Some(base) = log.first_segment_not_in_manifest(&manifest) {
        return Err(VerifyError::NotUploadedYet(format!(
            "the bucket lacks segment {base} of {id}"
        )));
    }
    if let LogComparison::Diverged(fork) = compare_logs(&*tier.store, &log, &manifest).await? {
        return Err(failed(TierError::Diverged { offset: fork.offset }.to_string()));
    }
    let verified = objects.verify(client, id, &log, &manifest).await;
    // A repair or retention may have replaced or deleted objects meanwhile.
    let current = read_manifest(tier, incarnation).await?.value.unwrap_or_default();
    require_uploaded(current.segments == manifest.segments, || {
        format!("the segments of {id} keep changing")
    })?;
    verified.map(|()| manifest.segments.iter().filter(|segment| segment.is_damaged).count())
}
