//! The consumer group API: joining, leaving, and polls and offset stores that are allowed only for
//! the member to which the partition is assigned.

use std::sync::Arc;

use corelog_shard::{Call, OffsetError, PartitionId, PollCall, PollError, Unavailable};
use corelog_storage::{ConsumerKey, PollQuery, ProvisionalCommit};

use crate::api::engine_control::EngineControl;
use crate::api::member_futures::{AuthorizedMemberCall, MemberPoll, MemberStore};
use crate::api::poll::Poll;
use crate::groups::{
    Assignment, ClientId, GroupDetails, GroupError, GroupId, GroupOffsetError, GroupPollError,
    GroupRoster, Member, OwnershipEpoch, PartitionFastPathSlot,
};

/// Manages consumer group membership. Get one from [`Client::groups`](crate::Client::groups).
///
/// Each partition of the topic is assigned to one member. Only that member can poll it with
/// [`Client::poll_as`](crate::Client::poll_as) and store its progress with
/// [`Client::store_offset_as`](crate::Client::store_offset_as). The engine does not choose which
/// partition to poll: a member iterates over those that [`Groups::sync`] returns.
///
/// - A new member takes partitions from members that have more than their share. A partition with
///   polled but uncommitted messages stays with its owner, which can no longer poll it, until the
///   offset of those messages is stored or `Limits::group_patience` expires. A join therefore
///   delivers a message to two members only after that timeout.
/// - When a member leaves, or partitions are added or removed, all partitions are reassigned. If a
///   partition changes owner, its uncommitted messages are delivered again.
/// - Memberships end when the engine closes. Groups and their offsets persist.
///
/// These methods do no I/O and can be called on any thread, including a shard's. Ordinary polls and
/// stores with a [`ConsumerKey::group`] bypass the membership checks.
///
/// A broker maps the errors to these Iggy protocol responses:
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
/// # use corelog::internal::{ClientId, GroupId, Member};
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
    control: Arc<EngineControl>,
}

impl Groups {
    pub(crate) fn new(control: Arc<EngineControl>) -> Groups {
        Groups { control }
    }

    /// Adds a client to the group and returns its assignment. Joining again changes nothing.
    ///
    /// # Errors
    /// `Unknown` for a missing group, or `TooMany` if `Limits::group_members` or
    /// `Limits::group_partitions` is reached.
    pub fn join(&self, member: Member) -> Result<Assignment, GroupError> {
        self.with_group_roster(member.group, |roster| roster.join(member.client))
    }

    /// Removes a member from its group.
    ///
    /// # Errors
    /// `Unknown` for a missing group, or `NotMember`.
    pub fn leave(&self, member: Member) -> Result<(), GroupError> {
        self.with_group_roster(member.group, |roster| roster.leave(member.client))
    }

    /// Returns the member's current assignment. Members are not notified of changes, so call this
    /// periodically, when there is nothing to poll, and after a poll is rejected.
    ///
    /// # Errors
    /// `Unknown` for a missing group, or `NotMember`.
    pub fn sync(&self, member: Member) -> Result<Assignment, GroupError> {
        self.with_group_roster(member.group, |roster| roster.current_assignment(member.client))
    }

    /// All members of a group with their partitions.
    ///
    /// # Errors
    /// `Unknown` for a missing group.
    pub fn details(&self, group: GroupId) -> Result<GroupDetails, GroupError> {
        self.with_group_roster(group, |roster| Ok(roster.details()))
    }

    /// The groups in which a client is a member.
    pub fn of(&self, client: ClientId) -> Vec<GroupId> {
        self.control.catalog.model().memberships().groups_of(client)
    }

    /// Removes a client from all its groups, and returns the number of memberships that ended.
    pub fn disconnect(&self, client: ClientId) -> usize {
        let left = |group: &GroupId| self.leave(Member { group: *group, client }).is_ok();
        self.of(client).iter().filter(|group| left(group)).count()
    }

    /// Undoes the provisional `commit` of a member's poll, unless the group has assigned `partition` to
    /// another member while this one remains. That member may have continued from the commit.
    pub fn undo_commit(&self, member: Member, partition: u32, commit: ProvisionalCommit) {
        let authorized = self.authorize_member_call(member, partition, |slot| {
            slot.begin_offset_store(member.client).map(|epoch| (epoch, ()))
        });
        let call = match authorized {
            Ok((call, ())) => call,
            // A client's other connection has ended its membership first.
            Err(Refusal::Group(GroupError::NotMember(_))) => return drop(commit),
            Err(_) => return commit.confirm(),
        };
        drop(commit);
        call.partition_slot.end_offset_store(call.ownership_epoch, None);
    }

