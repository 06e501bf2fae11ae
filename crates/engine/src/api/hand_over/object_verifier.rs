//! Verifies every object of a partition by downloading it, and makes the engine replace damaged
//! objects from the disk.

use std::cell::RefCell;
use std::collections::HashMap;
use std::iter::once;
use std::ops::Range;

use corelog_format::FileKind;
use corelog_format::tier::{RemoteManifest, RemoteSegment, manifest_key};
use corelog_shard::PartitionId;
use corelog_storage::TierError;

use super::report::HandOverError;
use super::verify::VerifyError;
use crate::api::client::Client;
use crate::lifecycle::tier::download::{Downloader, first_uncovered_range};
use crate::lifecycle::tier::local_log::LocalLog;
use crate::lifecycle::tier::settings::Tier;

pub(super) struct ObjectVerifier {
    tier: Tier,
    downloader: Downloader,
    /// The offsets that are missing from each downloaded log object, by object key. A repaired
    /// object has a new key.
    lost_offsets_by_object_key: RefCell<HashMap<String, Vec<Range<u64>>>>,
}

/// The result of checking one log object.
struct ObjectCheck {
    /// The offsets that the object lacks.
    lost_offsets: Vec<Range<u64>>,
    /// Whether this check found damage in the object or its index. A cached result never does.
    found_damage: bool,
}

impl ObjectVerifier {
    pub(super) fn new(tier: &Tier) -> ObjectVerifier {
        ObjectVerifier {
            tier: tier.with_retries(),
            downloader: Downloader::default(),
            lost_offsets_by_object_key: RefCell::default(),
        }
    }

    /// Succeeds if the objects of `manifest` hold every message. A message may be missing only if
    /// an operator has accepted its loss and the local `log` does not have it either.
    pub(super) async fn verify(
        &self,
        client: &Client,
        id: PartitionId,
        log: &LocalLog,
        manifest: &RemoteManifest,
    ) -> Result<(), VerifyError> {
        let accepted_losses =
            || log.accepted_lost_offsets.iter().cloned().chain(once(0..manifest.start));
        let listed = manifest.segments.iter().map(|segment| segment.base..segment.end);
        let all = manifest.start..manifest.end();
        let hole = first_uncovered_range(&[all], listed.chain(accepted_losses()));
        let mut loss = hole.map(|offsets| (manifest_key(manifest.incarnation), offsets));
        let mut key_under_repair = None;
        for segment in &manifest.segments {
            let key = segment.key(manifest.incarnation, FileKind::Log);
            let ObjectCheck { lost_offsets: lost, found_damage } =
                self.check_object(manifest.incarnation, id.partition, segment).await?;
            let is_repairable = log.has_any_offset(&lost).await.map_err(TierError::from)?;
            if found_damage || is_repairable {
                // The result is ignored, because the next check of the bucket shows whether the
                // repair worked.
                let _ = client.shard_client.scrub(id, segment.base, u64::MAX).await;
                key_under_repair = Some(key);
            } else if !lost.is_empty()
                && let Some(offsets) = first_uncovered_range(&lost, accepted_losses())
            {
                loss.get_or_insert((key, offsets));
            }
        }
        if let Some(key) = key_under_repair {
            return Err(VerifyError::NotUploadedYet(format!(
                "the damaged object `{key}` of {id} is not replaced"
            )));
        }
        let Some((key, offsets)) = loss else { return Ok(()) };
        let object = format!("{}/{key}", self.tier.store.location());
        Err(VerifyError::Failed(HandOverError::Lost { partition: id, offsets, object }))
    }

    /// Downloads an object, unless its result is cached.
    async fn check_object(
        &self,
        incarnation: u64,
        partition: u32,
        segment: &RemoteSegment,
    ) -> Result<ObjectCheck, TierError> {
        let key = segment.key(incarnation, FileKind::Log);
        if let Some(lost) = self.lost_offsets_by_object_key.borrow().get(&key) {
            return Ok(ObjectCheck { lost_offsets: lost.clone(), found_damage: false });
        }
        let read = || {
            self.downloader.download_segment::<TierError>(
                &*self.tier.store,
                incarnation,
                partition,
                segment,
                |_, _| Ok(()),
            )
        };
        let mut object = read().await?;
        // An object store whose requests are briefly misrouted reports intact objects as missing.
        // So before caching a loss, read the manifest to prove that requests reach the right
        // bucket, and then read the object again.
        if !object.lost_offsets.is_empty() {
            self.tier.store.get_range(&manifest_key(incarnation), 0..1).await?;
            object = read().await?;
        }
        self.lost_offsets_by_object_key.borrow_mut().insert(key, object.lost_offsets.clone());
        let found_damage = !object.is_intact || segment.is_damaged;
        Ok(ObjectCheck { lost_offsets: object.lost_offsets, found_damage })
    }
}
