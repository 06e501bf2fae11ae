//! The futures of a group member's polls and offset stores. The group authorises each call when it
//! is made, and is notified when it completes.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use corelog_shard::{Call, OffsetError, PollCall, PollError, Records};
use corelog_storage as storage;

use crate::groups::{
    ClientId, Delivery, GroupOffsetError, GroupPollError, OwnershipEpoch, PartitionFastPathSlot,
};

const COMPLETED: &str = "a member's call was used after it had completed";

/// A member's authorised call on one partition: the state needed to report its completion to the
/// group.
pub(super) struct AuthorizedMemberCall {
    pub(super) partition_slot: Arc<PartitionFastPathSlot>,
    pub(super) client: ClientId,
    pub(super) ownership_epoch: OwnershipEpoch,
}

/// A group member's pending poll: `.await` it on any runtime, or block with [`MemberPoll::wait`].
///
/// While it is pending, it delays the handover of its partition to another member by up to
/// `Limits::group_patience`. If it is dropped, no messages count as delivered, but a poll with
/// auto-commit may have stored its offset.
#[must_use = "the result contains the messages"]
pub struct MemberPoll {
    /// `None` once it has completed.
    state: Option<Result<InFlightPoll, GroupPollError>>,
}

struct InFlightPoll {
    poll: PollCall,
    /// The lookup of the group's stored offset, sent before the poll if that offset is not known.
    stored_offset_lookup: Option<Call<Option<u64>, OffsetError>>,
    guard: PollCompletionGuard,
}

/// Reports the end of a poll to the group, even if the poll fails or is dropped.
struct PollCompletionGuard {
    member_call: AuthorizedMemberCall,
    /// Whether the poll also stores the offset of the messages that it returns.
    auto_commit: bool,
    is_completion_reported: bool,
}

impl MemberPoll {
    pub(super) fn refused(error: GroupPollError) -> MemberPoll {
        MemberPoll { state: Some(Err(error)) }
    }

    pub(super) fn new(
        member_call: AuthorizedMemberCall,
        stored_offset_lookup: Option<Call<Option<u64>, OffsetError>>,
        poll: PollCall,
        auto_commit: bool,
    ) -> MemberPoll {
        let guard = PollCompletionGuard { member_call, auto_commit, is_completion_reported: false };
        MemberPoll { state: Some(Ok(InFlightPoll { poll, stored_offset_lookup, guard })) }
    }

    /// Blocks until the poll completes.
    ///
    /// # Errors
    /// The errors of the poll, or `OnShard` if called on a shard's thread.
    pub fn wait(self) -> Result<Records, GroupPollError> {
        let InFlightPoll { poll, stored_offset_lookup, guard } = self.state.expect(COMPLETED)?;
        if let Some(lookup) = stored_offset_lookup {
            guard.record_offset_lookup(lookup.wait());
        }
        guard.finish(poll.wait())
    }
}

impl Future for MemberPoll {
    type Output = Result<Records, GroupPollError>;

    /// # Panics
    /// If polled after it has completed.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut result = None;
        if let Some(Ok(InFlightPoll { poll, stored_offset_lookup, guard })) = &mut self.state {
            if let Some(lookup) = stored_offset_lookup {
                guard.record_offset_lookup(ready!(Pin::new(lookup).poll(cx)));
                *stored_offset_lookup = None;
            }
            result = Some(ready!(Pin::new(poll).poll(cx)));
        }
        let in_flight = self.state.take().expect(COMPLETED)?;
        Poll::Ready(in_flight.guard.finish(result.expect("a poll in flight has ended")))
    }
}

impl PollCompletionGuard {
    fn record_offset_lookup(&self, stored: Result<Option<u64>, OffsetError>) {
        let AuthorizedMemberCall { partition_slot: slot, ownership_epoch, .. } = &self.member_call;
        if let Ok(stored) = stored {
            slot.record_offset_lookup(*ownership_epoch, stored);
        }
    }

