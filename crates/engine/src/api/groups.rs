//! The consumer group API: joining, leaving, and polls and stores that the group fences.

use std::sync::Arc;

use corelog_shard::{Call, OffsetError, PartitionId, PollCall, PollError, Unavailable};
use corelog_storage::{ConsumerKey, PollQuery};

use crate::api::control::Control;
use crate::api::group_calls::{Begun, MemberPoll, MemberStore};
use crate::api::poll::Poll;
use crate::groups::{
    Assignment, ClientId, GroupDetails, GroupError, GroupId, GroupOffsetError, GroupPollError,
    Member, PartitionSlot, Roster, Turn,
};

/// The members of consumer groups. From [`Client::groups`](crate::Client::groups).
///
/// Each partition of the topic belongs to one member, who polls it with
/// [`Client::poll_as`](crate::Client::poll_as) and stores how far it is with
/// [`Client::store_offset_as`](crate::Client::store_offset_as); the group refuses both for
/// partitions of others. The engine never chooses a partition: a member goes round those that
/// [`Groups::sync`] tells.
///
/// - Who joins gets partitions from members with more than their share. One in which messages were
///   polled that are not stored as done stays with its owner, who may not poll it any more, until
///   they are stored or `Limits::group_patience` is over. So no message goes to two members while
///   somebody joins, unless one of them takes too long.
/// - When somebody leaves, or partitions come or go, all are dealt anew. Messages that were polled
///   and not stored as done are served again where the partition has got another owner.
/// - Memberships end with the engine; groups and what they have stored do not.
///
/// Everything here is answered from memory, at once, on any thread, a shard's too. The polls and
/// stores of [`ConsumerKey::group`] that do not name a member pass the group by.
///
/// What a broker answers (codes of the reference protocol):
///
/// | error | join, leave | poll | store, delete of an offset |
/// | --- | --- | --- | --- |
/// | [`GroupError::Unknown`] | 5000 | empty, partition 0xFFFF_FFFF | 20 |
/// | [`GroupError::NotMember`] | 5006 | the same | 20 |
/// | [`GroupError::NotOwner`] | | the same | 20 |
/// | [`GroupError::Leaving`] | | the same | |
///
/// ```
/// # use corelog::{Ack, Client, Poll};
/// # use corelog::consumers::{ClientId, GroupId, Member};
/// # fn example(client: &Client) -> Result<(), Box<dyn std::error::Error>> {
/// let (stream, topic, group) = client.catalog().create_group("shop", "orders", "bills").wait()?;
/// let me = Member { group: GroupId { stream, topic, group }, client: ClientId(7) };
/// let mine = client.groups().join(me)?;
/// for partition in mine.partitions {
///     let records = client.poll_as(me, partition, Poll::next(me.group.consumer())).wait()?;
///     if let Some(last) = records.next_offset().checked_sub(1)
///         && !records.is_empty()
///     {
///         // .. write the bills, then:
///         client.store_offset_as(me, partition, last, Ack::Durable).wait()?;
///     }
/// }
/// client.groups().leave(me)?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Groups {
    control: Arc<Control>,
}

impl Groups {
    pub(crate) fn new(control: Arc<Control>) -> Groups {
        Groups { control }
    }

    /// Makes a client a member, and tells what it may poll. One that is a member stays what it is.
    ///
    /// # Errors
    /// `Unknown`, or `TooMany` where `Limits::group_members` or `Limits::group_partitions` is
    /// reached.
    pub fn join(&self, member: Member) -> Result<Assignment, GroupError> {
        self.with(member.group, |roster| roster.join(member.client))
    }

    /// Ends a membership.
    ///
    /// # Errors
    /// `Unknown`, `NotMember`.
    pub fn leave(&self, member: Member) -> Result<(), GroupError> {
        self.with(member.group, |roster| roster.leave(member.client))
    }

