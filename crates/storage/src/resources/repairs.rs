//! What the repairs of a shard share.

use std::rc::Rc;

use corelog_io::Platform;

use super::Shared;
use crate::turns::{Turn, Turns};

/// Polls that read from a repair source at a time. Each holds a few MiB.
const RESCUES_MAX: usize = 16;

pub(super) struct Repairs {
    rescues: Rc<Turns>,
    turn: Rc<Turns>,
    /// Each damaged segment holds a clone.
    damaged: Rc<()>,
}

impl Default for Repairs {
    fn default() -> Self {
        Repairs { rescues: Turns::new(RESCUES_MAX), turn: Turns::new(1), damaged: Rc::default() }
    }
}

impl<P: Platform> Shared<P> {
    /// Local segments in which damage was found, and neither repaired nor accepted.
    pub fn damaged_segments(&self) -> usize {
        Rc::strong_count(&self.inner.repairs.damaged) - 1
    }

    /// Counts a damaged segment until the result is dropped.
    pub(crate) fn count_damaged(&self) -> Rc<()> {
        Rc::clone(&self.inner.repairs.damaged)
    }

    pub(crate) async fn rescue_turns(&self, polls: usize) -> Turn {
        self.inner.repairs.rescues.take(polls).await
    }

    /// One repair runs at a time.
    pub(crate) async fn repair_turn(&self) -> Turn {
        self.inner.repairs.turn.take(1).await
    }
}
