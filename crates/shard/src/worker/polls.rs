//! A poll on its shard: answered at once where memory has its messages, else by a task.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use corelog_io::Platform;
use corelog_storage::{From, PollQuery, Polled, Served};

use crate::error::PollError;
use crate::panics::{caught, contained};
use crate::placement::PartitionId;
use crate::timing::{ShardNotice, Timed, Took};
use crate::transport::records::{Lend, Records};
use crate::transport::reply::Reply;
use crate::transport::request::{Ask, Reader};
use crate::worker::partitions::Open;
use crate::worker::shard::{BytesOf, State};

/// Bytes that are answered at once in a row. The next poll is a task, so that a loop of polls on
/// the shard lets others run.
const RUN_BYTES: usize = 4 << 20;
/// What a smaller poll counts for, bytes.
const POLL_BYTES_MIN: usize = 64 << 10;

/// Whether a poll may do without a task.
#[derive(Default)]
pub(crate) struct AtOnce {
    bytes: Cell<usize>,
    /// Tasks of each partition whose polls read or commit a consumer's offset. No other such poll
    /// overtakes them: one may commit where the next begins.
    ordered: RefCell<HashMap<PartitionId, usize>>,
}

fn is_ordered(query: &PollQuery) -> bool {
    query.commit.is_some() || matches!(query.from, From::Next(_))
}

impl AtOnce {
    /// Other tasks have had their turn.
    pub(crate) fn begin_run(&self) {
        self.bytes.set(0);
    }

    fn allows(&self, id: PartitionId, query: &PollQuery) -> bool {
        let would_overtake = is_ordered(query) && self.ordered.borrow().contains_key(&id);
        self.bytes.get() < RUN_BYTES && !would_overtake
    }

    fn task_begins(&self, id: PartitionId, query: &PollQuery) {
        if is_ordered(query) {
            *self.ordered.borrow_mut().entry(id).or_default() += 1;
        }
    }

    fn task_ends(&self, id: PartitionId, query: &PollQuery) {
        let mut ordered = self.ordered.borrow_mut();
        if is_ordered(query)
            && let Some(count @ 2..) = ordered.remove(&id)
        {
            ordered.insert(id, count - 1);
        }
        self.begin_run();
    }

    fn served(&self, bytes: usize) {
        self.bytes.update(|sum| sum + bytes.max(POLL_BYTES_MIN));
    }
}

impl<P: Platform, L: Lend<BytesOf<P>>> State<P, L> {
    pub(crate) fn poll(
        self: &Rc<Self>,
        id: PartitionId,
        partition: Open<P>,
        mut query: PollQuery,
        reader: Reader,
        mut timed: Option<Timed>,
        reply: Reply<Records, PollError>,
    ) {
        query.max_bytes = query.max_bytes.min(self.seat.limits.poll_bytes);
        if let Reader::Consumer(batch_max) = reader
            && self.at_once.allows(id, &query)
        {
            let serve = || {
                let polled = partition.poll_memory_within(query, batch_max as usize)?;
                Some(self.polled(id, reader, Ok(polled), timed.take()))
            };
            if let Some(polled) = contained(serve).transpose() {
                self.at_once.served(polled.iter().flatten().map(Records::len).sum());
                return self.answer_poll(id, polled, reply);
            }
        }
        self.at_once.task_begins(id, &query);
        let state = Rc::clone(self);
        self.spawn(async move {
            let lent = async {
                let polled = match reader {
                    Reader::Consumer(max) => partition.poll_within(query, max as usize).await,
                    Reader::Replicator => Box::pin(partition.read_batches(query)).await,
                };
                state.polled(id, reader, polled, timed)
            };
            let polled = match query.max_wait.is_zero() {
                true => Some(caught(lent).await),
                false => state.waits.unless_given_up(&reply, caught(lent)).await,
            };
            state.at_once.task_ends(id, &query);
            match polled {
                Some(Ok(Err(corelog_storage::PollError::Closed))) if partition.is_replaced() => {
                    state.ask(id, Ask::Poll { query, reader, asked: None, reply });
                }
                Some(polled) => state.answer_poll(id, polled, reply),
                None => {}
            }
            // The end of a task is a cheap moment to see what came in meanwhile: a shard that is
            // busy with reads would come to its mailbox late otherwise.
            state.drain();
        });
    }

    /// Reports how long a poll took, unless it waited for messages, or the damage that it has found.
    fn polled(
        &self,
        id: PartitionId,
        reader: Reader,
        polled: Result<Polled<BytesOf<P>>, corelog_storage::PollError>,
        timed: Option<Timed>,
    ) -> Result<Records, corelog_storage::PollError> {
        use corelog_storage::PollError::{Corrupt, Unreadable};
        match &polled {
            Ok(polled) => {
                let what = match polled.served {
                    Served::FromMemory => Some(Took::PollOfMemory),
                    Served::FromFiles => Some(Took::PollOfFiles),
                    Served::Waited => None,
                };
                what.zip(timed).into_iter().for_each(|(what, timed)| timed.took(what));
            }
            // Replication reads to learn what a replica holds. Repair reports a hole that it cannot fill.
            Err(error) if error.is_hole() && matches!(reader, Reader::Replicator) => {}
            Err(error @ (Corrupt { .. } | Unreadable { .. })) => {
                self.watch.notice(id, &ShardNotice::Damaged(error));
            }
            Err(_) => {}
        }
        polled.map(|polled| Records::lend(polled, &self.lender))
    }

    /// The outer error is the message of a panic.
    fn answer_poll(
        &self,
        id: PartitionId,
        polled: Result<Result<Records, corelog_storage::PollError>, Arc<str>>,
        reply: Reply<Records, PollError>,
    ) {
        reply.send(match polled {
            Ok(Err(corelog_storage::PollError::Fetching)) => Err(PollError::Busy),
            Ok(result) => result.map_err(PollError::from),
            Err(message) => Err(PollError::PartitionFailed(self.fail(id, message))),
        });
    }
}
