//! The applied state at one index, without the messages: the file `checkpoint`, and Raft's snapshot.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use corelog::Ack;
use corelog::internal::format::broker::{
    EnvelopeError, checkpoint_header, decode_checkpoint_beside,
};
use corelog::internal::format::names;
use openraft::RaftSnapshotBuilder;
use openraft::type_config::alias::SnapshotOf;
use serde::{Deserialize, Serialize};

use super::Store;
use super::engine_calls::PendingCalls;
use super::state::StoreState;
use crate::entry::{
    Consumer, FeatureLevel, PartitionIncarnation, PartitionLogEnd, SnapshotMeta, StartOffsets,
    Types,
};
use crate::tasks::{boxed, run_blocking};
use crate::{codec, events};

/// The file names of the two copies of the checkpoint.
pub(crate) const CHECKPOINT_FILE_NAMES: [&str; 2] =
    [names::CHECKPOINT_FILE, names::CHECKPOINT_COPY_FILE];

pub(crate) type Snapshot = SnapshotOf<Types, Arc<Checkpoint>>;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    #[serde(with = "codec")]
    pub(crate) meta: SnapshotMeta,
    /// The catalog's applied index and its export. The index is ahead of `meta` while entries are
    /// reapplied after a restart.
    pub(super) catalog: (Option<u64>, Bytes),
    pub(super) record: (u64, Bytes),
    /// Each partition that has ever had messages, with its end and its consumer offsets.
    pub(crate) partitions: Vec<(PartitionIncarnation, PartitionLogEnd, BTreeMap<Consumer, u64>)>,
    /// The partitions' start offsets, from feature level 2 on. They are stored and sent after the
    /// other fields.
    #[serde(skip)]
    pub(crate) starts: Option<StartOffsets>,
    /// Whether the cluster has feature level 3. If so, this is stored and sent after the starts.
    #[serde(skip)]
    pub(crate) has_level_three: bool,
}

impl Checkpoint {
    pub(crate) fn into_snapshot(self: Arc<Self>) -> Snapshot {
        Snapshot { meta: self.meta.clone(), snapshot: self }
    }

    pub(super) fn last_log_index(&self) -> Option<u64> {
        self.meta.last_log_id.map(|last| last.index)
    }

    pub(crate) fn feature_level(&self) -> FeatureLevel {
        match self.starts {
            Some(_) if self.has_level_three => FeatureLevel::Three,
            Some(_) => FeatureLevel::Two,
            None => FeatureLevel::One,
        }
    }

    /// Loads the newer of the two copies, and overwrites the other one if they differ. Blocks.
    ///
    /// # Errors
    /// `InvalidData` if both are damaged. `Unsupported` if a newer release wrote either.
    pub(super) fn load_and_repair_copies(dir: &Path) -> io::Result<Option<Checkpoint>> {
        let [first, second] = Checkpoint::read_copies(dir);
        let is_damaged = !matches!(first, Ok(Some(_))) || second.is_err();
        let later = match (first, second) {
            (Err(newer), _) | (_, Err(newer)) if newer.kind() == io::ErrorKind::Unsupported => {
                return Err(newer);
            }
            (Ok(Some(first)), Ok(Some(second))) if first.meta == second.meta => {
                return Ok(Some(first));
            }
            (Ok(Some(first)), Ok(Some(second)))
                if first.last_log_index() < second.last_log_index() =>
            {
                second
            }
            (Ok(Some(intact)), _) | (_, Ok(Some(intact))) => intact,
            (first, second) => return first.and(second),
        };
        // A failure, as on a full disk, is ignored. The next checkpoint then restores the other
        // copy.
        if later.store(dir).is_ok() && is_damaged {
            events::log_state_file_repaired("the checkpoint");
        }
        Ok(Some(later))
    }

    /// Reads both copies. A missing one is `None`. Blocks.
    pub(super) fn read_copies(dir: &Path) -> [io::Result<Option<Checkpoint>>; 2] {
        let files = CHECKPOINT_FILE_NAMES.map(|name| fs::read(dir.join(name)));
        let [first, second] = files.each_ref().map(|file| file.as_deref().unwrap_or_default());
        let decoded = [Checkpoint::decode(first, second), Checkpoint::decode(second, first)];
        let [first, second] = files;
        let [first_decoded, second_decoded] = decoded;
        [(first, first_decoded), (second, second_decoded)].map(|(file, decoded)| match file {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            file => file.and(decoded).map(Some),
        })
    }

    fn decode(file: &[u8], other_copy: &[u8]) -> io::Result<Checkpoint> {
        let body = decode_checkpoint_beside(file, other_copy).map_err(|error| match error {
            EnvelopeError::Corrupt(_) => io::ErrorKind::InvalidData.into(),
            newer => io::Error::new(io::ErrorKind::Unsupported, format!("the checkpoint {newer}")),
        })?;
        let (checkpoint, rest) = postcard::take_from_bytes(body)
            .map_err(|_| codec::newer_release_error("the checkpoint"))?;
        if rest.is_empty() {
            return Ok(checkpoint);
        }
        let (starts, rest) = postcard::take_from_bytes(rest)
            .map_err(|_| codec::newer_release_error("the checkpoint"))?;
        let has_level_three = !rest.is_empty() && codec::decode("the checkpoint", rest)?;
        Ok(Checkpoint { starts: Some(starts), has_level_three, ..checkpoint })
    }

