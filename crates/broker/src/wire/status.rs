//! The protocol's error codes, and how the engine's errors map to them.

use corelog::error::{AppendError, ChangeError, PollError};
use corelog::internal::{
    CatalogItem, ControlError, FailureReason, FormatErrorKind, GroupError, OffsetError,
    OptionError, Unavailable, storage,
};
use corelog_cluster::WriteError;

use crate::users::UserChangeError;

/// A protocol error code. Success is 0, which has no constant here.
///
/// `NOT_ACCEPTED` guarantees that the request was not applied, so it can be retried. `NOT_DONE`
/// means that the outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Status(pub(crate) u32);

/// Declares the codes, and the list of all of them.
macro_rules! codes {
    ($($name:ident = $code:literal,)+) => {
        impl Status {
            $(pub(crate) const $name: Status = Status($code);)+

            /// All codes that this broker returns.
            pub(crate) const ALL: &[Status] = &[$(Status::$name,)+];
        }
    };
}

codes! {
    ERROR = 1,
    INVALID_COMMAND = 3,
    INVALID_FORMAT = 4,
    FEATURE_UNAVAILABLE = 5,
    RESOURCE_NOT_FOUND = 20,
    UNAUTHENTICATED = 40,
    UNAUTHORIZED = 41,
    INVALID_CREDENTIALS = 42,
    INVALID_USERNAME = 43,
    INVALID_PASSWORD = 44,
    USERNAME_TAKEN = 46,
    CANNOT_DELETE_USER = 48,
    CANNOT_CHANGE_PERMISSIONS = 49,
    TOKEN_NAME_TAKEN = 51,
    TOO_MANY_TOKENS = 52,
    TOO_MANY_USERS = 55,
    TOKEN_EXPIRY = 56,
    NOT_DONE = 57,
    NOT_ACCEPTED = 58,
    ALREADY_APPLIED = 59,
    STREAM_NOT_FOUND = 1009,
    STREAM_NAME_TAKEN = 1012,
    TOPIC_SIZE = 1019,
    TOO_MANY_STREAMS = 1020,
    TOPIC_NOT_FOUND = 2010,
    TOPIC_NAME_TAKEN = 2013,
    TOO_MANY_PARTITIONS = 2015,
    PARTITIONS_COUNT = 2019,
    TOO_MANY_TOPICS = 2021,
    PARTITION_NOT_FOUND = 3007,
    PARTITION_IDS_EXHAUSTED = 3013,
    OFFSET_NOT_FOUND = 3021,
    CANNOT_READ = 4011,
    MESSAGE_CHECKSUM = 4027,
    BATCH_CHECKSUM = 4039,
    OPTION_KEY = 4041,
    OPTION_VALUE = 4042,
    INVALID_OFFSET = 4100,
    GROUP_NOT_FOUND = 5000,
    GROUP_NAME_TAKEN = 5004,
    NOT_A_MEMBER = 5006,
}

/// An error code, and where the reply carries it. Apache Iggy's server reports errors that it finds
/// before applying a change in the header, and later ones in the result section, which is a list of
/// error codes at the start of the body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The code is the header's status, and there is no body.
    InReplyHeader(Status),
    /// The code is in the result section of the body, and the header's status is 0.
    InReplyBody(Status),
}

impl Failure {
    /// Whether the outcome is final. If not, a retry of the same request may succeed.
    pub(crate) fn is_permanent(&self) -> bool {
        match self {
            Failure::InReplyHeader(_) => false,
            Failure::InReplyBody(status) => {
                ![Status::NOT_DONE, Status::NOT_ACCEPTED].contains(status)
            }
        }
    }
}

