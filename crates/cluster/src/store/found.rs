//! Makes a node a cluster of one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use corelog::Ack;
use futures_util::future::try_join_all;
use openraft::type_config::alias::StoredMembershipOf;
use openraft::{Membership, RaftSnapshotBuilder};

use super::calls::{failed, retry};
use super::machine::RUN_ENTRIES;
use super::state::Own;
use super::{Checkpoint, Store};
use crate::entry::{Addresses, End, LeaderId, Life, LogId, Meta, Types};
use crate::sync::random;

impl Store {
    /// Makes this node, with all that its engine holds, a cluster of one. That state is its first
    /// checkpoint and has no entries, so every other node begins with a snapshot. It counts from the next
    /// run.
    pub(crate) async fn found(&self, addresses: Addresses) -> io::Result<()> {
        let describe = async |&(id, incarnation): &(_, u64)| {
            let (life, log) = (Life::new(id, incarnation), self.client.log(id));
            retry(|| self.client.flush(id, Ack::Durable)).await.map_err(failed(life))?;
            let bounds = retry(|| log.bounds()).await.map_err(failed(life))?;
            self.state().track(life).stored = bounds.end;
            let offsets = retry(|| log.offsets()).await.map_err(failed(life))?;
            let offsets = offsets.into_iter().map(|(who, offset)| (who.into(), offset)).collect();
            io::Result::Ok((
                life,
                End { offset: bounds.end, timestamp: bounds.last_timestamp },
                offsets,
            ))
        };
        let mut lives = Vec::new();
        for some in self.catalog.incarnations().chunks(256) {
            lives.extend(try_join_all(some.iter().map(&describe)).await?);
        }
        lives.retain(|(_, end, _)| end.offset > 0);
        let export = self.catalog.export();
        retry(|| self.catalog.import(export.clone())).await.map_err(io::Error::other)?;
        let id = self.state().own.id;
        let first = LogId::new(LeaderId { term: 0, node_id: id }, 0);
        let last = self.state().applied.last_log_id.unwrap_or(first);
        let index = last.index.max(self.catalog.applied().unwrap_or(0));
        let last = Some(LogId::new(last.leader_id, index));
        let checkpoint = Checkpoint {
            meta: alone(id, addresses, last)?,
            catalog: (self.catalog.applied(), export.into()),
            record: (index, self.record.current().into()),
            lives,
            starts: Some(self.first_starts(&[]).await?),
        };
        self.save(Arc::new(checkpoint)).await?;
        self.new_cluster().await
    }

    /// Leaves the cluster for one of its own, with all entries of its log applied. openraft must not run.
    /// It counts from the next run, and can be repeated after an interruption.
    pub(crate) async fn secede(&self, addresses: Addresses) -> io::Result<()> {
        // First, so that the old cluster never meets what is applied without it.
        self.new_cluster().await?;
        loop {
            let run: Vec<_> = {
                let state = self.state();
                let rest = state.slots.range(state.next_to_apply()..).take(RUN_ENTRIES);
                rest.map(|(_, slot)| (slot.entry.clone(), None)).collect()
            };
            if run.is_empty() {
                break;
            }
            self.apply_run(run).await?;
        }
        if self.is_suspect() {
            // The engine may hold more than the entries that are left.
            self.found(addresses).await?;
            let reset = |own: &mut Own| (own.is_suspect, own.staging_until) = (false, None);
            return self.save_own(reset).await.map(drop);
        }
        {
            let mut state = self.state();
            state.applied = alone(state.own.id, addresses, state.applied.last_log_id)?;
        }
        self.capture().await.build_snapshot().await.map(drop)
    }

    async fn new_cluster(&self) -> io::Result<()> {
        let cluster = u128::from_le_bytes(random()?);
        self.save_own(|own| own.cluster = Some(cluster)).await.map(drop)
    }
}

fn alone(id: u64, addresses: Addresses, last: Option<LogId>) -> io::Result<Meta> {
    let members = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, addresses)]));
    let members = StoredMembershipOf::<Types>::new(last, members.map_err(io::Error::other)?);
    Ok(Meta { last_log_id: last, last_membership: members })
}
