//! The position of a benchmark, shown on the progress line that all programs share.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use corelog_cli::progress::{Amount, ProgressLine, Status, Watch, watch};

use crate::live_throughput::{LiveCounters, RecentThroughput};

/// Shows the progress line until it is dropped.
#[derive(Debug)]
pub(crate) struct Progress {
    _watch: Option<Watch>,
    _line: Option<ProgressLine>,
    started: Instant,
    status: Arc<Mutex<Status>>,
}

impl Progress {
    /// Starts the line of `command`, with the throughput that `live` counts.
    pub(crate) fn start(command: &'static str, quiet: bool, live: &LiveCounters) -> Progress {
        let line = if quiet { None } else { ProgressLine::start(command) };
        let status = Arc::<Mutex<Status>>::default();
        let latest = Arc::clone(&status);
        let live = live.clone();
        let mut speed = RecentThroughput::default();
        let watch = watch(move || {
            speed.add_sample(Instant::now(), live.total_bytes_and_messages());
            let Status { amount, note } = latest.lock().expect("no holder panics").clone();
            Status { amount, note: format!("{note}{speed}").trim_start_matches(", ").to_owned() }
        });
        Progress { _watch: watch, _line: line, started: Instant::now(), status }
    }

    /// Shows that `done` of `total` items have ended. `name` follows the numbers, and `step` names
    /// the current work, if it has parts.
    pub(crate) fn show(&self, done: u32, total: u32, name: &'static str, step: &str) {
        let mut note = step.to_owned();
        if let Some(each) = self.started.elapsed().checked_div(done) {
            let left = Duration::from_secs((each * total.saturating_sub(done)).as_secs() + 1);
            note += &format!(", about {} left", humantime::format_duration(left));
        }
        let amount = Amount::Items { done: done as usize, total: total as usize, name };
        *self.status.lock().expect("no holder panics") = Status { amount, note };
    }
}