/// Maps the error of a catalog change.
pub(crate) fn from_change_error(error: &ChangeError) -> Failure {
    let in_result = |status| Failure::InReplyBody(status);
    match error {
        ChangeError::Name(_) => Failure::InReplyHeader(Status::INVALID_COMMAND),
        ChangeError::Unknown { what, .. } => in_result(match what {
            CatalogItem::Stream => Status::STREAM_NOT_FOUND,
            CatalogItem::Topic => Status::TOPIC_NOT_FOUND,
            CatalogItem::Partition => Status::PARTITION_NOT_FOUND,
            CatalogItem::ConsumerGroup => Status::GROUP_NOT_FOUND,
            _ => Status::ERROR,
        }),
        ChangeError::NameTaken { what, .. } => in_result(match what {
            CatalogItem::Stream => Status::STREAM_NAME_TAKEN,
            CatalogItem::Topic => Status::TOPIC_NAME_TAKEN,
            CatalogItem::ConsumerGroup => Status::GROUP_NAME_TAKEN,
            _ => Status::ERROR,
        }),
        ChangeError::Full { what, .. } => in_result(match what {
            CatalogItem::Stream => Status::TOO_MANY_STREAMS,
            CatalogItem::Topic => Status::TOO_MANY_TOPICS,
            CatalogItem::Partition => Status::PARTITION_IDS_EXHAUSTED,
            _ => Status::ERROR,
        }),
        ChangeError::PartitionsPerRequest { .. } => {
            Failure::InReplyHeader(Status::TOO_MANY_PARTITIONS)
        }
        ChangeError::TooFewPartitions { .. } => in_result(Status::PARTITIONS_COUNT),
        ChangeError::Option(error) => Failure::InReplyHeader(match error {
            OptionError::Unknown { .. } | OptionError::Fixed { .. } => Status::OPTION_KEY,
            OptionError::TopicSize { .. } => Status::TOPIC_SIZE,
            _ => Status::OPTION_VALUE,
        }),
        ChangeError::Config(_) => Failure::InReplyHeader(Status::OPTION_VALUE),
        ChangeError::Busy | ChangeError::BackupRunning => in_result(Status::NOT_ACCEPTED),
        ChangeError::Closed => in_result(Status::NOT_DONE),
        _ => in_result(Status::ERROR),
    }
}

/// Maps the error of a change to users.
pub(crate) fn from_user_change_error(why: &UserChangeError) -> Failure {
    Failure::InReplyBody(match why {
        UserChangeError::NotFound => Status::RESOURCE_NOT_FOUND,
        UserChangeError::InvalidName => Status::INVALID_USERNAME,
        UserChangeError::NameTaken => Status::USERNAME_TAKEN,
        UserChangeError::WrongPassword => Status::INVALID_CREDENTIALS,
        UserChangeError::CannotDeleteRoot => Status::CANNOT_DELETE_USER,
        UserChangeError::CannotRestrictRoot => Status::CANNOT_CHANGE_PERMISSIONS,
        UserChangeError::TokenNameTaken => Status::TOKEN_NAME_TAKEN,
        UserChangeError::TooManyTokens => return Failure::InReplyHeader(Status::TOO_MANY_TOKENS),
        UserChangeError::TableFull => Status::TOO_MANY_USERS,
        UserChangeError::Busy => Status::NOT_ACCEPTED,
        UserChangeError::OutcomeUnknown => Status::NOT_DONE,
        UserChangeError::Io(_) => Status::ERROR,
    })
}

/// Maps the error of an append.
pub(crate) fn from_append_error(error: &AppendError) -> Status {
    match error {
        AppendError::Refused(error) => match error.kind {
            FormatErrorKind::Checksum { .. } if error.field == "batch_checksum" => {
                Status::BATCH_CHECKSUM
            }
            FormatErrorKind::Checksum { .. } => Status::MESSAGE_CHECKSUM,
            _ => Status::INVALID_COMMAND,
        },
        AppendError::Busy => Status::NOT_ACCEPTED,
        // The batch may have been stored, whereas `NOT_ACCEPTED` would guarantee that it was not.
        AppendError::Closed => Status::NOT_DONE,
        AppendError::UnknownPartition(_) => Status::RESOURCE_NOT_FOUND,
        // A lack of space or descriptors is temporary, so the client should retry.
        AppendError::Storage(
            storage::AppendError::StorageFull(_)
            | storage::AppendError::HeldAboveLimit(_)
            | storage::AppendError::NoSegment(_)
            | storage::AppendError::NoFile(_)
            | storage::AppendError::Offsets(_),
        ) => Status::NOT_ACCEPTED,
        AppendError::PartitionFailed(failure) if is_disk_full(&failure.reason) => {
            Status::NOT_ACCEPTED
        }
        _ => Status::ERROR,
    }
}

/// Maps the error of a write that the cluster did not acknowledge.
pub(crate) fn from_cluster_error(error: WriteError) -> Status {
    match error {
        WriteError::NotAccepted => Status::NOT_ACCEPTED,
        WriteError::UnknownPartition => Status::RESOURCE_NOT_FOUND,
        WriteError::Refused(error) => from_append_error(&AppendError::Refused(error)),
        _ => Status::NOT_DONE,
    }
}

/// Whether a partition failed to open because the disk is full, for example on its first use. The
/// supervisor retries such a partition.
fn is_disk_full(reason: &FailureReason) -> bool {
    let FailureReason::Open(error) = reason else { return false };
    matches!(&**error, storage::OpenError::Io(error) if error.is_full())
}

