//! The claims of snapshots on a log's files.

use std::rc::Rc;
use std::sync::{Arc, Weak};

use crate::snapshot_barrier::{SnapshotPin, StateAtBarrier};

/// The claims on one log.
#[derive(Clone, Default)]
pub(crate) struct SnapshotPins {
    pins: Vec<Weak<SnapshotPin>>,
    /// The instant of the last barrier that the log has passed.
    pub(crate) barrier_instant: u64,
    /// The log's state at that barrier, until a snapshot has used it.
    pub(crate) state_at_barrier: Option<Rc<StateAtBarrier>>,
}

impl SnapshotPins {
    pub(crate) fn add(&mut self) -> Arc<SnapshotPin> {
        let pin = Arc::default();
        self.push(Arc::downgrade(&pin));
        pin
    }

    pub(crate) fn add_barrier(&mut self, instant: u64, state: Rc<StateAtBarrier>) {
        self.push(state.pin.clone());
        self.barrier_instant = instant;
        self.state_at_barrier = Some(state);
    }

    fn push(&mut self, pin: Weak<SnapshotPin>) {
        self.pins.retain(|pin| pin.strong_count() > 0);
        self.pins.push(pin);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pins.iter().all(|pin| pin.strong_count() == 0)
    }

    pub(crate) fn are_all_revocable(&self) -> bool {
        self.pins.iter().filter_map(Weak::upgrade).all(|pin| pin.is_revocable())
    }

    /// Ends every claim. Call it before changing a file, so that a holder that has read changed
    /// bytes finds its claim revoked afterwards.
    pub(crate) fn revoke_all(&mut self) {
        for pin in self.pins.drain(..).filter_map(|pin| pin.upgrade()) {
            pin.revoke();
        }
    }
}