    fn finish(mut self, result: Result<Records, PollError>) -> Result<Records, GroupPollError> {
        let records = result.map_err(GroupPollError::Poll)?;
        let last = (!records.is_empty()).then(|| records.next_offset() - 1);
        let delivery = match last {
            None => Delivery::Nothing,
            Some(last) if self.auto_commit => Delivery::Committed(last),
            Some(last) => Delivery::Uncommitted(last),
        };
        self.is_completion_reported = true;
        let AuthorizedMemberCall { partition_slot: slot, client, ownership_epoch } =
            &self.member_call;
        match slot.end_poll(*client, *ownership_epoch, delivery) {
            // The partition was reassigned during the poll. Return the messages anyway: their
            // offset is already committed, so the new owner would never receive them.
            Err(_) if matches!(delivery, Delivery::Committed(_)) => Ok(records),
            ended => ended.map(|()| records).map_err(GroupPollError::Group),
        }
    }
}

impl Drop for PollCompletionGuard {
    fn drop(&mut self) {
        if self.is_completion_reported {
            return;
        }
        let AuthorizedMemberCall { partition_slot: slot, client, ownership_epoch } =
            &self.member_call;
        let _ = slot.end_poll(*client, *ownership_epoch, Delivery::Nothing);
        if self.auto_commit {
            // The abandoned poll may still have committed an offset, so the stored offset is now
            // unknown.
            slot.end_offset_store(*ownership_epoch, None);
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
    /// `None` once it has completed.
    state: Option<Result<InFlightStore, GroupOffsetError>>,
}

type InFlightStore = (Call<(), OffsetError>, OffsetStoreCompletionGuard);

/// Reports the stored offset to the group. If it is dropped first, it reports the offset as
/// unknown.
pub(super) struct OffsetStoreCompletionGuard {
    member_call: AuthorizedMemberCall,
    offset_to_store: Option<u64>,
    is_completion_reported: bool,
}

impl MemberStore {
    pub(super) fn refused(error: GroupOffsetError) -> MemberStore {
        MemberStore { state: Some(Err(error)) }
    }

    pub(super) fn new(
        member_call: AuthorizedMemberCall,
        offset_to_store: Option<u64>,
        call: Call<(), OffsetError>,
    ) -> MemberStore {
        // A request that was rejected before it was sent changes nothing, so there is nothing to
        // report.
        let is_completion_reported = call.refusal().is_some();
        let guard =
            OffsetStoreCompletionGuard { member_call, offset_to_store, is_completion_reported };
        MemberStore { state: Some(Ok((call, guard))) }
    }

    /// Blocks until the update completes.
    ///
    /// # Errors
    /// The errors of the update, or `OnShard` if called on a shard's thread.
    pub fn wait(self) -> Result<(), GroupOffsetError> {
        let (call, guard) = self.state.expect(COMPLETED)?;
        guard.finish(call.wait())
    }
}

impl Future for MemberStore {
    type Output = Result<(), GroupOffsetError>;

    /// # Panics
    /// If polled after it has completed.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = match &mut self.state {
            Some(Ok((call, _))) => Some(ready!(Pin::new(call).poll(cx))),
            _ => None,
        };
        let (_, guard) = self.state.take().expect(COMPLETED)?;
        Poll::Ready(guard.finish(result.expect("an update in flight has ended")))
    }
}

impl OffsetStoreCompletionGuard {
    fn finish(mut self, result: Result<(), OffsetError>) -> Result<(), GroupOffsetError> {
        let AuthorizedMemberCall { partition_slot: slot, ownership_epoch, .. } = &self.member_call;
        match &result {
            // The offset is in effect, even if it is not durable.
            Ok(()) | Err(OffsetError::Storage(storage::OffsetError::Io(_))) => {
                slot.end_offset_store(*ownership_epoch, Some(self.offset_to_store));
                self.is_completion_reported = true;
            }
            // The partition rejected the request, so the stored offset is unchanged.
            Err(OffsetError::Storage(_)) => self.is_completion_reported = true,
            // The outcome is unknown, which `drop` reports.
            Err(_) => {}
        }
        result.map_err(GroupOffsetError::Offset)
    }
}

impl Drop for OffsetStoreCompletionGuard {
    fn drop(&mut self) {
        if !self.is_completion_reported {
            let AuthorizedMemberCall { partition_slot: slot, ownership_epoch, .. } =
                &self.member_call;
            slot.end_offset_store(*ownership_epoch, None);
        }
    }
}
