//! Runs openraft's storage test suite on the example `raft_log.rs`.

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use corelog::Engine;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, StorageError};

use crate::support::*;
use example::{RaftLog, Types};

#[path = "../../examples/raft_log.rs"]
#[expect(dead_code, reason = "its main is that of a program of its own")]
mod example;

type Meta = SnapshotMetaOf<Types>;

/// The suite needs a state machine. This one has no data of its own.
#[derive(Clone, Default)]
struct Machine {
    applied: Meta,
    snapshot: Arc<Mutex<Option<Meta>>>,
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        *self.snapshot.lock().unwrap() = Some(self.applied.clone());
        Ok(SnapshotOf::<Types, ()> { meta: self.applied.clone(), snapshot: () })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = ();
    type SnapshotBuilder = Machine;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.applied.last_log_id, self.applied.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied.last_log_id = Some(entry.log_id);
            if let EntryPayload::Membership(members) = entry.payload {
                self.applied.last_membership =
                    StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
            }
            responder.into_iter().for_each(|it| it.send(()));
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Machine {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &Meta, (): ()) -> io::Result<()> {
        self.applied = meta.clone();
        self.build_snapshot().await.map(drop)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        let meta = self.snapshot.lock().unwrap().clone();
        Ok(meta.map(|meta| SnapshotOf::<Types, ()> { meta, snapshot: () }))
    }
}

/// Gives each of the suite's cases a stream of its own.
struct Logs<'a>(&'a Engine, AtomicU32);

impl StoreBuilder<Types, RaftLog, Machine> for Logs<'_> {
    async fn build(&self) -> Result<((), RaftLog, Machine), StorageError<Types>> {
        let name = self.1.fetch_add(1, Ordering::Relaxed).to_string();
        Ok(((), RaftLog::open(self.0, &name).await.unwrap(), Machine::default()))
    }
}

#[test]
fn the_raft_log_example_passes_the_storage_suite_of_openraft() {
    let engine = builder(&fresh_dir("example_raft_log"), 1).open().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(Suite::test_all(Logs(&engine, AtomicU32::new(0)))).unwrap();
}
