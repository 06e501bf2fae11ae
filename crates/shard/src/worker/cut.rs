//! Truncates or resets a partition. Its other requests wait meanwhile, in order.

use std::rc::Rc;
use std::sync::Arc;

use corelog_io::Platform;
use corelog_storage::{Cut, LogBounds, LogError, OpenReport};

use crate::error::{ControlError, FailureReason};
use crate::panics::caught;
use crate::placement::PartitionId;
use crate::transport::records::Lend;
use crate::transport::reply::Reply;
use crate::worker::partitions::Open;
use crate::worker::shard::{BytesOf, State};

/// The partition that replaces a cut one, or why there is none.
type Successor<P> = Result<(Open<P>, OpenReport), FailureReason>;

impl<P: Platform, L: Lend<BytesOf<P>>> State<P, L> {
    pub(crate) fn cut(
        self: &Rc<Self>,
        id: PartitionId,
        old: Open<P>,
        cut: Cut,
        reply: Reply<LogBounds, ControlError>,
    ) {
        let paused = self.partitions.borrow_mut().pause(id);
        if let Err(error) = paused {
            return reply.send(Err(error));
        }
        let state = Rc::clone(self);
        self.spawn(async move {
            let done = caught(carry_out(&old, cut)).await;
            match done.unwrap_or_else(|message| Ok(Err(FailureReason::Panicked(message)))) {
                Ok(successor) => {
                    // Before the requests that waited change them.
                    let bounds = successor.as_ref().map_or(&old, |(new, _)| new).bounds();
                    reply.send(state.opened(id, successor, false).map(|_| bounds));
                }
                Err(refusal) => {
                    let waiting = state.partitions.borrow_mut().opened(id, Ok(old));
                    waiting.into_iter().for_each(|ask| state.ask(id, ask));
                    reply.send(Err(ControlError::Log(refusal)));
                }
            }
        });
    }
}

async fn carry_out<P: Platform>(old: &Open<P>, cut: Cut) -> Result<Successor<P>, LogError> {
    let plan = old.plan_cut(cut).await?;
    Ok(old.cut(plan).await.map_err(|error| FailureReason::Open(Arc::new(error))))
}
