//! What the partitions of a shard hold, in one answer for many of them.

use std::rc::Rc;
use std::time::Duration;

use corelog_io::{Clock, Platform};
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

/// A request for known figures waits this many pauses for the measurement that it has started.
const PAUSES: usize = 50;
const PAUSE: Duration = Duration::from_millis(5);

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
            all.extend(unused.into_iter().map(empty));
            all.sort_by_key(|(id, _)| *id);
            reply.send(Ok(all));
        });
    }

    /// Responds with the figures of all partitions that need no opening. A slow disk does not delay that.
    pub(crate) fn known_figures(
        self: &Rc<Self>,
        reply: Reply<Vec<(PartitionId, Figures)>, ControlError>,
    ) {
        let state = Rc::clone(self);
        self.spawn(async move {
            let mut all = state.collect_known().await;
            let unmeasured = all.iter().filter(|(_, figures)| figures.unmeasured_segments > 0);
            let unmeasured: Vec<_> = unmeasured.map(|(id, _)| *id).collect();
            if !unmeasured.is_empty() && !state.is_measuring.replace(true) {
                state.spawn(Rc::clone(&state).measure(unmeasured));
                for _ in (0..PAUSES).take_while(|_| state.is_measuring.get()) {
                    state.platform().clock().sleep(PAUSE).await;
                }
                all = state.collect_known().await;
            }
            reply.send(Ok(all));
        });
    }

    async fn collect_known(&self) -> Vec<(PartitionId, Figures)> {
        let mut ids = self.partitions.borrow().ids();
        let unused = self.gates.within(Scope::All, true);
        ids.extend(&unused);
        ids.sort_unstable();
        ids.dedup();
        let mut all = Vec::with_capacity(ids.len());
        for run in ids.chunks(RUN) {
            all.extend(run.iter().filter_map(|&id| match self.partitions.borrow().any(id) {
                Some(partition) => Some((id, partition.known_figures())),
                None => unused.binary_search(&id).is_ok().then(|| empty(id)),
            }));
            self.yield_now().await;
        }
        all
    }

    /// Measures the sealed segments of these partitions, one at a time.
    async fn measure(self: Rc<Self>, ids: Vec<PartitionId>) {
        for id in ids.into_iter().take_while(|_| !self.is_ending()) {
            let Some(partition) = self.partitions.borrow().get(id) else { continue };
            if let Err(message) = caught(partition.figures()).await {
                drop(self.fail(id, message));
            }
        }
        self.is_measuring.set(false);
    }
}

/// The figures of a partition that has never been used.
fn empty(id: PartitionId) -> (PartitionId, Figures) {
    let mut figures = Figures::default();
    figures.segments = 1;
    (id, figures)
}
