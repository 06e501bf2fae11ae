//! Finds the partitions that have objects in a bucket but are not listed in any catalog.

use std::collections::{BTreeMap, BTreeSet};

use corelog_format::tier::{CATALOG_KEY, RemoteManifest, generation_of_key};
use corelog_format::{BATCH_HEADER_LEN, BatchHeader, ConsumerKind, FileKind};
use corelog_io::sort;
use corelog_io::store::found;
use corelog_io::task::boxed;
use corelog_shard::PartitionId;
use corelog_storage::TierError;

use super::batch_search::last_batch_in_object;
use super::bucket_reader::{dry_run_claim_partition, is_manifest_unusable, try_map_concurrently};
use super::settings::Tier;
use crate::catalog::PartitionIncarnation;
use crate::groups::GroupId;
use crate::topic::{PARTITIONS_PER_TOPIC_MAX, TOPICS_PER_STREAM_MAX};

/// Returns the incarnations that have segments in the bucket, each with the highest generation of
/// its segments.
pub(super) async fn list_highest_generation_by_incarnation(
    tier: &Tier,
) -> Result<BTreeMap<u64, u64>, TierError> {
    let mut all = BTreeMap::new();
    for (key, _) in tier.store.list("").await? {
        let incarnation = key.split_once('/').and_then(|(directory, _)| directory.parse().ok());
        if let Some((incarnation, generation)) = incarnation.zip(generation_of_key(&key)) {
            let highest = all.entry(incarnation).or_default();
            *highest = generation.max(*highest);
        }
    }
    Ok(all)
}

/// Copies the bucket's catalog, even if it is damaged, to a key that is never deleted.
pub(super) async fn back_up_catalog(tier: &Tier, generation: u64) -> Result<(), TierError> {
    if let Some((bytes, _)) = found(tier.store.get(CATALOG_KEY).await)? {
        tier.store.put(&format!("{CATALOG_KEY}-kept-{generation}"), bytes).await?;
    }
    Ok(())
}

/// The new ids assigned to the incarnations in a bucket. Incarnations are omitted if they have no
/// readable batch or no id is free.
#[derive(Default)]
pub(super) struct InferredTopicLayout {
    /// Sorted by id.
    pub(super) partition_incarnations: Vec<PartitionIncarnation>,
    pub(super) groups: BTreeSet<GroupId>,
}

/// Groups `incarnations` into topics. Batches carry their partition's number, and partitions that
/// were created or purged together have consecutive incarnations. `free_stream_ids` holds the free
/// stream ids, in ascending order.
pub(super) fn infer_topic_layout(
    tier: &Tier,
    incarnations: &[u64],
    free_stream_ids: &[u32],
) -> Result<InferredTopicLayout, TierError> {
    let numbered = try_map_concurrently(incarnations, async |incarnation| {
        match dry_run_claim_partition(tier, *incarnation).await {
            Ok(manifest) => Ok(read_partition_number(tier, &manifest)
                .await?
                .zip(Some(manifest.manifest.offsets))),
            Err(error) if is_manifest_unusable(&error) => Ok(None),
            Err(error) => Err(error),
        }
    })?;
    let mut layout = InferredTopicLayout::default();
    let mut topics = BTreeMap::new();
    for (&incarnation, numbered) in incarnations.iter().zip(numbered) {
        let Some((number, offsets)) = numbered else {
            continue;
        };
        let next = topics.len() as u32;
        let topic = *topics.entry(incarnation.wrapping_sub(number.into())).or_insert(next);
        let Some(&stream) = free_stream_ids.get((topic / TOPICS_PER_STREAM_MAX) as usize) else {
            continue;
        };
        let id = PartitionId::new(stream, topic % TOPICS_PER_STREAM_MAX, number);
        layout.partition_incarnations.push(PartitionIncarnation { id, incarnation });
        let groups =
            offsets.iter().filter(|e| e.kind == ConsumerKind::ConsumerGroup && e.id < u32::MAX);
        layout.groups.extend(groups.map(|group| GroupId::new(id.stream, id.topic, group.id)));
    }
    sort::ascending(&mut layout.partition_incarnations);
    Ok(layout)
}

/// Returns the partition number from a segment's first batch header. Uses the first segment in
/// which a verified batch confirms that number.
async fn read_partition_number(
    tier: &Tier,
    manifest: &RemoteManifest,
) -> Result<Option<u32>, TierError> {
    for segment in &manifest.segments {
        let key = segment.key(manifest.incarnation, FileKind::Log);
        let header = found(tier.store.get_range(&key, 0..BATCH_HEADER_LEN as u64).await)?;
        let Ok(header) = BatchHeader::parse(&header.unwrap_or_default()) else { continue };
        let Ok(number @ ..PARTITIONS_PER_TOPIC_MAX) = u32::try_from(header.partition_id) else {
            continue;
        };
        let last_batch =
            last_batch_in_object(&*tier.store, manifest.incarnation, number, segment, segment.end);
        if boxed(last_batch).await?.is_some() {
            return Ok(Some(number));
        }
    }
    Ok(None)
}
