//! The state of a connection: its login, and its most recent metadata changes.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::clients::Registration;
use crate::deduplication::RecentWrites;
use crate::limits::PollMemoryReservation;
use crate::net::migration::PartitionAffinity;
use crate::serve::auto_commit::UnconfirmedCommit;
use crate::users::{Principal, User};
use crate::wire::operation::Operation;
use corelog::consumers::ConsumerKey;
use corelog::internal::{ClientId, Groups, OptionKeys};

/// The number of replies that are cached in case the client retries a metadata request.
const CACHED_REPLIES_MAX: usize = 5;

/// One connection's state.
pub(crate) struct Session {
    /// The connection's entry in the client registry.
    pub(crate) registration: Registration,
    pub(crate) peer: SocketAddr,
    /// The local address that the client connected to.
    pub(crate) local_address: SocketAddr,
    groups: Groups,
    /// The current login, if any.
    pub(crate) login: Option<ActiveLogin>,
    /// The round-robin position for the next group poll that names no partition.
    pub(crate) group_poll_partition_cursor: usize,
    pub(crate) partition_affinity: PartitionAffinity,
    /// The memory that the current poll has reserved from the budget for oversized batches.
    pub(crate) poll_reservation: PollMemoryReservation,
    /// The set of topic option keys that the client understands.
    pub(crate) topic_options_known_to_client: OptionKeys,
    /// The named consumer that this connection used last.
    pub(crate) last_named_consumer: Option<ConsumerKey>,
    /// The automatic commit of the last request, if it was such a poll.
    pub(crate) unconfirmed_commit: Option<UnconfirmedCommit>,
}

impl Session {
    /// Creates the session of a connection that has not logged in yet.
    pub(crate) fn new(
        registration: Registration,
        peer: SocketAddr,
        local: SocketAddr,
        groups: Groups,
    ) -> Session {
        Session {
            registration,
            peer,
            local_address: local,
            groups,
            login: None,
            group_poll_partition_cursor: 0,
            partition_affinity: PartitionAffinity::default(),
            poll_reservation: PollMemoryReservation::default(),
            topic_options_known_to_client: OptionKeys::Both,
            last_named_consumer: None,
            unconfirmed_commit: None,
        }
    }

    /// The logged-in user, unless the login was revoked.
    pub(crate) fn user(&self) -> Option<&Arc<User>> {
        self.login.as_ref()?.principal.user()
    }

    /// Ends the login, and also the client's group memberships unless it is logged in on another
    /// connection.
    pub(crate) fn log_out(&mut self) {
        self.login = None;
        let groups = &self.groups;
        self.registration.log_out(|client| {
            groups.disconnect(client);
        });
    }
}

/// Logs out whichever way the connection ends, so that no group keeps waiting for its client.
impl Drop for Session {
    fn drop(&mut self) {
        self.log_out();
    }
}

/// The state of a connection's current login.
pub(crate) struct ActiveLogin {
    pub(crate) client: ClientId,
    /// The client whose group memberships this login uses. It equals `client`, unless the command
    /// ATTACH_CONSUMER_SESSION has attached this login to another client's session.
    pub(crate) client_id_for_groups: ClientId,
    /// The session number, which replies carry.
    pub(crate) session_number: u64,
    pub(crate) principal: Principal,
    /// The recently applied writes, for detecting retries. `None` for a client that reuses request
    /// numbers.
    pub(crate) recent_writes: Option<RecentWrites>,
    pub(crate) reply_cache: ReplyCache,
}

/// The identity of a request for a metadata change, by which a retry is recognised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MetadataRequestKey {
    /// The request number that the client assigned.
    pub(crate) request_number: u64,
    pub(crate) operation: Operation,
    /// The XXH3-64 hash of the request's body.
    pub(crate) body_hash: u64,
}

/// Whether a change request was already applied.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReplyCacheLookup {
    /// The request is new.
    NewRequest,
    /// The request was applied, with this reply.
    AlreadyApplied(Arc<[u8]>),
    /// The request was applied, but its reply is no longer cached.
    ReplyExpired,
    /// A different request was applied under the same number.
    RequestNumberReused,
}

/// The replies to the most recent changes of one login. Request numbers increase.
#[derive(Default)]
pub(crate) struct ReplyCache {
    highest_request_number: u64,
    replies: VecDeque<(MetadataRequestKey, Arc<[u8]>)>,
}

impl ReplyCache {
    /// Looks up whether `change` was already applied, and its reply.
    pub(crate) fn look_up(&self, change: MetadataRequestKey) -> ReplyCacheLookup {
        if change.request_number > self.highest_request_number {
            return ReplyCacheLookup::NewRequest;
        }
        match self.replies.iter().find(|(kept, _)| kept.request_number == change.request_number) {
            Some((kept, reply)) if *kept == change => {
                ReplyCacheLookup::AlreadyApplied(Arc::clone(reply))
            }
            Some(_) => ReplyCacheLookup::RequestNumberReused,
            None => ReplyCacheLookup::ReplyExpired,
        }
    }

    /// Caches the reply to `change`, for a retry.
    pub(crate) fn cache_reply(&mut self, change: MetadataRequestKey, reply: Arc<[u8]>) {
        if self.replies.len() == CACHED_REPLIES_MAX {
            self.replies.pop_front();
        }
        self.highest_request_number = self.highest_request_number.max(change.request_number);
        self.replies.push_back((change, reply));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reply_cache_distinguishes_new_retried_expired_and_reused_request_numbers() {
        let change = |number| MetadataRequestKey {
            request_number: number,
            operation: Operation::CreateStream,
            body_hash: 7,
        };
        let mut changes = ReplyCache::default();
        assert_eq!(changes.look_up(change(1)), ReplyCacheLookup::NewRequest);
        for number in 1..=6_u8 {
            changes.cache_reply(change(number.into()), Arc::from([number]));
        }
        assert_eq!(changes.look_up(change(6)), ReplyCacheLookup::AlreadyApplied(Arc::from([6])));
        assert_eq!(changes.look_up(change(2)), ReplyCacheLookup::AlreadyApplied(Arc::from([2])));
        assert_eq!(changes.look_up(change(1)), ReplyCacheLookup::ReplyExpired, "five are kept");
        assert_eq!(changes.look_up(change(7)), ReplyCacheLookup::NewRequest);
        assert_eq!(
            changes.look_up(MetadataRequestKey { body_hash: 8, ..change(6) }),
            ReplyCacheLookup::RequestNumberReused
        );
        let operation = Operation::DeleteStream;
        assert_eq!(
            changes.look_up(MetadataRequestKey { operation, ..change(6) }),
            ReplyCacheLookup::RequestNumberReused
        );
    }
}
