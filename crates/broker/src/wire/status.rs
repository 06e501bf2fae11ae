//! The error codes of the wire, and which of them the engine's errors are.

use corelog::error::{
    AppendError, CatalogItem, ChangeError, ControlError, FailureReason, FormatErrorKind,
    GroupError, OffsetError, OptionError, PollError, Unavailable, storage,
};
use corelog_cluster::WriteError;

use crate::users::Refusal;

/// What went wrong, as a number of the wire. 0 is success and none of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Status(pub(crate) u32);

/// Declares the codes, and the list of all of them.
macro_rules! codes {
    ($($name:ident = $code:literal,)+) => {
        impl Status {
            $(pub(crate) const $name: Status = Status($code);)+

            /// All that are answered here.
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

/// Where the reply says that something went wrong: the reference server finds some faults before it
/// carries a change out, and others while it does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The header's status; no body.
    Refused(Status),
    /// The result section of the body; the header's status is 0.
    Result(Status),
}

impl Failure {
    /// False for what was not carried out, so that the same request may succeed later.
    pub(crate) fn is_final(&self) -> bool {
        match self {
            Failure::Refused(_) => false,
            Failure::Result(status) => ![Status::NOT_DONE, Status::NOT_ACCEPTED].contains(status),
        }
    }
}

/// A change that was not made.
pub(crate) fn of_change(error: &ChangeError) -> Failure {
    let found = |status| Failure::Result(status);
    match error {
        ChangeError::Name(_) => Failure::Refused(Status::INVALID_COMMAND),
        ChangeError::Unknown { what, .. } => found(match what {
            CatalogItem::Stream => Status::STREAM_NOT_FOUND,
            CatalogItem::Topic => Status::TOPIC_NOT_FOUND,
            CatalogItem::Partition => Status::PARTITION_NOT_FOUND,
            CatalogItem::ConsumerGroup => Status::GROUP_NOT_FOUND,
            _ => Status::ERROR,
        }),
        ChangeError::NameTaken { what, .. } => found(match what {
            CatalogItem::Stream => Status::STREAM_NAME_TAKEN,
            CatalogItem::Topic => Status::TOPIC_NAME_TAKEN,
            CatalogItem::ConsumerGroup => Status::GROUP_NAME_TAKEN,
            _ => Status::ERROR,
        }),
        ChangeError::Full { what, .. } => found(match what {
            CatalogItem::Stream => Status::TOO_MANY_STREAMS,
            CatalogItem::Topic => Status::TOO_MANY_TOPICS,
            CatalogItem::Partition => Status::PARTITION_IDS_EXHAUSTED,
            _ => Status::ERROR,
        }),
        ChangeError::PartitionsPerRequest { .. } => Failure::Refused(Status::TOO_MANY_PARTITIONS),
        ChangeError::TooFewPartitions { .. } => found(Status::PARTITIONS_COUNT),
        ChangeError::Option(error) => Failure::Refused(match error {
            OptionError::Unknown { .. } | OptionError::Fixed { .. } => Status::OPTION_KEY,
            OptionError::TopicSize { .. } => Status::TOPIC_SIZE,
            _ => Status::OPTION_VALUE,
        }),
        ChangeError::Config(_) => Failure::Refused(Status::OPTION_VALUE),
        ChangeError::Busy | ChangeError::BackupRunning => found(Status::NOT_ACCEPTED),
        ChangeError::Closed => found(Status::NOT_DONE),
        _ => found(Status::ERROR),
    }
}

/// A change of users that was not made.
pub(crate) fn of_refusal(why: &Refusal) -> Failure {
    Failure::Result(match why {
        Refusal::NotFound => Status::RESOURCE_NOT_FOUND,
        Refusal::Name => Status::INVALID_USERNAME,
        Refusal::NameTaken => Status::USERNAME_TAKEN,
        Refusal::WrongPassword => Status::INVALID_CREDENTIALS,
        Refusal::RootStays => Status::CANNOT_DELETE_USER,
        Refusal::RootIsFree => Status::CANNOT_CHANGE_PERMISSIONS,
        Refusal::TokenNameTaken => Status::TOKEN_NAME_TAKEN,
        Refusal::TooManyTokens => return Failure::Refused(Status::TOO_MANY_TOKENS),
        Refusal::Full => Status::TOO_MANY_USERS,
        Refusal::Busy => Status::NOT_ACCEPTED,
        Refusal::Unknown => Status::NOT_DONE,
        Refusal::Io(_) => Status::ERROR,
    })
}

/// A batch that was not appended.
pub(crate) fn of_append(error: &AppendError) -> Status {
    match error {
        AppendError::Refused(error) => match error.kind {
            FormatErrorKind::Checksum { .. } if error.field == "batch_checksum" => {
                Status::BATCH_CHECKSUM
            }
            FormatErrorKind::Checksum { .. } => Status::MESSAGE_CHECKSUM,
            _ => Status::INVALID_COMMAND,
        },
        AppendError::Busy => Status::NOT_ACCEPTED,
        // The batch may be stored, and 58 promises that it is not.
        AppendError::Closed => Status::NOT_DONE,
        AppendError::UnknownPartition(_) => Status::RESOURCE_NOT_FOUND,
        // Space and descriptors come back, and the client tries again meanwhile.
        AppendError::Storage(
            storage::AppendError::StorageFull(_)
            | storage::AppendError::NoSegment(_)
            | storage::AppendError::NoFile(_)
            | storage::AppendError::Offsets(_),
        ) => Status::NOT_ACCEPTED,
        AppendError::PartitionFailed(failure) if lacks_space(&failure.reason) => {
            Status::NOT_ACCEPTED
        }
        _ => Status::ERROR,
    }
}

/// A change that the cluster has not acknowledged.
pub(crate) fn of_write(error: WriteError) -> Status {
    match error {
        WriteError::NotAccepted => Status::NOT_ACCEPTED,
        WriteError::UnknownPartition => Status::RESOURCE_NOT_FOUND,
        WriteError::Refused(error) => of_append(&AppendError::Refused(error)),
        _ => Status::NOT_DONE,
    }
}

/// True for a partition that a full disk kept from opening, as on its first use. The supervisor retries.
fn lacks_space(reason: &FailureReason) -> bool {
    let FailureReason::Open(error) = reason else { return false };
    matches!(&**error, storage::OpenError::Io(error) if error.is_full())
}

/// A poll that was not served.
pub(crate) fn of_poll(error: &PollError) -> Status {
    match error {
        // A partition is closed briefly during each reopening, and such a poll commits nothing.
        PollError::Busy | PollError::Storage(storage::PollError::Closed) => Status::NOT_ACCEPTED,
        // Its auto-commit may be stored.
        PollError::Closed => Status::NOT_DONE,
        PollError::UnknownPartition(_) => Status::PARTITION_NOT_FOUND,
        _ => Status::CANNOT_READ,
    }
}

/// An offset that was not stored, deleted or told.
pub(crate) fn of_offset(error: &OffsetError) -> Status {
    match error {
        OffsetError::Storage(error) => match error {
            storage::OffsetError::OutOfRange { .. } => Status::INVALID_OFFSET,
            storage::OffsetError::NothingStored => Status::OFFSET_NOT_FOUND,
            storage::OffsetError::GroupIsGone { .. } => Status::RESOURCE_NOT_FOUND,
            storage::OffsetError::Closed => Status::NOT_DONE,
            _ => Status::ERROR,
        },
        OffsetError::Unavailable(why) => of_unavailable(why),
        _ => Status::ERROR,
    }
}

/// A request that no shard took.
fn of_unavailable(why: &Unavailable) -> Status {
    match why {
        Unavailable::Busy => Status::NOT_ACCEPTED,
        Unavailable::Closed => Status::NOT_DONE,
        Unavailable::UnknownPartition(_) => Status::RESOURCE_NOT_FOUND,
        _ => Status::ERROR,
    }
}

/// Something that the engine was to do or to tell about itself.
pub(crate) fn of_control(error: &ControlError) -> Status {
    match error {
        ControlError::Unavailable(why) => of_unavailable(why),
        ControlError::Trim(storage::TrimError::BackupRunning) => Status::NOT_ACCEPTED,
        _ => Status::ERROR,
    }
}

/// A group that refused a join or a leave.
pub(crate) fn of_group(error: &GroupError) -> Status {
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
        assert_eq!(of_append(&AppendError::Closed), Status(57));
        assert_eq!(of_poll(&PollError::Closed), Status(57));
        assert_eq!(of_offset(&Unavailable::Closed.into()), Status(57));
        assert_eq!(of_offset(&OffsetError::Storage(storage::OffsetError::Closed)), Status(57));
        assert_eq!(of_control(&Unavailable::Closed.into()), Status(57));
    }

    #[test]
    fn a_deletion_during_a_backup_can_be_retried() {
        assert_eq!(of_change(&ChangeError::BackupRunning), Failure::Result(Status(58)));
        assert_eq!(of_control(&ControlError::Trim(storage::TrimError::BackupRunning)), Status(58));
    }

    /// A client sends the very same request again: a reply that was kept would refuse it for ever.
    #[test]
    fn a_change_that_found_no_room_is_not_the_last_word() {
        for passing in [ChangeError::Busy, ChangeError::Closed] {
            assert!(!of_change(&passing).is_final(), "{passing}");
        }
        assert!(
            !Failure::Result(of_group(&GroupError::TooMany { what: "members", max: 1 })).is_final()
        );
        assert!(of_change(&ChangeError::TooFewPartitions { asked: 2, there: 1 }).is_final());
    }
}
