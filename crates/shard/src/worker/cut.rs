//! Truncates, resets or widens a partition. Its other requests wait meanwhile, in order.

use std::rc::Rc;
use std::sync::Arc;

use corelog_io::Platform;
use corelog_storage::{LogBounds, LogError, OpenReport};

use crate::error::{ControlError, FailureReason};
use crate::panics::caught;
use crate::placement::PartitionId;
use crate::transport::records::Lend;
use crate::transport::reply::Reply;
use crate::transport::request::LogChange;
use crate::worker::partitions::Open;
use crate::worker::shard::{BytesOf, State};

/// The partition that replaces a cut one, or why there is none.
type Successor<P> = Result<(Open<P>, OpenReport), FailureReason>;

impl<P: Platform, L: Lend<BytesOf<P>>> State<P, L> {
    pub(crate) fn cut(
        self: &Rc<Self>,
        id: PartitionId,
        old: Open<P>,
        cut: LogChange,
        reply: Reply<LogBounds, ControlError>,
    ) {
        let paused = self.partitions.borrow_mut().pause(id);
        if let Err(error) = paused {
            return reply.send(Err(error));
        }
        let state = Rc::clone(self);
        self.spawn(async move {
            let done = caught(carry_out(&old, cut)).await;
            match done.unwrap_or_else(|message| Ok(Some(Err(FailureReason::Panicked(message))))) {
                Ok(Some(successor)) => {
                    // Before the requests that waited change them.
                    let bounds = successor.as_ref().map_or(&old, |(new, _)| new).bounds();
                    reply.send(state.opened(id, successor, false).map(|_| bounds));
                }
                unchanged => {
                    let result = unchanged.map(|_| old.bounds()).map_err(ControlError::Log);
                    let waiting = state.partitions.borrow_mut().opened(id, Ok(old));
                    waiting.into_iter().for_each(|ask| state.ask(id, ask));
                    reply.send(result);
                }
            }
        });
    }
}

/// `None` if there is nothing to change.
async fn carry_out<P: Platform>(
    old: &Open<P>,
    change: LogChange,
) -> Result<Option<Successor<P>>, LogError> {
    let plan = match change {
        LogChange::Cut(cut) => Some(old.plan_cut(cut).await?),
        LogChange::Expect(offsets) => old.plan_holes(offsets).await?,
    };
    let Some(plan) = plan else { return Ok(None) };
    Ok(Some(old.cut(plan).await.map_err(|error| FailureReason::Open(Arc::new(error)))))
}
