//! What a user is granted: globally, on streams and on topics. No I/O.
//!
//! The ids of deleted streams and topics are reused. A grant therefore records the creation time of
//! its stream or topic, and does not apply to a later one with the same id.

use std::collections::BTreeMap;

use corelog::internal::{Identity, Resolved};
use serde::{Deserialize, Serialize};

/// A set of permissions, with one bit each in the protocol's order. A grant on a stream uses the
/// last six bits and a grant on a topic the last four, which then apply only to that stream or
/// topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct PermissionFlags(pub(crate) u16);

impl PermissionFlags {
    pub(crate) const READ_SERVERS: PermissionFlags = PermissionFlags(1 << 1);
    pub(crate) const MANAGE_USERS: PermissionFlags = PermissionFlags(1 << 2);
    pub(crate) const READ_USERS: PermissionFlags = PermissionFlags(1 << 3);
    pub(crate) const MANAGE_STREAMS: PermissionFlags = PermissionFlags(1 << 4);
    pub(crate) const READ_STREAMS: PermissionFlags = PermissionFlags(1 << 5);
    pub(crate) const MANAGE_TOPICS: PermissionFlags = PermissionFlags(1 << 6);
    pub(crate) const READ_TOPICS: PermissionFlags = PermissionFlags(1 << 7);
    pub(crate) const POLL: PermissionFlags = PermissionFlags(1 << 8);
    pub(crate) const SEND: PermissionFlags = PermissionFlags(1 << 9);
    pub(crate) const ALL: PermissionFlags = PermissionFlags((1 << 10) - 1);

    /// The bits that exist globally, on a stream and on a topic.
    pub(crate) const GLOBAL_BITS: std::ops::Range<u16> = 0..10;
    pub(crate) const STREAM_BITS: std::ops::Range<u16> = 4..10;
    pub(crate) const TOPIC_BITS: std::ops::Range<u16> = 6..10;

    pub(crate) const fn or(self, other: PermissionFlags) -> PermissionFlags {
        PermissionFlags(self.0 | other.0)
    }

    /// Whether any of the `wanted` flags is granted. Each `manage` flag implies the `read` flag in
    /// the next bit.
    pub(crate) const fn allows_any_of(self, wanted: PermissionFlags) -> bool {
        const MANAGE_FLAGS_MASK: u16 = 0b0101_0101;
        (self.0 | (self.0 & MANAGE_FLAGS_MASK) << 1) & wanted.0 != 0
    }
}

/// All of a user's permissions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Permissions {
    pub(crate) global: PermissionFlags,
    pub(crate) streams: GrantsByResourceId,
}

/// Grants by the id of their stream or topic.
pub(crate) type GrantsByResourceId = BTreeMap<u32, Grant>;

/// The permissions on one stream or topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) flags: PermissionFlags,
    /// The creation time of the stream or topic. `None` if it did not exist when this was granted,
    /// in which case the grant never applies.
    pub(crate) created_us: Option<u64>,
    #[serde(default, skip_serializing_if = "GrantsByResourceId::is_empty")]
    pub(crate) topics: GrantsByResourceId,
}

/// A function that returns the creation time of the stream, or of the topic in it, that currently
/// has the given id.
pub(crate) trait ResourceCreationTimeLookup: Fn(u32, Option<u32>) -> Option<u64> {}
impl<F: Fn(u32, Option<u32>) -> Option<u64>> ResourceCreationTimeLookup for F {}

impl Permissions {
    /// The effective permissions on `target`: the global ones, plus the grants on its stream and
    /// topic.
    pub(crate) fn effective_on(&self, target: Resolved) -> PermissionFlags {
        let stream = find_grant(&self.streams, target.stream);
        let topic =
            stream.zip(target.topic).and_then(|(grant, topic)| find_grant(&grant.topics, topic));
        stream.into_iter().chain(topic).fold(self.global, |all, grant| all.or(grant.flags))
    }

    /// Binds each grant to the stream or topic that currently has its id. Returns the number of
    /// grants whose target does not exist.
    pub(crate) fn bind_grants_to_resources(
        &mut self,
        created: impl ResourceCreationTimeLookup,
    ) -> usize {
        let mut unbound = 0;
        for (&stream, grant) in &mut self.streams {
            grant.created_us = created(stream, None);
            unbound += usize::from(grant.created_us.is_none());
            for (&topic, grant) in &mut grant.topics {
                grant.created_us = created(stream, Some(topic));
                unbound += usize::from(grant.created_us.is_none());
            }
        }
        unbound
    }

    /// Removes the grants whose stream or topic was deleted or replaced. A client that reads, edits
    /// and writes permissions would otherwise transfer them to a new stream or topic with the same
    /// id.
    pub(crate) fn without_stale_grants(
        mut self,
        created: impl ResourceCreationTimeLookup,
    ) -> Permissions {
        self.streams.retain(|&stream, grant| {
            grant.topics.retain(|&topic, grant| grant.created_us == created(stream, Some(topic)));
            grant.created_us == created(stream, None)
        });
        self
    }
}

fn find_grant(grants: &GrantsByResourceId, target: Identity) -> Option<&Grant> {
    grants.get(&target.id).filter(|grant| grant.created_us == Some(target.created_us))
}
