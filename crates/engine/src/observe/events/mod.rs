//! The `tracing` events for operators. Their names, targets and fields are stable.
//!
//! An event is emitted on the thread where it occurs. That is usually a shard's thread, which
//! serves no requests until the embedder's subscriber returns. Nothing is formatted or allocated
//! unless a subscriber enables the event. A panic in a subscriber only loses that event.
//!
//! At most [`EVENTS_PER_WINDOW_MAX`] events of one name are emitted per [`RATE_LIMIT_WINDOW`], so
//! that a bad disk with ten thousand partitions does not flood the log. The next emitted event
//! reports the number of dropped ones in its field `suppressed`.

mod directories;
mod disk;
mod engine;
mod journal;
mod partition;
mod repair;
mod tier;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use corelog_io::counted::Mutex;

pub(crate) use engine::ScaledDefaultLimits;

/// The maximum number of events with the same name in one window.
const EVENTS_PER_WINDOW_MAX: u32 = 20;
const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(10);

/// Emits one event, if a subscriber enables it and its rate limit allows it.
macro_rules! emit {
    ($events:expr, $name:literal, $target:literal, $level:ident,
     { $($fields:tt)* }, $text:literal) => {
        let events: &EventLogger = $events;
        if ::tracing::enabled!(target: $target, ::tracing::Level::$level)
            && let Some(suppressed) = events.check_rate_limit($name)
        {
            events.catch_subscriber_panic(&|| {
                ::tracing::event!(
                    name: $name,
                    target: $target,
                    ::tracing::Level::$level,
                    { engine = events.engine_label(), $($fields)* suppressed },
                    $text
                );
            });
        }
    };
}
pub(crate) use emit;

/// As [`emit!`], with additional fields that identify the shard and the partition.
macro_rules! emit_for_partition {
    ($events:expr, $shard:expr, $id:expr, $name:literal, $target:literal, $level:ident,
     { $($fields:tt)* }, $text:literal) => {
        let PartitionId { stream, topic, partition } = $id;
        emit!($events, $name, $target, $level,
            { shard = $shard, stream, topic, partition, $($fields)* }, $text);
    };
}
use emit_for_partition;

/// Emits one engine's events to `tracing`. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct EventLogger {
    inner: Arc<EventLoggerState>,
}

#[derive(Debug)]
struct EventLoggerState {
    engine_label: String,
    slow_io_threshold: Duration,
    /// The rate limit state for each event name. There are few names, so a linear search is enough.
    rate_limits: Mutex<Vec<(&'static str, RateLimitState)>>,
}

#[derive(Debug, Clone, Copy)]
struct RateLimitState {
    window_start: Instant,
    emitted_in_window: u32,
    suppressed_events: u64,
}

impl EventLogger {
    /// Creates the emitter for the engine in the directory `data`. File operations that take at
    /// least `slow_io` count as slow.
    pub(crate) fn new(data: &Path, slow_io: Duration) -> EventLogger {
        let engine = data.display().to_string();
        EventLogger {
            inner: Arc::new(EventLoggerState {
                engine_label: engine,
                slow_io_threshold: slow_io,
                rate_limits: Mutex::default(),
            }),
        }
    }

    #[cfg(test)]
    pub(crate) fn for_test() -> EventLogger {
        EventLogger::new(Path::new("test"), Duration::from_secs(3600))
    }

    pub(crate) fn slow_io_threshold(&self) -> Duration {
        self.inner.slow_io_threshold
    }

    fn engine_label(&self) -> &str {
        &self.inner.engine_label
    }

    /// Applies the rate limit. If the event may be emitted now, returns how many events of this
    /// name were suppressed since the last one.
    fn check_rate_limit(&self, name: &'static str) -> Option<u64> {
        self.check_rate_limit_at(name, Instant::now())
    }

