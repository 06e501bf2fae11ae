//! The state that a node must never lose, such as its id and vote, in two files outside the Raft
//! WAL. They are written after the Raft WAL or the checkpoint, so identity files that are newer
//! than either show that data was lost.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use corelog::internal::durable;
use corelog::internal::format::checksum::xxh3;
use corelog::internal::format::names;
use serde::{Deserialize, Serialize};

use super::Store;
use super::state::HardState;
use crate::codec;
use crate::entry::Vote;
use crate::tasks::run_blocking;

const MAGIC: &[u8; 8] = b"CLGNODE1";
/// The file fits in one sector, so that it can be overwritten atomically, even on a full disk.
const FILE_BYTES: usize = 256;
const BODY_POSITION: usize = 16;

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Identity {
    /// Increases with each write, so the copy with the higher number is the newer one.
    pub(super) sequence: u64,
    pub(super) id: u64,
    pub(super) cluster: Option<u128>,
    #[serde(with = "codec")]
    pub(super) vote: Option<Vote>,
    pub(super) staging_until: Option<u64>,
    pub(super) is_suspect: bool,
    /// The index of the last checkpoint.
    pub(super) checkpointed: Option<u64>,
}

/// Returns the paths of both copies. One is outside the cluster's directory `dir`, so that it
/// survives the loss of that directory.
fn identity_file_paths(dir: &Path) -> [PathBuf; 2] {
    [dir.join(names::NODE_FILE), dir.with_file_name(names::CLUSTER_NODE_FILE)]
}

impl Identity {
    /// Loads the newest readable copy.
    pub(super) fn load(dir: &Path) -> Option<Identity> {
        let read = |path: &PathBuf| {
            let mut bytes = [0; FILE_BYTES];
            File::open(path).ok()?.read_exact_at(&mut bytes, 0).ok()?;
            let (head, body) = bytes.split_at(BODY_POSITION);
            (head.strip_prefix(MAGIC)? == xxh3(body).to_le_bytes()).then_some(())?;
            postcard::from_bytes::<Identity>(body).ok()
        };
        identity_file_paths(dir).iter().filter_map(read).max_by_key(|copy| copy.sequence)
    }

    fn store(&self, dir: &Path) -> io::Result<()> {
        let mut body = [0; FILE_BYTES - BODY_POSITION];
        postcard::to_slice(self, &mut body).map_err(io::Error::other)?;
        let bytes = [&MAGIC[..], &xxh3(&body).to_le_bytes(), &body].concat();
        for path in identity_file_paths(dir) {
            durable::overwrite(&path, &bytes, 0o600).map_err(io::Error::other)?;
        }
        Ok(())
    }

    pub(super) fn copy_from(&mut self, hard_state: &HardState) {
        (self.id, self.cluster, self.vote) = (hard_state.id, hard_state.cluster, hard_state.vote);
        (self.staging_until, self.is_suspect) = (hard_state.staging_until, hard_state.is_suspect);
    }

    pub(super) fn copy_to(&self, hard_state: &mut HardState) {
        (hard_state.id, hard_state.cluster, hard_state.vote) = (self.id, self.cluster, self.vote);
        hard_state.staging_until = self.staging_until;
    }
}

impl Store {
    /// Stores both copies, unless `change` changes nothing.
    pub(super) async fn save_identity(&self, change: impl FnOnce(&mut Identity)) -> io::Result<()> {
        let mut stored = self.identity.lock().await;
        let mut next = *stored;
        let dir = self.dir.clone();
        change(&mut next);
        if next != *stored {
            next.sequence += 1;
            run_blocking(move || next.store(&dir)).await?;
            *stored = next;
        }
        Ok(())
    }
}
