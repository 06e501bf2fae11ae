//! Captures the damage that this process's engines report in `tracing` events. A startup's summary
//! is not enough: it omits partitions that are opened lazily, and journal damage that loses no
//! batch.

use std::fmt::{Debug, Write};
use std::sync::{Mutex, PoisonError};

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

static FIRST_DAMAGE_REPORT: Mutex<Option<String>> = Mutex::new(None);

/// Installs the global subscriber that captures damage events.
///
/// # Panics
/// If the process already has a subscriber.
pub fn install_subscriber() {
    tracing::subscriber::set_global_default(DamageEventSubscriber)
        .expect("no subscriber is set yet");
}

/// Returns the first damage that recovery has reported since the last call.
pub fn take_first_report() -> Option<String> {
    FIRST_DAMAGE_REPORT.lock().unwrap_or_else(PoisonError::into_inner).take()
}

struct DamageEventSubscriber;

impl Subscriber for DamageEventSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "corelog::damage"
    }

    fn event(&self, event: &Event<'_>) {
        let name = event.metadata().name();
        // The other damage events come from polls, whose results are checked anyway.
        if name == "damage_found" || name.starts_with("journal_") {
            let mut text = name.to_owned();
            event.record(&mut |field: &Field, value: &dyn Debug| {
                let _ = write!(text, " {field}={value:?}");
            });
            FIRST_DAMAGE_REPORT.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(text);
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
