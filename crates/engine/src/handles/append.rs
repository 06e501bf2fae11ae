//! A handle's append, from its submission until its result is seen or dropped.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::thread::{self, ThreadId};
use std::{io, mem};

use corelog_format::AsMessage;
use corelog_shard::{AppendCall, AppendError, Attempt, ShardThread};
use corelog_storage::{Ack, Appended, Position, Run};

use super::Topic;
use super::binding::Binding;
use super::lane::{Lane, Origin};
use crate::{Error, Result};

/// The appends and trims that one thread has made through any handle.
struct ThreadAppends {
    id: ThreadId,
    made: Cell<u64>,
    /// The number whose results this thread has seen.
    seen: Cell<u64>,
}

thread_local! {
    static APPENDS: ThreadAppends =
        ThreadAppends { id: thread::current().id(), made: Cell::new(0), seen: Cell::new(0) };
}

/// Whether an append or a trim of this thread may still be in flight.
pub(super) fn has_unawaited_changes() -> bool {
    APPENDS.with(|appends| appends.made != appends.seen)
}

/// Makes `trim` count for [`has_unawaited_changes`] until it completes.
pub(super) fn track_trim<T>(trim: impl Future<Output = T>) -> impl Future<Output = T> {
    let thread = APPENDS.with(|appends| {
        appends.made.update(|made| made + 1);
        appends.id
    });
    async move {
        let result = trim.await;
        count_as_seen(thread);
        result
    }
}

fn count_as_seen(origin: ThreadId) {
    APPENDS.with(|appends| appends.seen.update(|seen| seen + u64::from(appends.id == origin)));
}

pub(super) struct Append {
    stage: Stage,
    binding: Arc<Binding>,
    lane: Arc<Lane>,
    origin: Origin,
}

enum Stage {
    /// It needs no allocation, and a blocked caller can busy-poll.
    Sent(AppendCall),
    /// It waits in the overflow queue.
    Queued(Pin<Box<dyn Future<Output = io::Result<SentFromQueue>> + Send>>),
    Refused(Error),
    Done,
}

/// Passes a call from the overflow queue to its caller, who may have dropped the result meanwhile.
struct SentFromQueue(Option<(AppendCall, Arc<Lane>, Origin)>);

impl Append {
    /// Appends `messages` as one batch, after the earlier requests of all handles. If `offset`
    /// is given, the batch is stored only there.
    pub(super) fn start(
        topic: &Topic,
        offset: Option<u64>,
        messages: impl IntoIterator<Item: AsMessage>,
    ) -> Self {
        let binding = Arc::clone(&topic.binding);
        let lane = Arc::clone(&topic.lane);
        let run = lane.sequence.current_run();
        let origin = APPENDS.with(|appends| Origin {
            thread: appends.id,
            number: appends.made.replace(appends.made.get() + 1),
            run: run.number(),
        });
        let stage = submit(topic, offset, messages, run, origin).unwrap_or_else(|error| {
            lane.begin_refusal(origin, &error);
            Stage::Refused(error)
        });
        Append { stage, binding, lane, origin }
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Appended>> {
        if let Stage::Queued(queued) = &mut self.stage {
            let sent = ready!(queued.as_mut().poll(cx)).map(|mut sent| sent.0.take());
            self.stage = match sent {
                Ok(sent) => sent.map_or(Stage::Done, |(call, ..)| Stage::Sent(call)),
                Err(error) => Stage::Refused(error.into()),
            };
        }
        let result = match &mut self.stage {
            Stage::Sent(call) => Some(ready!(Pin::new(call).poll(cx))),
            _ => None,
        };
        Poll::Ready(self.finish(result))
    }

    pub(super) fn wait(mut self) -> Result<Appended> {
        if ShardThread::is_current() && !self.is_refused() {
            return Err(Error::from(AppendError::OnShard).about(&self.lane.subject));
        }
        match mem::replace(&mut self.stage, Stage::Done) {
            Stage::Sent(call) => self.finish(Some(call.wait())),
            stage => {
                self.stage = stage;
                futures_lite::future::block_on(poll_fn(|cx| self.poll(cx)))
            }
        }
    }

    fn is_refused(&self) -> bool {
        match &self.stage {
            Stage::Sent(call) => call.refusal().is_some(),
            stage => matches!(stage, Stage::Refused(_)),
        }
    }

    /// Returns the result to the program. `response` is `None` if the append was not sent.
    fn finish(&mut self, response: Option<Result<Appended, AppendError>>) -> Result<Appended> {
        count_as_seen(self.origin.thread);
        match (mem::replace(&mut self.stage, Stage::Done), response) {
            (_, Some(response)) => response.map_err(|error| {
                self.lane.see_failure(self.origin, &error);
                self.binding.explain(error).about(&self.lane.subject)
            }),
            (Stage::Refused(error), None) => {
                self.lane.end_refusal(self.origin);
                Err(error.about(&self.lane.subject))
            }
            _ => panic!("an append was polled after it had completed"),
        }
    }
}

fn submit(
    topic: &Topic,
    offset: Option<u64>,
    messages: impl IntoIterator<Item: AsMessage>,
    run: Run,
    origin: Origin,
) -> Result<Stage> {
    let id = topic.id()?;
    let binding = &topic.binding;
    binding.check_not_deleted()?;
    topic.lane.check_no_refusal(origin.thread)?;
    if topic.ack == Ack::Appended {
        topic.lane.expect_early_ack();
    }
    let client = binding.append_client();
    let queue = binding.overflow_queue(id);
    let position = offset.map(|offset| {
        (Position { incarnation: topic.lane.incarnation, offset }, topic.lane.truncations.clone())
    });
    let prepared = client.prepare_append(id, messages, topic.ack, run, position)?;
    let attempt = if queue.is_idle() { prepared.try_send(client) } else { Attempt::Busy(prepared) };
    let prepared = match attempt {
        Attempt::Sent(call) => return Ok(Stage::Sent(call)),
        Attempt::Busy(prepared) => prepared,
    };
    let client = client.clone();
    let lane = Arc::clone(&topic.lane);
    let queued = queue.push(id, prepared.batch_bytes(), move || {
        SentFromQueue(Some((prepared.send_blocking(&client), lane, origin)))
    })?;
    Ok(Stage::Queued(Box::pin(queued)))
}

fn detach(call: AppendCall, lane: Arc<Lane>, origin: Origin) {
    call.detach(move |error| lane.drop_failure(origin, &error));
}

impl Drop for Append {
    fn drop(&mut self) {
        match mem::replace(&mut self.stage, Stage::Done) {
            Stage::Sent(call) => detach(call, Arc::clone(&self.lane), self.origin),
            Stage::Refused(_) => self.lane.drop_refusal(self.origin),
            Stage::Queued(_) | Stage::Done => {}
        }
    }
}

impl Drop for SentFromQueue {
    fn drop(&mut self) {
        if let Some((call, lane, origin)) = self.0.take() {
            detach(call, lane, origin);
        }
    }
}
