//! The ways to make a write durable, and the choice between them by measurement.

use std::path::Path;

use super::file_system::FileSystemKind;

/// How a write that must be durable reaches the device. Which method is fastest depends on the
/// drive and on how busy the CPUs are. By default each shard measures the [safe](Self::safe_at)
/// methods as it writes; see `EngineBuilder::sync_method`.
///
/// `O_DSYNC` is relied on only for a direct overwrite of blocks that were written and then synced,
/// on ext4 and XFS. Small durable appends are such writes. Every other durable write is followed by
/// `fdatasync`, whatever the method.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum SyncMethod {
    /// One write with `O_DSYNC` semantics, submitted by the runtime. It needs the least CPU.
    Dsync,
    /// A write, then `fdatasync`. This is faster on some consumer drives.
    WriteThenSync,
    /// A blocking `O_DSYNC` write on another thread. It does not wait for the kernel worker that completes
    /// asynchronous writes, which a busy CPU delays by milliseconds.
    Thread,
}

impl SyncMethod {
    /// Every method.
    pub const ALL: &[SyncMethod] =
        &[SyncMethod::Dsync, SyncMethod::WriteThenSync, SyncMethod::Thread];

    /// The methods that are known to make an overwrite of synced blocks durable on the file system of `path`, which
    /// must exist. These are all methods on ext4 and XFS, and only [`WriteThenSync`](Self::WriteThenSync) elsewhere.
    pub fn safe_at(path: &Path) -> &'static [SyncMethod] {
        if FileSystemKind::at(path).honours_dsync() {
            Self::ALL
        } else {
            &[SyncMethod::WriteThenSync]
        }
    }

    /// The method's name in reports.
    pub const fn name(self) -> &'static str {
        match self {
            SyncMethod::Dsync => "dsync",
            SyncMethod::WriteThenSync => "write+fdatasync",
            SyncMethod::Thread => "thread",
        }
    }
}

/// The number of writes in one measurement window.
const WINDOW_WRITES: u64 = 6;
/// The minimum and maximum number of latency windows between two comparisons of all sync methods.
/// The interval grows fourfold each time a comparison selects the same method again.
const TRIAL_INTERVAL: [u32; 2] = [32, 1024];
/// The sync methods are compared again early if writes have become this many times slower.
const SLOWDOWN_FACTOR: u64 = 3;

#[derive(Clone, Copy, Default)]
struct LatencyWindow {
    writes: u64,
    sum_us: u64,
    slowest_us: u64,
}

impl LatencyWindow {
    /// The mean latency without the slowest write, once the window is full.
    fn latency_us(self) -> Option<u64> {
        (self.writes >= WINDOW_WRITES).then(|| (self.sum_us - self.slowest_us) / (self.writes - 1))
    }
}

/// Chooses the sync method for one kind of write. From time to time it compares the methods, by
/// using each for [`WRITES_PER_LATENCY_WINDOW`] writes and measuring their latency.
pub(super) struct SyncMethodChooser {
    /// The candidates. The first needs the least CPU, so another is chosen only if its latency is
    /// more than 20 % lower.
    methods: &'static [SyncMethod],
    /// No other method is tried while `methods[0]` is in use and its latency is below this.
    fast_enough_us: u64,
    chosen: SyncMethod,
    /// The chosen method's latency when the methods were last compared. Slowdowns are measured
    /// against it.
    chosen_us: u64,
    windows: [LatencyWindow; SyncMethod::ALL.len()],
    is_in_trial: bool,
    windows_since_trial: u32,
    interval: u32,
}

impl SyncMethodChooser {
    pub(super) fn new(methods: &'static [SyncMethod], fast_enough_us: u64) -> Self {
        SyncMethodChooser {
            methods,
            fast_enough_us,
            chosen: methods[0],
            chosen_us: 0,
            windows: Default::default(),
            is_in_trial: false,
            windows_since_trial: 0,
            interval: TRIAL_INTERVAL[0],
        }
    }

    fn latency_us(&self, method: SyncMethod) -> Option<u64> {
        self.windows[method as usize].latency_us()
    }