    /// Starts a member's poll, if the group allows it. `offset` looks up the stored offset, and
    /// `send_request` sends the poll to the partition.
    pub(crate) fn start_member_poll(
        &self,
        member: Member,
        partition: u32,
        poll: Poll,
        offset: impl FnOnce(PartitionId, ConsumerKey) -> Call<Option<u64>, OffsetError>,
        send_request: impl FnOnce(PartitionId, PollQuery) -> PollCall,
    ) -> MemberPoll {
        let id = member.group.partition(partition);
        let member_call = self.authorize_member_call(member, partition, |slot| {
            slot.begin_poll(member.client).map(|poll| (poll.epoch, poll.needs_offset_lookup))
        });
        match member_call {
            Ok((member_call, needs_offset_lookup)) => {
                let who = member.group.consumer();
                let query = poll.into_query_for_consumer(who);
                let offset_lookup = needs_offset_lookup.then(|| offset(id, who));
                MemberPoll::new(
                    member_call,
                    offset_lookup,
                    send_request(id, query),
                    query.commit.is_some(),
                )
            }
            Err(Refusal::UnknownPartition) => {
                MemberPoll::refused(GroupPollError::Poll(PollError::UnknownPartition(id)))
            }
            Err(Refusal::Group(error)) => MemberPoll::refused(error.into()),
        }
    }

    /// Stores `offset` for a member, or deletes the stored offset if it is `None`. `send_request`
    /// sends the request to the partition.
    pub(crate) fn start_member_offset_store(
        &self,
        member: Member,
        partition: u32,
        offset: Option<u64>,
        send_request: impl FnOnce(PartitionId, ConsumerKey) -> Call<(), OffsetError>,
    ) -> MemberStore {
        let id = member.group.partition(partition);
        let member_call = self.authorize_member_call(member, partition, |slot| {
            slot.begin_offset_store(member.client).map(|epoch| (epoch, ()))
        });
        match member_call {
            Ok((member_call, ())) => {
                MemberStore::new(member_call, offset, send_request(id, member.group.consumer()))
            }
            Err(Refusal::UnknownPartition) => {
                let why = OffsetError::Unavailable(Unavailable::UnknownPartition(id));
                MemberStore::refused(GroupOffsetError::Offset(why))
            }
            Err(Refusal::Group(error)) => MemberStore::refused(error.into()),
        }
    }

    /// Checks that the member may make a call.
    fn authorize_member_call<T>(
        &self,
        member: Member,
        partition: u32,
        authorize: impl FnOnce(&PartitionFastPathSlot) -> Result<(OwnershipEpoch, T), GroupError>,
    ) -> Result<(AuthorizedMemberCall, T), Refusal> {
        let catalog = &self.control.catalog;
        let Member { group, client } = member;
        let slot = PartitionFastPathSlot::get_cached_or_find(
            (catalog.instance_id(), group, partition),
            || {
                let model = catalog.model();
                let roster =
                    model.roster(group).ok_or(Refusal::Group(GroupError::Unknown(group)))?;
                model
                    .has_partition(group.partition(partition))
                    .then(|| roster.fast_path_slot(partition))
                    .ok_or(Refusal::UnknownPartition)
            },
        )?;
        let (ownership_epoch, output) = authorize(&slot).map_err(Refusal::Group)?;
        Ok((AuthorizedMemberCall { partition_slot: slot, client, ownership_epoch }, output))
    }

    fn with_group_roster<T>(
        &self,
        group: GroupId,
        operation: impl FnOnce(&GroupRoster) -> Result<T, GroupError>,
    ) -> Result<T, GroupError> {
        // `model` holds the catalog's lock while `operation` runs, so that no client can join a
        // group that is being deleted.
        let model = self.control.catalog.model();
        operation(model.roster(group).ok_or(GroupError::Unknown(group))?)
    }
}

/// Why a member may not make a call.
enum Refusal {
    UnknownPartition,
    Group(GroupError),
}
