//! What a connection is: who is on it, and the last changes it made.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::clients::Registration;
use crate::deduplication::RecentWrites;
use crate::limits::PollClaim;
use crate::net::migration::Affinity;
use crate::users::{Principal, User};
use crate::wire::operation::Operation;
use corelog::consumers::{ClientId, ConsumerKey, Groups};
use corelog::streams::OptionKeys;

/// Replies that are kept for a client that asks again.
const CACHED_REPLIES_MAX: usize = 5;

/// One connection's state.
pub(crate) struct Session {
    /// Its place in the table of connections.
    pub(crate) registration: Registration,
    pub(crate) peer: SocketAddr,
    /// The address that the client reached.
    pub(crate) local: SocketAddr,
    groups: Groups,
    /// Since a login, until a logout.
    pub(crate) login: Option<ActiveLogin>,
    /// Where a group's next poll without a partition begins.
    pub(crate) poll_cursor: usize,
    pub(crate) affinity: Affinity,
    /// The oversized memory of the current poll.
    pub(crate) poll_claim: PollClaim,
    /// The option keys that its client knows.
    pub(crate) option_keys: OptionKeys,
    /// The named consumer that it used last.
    pub(crate) last_consumer: Option<ConsumerKey>,
}

impl Session {
    /// A connection on which nobody is logged in.
    pub(crate) fn new(
        registration: Registration,
        peer: SocketAddr,
        local: SocketAddr,
        groups: Groups,
    ) -> Session {
        Session {
            registration,
            peer,
            local,
            groups,
            login: None,
            poll_cursor: 0,
            affinity: Affinity::default(),
            poll_claim: PollClaim::default(),
            option_keys: OptionKeys::Both,
            last_consumer: None,
        }
    }

    /// Who is logged in, unless that login was revoked.
    pub(crate) fn user(&self) -> Option<&Arc<User>> {
        self.login.as_ref()?.principal.user()
    }

    /// Ends the login, and the client's memberships where it is not logged in elsewhere.
    pub(crate) fn log_out(&mut self) {
        self.login = None;
        let groups = &self.groups;
        self.registration.log_out(|client| {
            groups.disconnect(client);
        });
    }
}

/// However a connection ends, nobody waits for its client.
impl Drop for Session {
    fn drop(&mut self) {
        self.log_out();
    }
}

/// A login that holds.
pub(crate) struct ActiveLogin {
    pub(crate) client: ClientId,
    /// Whose group memberships it uses: its own, or those of the login that it is attached to.
    pub(crate) member_client: ClientId,
    /// Its number, which replies carry.
    pub(crate) session: u64,
    pub(crate) principal: Principal,
    /// `None` for a client that reuses request numbers.
    pub(crate) recent_writes: Option<RecentWrites>,
    reply_cache: ReplyCache,
}

impl ActiveLogin {
    pub(crate) fn new(
        client: ClientId,
        session: u64,
        principal: Principal,
        recent_writes: Option<RecentWrites>,
    ) -> ActiveLogin {
        ActiveLogin {
            client,
            member_client: client,
            session,
            principal,
            recent_writes,
            reply_cache: ReplyCache::default(),
        }
    }

    /// What a change that came before was answered with.
    pub(crate) fn cached_outcome(&self, change: ChangeKey) -> CachedOutcome {
        self.reply_cache.cached_outcome(change)
    }

    /// Keeps the answer of a change.
    pub(crate) fn cache_reply(&mut self, change: ChangeKey, reply: Arc<[u8]>) {
        self.reply_cache.cache_reply(change, reply);
    }
}

/// A request for a change, as far as it is told from another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChangeKey {
    /// The client's number of it.
    pub(crate) number: u64,
    pub(crate) operation: Operation,
    /// XXH3-64 of its body.
    pub(crate) body_hash: u64,
}

/// What is known of a request that asks for a change.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CachedOutcome {
    /// It is new.
    New,
    /// It was carried out; this was the reply.
    Applied(Arc<[u8]>),
    /// It was carried out; its reply is not kept any more.
    ReplyExpired,
    /// Another one was carried out under its number.
    NumberReused,
}

/// The changes of one login by their numbers, which grow.
#[derive(Default)]
struct ReplyCache {
    highest_number: u64,
    replies: VecDeque<(ChangeKey, Arc<[u8]>)>,
}

impl ReplyCache {
    fn cached_outcome(&self, change: ChangeKey) -> CachedOutcome {
        if change.number > self.highest_number {
            return CachedOutcome::New;
        }
        match self.replies.iter().find(|(kept, _)| kept.number == change.number) {
            Some((kept, reply)) if *kept == change => CachedOutcome::Applied(Arc::clone(reply)),
            Some(_) => CachedOutcome::NumberReused,
            None => CachedOutcome::ReplyExpired,
        }
    }

    fn cache_reply(&mut self, change: ChangeKey, reply: Arc<[u8]>) {
        if self.replies.len() == CACHED_REPLIES_MAX {
            self.replies.pop_front();
        }
        self.highest_number = self.highest_number.max(change.number);
        self.replies.push_back((change, reply));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reply_cache_recognises_retried_changes() {
        let change =
            |number| ChangeKey { number, operation: Operation::CreateStream, body_hash: 7 };
        let mut changes = ReplyCache::default();
        assert_eq!(changes.cached_outcome(change(1)), CachedOutcome::New);
        for number in 1..=6_u8 {
            changes.cache_reply(change(number.into()), Arc::from([number]));
        }
        assert_eq!(changes.cached_outcome(change(6)), CachedOutcome::Applied(Arc::from([6])));
        assert_eq!(changes.cached_outcome(change(2)), CachedOutcome::Applied(Arc::from([2])));
        assert_eq!(changes.cached_outcome(change(1)), CachedOutcome::ReplyExpired, "five are kept");
        assert_eq!(changes.cached_outcome(change(7)), CachedOutcome::New);
        assert_eq!(
            changes.cached_outcome(ChangeKey { body_hash: 8, ..change(6) }),
            CachedOutcome::NumberReused
        );
        let operation = Operation::DeleteStream;
        assert_eq!(
            changes.cached_outcome(ChangeKey { operation, ..change(6) }),
            CachedOutcome::NumberReused
        );
    }
}
