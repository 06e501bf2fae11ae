//! Keeps or undoes the commit of a connection's last poll, depending on whether the reply has
//! reached the client.

use corelog::PartitionId;
use corelog::consumers::ConsumerKey;
use corelog::internal::{Member, ProvisionalCommit};

use super::ShardServer;

/// The automatic commit of a poll that no further request has followed yet. Dropping it undoes the
/// commit.
pub(crate) struct UnconfirmedCommit {
    pub(super) commit: ProvisionalCommit,
    pub(super) partition: PartitionId,
    pub(super) consumer: ConsumerKey,
    /// The group member that polled, if any.
    pub(super) member: Option<Member>,
    /// Whether the whole reply was passed to the kernel.
    pub(crate) is_reply_sent: bool,
}

impl UnconfirmedCommit {
    pub(crate) fn confirm(self) {
        self.commit.confirm();
    }

    /// Undoes the commit at once, which must precede the member's removal from its group. The
    /// future makes the partition store the restored offset.
    pub(crate) fn undo(self, server: &ShardServer) -> impl Future<Output = ()> {
        let UnconfirmedCommit { commit, partition, consumer, member, .. } = self;
        match member {
            Some(member) => server.groups.undo_commit(member, partition.partition, commit),
            None => drop(commit),
        }
        if let Some(cluster) = &server.shared.cluster {
            cluster.offset_moved(partition, consumer);
        }
        // If this read fails, the partition applies the undo at the next one.
        async move { drop(server.shard.offset(partition, consumer).await) }
    }
}
