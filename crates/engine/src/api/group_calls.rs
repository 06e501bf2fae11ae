//! A member's polls and stores on their way: the group is asked when the call is made, and told when
//! it is answered.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use corelog_shard::{Call, OffsetError, PollCall, PollError, Records};
use corelog_storage as storage;

use crate::groups::{ClientId, GroupOffsetError, GroupPollError, PartitionSlot, Turn};

/// What a member has begun with a partition.
pub(super) struct Begun {
    pub(super) slot: Arc<PartitionSlot>,
    pub(super) client: ClientId,
    pub(super) turn: Turn,
}

/// A group member's pending poll: `.await` it on any runtime, or block with [`MemberPoll::wait`].
///
/// While it is pending, it delays the handover of its partition to another member by up to
/// `Limits::group_patience`. If it is dropped, no messages count as delivered, but a poll with
/// auto-commit may have stored its offset.
#[must_use = "the result contains the messages"]
pub struct MemberPoll {
    state: Polling,
}

enum Polling {
    Refused(GroupPollError),
    Going(Going),
    Done,
}

struct Going {
    poll: PollCall,
    /// What the group has stored: asked before the poll, where it is not known.
    stored: Option<Call<Option<u64>, OffsetError>>,
    running: Running,
}

/// Tells the group that the poll is over, whatever becomes of it.
struct Running {
    begun: Begun,
    /// The partition stores for the group what the poll serves.
    stores: bool,
    is_over: bool,
}

impl MemberPoll {
    pub(super) fn refused(error: GroupPollError) -> MemberPoll {
        MemberPoll { state: Polling::Refused(error) }
    }

    pub(super) fn new(
        begun: Begun,
        stored: Option<Call<Option<u64>, OffsetError>>,
        poll: PollCall,
        stores: bool,
    ) -> MemberPoll {
        let running = Running { begun, stores, is_over: false };
        MemberPoll { state: Polling::Going(Going { poll, stored, running }) }
    }

    /// Blocks until the poll completes.
    ///
    /// # Errors
    /// The errors of the poll, or `OnShard` if called on a shard's thread.
    pub fn wait(mut self) -> Result<Records, GroupPollError> {
        match std::mem::replace(&mut self.state, Polling::Done) {
            Polling::Refused(error) => Err(error),
            Polling::Going(Going { poll, stored, running }) => {
                if let Some(stored) = stored {
                    running.learn(stored.wait());
                }
                running.end(poll.wait())
            }
            Polling::Done => unreachable!("only an await ends it, and that has borrowed it"),
        }
    }
}

impl Future for MemberPoll {
    type Output = Result<Records, GroupPollError>;

    /// # Panics
    /// When polled after it has answered.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Polling::Going(Going { poll, stored, running }) = &mut self.state {
            if let Some(call) = stored {
                running.learn(ready!(Pin::new(call).poll(cx)));
                *stored = None;
            }
            let answer = ready!(Pin::new(poll).poll(cx));
            let Polling::Going(going) = std::mem::replace(&mut self.state, Polling::Done) else {
                unreachable!("it was going a moment ago")
            };
            return Poll::Ready(going.running.end(answer));
        }
        match std::mem::replace(&mut self.state, Polling::Done) {
            Polling::Refused(error) => Poll::Ready(Err(error)),
            _ => panic!("MemberPoll polled after completion"),
        }
    }
}

impl Running {
    fn learn(&self, stored: Result<Option<u64>, OffsetError>) {
        let Begun { slot, turn, .. } = &self.begun;
        if let Ok(stored) = stored {
            slot.learn(*turn, stored);
        }
    }

    fn end(mut self, answer: Result<Records, PollError>) -> Result<Records, GroupPollError> {
        let records = answer.map_err(GroupPollError::Poll)?;
        let last = (!records.is_empty()).then(|| records.next_offset() - 1);
        self.is_over = true;
        let Begun { slot, client, turn } = &self.begun;
        match slot.end_poll(*client, *turn, last, self.stores) {
            // What is stored as done nobody else gets any more.
            Err(_) if self.stores && last.is_some() => Ok(records),
            ended => ended.map(|()| records).map_err(GroupPollError::Group),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.is_over {
            return;
        }
        let Begun { slot, client, turn } = &self.begun;
        let _ = slot.end_poll(*client, *turn, None, false);
        if self.stores {
            // It may have served and stored something all the same.
            slot.end_store(*turn, None);
        }
    }
}

/// A group member's pending offset update: `.await` it on any runtime, or block with
/// [`MemberStore::wait`].
///
/// Dropping it does not cancel the update, but the group does not learn the result. A pending
/// handover of the partition then waits for `Limits::group_patience`.
#[must_use = "the result reports whether the offset was stored"]
pub struct MemberStore {
    state: Storing,
}

enum Storing {
    Refused(GroupOffsetError),
    Going(Call<(), OffsetError>, Telling),
    Done,
}

/// Tells the group what is stored, or that nobody knows.
pub(super) struct Telling {
    begun: Begun,
    offset: Option<u64>,
    is_told: bool,
}

impl MemberStore {
    pub(super) fn refused(error: GroupOffsetError) -> MemberStore {
        MemberStore { state: Storing::Refused(error) }
    }

    pub(super) fn new(
        begun: Begun,
        offset: Option<u64>,
        call: Call<(), OffsetError>,
    ) -> MemberStore {
        // What was not even sent changes nothing.
        let is_told = call.refusal().is_some();
        MemberStore { state: Storing::Going(call, Telling { begun, offset, is_told }) }
    }

    /// Blocks until the update completes.
    ///
    /// # Errors
    /// The errors of the update, or `OnShard` if called on a shard's thread.
    pub fn wait(mut self) -> Result<(), GroupOffsetError> {
        match std::mem::replace(&mut self.state, Storing::Done) {
            Storing::Refused(error) => Err(error),
            Storing::Going(call, telling) => telling.tell(call.wait()),
            Storing::Done => unreachable!("only an await ends it, and that has borrowed it"),
        }
    }
}

impl Future for MemberStore {
    type Output = Result<(), GroupOffsetError>;

    /// # Panics
    /// When polled after it has answered.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = match &mut self.state {
            Storing::Going(call, _) => Some(ready!(Pin::new(call).poll(cx))),
            _ => None,
        };
        match (std::mem::replace(&mut self.state, Storing::Done), answer) {
            (Storing::Refused(error), _) => Poll::Ready(Err(error)),
            (Storing::Going(_, telling), Some(answer)) => Poll::Ready(telling.tell(answer)),
            _ => panic!("MemberStore polled after completion"),
        }
    }
}

impl Telling {
    fn tell(mut self, answer: Result<(), OffsetError>) -> Result<(), GroupOffsetError> {
        let Begun { slot, turn, .. } = &self.begun;
        match &answer {
            // In force, whether it is durable or not.
            Ok(()) | Err(OffsetError::Storage(storage::OffsetError::Io(_))) => {
                slot.end_store(*turn, Some(self.offset));
                self.is_told = true;
            }
            // The partition has changed nothing.
            Err(OffsetError::Storage(_)) => self.is_told = true,
            // Nobody knows.
            Err(_) => {}
        }
        answer.map_err(GroupOffsetError::Offset)
    }
}

impl Drop for Telling {
    fn drop(&mut self) {
        if !self.is_told {
            let Begun { slot, turn, .. } = &self.begun;
            slot.end_store(*turn, None);
        }
    }
}