    /// What a member may poll now. Members ask when they have nothing to poll, are refused, and now
    /// and then: nobody calls them when they get more.
    ///
    /// # Errors
    /// `Unknown`, `NotMember`.
    pub fn sync(&self, member: Member) -> Result<Assignment, GroupError> {
        self.with(member.group, |roster| roster.sync(member.client))
    }

    /// All members of a group with their partitions.
    ///
    /// # Errors
    /// `Unknown`.
    pub fn details(&self, group: GroupId) -> Result<GroupDetails, GroupError> {
        self.with(group, |roster| Ok(roster.details()))
    }

    /// The groups in which a client is a member.
    pub fn of(&self, client: ClientId) -> Vec<GroupId> {
        self.control.catalog.model().seats().groups_of(client)
    }

    /// Ends all memberships of a client, which is gone. Tells how many those were.
    pub fn disconnect(&self, client: ClientId) -> usize {
        let left = |group: &GroupId| self.leave(Member { group: *group, client }).is_ok();
        self.of(client).iter().filter(|group| left(group)).count()
    }

    /// A member's poll: `offset` and `poll` ask the partition.
    pub(crate) fn poll(
        &self,
        member: Member,
        partition: u32,
        poll: Poll,
        offset: impl FnOnce(PartitionId, ConsumerKey) -> Call<Option<u64>, OffsetError>,
        ask: impl FnOnce(PartitionId, PollQuery) -> PollCall,
    ) -> MemberPoll {
        let id = member.group.partition(partition);
        let begun = self.begin(member, partition, |slot| slot.begin_poll(member.client));
        match begun {
            Ok((begun, is_unknown)) => {
                let who = member.group.consumer();
                let query = poll.of(who);
                let stored = is_unknown.then(|| offset(id, who));
                MemberPoll::new(begun, stored, ask(id, query), query.commit.is_some())
            }
            Err(None) => MemberPoll::refused(GroupPollError::Poll(PollError::UnknownPartition(id))),
            Err(Some(error)) => MemberPoll::refused(error.into()),
        }
    }

    /// A member stores `offset`, or deletes what is stored where that is `None`: `ask` does.
    pub(crate) fn store(
        &self,
        member: Member,
        partition: u32,
        offset: Option<u64>,
        ask: impl FnOnce(PartitionId, ConsumerKey) -> Call<(), OffsetError>,
    ) -> MemberStore {
        let id = member.group.partition(partition);
        let begun = self.begin(member, partition, |slot| {
            slot.begin_store(member.client).map(|turn| (turn, ()))
        });
        match begun {
            Ok((begun, ())) => MemberStore::new(begun, offset, ask(id, member.group.consumer())),
            Err(None) => {
                let why = OffsetError::Unavailable(Unavailable::UnknownPartition(id));
                MemberStore::refused(GroupOffsetError::Offset(why))
            }
            Err(Some(error)) => MemberStore::refused(error.into()),
        }
    }

    /// Checks that the member may make a call. The error is `None` if the topic has no such partition.
    fn begin<T>(
        &self,
        member: Member,
        partition: u32,
        ask: impl FnOnce(&PartitionSlot) -> Result<(Turn, T), GroupError>,
    ) -> Result<(Begun, T), Option<GroupError>> {
        let (catalog, Member { group, client }) = (&self.control.catalog, member);
        let slot = PartitionSlot::cached((catalog.identity(), group, partition), || {
            let model = catalog.model();
            let roster = model.roster(group).ok_or(Some(GroupError::Unknown(group)))?;
            model
                .has(group.partition(partition))
                .then(|| roster.slot(partition))
                .ok_or(None::<GroupError>)
        })?;
        let (turn, more) = ask(&slot)?;
        Ok((Begun { slot, client, turn }, more))
    }

    fn with<T>(
        &self,
        group: GroupId,
        ask: impl FnOnce(&Roster) -> Result<T, GroupError>,
    ) -> Result<T, GroupError> {
        // Held until the answer: nobody joins what is being deleted.
        let model = self.control.catalog.model();
        ask(model.roster(group).ok_or(GroupError::Unknown(group))?)
    }
}
