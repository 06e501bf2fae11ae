//! An automatic commit that lasts only if its messages are delivered.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The commit of a poll whose messages have yet to reach their consumer. It is in effect, but
/// retention keeps its messages, and a restart undoes it.
///
/// Dropping it without [`ProvisionalCommit::confirm`] undoes the commit, unless the consumer's
/// offset was stored or deleted since. The partition does that before it next reads the offset.
#[derive(Debug, Clone, Default)]
#[must_use = "dropping it undoes the commit"]
pub struct ProvisionalCommit {
    is_confirmed: Arc<AtomicBool>,
}

impl ProvisionalCommit {
    /// Makes the commit final.
    pub fn confirm(self) {
        self.is_confirmed.store(true, Ordering::Release);
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Ordering::Acquire)
    }

    /// Whether all other clones were dropped without a confirmation.
    pub(crate) fn is_abandoned(&mut self) -> bool {
        Arc::get_mut(&mut self.is_confirmed).is_some_and(|is_confirmed| !*is_confirmed.get_mut())
    }
}
