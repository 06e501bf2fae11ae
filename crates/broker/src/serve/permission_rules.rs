//! The table of the permissions that each command needs. An unlisted command is denied to all
//! users.

use crate::users::PermissionFlags;
use crate::wire::operation::{Command, Operation as O, Query as Q};

/// What a logged-in user needs for a command.
#[derive(Debug, Clone, Copy)]
pub(super) enum PermissionRule {
    AnyLoggedInUser,
    /// One of these flags, granted globally or on the resource that the command acts on.
    AnyOf(PermissionFlags, TargetResource),
}

/// The resource that a command acts on, which determines where its body names that resource.
#[derive(Debug, Clone, Copy)]
pub(super) enum TargetResource {
    Broker,
    /// A user. No permission is needed to act on one's own account.
    User,
    Stream,
    Topic,
    /// A topic whose id follows the consumer's id in the request body, as in polls and offset
    /// requests.
    TopicOfConsumerRequest,
    /// A topic that is named in the metadata of a send.
    TopicOfSendRequest,
}

const READ_TOPICS: PermissionFlags = PermissionFlags::READ_STREAMS.or(PermissionFlags::READ_TOPICS);
const MANAGE_TOPICS: PermissionFlags =
    PermissionFlags::MANAGE_STREAMS.or(PermissionFlags::MANAGE_TOPICS);
/// The permission to use consumer groups, which a member also needs to stay in its group.
pub(super) const USE_GROUPS: PermissionFlags = READ_TOPICS;
/// What a user needs to change the offsets of a group that has no members.
pub(super) const SET_EMPTY_GROUP_OFFSETS: PermissionFlags = MANAGE_TOPICS;

#[rustfmt::skip]
pub(super) const fn for_command(command: Command) -> Option<PermissionRule> {
    use Command::{Operation as Op, Query as Ask};
    use PermissionRule::{AnyOf, AnyLoggedInUser};
    use TargetResource::{Broker, TopicOfConsumerRequest, TopicOfSendRequest, Stream, Topic, User};

    Some(match command {
        Ask(Q::GetMe | Q::GetClusterMetadata | Q::DescribeOptions | Q::GetPersonalAccessTokens)
        | Ask(Q::AttachConsumerSession | Q::GetPollRouting | Q::GetConsumerOffsetRouting)
        | Op(O::CreatePersonalAccessToken | O::DeletePersonalAccessToken)
            => AnyLoggedInUser,
        Ask(Q::GetStats | Q::GetClient | Q::GetClients | Q::GetSnapshot)
            => AnyOf(PermissionFlags::READ_SERVERS, Broker),
        Ask(Q::GetUsers) => AnyOf(PermissionFlags::READ_USERS, Broker),
        Ask(Q::GetUser) => AnyOf(PermissionFlags::READ_USERS, User),
        Op(O::CreateUser | O::UpdateUser | O::DeleteUser | O::UpdatePermissions)
            => AnyOf(PermissionFlags::MANAGE_USERS, Broker),
        Op(O::ChangePassword) => AnyOf(PermissionFlags::MANAGE_USERS, User),
        Ask(Q::GetStreams) => AnyOf(PermissionFlags::READ_STREAMS, Broker),
        Ask(Q::GetStream) => AnyOf(PermissionFlags::READ_STREAMS, Stream),
        Op(O::CreateStream) => AnyOf(PermissionFlags::MANAGE_STREAMS, Broker),
        Op(O::UpdateStream | O::PurgeStream | O::DeleteStream)
            => AnyOf(PermissionFlags::MANAGE_STREAMS, Stream),
        Ask(Q::GetTopics) => AnyOf(READ_TOPICS, Stream),
        Ask(Q::GetTopic) => AnyOf(READ_TOPICS, Topic),
        Ask(Q::GetConsumerGroup | Q::GetConsumerGroups | Q::SyncConsumerGroup)
        | Op(O::CreateConsumerGroup | O::DeleteConsumerGroup)
        | Op(O::JoinConsumerGroup | O::LeaveConsumerGroup)
            => AnyOf(USE_GROUPS, Topic),
        Ask(Q::PollMessages | Q::PollMessagesOnPrimary | Q::GetConsumerOffset)
        | Op(O::StoreConsumerOffset | O::DeleteConsumerOffset)
            => AnyOf(READ_TOPICS.or(PermissionFlags::POLL), TopicOfConsumerRequest),
        Op(O::CreateTopic) => AnyOf(MANAGE_TOPICS, Stream),
        Op(O::UpdateTopic | O::PurgeTopic | O::DeleteTopic)
        | Op(O::CreatePartitions | O::DeletePartitions | O::DeleteSegments)
            => AnyOf(MANAGE_TOPICS, Topic),
        Op(O::SendMessages) => AnyOf(MANAGE_TOPICS.or(PermissionFlags::SEND), TopicOfSendRequest),
        Ask(Q::FlushUnsavedBuffer) => AnyOf(MANAGE_TOPICS.or(PermissionFlags::SEND), Topic),
        _ => return None,
    })
}
