//! The appender's exclusive states. Each changes through one function, which rejects impossible steps.

/// Progress from one segment to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RollState {
    /// The active segment takes batches.
    Open,
    /// It is sealed once nothing is in flight.
    Due,
    Sealing,
    /// The next segment takes batches while the sealed one's index and the mark are stored.
    Storing,
    /// As `Storing`, and the next segment is already full.
    StoringAndDue,
    /// The next batch retries the roll. The next segment's file may exist, so this one must not grow.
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

    /// True while the task that seals is running.
    pub(super) fn is_in_flight(self) -> bool {
        matches!(self, RollState::Sealing | RollState::Storing | RollState::StoringAndDue)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifecycle {
    Open,
    /// New requests are refused, and earlier ones complete.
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
    /// To the segment: the backlog is being replayed, and no batch may follow it into the journal.
    Replay,
    /// Through the queue.
    Queued,
    /// Past the queue: the log ends in the journal, and nothing is queued or wrong.
    FastPath,
    /// It waits for room in the journal.
    AwaitsSpace,
    /// It waits until the segment is durable.
    AwaitsSync,
}

impl JournalMode {
    /// Every change leads from or to `Queued`, and a replay never begins again.
    #[track_caller]
    pub(super) fn change(&mut self, to: JournalMode) {
        let is_allowed = to != JournalMode::Replay
            && (*self == JournalMode::Queued || to == JournalMode::Queued);
        assert!(is_allowed, "{to:?} after {self:?}");
        *self = to;
    }

    /// Ends `mode` if it is the current one.
    pub(super) fn leave(&mut self, mode: JournalMode) {
        if *self == mode {
            self.change(JournalMode::Queued);
        }
    }
}
