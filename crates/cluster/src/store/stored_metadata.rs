//! Reads the members and the catalog's rows from the checkpoint and the Raft WAL, without opening
//! the main engine.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use openraft::EntryPayload;

use super::identity::Identity;
use super::wal::{ReplayItem, WalRecord, WalWriter};
use super::{Checkpoint, open_wal};
use crate::entry::Command;
use crate::{Addresses, Options};

pub(crate) struct StoredClusterMetadata {
    pub(crate) node_id: u64,
    pub(crate) cluster_id: u128,
    pub(crate) members: BTreeMap<u64, Addresses>,
    /// An intact catalog has applied at least this index.
    pub(crate) catalog_applied_index: Option<u64>,
    /// The rows of the checkpoint's catalog and of the catalog changes in the Raft WAL, committed
    /// or not.
    pub(crate) catalog_rows: Vec<Bytes>,
    checkpoint_index: Option<u64>,
}

impl StoredClusterMetadata {
    /// Loads the metadata as of the last checkpoint. Returns `None` unless the cluster's directory
    /// `dir` has a member's identity and a checkpoint. Blocks.
    pub(crate) fn load_from_checkpoint(dir: &Path) -> Option<StoredClusterMetadata> {
        let identity = Identity::load(dir)?;
        let checkpoint = Checkpoint::load_and_repair_copies(dir).ok()??;
        let members = checkpoint.meta.last_membership.nodes();
        Some(StoredClusterMetadata {
            node_id: identity.id,
            cluster_id: identity.cluster?,
            members: members.map(|(id, it)| (*id, it.clone())).collect(),
            checkpoint_index: checkpoint.last_log_index(),
            catalog_applied_index: checkpoint.catalog.0,
            catalog_rows: vec![checkpoint.catalog.1],
        })
    }

    pub(crate) async fn update_from_raft_log(
        &mut self,
        dir: &Path,
        options: &Options,
    ) -> io::Result<()> {
        let wal = open_wal(dir, options)?;
        let add = |found| {
            let ReplayItem::WalRecord(_, WalRecord::Entry { entry, .. }) = found else { return };
            match entry.payload {
                EntryPayload::Normal(Command::Catalog(rows)) => self.catalog_rows.push(rows),
                EntryPayload::Membership(members)
                    if Some(entry.log_id.index) > self.checkpoint_index =>
                {
                    self.members = members.nodes().map(|(id, it)| (*id, it.clone())).collect();
                }
                _ => {}
            }
        };
        WalWriter::replay(wal.client(), add).await.map(drop)
    }
}