    /// Replaces both files, each atomically and durably. Only the owner can read them, because the
    /// embedding application's `Record` may hold credentials.
    fn store(&self, dir: &Path) -> io::Result<()> {
        let mut body = postcard::to_stdvec(self).map_err(io::Error::other)?;
        if let Some(starts) = &self.starts {
            body = postcard::to_extend(starts, body).map_err(io::Error::other)?;
        }
        if self.has_level_three {
            body = postcard::to_extend(&true, body).map_err(io::Error::other)?;
        }
        let bytes = [&checkpoint_header(self.feature_level() as u32, &body)[..], &body].concat();
        let replace = |name| {
            corelog::internal::replace_file(
                &dir.join(name),
                &names::replacement_name(name),
                &bytes,
                0o600,
            )
        };
        CHECKPOINT_FILE_NAMES.into_iter().try_for_each(replace)
    }

    /// Makes this checkpoint the applied state.
    pub(super) fn restore_into(&self, state: &mut StoreState) {
        state.partitions.values_mut().for_each(|progress| progress.consumer_offsets.clear());
        for (partition, end, offsets) in &self.partitions {
            let progress = state.partition_state_mut(*partition);
            (progress.applied_end, progress.consumer_offsets) = (*end, offsets.clone());
            progress.committed_end_offset = progress.committed_end_offset.max(end.offset);
        }
        for (partition, start) in self.starts.iter().flatten() {
            let progress = state.partition_state_mut(*partition);
            progress.start_offset = progress.start_offset.max(*start);
        }
        (state.level, state.may_lack_oldest_messages) = (self.feature_level(), true);
        (state.applied_log_id_and_membership, state.versioned_embedder_state) =
            (self.meta.clone(), self.record.clone());
        state.recompute_partition_ends_from_entries();
    }
}

/// A checkpoint that is not durable yet, and the partitions to flush before it is stored.
pub(crate) struct PendingCheckpoint(Store, Arc<Checkpoint>, Vec<PartitionIncarnation>);

impl RaftSnapshotBuilder<Types> for PendingCheckpoint {
    type SnapshotData = Arc<Checkpoint>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let PendingCheckpoint(store, checkpoint, dirty) = self;
        store.stop_node_on_error(boxed(store.flush_partitions(dirty)).await)?;
        store.stop_node_on_error(boxed(store.save_checkpoint(Arc::clone(checkpoint))).await)?;
        Ok(Arc::clone(checkpoint).into_snapshot())
    }
}

impl Store {
    pub(super) async fn capture_checkpoint(&self) -> PendingCheckpoint {
        let _write_guard = self.write_lock.lock().await;
        let mut state = self.state();
        let mut partitions = Vec::new();
        let mut dirty = Vec::new();
        let mut starts = StartOffsets::new();
        state.partitions.retain(|partition, progress| {
            if !self.is_current_incarnation(*partition) {
                return progress.end_in_raft_log != progress.applied_end;
            }
            let ends = [
                progress.applied_end.offset,
                progress.committed_end_offset,
                progress.stored_end_offset,
            ];
            assert!(
                ends.is_sorted(),
                "{}: applied, committed and stored are {ends:?}",
                partition.id()
            );
            progress
                .consumer_offsets
                .retain(|consumer, _| self.consumer_exists(*partition, *consumer));
            starts
                .extend((progress.start_offset > 0).then_some((*partition, progress.start_offset)));
            partitions
                .extend((progress.applied_end.offset > 0).then(|| {
                    (*partition, progress.applied_end, progress.consumer_offsets.clone())
                }));
            dirty.extend(std::mem::take(&mut progress.needs_flush).then_some(*partition));
            true
        });
        state.wal_bytes_since_checkpoint = 0;
        let catalog = (self.catalog.applied(), self.catalog.export().into());
        let checkpoint = Checkpoint {
            meta: state.applied_log_id_and_membership.clone(),
            catalog,
            record: state.versioned_embedder_state.clone(),
            partitions,
            starts: (state.level >= FeatureLevel::Two).then_some(starts),
            has_level_three: state.level >= FeatureLevel::Three,
        };
        PendingCheckpoint(self.clone(), Arc::new(checkpoint), dirty)
    }

    pub(super) async fn flush_partitions(
        &self,
        partitions: &[PartitionIncarnation],
    ) -> io::Result<()> {
        let mut pending = PendingCalls::default();
        for partition in partitions {
            pending
                .submit(Some(*partition), || self.engine_client.flush(partition.id(), Ack::Durable))
                .await;
            pending.wait_for_all_if_full(self).await?;
        }
        pending.wait_for_all(self).await
    }

    /// Stores `checkpoint`, unless a later one is stored.
    pub(super) async fn save_checkpoint(&self, checkpoint: Arc<Checkpoint>) -> io::Result<()> {
        let _saving = self.checkpoint_lock.lock().await;
        let last = checkpoint.meta.last_log_id;
        if self.state().checkpoint.as_ref().is_some_and(|stored| stored.meta.last_log_id > last) {
            return Ok(());
        }
        let dir = self.dir.clone();
        let stored = Arc::clone(&checkpoint);
        let failed = |error| io::Error::other(format!("cannot store the checkpoint: {error}"));
        run_blocking(move || stored.store(&dir)).await.map_err(failed)?;
        self.save_identity(|identity| identity.checkpointed = checkpoint.last_log_index()).await?;
        self.state().checkpoint = Some(checkpoint);
        Ok(())
    }
}