/// Maps the error of a poll.
pub(crate) fn from_poll_error(error: &PollError) -> Status {
    match error {
        // A partition is closed briefly while it is reopened. A poll that finds it closed has not
        // auto-committed an offset, so it is safe to retry.
        PollError::Busy | PollError::Storage(storage::PollError::Closed) => Status::NOT_ACCEPTED,
        // The poll's auto-commit may have been stored.
        PollError::Closed => Status::NOT_DONE,
        PollError::UnknownPartition(_) => Status::PARTITION_NOT_FOUND,
        _ => Status::CANNOT_READ,
    }
}

/// Maps the error of storing, deleting or reading a consumer offset.
pub(crate) fn from_offset_error(error: &OffsetError) -> Status {
    match error {
        OffsetError::Storage(error) => match error {
            storage::OffsetError::OutOfRange { .. } => Status::INVALID_OFFSET,
            storage::OffsetError::NothingStored => Status::OFFSET_NOT_FOUND,
            storage::OffsetError::GroupIsGone { .. } => Status::RESOURCE_NOT_FOUND,
            storage::OffsetError::Closed => Status::NOT_DONE,
            _ => Status::ERROR,
        },
        OffsetError::Unavailable(why) => from_unavailable(why),
        _ => Status::ERROR,
    }
}

/// Maps the error of a request that no shard accepted.
fn from_unavailable(why: &Unavailable) -> Status {
    match why {
        Unavailable::Busy => Status::NOT_ACCEPTED,
        Unavailable::Closed => Status::NOT_DONE,
        Unavailable::UnknownPartition(_) => Status::RESOURCE_NOT_FOUND,
        _ => Status::ERROR,
    }
}

/// Maps the error of a control or statistics request to the engine.
pub(crate) fn from_control_error(error: &ControlError) -> Status {
    match error {
        ControlError::Unavailable(why) => from_unavailable(why),
        ControlError::Trim(storage::TrimError::BackupRunning) => Status::NOT_ACCEPTED,
        _ => Status::ERROR,
    }
}

/// Maps the error of reading a partition's bounds, with the statuses of a poll.
pub(crate) fn from_bounds_error(error: &ControlError) -> Status {
    match error {
        ControlError::Unavailable(Unavailable::UnknownPartition(_)) => Status::PARTITION_NOT_FOUND,
        ControlError::Unavailable(why @ (Unavailable::Busy | Unavailable::Closed)) => {
            from_unavailable(why)
        }
        _ => Status::CANNOT_READ,
    }
}

/// Maps the error of joining or leaving a group.
pub(crate) fn from_group_error(error: &GroupError) -> Status {
    match error {
        GroupError::Unknown(_) => Status::GROUP_NOT_FOUND,
        GroupError::NotMember(_) => Status::NOT_A_MEMBER,
        GroupError::TooMany { .. } => Status::NOT_ACCEPTED,
        _ => Status::ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_may_have_been_applied_is_never_reported_as_not_accepted() {
        assert_eq!(from_append_error(&AppendError::Closed), Status(57));
        assert_eq!(from_poll_error(&PollError::Closed), Status(57));
        assert_eq!(from_bounds_error(&ControlError::Unavailable(Unavailable::Closed)), Status(57));
        assert_eq!(from_offset_error(&Unavailable::Closed.into()), Status(57));
        assert_eq!(
            from_offset_error(&OffsetError::Storage(storage::OffsetError::Closed)),
            Status(57)
        );
        assert_eq!(from_control_error(&Unavailable::Closed.into()), Status(57));
    }

    #[test]
    fn a_deletion_during_a_backup_can_be_retried() {
        assert_eq!(
            from_change_error(&ChangeError::BackupRunning),
            Failure::InReplyBody(Status(58))
        );
        assert_eq!(
            from_control_error(&ControlError::Trim(storage::TrimError::BackupRunning)),
            Status(58)
        );
    }

    /// The broker caches a final failure and returns it for every retry of the request, so a
    /// transient failure that counted as final would never go away.
    #[test]
    fn busy_closed_and_group_full_errors_map_to_retryable_failures() {
        for transient in [ChangeError::Busy, ChangeError::Closed] {
            assert!(!from_change_error(&transient).is_permanent(), "{transient}");
        }
        assert!(
            !Failure::InReplyBody(from_group_error(&GroupError::TooMany {
                what: "members",
                max: 1
            }))
            .is_permanent()
        );
        assert!(
            from_change_error(&ChangeError::TooFewPartitions { asked: 2, there: 1 }).is_permanent()
        );
    }
}
