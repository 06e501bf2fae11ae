//! The appender's state enums. Each changes through one function, which panics on an invalid
//! transition.

/// The state of the roll from one segment to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RollState {
    /// The active segment takes batches.
    NotRolling,
    /// The active segment will be sealed once no I/O is in flight.
    SealDue,
    Sealing,
    /// The next segment accepts batches, while the sealed segment's index and the durable mark are
    /// being stored.
    StoringMetadata,
    /// Like `StoringMetadata`, but the next segment is already due to be sealed too.
    StoringMetadataAndSealDue,
    /// The roll has failed, and the next batch retries it. The next segment's file may already
    /// exist, so the active segment must not grow.
    Failed,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum RollEvent {
    Requested,
    /// The active file could not be opened.
    FileOpenFailed,
    SealBegan,
    NextSegmentCreated,
    SealEnded,
}

impl RollState {
    #[track_caller]
    pub(super) fn apply(&mut self, event: RollEvent) {
        *self = match (*self, event) {
            (
                RollState::NotRolling | RollState::SealDue | RollState::Failed,
                RollEvent::Requested,
            )
            | (RollState::StoringMetadataAndSealDue, RollEvent::SealEnded) => RollState::SealDue,
            (RollState::StoringMetadata, RollEvent::Requested) => {
                RollState::StoringMetadataAndSealDue
            }
            (RollState::SealDue, RollEvent::SealBegan) => RollState::Sealing,
            (RollState::Sealing, RollEvent::NextSegmentCreated) => RollState::StoringMetadata,
            (RollState::StoringMetadata, RollEvent::SealEnded)
            | (RollState::NotRolling, RollEvent::FileOpenFailed) => RollState::NotRolling,
            (RollState::Sealing, RollEvent::SealEnded)
            | (RollState::SealDue | RollState::Failed, RollEvent::FileOpenFailed) => {
                RollState::Failed
            }
            (state, event) => panic!("{event:?} in roll state {state:?}"),
        };
    }

    /// True while batches wait for the next segment.
    pub(super) fn blocks_appends(self) -> bool {
        matches!(
            self,
            RollState::SealDue | RollState::Sealing | RollState::StoringMetadataAndSealDue
        )
    }

    /// Whether the seal task is running.
    pub(super) fn is_in_flight(self) -> bool {
        matches!(
            self,
            RollState::Sealing | RollState::StoringMetadata | RollState::StoringMetadataAndSealDue
        )
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifecycle {
    Open,
    /// New requests are refused, and earlier requests still complete.
    Closing,
    Closed,
}

impl Lifecycle {
    #[track_caller]
    pub(super) fn advance(&mut self, to: Lifecycle) {
        assert_eq!(to as u8, *self as u8 + 1, "{to:?} after {self:?}");
        *self = to;
    }

    pub(super) fn is_open(self) -> bool {
        self == Lifecycle::Open
    }
}

/// How the next batch of a partition with a journal is routed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JournalMode {
    /// Batches go to the segment, because the journal of an earlier run is still being replayed.
    Replay,
    /// Batches go through the request queue, where each is routed.
    ViaRequestQueue,
    /// Batches bypass the request queue. This requires that the last batch went to the journal, the
    /// queue is empty and nothing has failed.
    FastPath,
    /// The next batch waits for free space in the journal.
    AwaitsSpace,
    /// The next batch waits until the segment is durable, and then goes to the journal.
    AwaitsSegmentSync,
}

impl JournalMode {
    /// Switches to the mode `to`. Every transition must start or end at `ViaRequestQueue`, and none
    /// may return to `Replay`.
    #[track_caller]
    pub(super) fn switch_to(&mut self, to: JournalMode) {
        let is_allowed = to != JournalMode::Replay
            && (*self == JournalMode::ViaRequestQueue || to == JournalMode::ViaRequestQueue);
        assert!(is_allowed, "{to:?} after {self:?}");
        *self = to;
    }

    /// Returns to `ViaRequestQueue` if the current mode is `mode`.
    pub(super) fn leave_if_in(&mut self, mode: JournalMode) {
        if *self == mode {
            self.switch_to(JournalMode::ViaRequestQueue);
        }
    }
}
