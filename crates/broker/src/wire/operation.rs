//! The protocol's operation codes and query codes.

/// Declares an enum of protocol codes, with a lookup by number.
macro_rules! numbers {
    (
        $(#[$doc:meta])*
        $name:ident: $number:ty { $($(#[$each:meta])* $variant:ident = $value:literal,)+ }
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr($number)]
        pub(crate) enum $name { $($(#[$each])* $variant = $value,)+ }

        impl $name {
            /// All variants, with their names.
            pub(crate) const ALL: &[($name, &'static str)] =
                &[$(($name::$variant, stringify!($variant)),)+];

            /// Returns the variant with this code.
            pub(crate) const fn of(number: $number) -> Option<$name> {
                match number {
                    $($value => Some($name::$variant),)+
                    _ => None,
                }
            }

            const fn name(self) -> &'static str {
                match self { $($name::$variant => stringify!($variant),)+ }
            }
        }
    };
}

numbers! {
    /// The operation code, in byte 176 of a request header.
    Operation: u8 {
        /// A login.
        Register = 1,
        /// A query, whose own code is a [`Query`].
        NonReplicated = 2,
        Logout = 3,
        CreateStream = 128,
        UpdateStream = 129,
        DeleteStream = 130,
        PurgeStream = 131,
        CreateTopic = 132,
        UpdateTopic = 133,
        DeleteTopic = 134,
        PurgeTopic = 135,
        CreatePartitions = 136,
        DeletePartitions = 137,
        DeleteSegments = 138,
        CreateConsumerGroup = 139,
        DeleteConsumerGroup = 140,
        CreateUser = 141,
        UpdateUser = 142,
        DeleteUser = 143,
        ChangePassword = 144,
        UpdatePermissions = 145,
        CreatePersonalAccessToken = 146,
        DeletePersonalAccessToken = 147,
        JoinConsumerGroup = 148,
        LeaveConsumerGroup = 149,
        SendMessages = 160,
        StoreConsumerOffset = 161,
        DeleteConsumerOffset = 162,
    }
}

numbers! {
    /// The code of a query, which is a non-replicated request. It is in bytes 196..200 of the
    /// header.
    Query: u32 {
        Ping = 1,
        GetStats = 10,
        GetSnapshot = 11,
        GetClusterMetadata = 12,
        DescribeOptions = 13,
        AttachConsumerSession = 14,
        GetMe = 20,
        GetClient = 21,
        GetClients = 22,
        GetUser = 31,
        GetUsers = 32,
        /// A login of an older protocol.
        LegacyLogin = 38,
        /// A token login of an older protocol.
        LegacyTokenLogin = 44,
        GetPersonalAccessTokens = 41,
        PollMessages = 100,
        FlushUnsavedBuffer = 102,
        GetPollRouting = 103,
        PollMessagesOnPrimary = 104,
        GetConsumerOffset = 120,
        GetConsumerOffsetRouting = 123,
        GetStream = 200,
        GetStreams = 201,
        GetTopic = 300,
        GetTopics = 301,
        GetConsumerGroup = 600,
        GetConsumerGroups = 601,
        SyncConsumerGroup = 606,
    }
}

impl Operation {
    /// The operation code in the reply. For three operations Apache Iggy's server reports an
    /// internal code instead of the request's, and this broker does the same.
    pub(crate) const fn operation_code_in_reply(self) -> u8 {
        match self {
            Operation::CreateTopic => 64,
            Operation::CreatePartitions => 65,
            Operation::DeleteSegments => 68,
            other => other as u8,
        }
    }

    /// True for changes of users, permissions and tokens.
    pub(crate) const fn is_user_change(self) -> bool {
        matches!(self as u8, 141..=147)
    }

    /// True for sends and offset writes.
    pub(crate) const fn is_send_or_offset_write(self) -> bool {
        self as u8 >= Operation::SendMessages as u8
    }
}

impl Query {
    /// Whether clients send this query only to a cluster. A single node treats it as unknown.
    pub(crate) const fn is_cluster_only(self) -> bool {
        matches!(self as u32, 14 | 103 | 104 | 123)
    }
}

/// The command of a request: an operation or a query.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Command {
    Operation(Operation),
    Query(Query),
}

impl Command {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Command::Operation(operation) => operation.name(),
            Command::Query(query) => query.name(),
        }
    }
}

/// Whether `code` belongs to a command that changes state, which must be sent as an [`Operation`].
/// A query with such a code is refused with `FEATURE_UNAVAILABLE` rather than `INVALID_COMMAND`.
pub(crate) const fn is_replicated_operation_code(code: u32) -> bool {
    matches!(
        code,
        33..=37 | 39 | 40 | 42 | 43 | 45 | 101 | 121 | 122 | 202..=205 | 302..=305 | 402 | 403
            | 503 | 602..=605
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operation_and_query_codes_round_trip() {
        for number in 0..=255 {
            let round_tripped = Operation::of(number).map(|operation| operation as u8);
            assert!(round_tripped.is_none_or(|there| there == number), "{number}");
        }
        assert_eq!(Query::of(606), Some(Query::SyncConsumerGroup));
        assert_eq!(Operation::of(0), None);
        assert_eq!(Operation::of(64), None, "code 64 is used only in replies");
    }
}
