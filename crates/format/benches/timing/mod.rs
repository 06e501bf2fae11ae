//! The timing harness of both benchmarks: it runs interleaved rounds and reports their medians.

use std::time::{Duration, Instant};

/// The number of rounds per case. The cases are interleaved, so a temporary slowdown of the machine
/// affects all of them equally. Rounds are short, so most of them are not interrupted.
const ROUNDS: usize = 101;

pub(crate) struct BenchmarkCase<'a> {
    pub(crate) name: String,
    pub(crate) bytes_per_call: usize,
    /// Performs the measured operation once.
    pub(crate) run: Box<dyn FnMut() + 'a>,
}

/// The measured time of a case.
pub(crate) struct Measurement {
    pub(crate) name: String,
    pub(crate) bytes_per_call: usize,
    /// Nanoseconds per call, as the median of the rounds.
    pub(crate) median_ns: f64,
    lower_quartile_ns: f64,
    upper_quartile_ns: f64,
}

impl Measurement {
    /// Formats the median, the quartiles and the median throughput in GB/s.
    pub(crate) fn summary(&self) -> String {
        let gb_per_s = self.bytes_per_call as f64 / self.median_ns;
        let median = self.median_ns;
        let low = self.lower_quartile_ns;
        let high = self.upper_quartile_ns;
        format!("{median:>9.1} ns ({low:.1} .. {high:.1}) {gb_per_s:>6.2} GB/s")
    }
}

/// Measures the cases in interleaved rounds, each of which lasts about `round` per case.
pub(crate) fn measure(mut cases: Vec<BenchmarkCase<'_>>, round: Duration) -> Vec<Measurement> {
    let calls: Vec<u32> = cases.iter_mut().map(|case| calls_per_round(case, round)).collect();
    let mut samples = vec![Vec::with_capacity(ROUNDS); cases.len()];
    for _ in 0..ROUNDS {
        for (index, case) in cases.iter_mut().enumerate() {
            samples[index].push(nanos_per_call(case, calls[index]));
        }
    }
    cases
        .into_iter()
        .zip(samples)
        .map(|(case, mut samples)| {
            samples.sort_by(f64::total_cmp);
            Measurement {
                name: case.name,
                bytes_per_call: case.bytes_per_call,
                median_ns: samples[ROUNDS / 2],
                lower_quartile_ns: samples[ROUNDS / 4],
                upper_quartile_ns: samples[ROUNDS * 3 / 4],
            }
        })
        .collect()
}

/// Returns the number of calls that fill one round. This also warms the caches.
fn calls_per_round(case: &mut BenchmarkCase<'_>, round: Duration) -> u32 {
    let mut calls = 1;
    loop {
        let took = nanos_per_call(case, calls) * f64::from(calls);
        if took * 8.0 >= round.as_nanos() as f64 || calls >= 1 << 24 {
            return ((f64::from(calls) * round.as_nanos() as f64 / took.max(1.0)) as u32).max(1);
        }
        calls *= 2;
    }
}

fn nanos_per_call(case: &mut BenchmarkCase<'_>, calls: u32) -> f64 {
    let start = Instant::now();
    for _ in 0..calls {
        (case.run)();
    }
    start.elapsed().as_nanos() as f64 / f64::from(calls)
}
