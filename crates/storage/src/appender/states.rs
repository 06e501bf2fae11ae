//! The appender's state enums. Each changes through one function, which panics on an invalid
//! transition.

/// The state of the roll from one segment to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RollState {
    /// The active segment takes batches.
    Open,
    /// The active segment will be sealed once no I/O is in flight.
    Due,
    Sealing,
    /// The next segment accepts batches, while the sealed segment's index and the durable mark are
    /// being stored.
    Storing,
    /// Like `Storing`, but the next segment is already due to be sealed too.
    StoringAndDue,
    /// The roll has failed, and the next batch retries it. The next segment's file may already
    /// exist, so the active segment must not grow.
    Failed,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum RollEvent {
    Requested,
    /// The active file could not be opened.
    OpenFailed,
    SealBegan,
    NextSegmentCreated,
    SealEnded,
}

impl RollState {
    #[track_caller]
    pub(super) fn apply(&mut self, event: RollEvent) {
        *self = match (*self, event) {
            (RollState::Open | RollState::Due | RollState::Failed, RollEvent::Requested)
            | (RollState::StoringAndDue, RollEvent::SealEnded) => RollState::Due,
            (RollState::Storing, RollEvent::Requested) => RollState::StoringAndDue,
            (RollState::Due, RollEvent::SealBegan) => RollState::Sealing,
            (RollState::Sealing, RollEvent::NextSegmentCreated) => RollState::Storing,
            (RollState::Storing, RollEvent::SealEnded)
            | (RollState::Open, RollEvent::OpenFailed) => RollState::Open,
            (RollState::Sealing, RollEvent::SealEnded)
            | (RollState::Due | RollState::Failed, RollEvent::OpenFailed) => RollState::Failed,
            (state, event) => panic!("{event:?} in roll state {state:?}"),
        };
    }

    /// True while batches wait for the next segment.
    pub(super) fn blocks_appends(self) -> bool {
        matches!(self, RollState::Due | RollState::Sealing | RollState::StoringAndDue)
    }

    /// Whether the seal task is running.
    pub(super) fn is_in_flight(self) -> bool {
        matches!(self, RollState::Sealing | RollState::Storing | RollState::StoringAndDue)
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
    Queued,
    /// Batches bypass the request queue. This requires that the last batch went to the journal, the
    /// queue is empty and nothing has failed.
    FastPath,
    /// The next batch waits for free space in the journal.
    AwaitsSpace,
    /// The next batch waits until the segment is durable, and then goes to the journal.
    AwaitsSync,
}

impl JournalMode {
    /// Switches to the mode `to`. Every transition must start or end at `Queued`, and none may
    /// return to `Replay`.
    #[track_caller]
    pub(super) fn change(&mut self, to: JournalMode) {
        let is_allowed = to != JournalMode::Replay
            && (*self == JournalMode::Queued || to == JournalMode::Queued);
        assert!(is_allowed, "{to:?} after {self:?}");
        *self = to;
    }

    /// Returns to `Queued` if the current mode is `mode`.
    pub(super) fn leave(&mut self, mode: JournalMode) {
        if *self == mode {
            self.change(JournalMode::Queued);
        }
    }
}
