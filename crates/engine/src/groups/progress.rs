//! A group's progress in one partition: the polls in flight, and the messages that were delivered
//! but whose offset is not stored yet.

use super::OwnershipEpoch;

/// A poll that the group has allowed, and counts as in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BegunPoll {
    pub(crate) epoch: OwnershipEpoch,
    /// Whether the caller must look up the stored offset and pass it to `record_offset_lookup`.
    pub(crate) needs_offset_lookup: bool,
}

/// What a poll delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    Nothing,
    /// The messages up to this offset.
    Uncommitted(u64),
    /// The messages up to this offset, which the poll also stored.
    Committed(u64),
}

/// The group's cached view of its stored offset for a partition. The partition's own value is
/// authoritative.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum StoredOffsetState {
    /// The offset has not been looked up yet, or a request to store it was abandoned before it
    /// completed.
    #[default]
    Unknown,
    /// No offset is stored.
    Absent,
    /// This offset is stored.
    Offset(u64),
}

impl From<Option<u64>> for StoredOffsetState {
    fn from(offset: Option<u64>) -> Self {
        offset.map_or(StoredOffsetState::Absent, StoredOffsetState::Offset)
    }
}

/// The progress of the group member that owns a partition: what it has polled, and which offset it
/// has stored.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PartitionProgress {
    /// The number of polls in flight, each of which may deliver more messages.
    polls_in_flight: u32,
    /// The highest offset that was delivered to the owner.
    last_delivered_offset: Option<u64>,
    stored_offset: StoredOffsetState,
}

impl PartitionProgress {
    /// Whether the owner has a poll in flight, or has received messages whose offset it has not
    /// stored.
    pub(super) fn has_uncommitted_work(&self) -> bool {
        let all_done = match (self.last_delivered_offset, self.stored_offset) {
            (None, _) => true,
            (Some(polled), StoredOffsetState::Offset(stored)) => stored >= polled,
            (Some(_), StoredOffsetState::Unknown | StoredOffsetState::Absent) => false,
        };
        self.polls_in_flight > 0 || !all_done
    }

    pub(super) fn begin_poll(&mut self, epoch: OwnershipEpoch) -> BegunPoll {
        self.polls_in_flight += 1;
        BegunPoll { epoch, needs_offset_lookup: self.stored_offset == StoredOffsetState::Unknown }
    }

    pub(super) fn end_poll(&mut self, delivery: Delivery) {
        self.polls_in_flight = self.polls_in_flight.checked_sub(1).expect("each poll ends once");
        if let Delivery::Uncommitted(last) | Delivery::Committed(last) = delivery {
            self.last_delivered_offset = self.last_delivered_offset.max(Some(last));
        }
        if let Delivery::Committed(last) = delivery {
            self.raise_stored_offset(last);
        }
    }

    /// Records the result of an offset lookup. It is ignored if the offset is already known,
    /// because that value is newer.
    pub(super) fn record_offset_lookup(&mut self, stored: Option<u64>) {
        if self.stored_offset == StoredOffsetState::Unknown {
            self.stored_offset = stored.into();
        }
    }

    pub(super) fn set_stored_offset(&mut self, stored: StoredOffsetState) {
        self.stored_offset = stored;
    }

    /// Raises the stored offset to `to`. Like auto-commit, it never lowers the offset.
    fn raise_stored_offset(&mut self, to: u64) {
        self.stored_offset = match self.stored_offset {
            StoredOffsetState::Offset(stored) => StoredOffsetState::Offset(stored.max(to)),
            StoredOffsetState::Unknown | StoredOffsetState::Absent => StoredOffsetState::Offset(to),
        };
    }

    /// Resets the state for a new owner, which has polled nothing. The stored offset belongs to the
    /// group and is kept.
    pub(super) fn reset_for_new_owner(&mut self) {
        *self =
            PartitionProgress { stored_offset: self.stored_offset, ..PartitionProgress::default() };
    }

    /// Resets the state after a purge, which also deleted the stored offset.
    pub(super) fn reset_after_purge(&mut self) {
        *self = PartitionProgress {
            stored_offset: StoredOffsetState::Absent,
            ..PartitionProgress::default()
        };
    }
}
