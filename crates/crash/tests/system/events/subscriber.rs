//! A `tracing` subscriber that records the events of this process's engines, and checks each
//! against its row in docs/operations.md.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, Once, PoisonError};

use corelog_testkit::wait::{WAIT_TIMEOUT, until};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

/// A recorded event. Fields without a value are omitted.
#[derive(Debug, Clone)]
pub(crate) struct LoggedEvent {
    pub(crate) name: &'static str,
    pub(crate) fields: BTreeMap<&'static str, String>,
}

static EVENTS: Mutex<Vec<LoggedEvent>> = Mutex::new(Vec::new());
/// Descriptions of the events that do not match docs/operations.md.
static EVENTS_NOT_AS_DOCUMENTED: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn lock_events() -> MutexGuard<'static, Vec<LoggedEvent>> {
    EVENTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Installs the subscriber, once per process.
pub(crate) fn install() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        tracing::subscriber::set_global_default(RecordingSubscriber)
            .expect("nobody else installs one");
    });
}

impl LoggedEvent {
    pub(crate) fn field_equals(&self, field: &str, value: &str) -> bool {
        self.fields.get(field).is_some_and(|found| found == value)
    }

    /// Whether the field's value contains `part`.
    pub(crate) fn field_contains(&self, field: &str, part: &str) -> bool {
        self.fields.get(field).is_some_and(|found| found.contains(part))
    }

    #[track_caller]
    pub(crate) fn assert_field(&self, field: &str, value: &str) -> &Self {
        assert!(self.field_equals(field, value), "{field} is not {value:?} in {self:?}");
        self
    }

    #[track_caller]
    pub(crate) fn assert_contains(&self, field: &str, part: &str) -> &Self {
        assert!(self.field_contains(field, part), "{field} lacks {part:?} in {self:?}");
        self
    }

    /// Whether the `took_ms` field is short enough to have elapsed within a test.
    pub(crate) fn has_plausible_duration(&self) -> bool {
        self.numeric_field("took_ms") < WAIT_TIMEOUT.as_millis() as u64 * 2
    }

    pub(crate) fn numeric_field(&self, field: &str) -> u64 {
        let value = self.fields.get(field).unwrap_or_else(|| panic!("no {field} in {self:?}"));
        value.parse().unwrap_or_else(|_| panic!("{field} is no number in {self:?}"))
    }
}

/// Returns the events called `name` from the engine on `dir`.
pub(crate) fn events_named(dir: &Path, name: &str) -> Vec<LoggedEvent> {
    engine_events(dir).into_iter().filter(|event| event.name == name).collect()
}

fn engine_events(dir: &Path) -> Vec<LoggedEvent> {
    let mismatch = EVENTS_NOT_AS_DOCUMENTED.lock().unwrap_or_else(PoisonError::into_inner);
    assert!(mismatch.is_empty(), "docs/operations.md says otherwise: {mismatch:?}");
    let engine = dir.display().to_string();
    lock_events().iter().filter(|event| event.field_equals("engine", &engine)).cloned().collect()
}

/// Waits for the first event called `name` from the engine on `dir`.
#[track_caller]
pub(crate) fn await_event(dir: &Path, name: &str) -> LoggedEvent {
    await_event_matching(dir, name, |_| true)
}

/// Waits for the first event called `name` from the engine on `dir` for which `accept` returns
/// true.
#[track_caller]
pub(crate) fn await_event_matching(
    dir: &Path,
    name: &str,
    accept: impl Fn(&LoggedEvent) -> bool,
) -> LoggedEvent {
    let is_match = |event: &LoggedEvent| event.name == name && accept(event);
    let events = until(name, || engine_events(dir), |events| events.iter().any(is_match));
    events.into_iter().find(is_match).expect("it was seen")
}

struct RecordingSubscriber;

impl Subscriber for RecordingSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("corelog")
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        if let Err(mismatch) = check_documented(metadata) {
            EVENTS_NOT_AS_DOCUMENTED.lock().unwrap_or_else(PoisonError::into_inner).push(mismatch);
        }
        let mut fields = FieldCollector(BTreeMap::new());
        event.record(&mut fields);
        lock_events().push(LoggedEvent { name: metadata.name(), fields: fields.0 });
    }
}

struct FieldCollector(BTreeMap<&'static str, String>);

impl Visit for FieldCollector {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }
}

/// Checks that docs/operations.md has a row with the event's name, target and level, and that the
/// event has exactly that row's fields plus the common ones.
fn check_documented(metadata: &Metadata<'_>) -> Result<(), String> {
    let name =
        format!("| `{}` | `{}` | {} |", metadata.name(), metadata.target(), metadata.level());
    let document = include_str!("../../../../../docs/operations.md");
    let row = document.lines().find_map(|line| line.strip_prefix(&name));
    let row = row.ok_or_else(|| format!("no row {name}"))?;
    let cell = row.split('|').next().unwrap_or_default();
    let mut listed: Vec<_> = cell.split(',').map(|field| field.trim().trim_matches('`')).collect();
    listed.retain(|field| !field.is_empty());
    let common = ["engine", "suppressed", "message", "shard", "stream", "topic", "partition"];
    let found: Vec<_> = metadata.fields().iter().map(|field| field.name()).collect();
    let of_partition = found.contains(&"topic");
    let own = |field: &&&str| !(common.contains(field) && (of_partition || **field != "shard"));
    let own: Vec<_> = found.iter().filter(own).copied().collect();
    match own == listed && found.contains(&"engine") && found.contains(&"suppressed") {
        true => Ok(()),
        false => Err(format!("{name} has {found:?}")),
    }
}
