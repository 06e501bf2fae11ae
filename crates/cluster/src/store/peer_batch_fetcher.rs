//! Queries the peers at startup for committed batches, to compare the local ones with.

use std::collections::BTreeMap;
use std::io;

use openraft::EntryPayload;

use super::{Store, verified_batches};
use crate::entry::{Batch, PartitionIncarnation};
use crate::net::peers::{Query, Response};

/// Part of the error message of a node that waits for a peer. The node refuses requests with that
/// message, and other nodes recognise its state by this text, so it must not change.
pub(crate) const WAITING_FOR_PEER: &str = "waiting for another node to confirm its history";

/// Whether a peer may still supply a batch that no peer has supplied so far.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NoPeerCopy {
    /// A peer that is down or lagging may supply the batch later.
    Temporary,
    /// Waiting would not help.
    Permanent,
}

/// Fetches committed batches from the other members during one startup.
pub(super) struct PeerEvidence<'s> {
    store: &'s Store,
    /// The peers whose request has failed, which are not queried again. The value is true if the
    /// peer refused with [`WAITING_FOR_PEER`].
    failed_peers: BTreeMap<u64, bool>,
    /// The last response, which usually covers the next request too.
    cached_batches: Vec<Batch>,
}

impl<'s> PeerEvidence<'s> {
    /// Creates the fetcher, and sets the store's peers from the last membership in the log.
    pub(super) fn new(store: &'s Store) -> Self {
        let state = store.state();
        let logged = state.slots.values().rev().find_map(|slot| match &slot.entry.payload {
            EntryPayload::Membership(members) => Some(members),
            _ => None,
        });
        let members = logged.unwrap_or(state.applied.last_membership.membership());
        let addresses = members.nodes().map(|(id, it)| (*id, &it.peer)).collect();
        store.peers.update(
            (state.hard_state.cluster.unwrap_or_default(), state.hard_state.id),
            &addresses,
        );
        PeerEvidence { store, failed_peers: BTreeMap::new(), cached_batches: Vec::new() }
    }

    /// Returns the committed batch that holds `offset`.
    pub(super) async fn committed_batch(
        &mut self,
        partition: PartitionIncarnation,
        offset: u64,
    ) -> Result<Batch, NoPeerCopy> {
        let holds =
            |it: &&Batch| it.partition == partition && (it.base..it.end.offset).contains(&offset);
        if let Some(batch) = self.cached_batches.iter().find(holds) {
            return Ok(batch.clone());
        }
        let (mut ids, mut is_behind, mut is_deleted) = (self.store.peers.ids(), false, false);
        ids.retain(|id| !self.failed_peers.contains_key(id));
        for id in ids {
            match self.store.peers.query(id, &Query::Committed(partition, offset)).await {
                Ok((Response::Batches(bytes), _)) => {
                    let batches = verified_batches(bytes).map(|(it, _)| Batch::new(partition, &it));
                    self.cached_batches = batches.collect();
                    if let Some(batch) = self.cached_batches.iter().find(holds) {
                        return Ok(batch.clone());
                    }
                }
                Ok((Response::Deleted, _)) => is_deleted = true,
                Ok((Response::Damaged, _)) => {}
                Ok(_) => is_behind = true,
                Err(error) => {
                    let is_refusal = error.kind() == io::ErrorKind::PermissionDenied;
                    self.failed_peers
                        .insert(id, is_refusal && error.to_string().contains(WAITING_FOR_PEER));
                }
            }
        }
        let waiting = self.failed_peers.values().filter(|is_waiting| **is_waiting).count();
        let is_down = waiting < self.failed_peers.len();
        // Do not wait for the peers if a majority, including this node, is already waiting for a
        // peer. That would block the cluster for ever.
        let is_majority = 2 * (waiting + 1) > self.store.peers.ids().len() + 1;
        match (is_down || is_behind) && !is_deleted && !is_majority {
            true => Err(NoPeerCopy::Temporary),
            false => Err(NoPeerCopy::Permanent),
        }
    }
}

impl Drop for PeerEvidence<'_> {
    /// Clears the peers. The running node sets them again from openraft's membership.
    fn drop(&mut self) {
        self.store.peers.update(Default::default(), &BTreeMap::new());
    }
}
