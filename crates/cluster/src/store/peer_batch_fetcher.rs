//! Queries the peers at startup for committed batches, to compare the local ones with.

use std::collections::BTreeMap;
use std::io;

use openraft::EntryPayload;

use super::{Store, verified_batches};
use crate::entry::{Batch, PartitionIncarnation};
use crate::net::peers::{PeerQuery, QueryResponse};

/// Part of the error message of a node that waits for a peer. The node refuses requests with that
/// message, and other nodes recognise its state by this text, so it must not change.
pub(crate) const WAITING_FOR_PEER_MESSAGE: &str = "waiting for another node to confirm its history";

/// Whether a peer may still supply a batch that no peer has supplied so far.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerCopyUnavailable {
    /// A peer that is down or lagging may supply the batch later.
    Temporary,
    /// Waiting would not help.
    Permanent,
}

/// Fetches committed batches from the other members during one startup.
pub(super) struct PeerBatchFetcher<'s> {
    store: &'s Store,
    /// The peers whose request has failed, which are not queried again. The value is true if the
    /// peer refused with [`WAITING_FOR_PEER_MESSAGE`].
    failed_peer_awaits_confirmation: BTreeMap<u64, bool>,
    /// The last response, which usually covers the next request too.
    cached_batches: Vec<Batch>,
}

impl<'s> PeerBatchFetcher<'s> {
    /// Creates the fetcher, and sets the store's peers from the last membership in the log.
    pub(super) fn new(store: &'s Store) -> Self {
        let state = store.state();
        let logged =
            state.entries_by_index.values().rev().find_map(|slot| match &slot.entry.payload {
                EntryPayload::Membership(members) => Some(members),
                _ => None,
            });
        let members =
            logged.unwrap_or(state.applied_log_id_and_membership.last_membership.membership());
        let addresses = members.nodes().map(|(id, it)| (*id, &it.peer)).collect();
        store.peers.set_members(
            (state.hard_state.cluster.unwrap_or_default(), state.hard_state.id),
            &addresses,
        );
        PeerBatchFetcher {
            store,
            failed_peer_awaits_confirmation: BTreeMap::new(),
            cached_batches: Vec::new(),
        }
    }

    /// Returns the committed batch that holds `offset`.
    pub(super) async fn committed_batch(
        &mut self,
        partition: PartitionIncarnation,
        offset: u64,
    ) -> Result<Batch, PeerCopyUnavailable> {
        let holds =
            |it: &&Batch| it.partition == partition && (it.base..it.end.offset).contains(&offset);
        if let Some(batch) = self.cached_batches.iter().find(holds) {
            return Ok(batch.clone());
        }
        let mut ids = self.store.peers.ids();
        let mut is_behind = false;
        let mut is_deleted = false;
        ids.retain(|id| !self.failed_peer_awaits_confirmation.contains_key(id));
        for id in ids {
            match self.store.peers.query(id, &PeerQuery::Committed(partition, offset)).await {
                Ok((QueryResponse::Batches(bytes), _)) => {
                    let batches = verified_batches(bytes).map(|(it, _)| Batch::new(partition, &it));
                    self.cached_batches = batches.collect();
                    if let Some(batch) = self.cached_batches.iter().find(holds) {
                        return Ok(batch.clone());
                    }
                }
                Ok((QueryResponse::Deleted, _)) => is_deleted = true,
                Ok((QueryResponse::Damaged, _)) => {}
                Ok(_) => is_behind = true,
                Err(error) => {
                    let is_refusal = error.kind() == io::ErrorKind::PermissionDenied;
                    self.failed_peer_awaits_confirmation.insert(
                        id,
                        is_refusal && error.to_string().contains(WAITING_FOR_PEER_MESSAGE),
                    );
                }
            }
        }
        let waiting =
            self.failed_peer_awaits_confirmation.values().filter(|is_waiting| **is_waiting).count();
        let is_down = waiting < self.failed_peer_awaits_confirmation.len();
        // Do not wait for the peers if a majority, including this node, is already waiting for a
        // peer. That would block the cluster for ever.
        let is_majority = 2 * (waiting + 1) > self.store.peers.ids().len() + 1;
        match (is_down || is_behind) && !is_deleted && !is_majority {
            true => Err(PeerCopyUnavailable::Temporary),
            false => Err(PeerCopyUnavailable::Permanent),
        }
    }
}

impl Drop for PeerBatchFetcher<'_> {
    /// Clears the peers. The running node sets them again from openraft's membership.
    fn drop(&mut self) {
        self.store.peers.set_members(Default::default(), &BTreeMap::new());
    }
}
