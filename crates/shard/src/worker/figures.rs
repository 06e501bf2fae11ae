//! What the partitions of a shard hold, in one answer for many of them.

use std::rc::Rc;

use corelog_io::Platform;
use corelog_storage::Figures;

use crate::error::{ControlError, Unavailable};
use crate::panics::caught;
use crate::placement::PartitionId;
use crate::transport::payload::Scope;
use crate::transport::records::Lend;
use crate::transport::reply::Reply;
use crate::worker::shard::{BytesOf, State};

/// Partitions between two looks of the shard at what else there is to do.
const RUN: usize = 64;

impl<P: Platform, L: Lend<BytesOf<P>>> State<P, L> {
    /// Answers `reply` with what the open partitions of `scope` hold, by id.
    pub(crate) fn figures(
        self: &Rc<Self>,
        scope: Scope,
        reply: Reply<Vec<(PartitionId, Figures)>, ControlError>,
    ) {
        let unopened = self.gates.within(scope, false);
        if unopened.is_empty() {
            return self.figures_now(scope, reply);
        }
        let state = Rc::clone(self);
        self.spawn(async move {
            state.await_admission(&unopened).await;
            match state.is_ending() {
                true => reply.send(Err(Unavailable::Closed.into())),
                false => state.figures_now(scope, reply),
            }
        });
    }

    fn figures_now(
        self: &Rc<Self>,
        scope: Scope,
        reply: Reply<Vec<(PartitionId, Figures)>, ControlError>,
    ) {
        let state = Rc::clone(self);
        let partitions = self.partitions.borrow();
        let mut unused = self.gates.within(scope, true);
        unused.retain(|id| partitions.any(*id).is_none());
        let meant: Vec<_> = match scope {
            Scope::Partition(id) => partitions.get(id).map(|open| (id, open)).into_iter().collect(),
            _ => {
                let open = partitions.open().into_iter().filter(|(id, _)| scope.holds(*id));
                open.map(|(id, open)| (id, open.clone())).collect()
            }
        };
        drop(partitions);
        self.spawn(async move {
            let mut all = Vec::with_capacity(meant.len());
            for (number, (id, partition)) in meant.into_iter().enumerate() {
                match caught(partition.figures()).await {
                    Ok(figures) => all.push((id, figures)),
                    Err(message) => drop(state.fail(id, message)),
                }
                if number % RUN == RUN - 1 {
                    state.yield_now().await;
                }
            }
            let mut empty = Figures::default();
            empty.segments = 1;
            all.extend(unused.into_iter().map(|id| (id, empty)));
            all.sort_by_key(|(id, _)| *id);
            reply.send(Ok(all));
        });
    }
}
