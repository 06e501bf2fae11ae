//! The ways to make a write durable, and the choice between them by measurement.

use std::path::Path;

use super::file_system::FileSystemKind;

/// How a write that must be durable reaches the device. Which method is fastest depends on the
/// drive and on how busy the CPUs are. By default each shard measures the [safe](Self::safe_at)
/// methods as it writes; see `EngineBuilder::sync_method`.
///
/// `O_DSYNC` is relied on only for a direct overwrite of blocks that were written and then synced,
/// on ext4 and XFS. The journal's writes are such writes. Every other durable write is followed by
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
        if FileSystemKind::of_path(path).honours_dsync() {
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
const WRITES_PER_LATENCY_WINDOW: u64 = 6;
/// The minimum and maximum number of latency windows between two comparisons of all sync methods.
/// The interval grows fourfold each time a comparison selects the same method again.
const WINDOWS_BETWEEN_COMPARISONS_MIN_MAX: [u32; 2] = [32, 1024];
/// The sync methods are compared again early if writes have become this many times slower.
const SLOWDOWN_FACTOR_TO_REMEASURE: u64 = 3;

#[derive(Clone, Copy, Default)]
struct LatencyWindow {
    write_count: u64,
    sum_us: u64,
    slowest_us: u64,
}

impl LatencyWindow {
    /// The mean latency without the slowest write, once the window is full.
    fn trimmed_mean_us(self) -> Option<u64> {
        (self.write_count >= WRITES_PER_LATENCY_WINDOW)
            .then(|| (self.sum_us - self.slowest_us) / (self.write_count - 1))
    }
}

/// Chooses the sync method for one kind of write. From time to time it compares the methods, by
/// using each for [`WRITES_PER_LATENCY_WINDOW`] writes and measuring their latency.
pub(super) struct SyncMethodChooser {
    /// The candidates. The first needs the least CPU, so another is chosen only if its latency is
    /// more than 20 % lower.
    candidate_methods: &'static [SyncMethod],
    chosen_method: SyncMethod,
    /// The chosen method's latency when the methods were last compared. Slowdowns are measured
    /// against it.
    baseline_latency_us: u64,
    latency_windows_by_method: [LatencyWindow; SyncMethod::ALL.len()],
    is_comparing_methods: bool,
    windows_since_comparison: u32,
    windows_between_comparisons: u32,
}

impl SyncMethodChooser {
    pub(super) fn new(methods: &'static [SyncMethod]) -> Self {
        SyncMethodChooser {
            candidate_methods: methods,
            chosen_method: methods[0],
            baseline_latency_us: 0,
            latency_windows_by_method: Default::default(),
            is_comparing_methods: false,
            windows_since_comparison: 0,
            windows_between_comparisons: WINDOWS_BETWEEN_COMPARISONS_MIN_MAX[0],
        }
    }

    fn latency_us(&self, method: SyncMethod) -> Option<u64> {
        self.latency_windows_by_method[method as usize].trimmed_mean_us()
    }

    fn next_untried_method(&self) -> Option<SyncMethod> {
        self.candidate_methods
            .iter()
            .copied()
            .find(|method| self.is_comparing_methods && self.latency_us(*method).is_none())
    }

    pub(super) fn method_for_next_write(&self) -> SyncMethod {
        self.next_untried_method().unwrap_or(self.chosen_method)
    }

    pub(super) fn record_write_latency(&mut self, method: SyncMethod, took_us: u64) {
        let window = &mut self.latency_windows_by_method[method as usize];
        window.write_count += 1;
        window.sum_us += took_us;
        window.slowest_us = window.slowest_us.max(took_us);
        let (None, Some(latency_us)) =
            (self.next_untried_method(), self.latency_us(self.chosen_method))
        else {
            return;
        };
        match self.is_comparing_methods {
            true => self.choose_fastest_method(),
            false => self.start_comparison_if_due(latency_us),
        }
        self.latency_windows_by_method = Default::default();
    }

    fn start_comparison_if_due(&mut self, latency_us: u64) {
        self.windows_since_comparison += 1;
        if self.windows_since_comparison > 1
            && latency_us > SLOWDOWN_FACTOR_TO_REMEASURE * self.baseline_latency_us
        {
            (self.is_comparing_methods, self.windows_between_comparisons) =
                (true, WINDOWS_BETWEEN_COMPARISONS_MIN_MAX[0]);
        } else if self.windows_since_comparison >= self.windows_between_comparisons {
            (self.is_comparing_methods, self.windows_between_comparisons) = (
                true,
                WINDOWS_BETWEEN_COMPARISONS_MIN_MAX[1].min(4 * self.windows_between_comparisons),
            );
        }
    }

    fn choose_fastest_method(&mut self) {
        let measured = self
            .candidate_methods
            .iter()
            .filter_map(|method| Some((*method, self.latency_us(*method)?)));
        let best = measured.min_by_key(|(method, us)| {
            us * if *method == self.candidate_methods[0] { 4 } else { 5 }
        });
        let (method, latency_us) = best.expect("every method has been measured");
        if method != self.chosen_method {
            self.windows_between_comparisons = WINDOWS_BETWEEN_COMPARISONS_MIN_MAX[0];
        }
        (self.chosen_method, self.baseline_latency_us) = (method, latency_us);
        (self.is_comparing_methods, self.windows_since_comparison) = (false, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `writes` writes with the given latency per method, and returns how often each
    /// method was used.
    fn simulate_and_count_method_uses(
        chooser: &mut SyncMethodChooser,
        latencies_us: [u64; 3],
        writes: u32,
    ) -> [u32; 3] {
        let mut uses = [0; 3];
        for _ in 0..writes {
            let method = chooser.method_for_next_write();
            uses[method as usize] += 1;
            chooser.record_write_latency(method, latencies_us[method as usize]);
        }
        uses
    }

    #[test]
    fn the_chooser_follows_the_fastest_sync_method_and_rarely_tries_the_others() {
        let mut chooser = SyncMethodChooser::new(SyncMethod::ALL);
        // Each row has the latency of each method, the number of writes within which the chooser
        // must adapt, and the index of the expected method. The rows model an idle machine, a busy
        // CPU, an idle machine again, and a drive with slow forced-unit-access (FUA) writes.
        for (latencies_us, settles_in, best) in [
            ([200, 260, 190], 40, 0),
            ([4_000, 4_000, 300], 40, 2),
            ([200, 260, 300], 6_200, 0),
            ([4_000, 1_700, 4_100], 40, 1),
        ] {
            simulate_and_count_method_uses(&mut chooser, latencies_us, settles_in);
            assert_eq!(chooser.chosen_method as usize, best, "{latencies_us:?}");
            let uses = simulate_and_count_method_uses(&mut chooser, latencies_us, 20_000);
            assert!(uses[best] >= 19_900, "{latencies_us:?}: {uses:?}");
        }
    }
}