    fn check_rate_limit_at(&self, name: &'static str, now: Instant) -> Option<u64> {
        let mut all = self.inner.rate_limits.lock().unwrap_or_else(PoisonError::into_inner);
        let Some((_, state)) = all.iter_mut().find(|(known, _)| *known == name) else {
            all.push((
                name,
                RateLimitState { window_start: now, emitted_in_window: 1, suppressed_events: 0 },
            ));
            return Some(0);
        };
        if now.saturating_duration_since(state.window_start) >= RATE_LIMIT_WINDOW {
            (state.window_start, state.emitted_in_window) = (now, 0);
        }
        if state.emitted_in_window >= EVENTS_PER_WINDOW_MAX {
            state.suppressed_events += 1;
            return None;
        }
        state.emitted_in_window += 1;
        Some(std::mem::take(&mut state.suppressed_events))
    }

    /// Runs `emit` and catches any panic of the embedder's subscriber. No engine lock is held
    /// meanwhile.
    fn catch_subscriber_panic(&self, emit: &dyn Fn()) {
        let _ = catch_unwind(AssertUnwindSafe(emit));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_beyond_the_rate_limit_are_suppressed_and_counted_by_name() {
        let events = EventLogger::new(Path::new("data"), Duration::ZERO);
        let begin = Instant::now();
        let allowed: Vec<_> =
            (0..100).filter_map(|_| events.check_rate_limit_at("a", begin)).collect();
        assert_eq!(allowed, [0; EVENTS_PER_WINDOW_MAX as usize]);
        assert_eq!(
            events.check_rate_limit_at("b", begin),
            Some(0),
            "each event name has its own limit"
        );
        assert_eq!(events.check_rate_limit_at("a", begin + RATE_LIMIT_WINDOW / 2), None);
        assert_eq!(events.check_rate_limit_at("a", begin + RATE_LIMIT_WINDOW), Some(81));
        assert_eq!(events.check_rate_limit_at("a", begin + RATE_LIMIT_WINDOW), Some(0));
    }

    /// Parses the name, target, level and specific fields of every event in `source`.
    fn parse_event_definitions(source: &str) -> Vec<[String; 4]> {
        let source = source.split_whitespace().collect::<Vec<_>>().join(" ").replace("( ", "(");
        let calls = source.split("emit").filter_map(|call| {
            let call = call
                .strip_prefix("!(self")
                .or_else(|| call.strip_prefix("_for_partition!(self"))?;
            let call = &call[..call.find(");")?];
            let mut quoted = call.split('"').skip(1).step_by(2);
            let name = quoted.next()?;
            let target = quoted.next()?;
            let level =
                ["ERROR", "WARN", "INFO", "DEBUG"].into_iter().find(|l| call.contains(l))?;
            let fields = call.split_once('{')?.1.split_once('}')?.0;
            let field = |field: &str| field.split('=').next().map(|name| name.trim().to_owned());
            let fields = fields.split(',').filter_map(field).filter(|name| !name.is_empty());
            let fields = fields.map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
            Some([format!("`{name}`"), format!("`{target}`"), level.to_owned(), fields])
        });
        calls.collect()
    }

    #[test]
    fn the_operations_guide_lists_exactly_the_emitted_events() {
        let sources = [
            include_str!("partition.rs"),
            include_str!("disk.rs"),
            include_str!("engine.rs"),
            include_str!("journal.rs"),
            include_str!("tier.rs"),
            include_str!("repair.rs"),
            include_str!("directories.rs"),
        ];
        let document = include_str!("../../../../../docs/operations.md");
        let rows = document.lines().filter(|line| line.contains("| `corelog::"));
        let listed = rows.map(|line| {
            let cells: Vec<_> = line.split('|').map(str::trim).collect();
            [cells[1], cells[2], cells[3], cells[4]].map(str::to_owned)
        });
        let mut listed: Vec<_> = listed.collect();
        let mut ours: Vec<_> = sources.into_iter().flat_map(parse_event_definitions).collect();
        listed.sort();
        ours.sort();
        assert_eq!(listed, ours);
        assert!(ours.len() > 20, "{ours:?}");
    }
}
