//! The progress line on a terminal. Nothing is drawn into pipes or logs. No colour is used, so
//! NO_COLOR needs no handling.

use std::fmt;
use std::time::{Duration, Instant};

use indicatif::style::ProgressTracker;
use indicatif::{HumanDuration, ProgressBar, ProgressDrawTarget, ProgressState, ProgressStyle};

use crate::live_throughput::{LiveCounters, RecentThroughput};
use crate::run::StepStart;

/// How often the line and its elapsed time are redrawn.
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);

const TEMPLATE: &str = "{wide_bar} {msg}{speed}, {elapsed} elapsed{left}";

/// A progress line on stderr that is redrawn in place, and cleared on drop.
#[derive(Debug)]
pub(crate) struct Progress {
    bar: ProgressBar,
    /// The name of the items that are counted, such as "round".
    item_name: &'static str,
    item_count: u64,
    steps_per_item: u64,
}

impl Progress {
    /// Creates a progress line for `item_count` items. Nothing is drawn if `quiet` is set or stderr
    /// is not a terminal.
    pub(crate) fn new(item_name: &'static str, item_count: u32, quiet: bool) -> Progress {
        let target = if quiet {
            ProgressDrawTarget::hidden()
        } else {
            ProgressDrawTarget::stderr_with_hz(4)
        };
        let item_count = u64::from(item_count);
        let bar = ProgressBar::with_draw_target(Some(item_count), target);
        bar.set_style(style(LiveCounters::default()));
        Progress { bar, item_name, item_count, steps_per_item: 1 }
    }

    /// Also shows the throughput that `live` counts.
    pub(crate) fn with_throughput_display(self, live: &LiveCounters) -> Progress {
        self.bar.set_style(style(live.clone()));
        self
    }

    /// Divides each item into `steps` steps, at least 1.
    pub(crate) fn with_steps_per_item(mut self, steps: usize) -> Progress {
        self.steps_per_item = steps as u64;
        self.bar.set_length(self.item_count * self.steps_per_item);
        self
    }

    /// Shows that item `number` has begun. Items are numbered from 0.
    pub(crate) fn begin_item(&self, number: u32) {
        let item_name = self.item_name;
        let count = self.item_count;
        self.update(number, 0, format!("{item_name} {} of {count}", u64::from(number) + 1));
    }

    /// Shows that a step of a round has begun.
    pub(crate) fn begin_step(&self, start: StepStart<'_>) {
        let StepStart { round, expected_rounds, step, name } = start;
        let item_name = self.item_name;
        let number = u64::from(round) + 1;
        self.bar.set_length(u64::from(expected_rounds) * self.steps_per_item);
        self.update(round, step, format!("{item_name} {number} of {expected_rounds}: {name}"));
    }

    fn update(&self, number: u32, step: usize, message: String) {
        self.bar.set_message(message);
        self.bar.set_position(u64::from(number) * self.steps_per_item + step as u64);
        if !self.bar.is_hidden() {
            self.bar.enable_steady_tick(REDRAW_INTERVAL);
        }
    }

    /// Hides the progress line while `print` runs.
    pub(crate) fn hide_while<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }
}

fn style(live: LiveCounters) -> ProgressStyle {
    let style = ProgressStyle::with_template(TEMPLATE).expect("the template is valid");
    let style = style.progress_chars("#>-").with_key("left", write_time_left);
    style
        .with_key("speed", ThroughputTracker { counters: live, speed: RecentThroughput::default() })
}

/// Writes the estimated time remaining. There is no estimate until the first step has finished.
fn write_time_left(state: &ProgressState, to: &mut dyn fmt::Write) {
    if state.pos() > 0 {
        let _ = write!(to, ", about {:#} left", HumanDuration(state.eta()));
    }
}

/// Shows the throughput on the progress line, and samples it on every tick.
#[derive(Debug, Clone)]
struct ThroughputTracker {
    counters: LiveCounters,
    speed: RecentThroughput,
}

impl ProgressTracker for ThroughputTracker {
    fn clone_box(&self) -> Box<dyn ProgressTracker> {
        Box::new(self.clone())
    }

    fn tick(&mut self, _: &ProgressState, now: Instant) {
        self.speed.add_sample(now, self.counters.total_bytes_and_messages());
    }

    fn reset(&mut self, _: &ProgressState, _: Instant) {
        self.speed = RecentThroughput::default();
    }

    fn write(&self, _: &ProgressState, to: &mut dyn fmt::Write) {
        // Writing to an in-memory buffer does not fail, and an error could not be reported anyway.
        let _ = write!(to, "{}", self.speed);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_counts_rounds_and_steps_and_is_hidden_when_quiet() {
        // Tests have no terminal, so the line is hidden in both cases.
        for quiet in [true, false] {
            let progress = Progress::new("round", 3, quiet);
            progress.begin_item(1);
            assert_eq!(progress.bar.position(), 1);
            assert_eq!(progress.bar.message(), "round 2 of 3");
            let progress = progress.with_steps_per_item(4);
            progress.begin_step(StepStart {
                round: 2,
                expected_rounds: 3,
                step: 3,
                name: "verify",
            });
            assert_eq!((progress.bar.position(), progress.bar.length()), (11, Some(12)));
            assert_eq!(progress.bar.message(), "round 3 of 3: verify");
            assert!(!quiet || progress.bar.is_hidden());
        }
    }
}