    fn next_untried_method(&self) -> Option<SyncMethod> {
        self.methods
            .iter()
            .copied()
            .find(|method| self.is_in_trial && self.latency_us(*method).is_none())
    }

    pub(super) fn next(&self) -> SyncMethod {
        self.next_untried_method().unwrap_or(self.chosen)
    }

    pub(super) fn record(&mut self, method: SyncMethod, took_us: u64) {
        let window = &mut self.windows[method as usize];
        window.writes += 1;
        window.sum_us += took_us;
        window.slowest_us = window.slowest_us.max(took_us);
        let (None, Some(latency_us)) = (self.next_untried_method(), self.latency_us(self.chosen))
        else {
            return;
        };
        match self.is_in_trial {
            true => self.end_trial(),
            false => self.consider_trial(latency_us),
        }
        self.windows = Default::default();
    }

    fn consider_trial(&mut self, latency_us: u64) {
        if self.chosen == self.methods[0] && latency_us < self.fast_enough_us {
            // Lower the baseline, so that a later slowdown from this latency triggers a comparison
            // of the methods.
            self.chosen_us = self.chosen_us.min(latency_us);
            return;
        }
        self.windows_since_trial += 1;
        if self.windows_since_trial > 1 && latency_us > SLOWDOWN_FACTOR * self.chosen_us {
            (self.is_in_trial, self.interval) = (true, TRIAL_INTERVAL[0]);
        } else if self.windows_since_trial >= self.interval {
            (self.is_in_trial, self.interval) = (true, TRIAL_INTERVAL[1].min(4 * self.interval));
        }
    }

    fn end_trial(&mut self) {
        let measured =
            self.methods.iter().filter_map(|method| Some((*method, self.latency_us(*method)?)));
        let best =
            measured.min_by_key(|(method, us)| us * if *method == self.methods[0] { 4 } else { 5 });
        let (method, latency_us) = best.expect("a trial ends when every method is measured");
        if method != self.chosen {
            self.interval = TRIAL_INTERVAL[0];
        }
        (self.chosen, self.chosen_us) = (method, latency_us);
        (self.is_in_trial, self.windows_since_trial) = (false, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `writes` writes with the given latency per method, and returns how often each
    /// method was used.
    fn simulate_writes(
        chooser: &mut SyncMethodChooser,
        latencies_us: [u64; 3],
        writes: u32,
    ) -> [u32; 3] {
        let mut uses = [0; 3];
        for _ in 0..writes {
            let method = chooser.next();
            uses[method as usize] += 1;
            chooser.record(method, latencies_us[method as usize]);
        }
        uses
    }

    #[test]
    fn the_chooser_adapts_to_changing_latencies_with_few_trials() {
        let mut chooser = SyncMethodChooser::new(SyncMethod::ALL, 0);
        // Each row has the latency of each method, the number of writes within which the chooser
        // must adapt, and the index of the expected method. The rows model an idle machine, a busy
        // CPU, an idle machine again, and a drive with slow forced-unit-access (FUA) writes.
        for (latencies_us, settles_in, best) in [
            ([200, 260, 190], 40, 0),
            ([4_000, 4_000, 300], 40, 2),
            ([200, 260, 300], 6_200, 0),
            ([4_000, 1_700, 4_100], 40, 1),
        ] {
            simulate_writes(&mut chooser, latencies_us, settles_in);
            assert_eq!(chooser.chosen as usize, best, "{latencies_us:?}");
            let uses = simulate_writes(&mut chooser, latencies_us, 20_000);
            assert!(uses[best] >= 19_900, "{latencies_us:?}: {uses:?}");
        }
    }

    #[test]
    fn writes_that_are_fast_enough_cause_no_trials() {
        let mut chooser = SyncMethodChooser::new(&[SyncMethod::Dsync, SyncMethod::Thread], 1_000);
        assert_eq!(simulate_writes(&mut chooser, [100, 0, 50], 10_000), [10_000, 0, 0]);
        assert!(simulate_writes(&mut chooser, [4_000, 0, 150], 100)[2] >= 75);
    }
}
