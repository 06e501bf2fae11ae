//! What is under way in one partition of a group: polls that run, and messages that were served and
//! not stored as done.

/// What the group has stored for a partition, as far as is known here. The partition has the truth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum StoredOffsetState {
    /// Nobody has looked so far, or a store was given up before its answer came.
    #[default]
    Unknown,
    /// Nothing.
    Absent,
    /// This offset.
    Offset(u64),
}

impl From<Option<u64>> for StoredOffsetState {
    fn from(offset: Option<u64>) -> Self {
        offset.map_or(StoredOffsetState::Absent, StoredOffsetState::Offset)
    }
}

/// A partition's polls and stores, of its present owner.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PartitionProgress {
    /// Polls that are not answered: what they will have served nobody knows.
    polls_in_flight: u32,
    /// The highest offset that was served.
    last_delivered: Option<u64>,
    stored: StoredOffsetState,
}

impl PartitionProgress {
    /// True where the owner has messages, or may be getting some, that it has not stored as done.
    pub(super) fn has_uncommitted_work(&self) -> bool {
        let all_done = match (self.last_delivered, self.stored) {
            (None, _) => true,
            (Some(polled), StoredOffsetState::Offset(stored)) => stored >= polled,
            (Some(_), StoredOffsetState::Unknown | StoredOffsetState::Absent) => false,
        };
        self.polls_in_flight > 0 || !all_done
    }

    /// Begins a poll, and returns whether it must look up the stored offset.
    pub(super) fn begin_poll(&mut self) -> bool {
        self.polls_in_flight += 1;
        self.stored == StoredOffsetState::Unknown
    }

    /// Ends a poll that has served messages up to `last`, and committed them if it `has_stored`.
    pub(super) fn end_poll(&mut self, last: Option<u64>, has_stored: bool) {
        self.polls_in_flight = self.polls_in_flight.checked_sub(1).expect("each poll ends once");
        self.last_delivered = self.last_delivered.max(last);
        if has_stored && let Some(last) = last {
            self.raise_stored(last);
        }
    }

    /// What was stored when somebody looked; what is known already is younger.
    pub(super) fn record_offset_lookup(&mut self, stored: Option<u64>) {
        if self.stored == StoredOffsetState::Unknown {
            self.stored = stored.into();
        }
    }

    pub(super) fn set_stored(&mut self, stored: StoredOffsetState) {
        self.stored = stored;
    }

    /// As a poll that stores what it serves does: never back.
    fn raise_stored(&mut self, to: u64) {
        self.stored = match self.stored {
            StoredOffsetState::Offset(stored) => StoredOffsetState::Offset(stored.max(to)),
            StoredOffsetState::Unknown | StoredOffsetState::Absent => StoredOffsetState::Offset(to),
        };
    }

    /// Another owner, who has polled nothing; what is stored is the group's and stays.
    pub(super) fn reset_for_new_owner(&mut self) {
        *self = PartitionProgress { stored: self.stored, ..PartitionProgress::default() };
    }

    /// The partition was emptied, with what was stored.
    pub(super) fn reset_after_purge(&mut self) {
        *self =
            PartitionProgress { stored: StoredOffsetState::Absent, ..PartitionProgress::default() };
    }
}
