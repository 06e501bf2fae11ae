//! Statistics: medians and confidence intervals of paired rounds, per-second histograms
//! (`per_second`) and the ratio between two samples (`ratio`).

pub(crate) mod per_second;
pub(crate) mod ratio;

/// Returns the median, which for an even count is the mean of the two middle values. Returns None
/// if `values` is empty.
pub fn median(values: &[f64]) -> Option<f64> {
    let sorted = sorted(values);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => None,
        len if len % 2 == 1 => Some(sorted[middle]),
        _ => Some(f64::midpoint(sorted[middle - 1], sorted[middle])),
    }
}

/// Returns a confidence interval of at least 95 % for the median. It is based on order statistics,
/// so it makes no assumption about the distribution. Returns None for fewer than 6 values, for
/// which no such interval exists.
pub fn median_interval(values: &[f64]) -> Option<(f64, f64)> {
    let sorted = sorted(values);
    // The interval between the k-th smallest and k-th largest value misses the median if fewer than
    // k values are on one side of it. That has probability 2 * P(Binomial(n, 1/2) < k). Choose the
    // largest k for which it is at most 5 %.
    let mut outside = 0.0;
    let mut k = 0;
    let mut probability = 0.5_f64.powi(i32::try_from(sorted.len()).ok()?);
    while k < sorted.len() / 2 && 2.0 * (outside + probability) <= 0.05 {
        outside += probability;
        probability *= (sorted.len() - k) as f64 / (k + 1) as f64;
        k += 1;
    }
    (k > 0).then(|| (sorted[k - 1], sorted[sorted.len() - k]))
}

/// Widens a confidence interval to include `estimate`. The interval is computed from the ranks of
/// individual measurements and the estimate from summary values, so the estimate can fall outside
/// it. Widening never lowers the confidence.
pub(crate) fn widen_to_include((low, high): (f64, f64), estimate: f64) -> (f64, f64) {
    (low.min(estimate), high.max(estimate))
}

/// Returns the fraction of the baseline's speed that the engine reached. The quotient is inverted
/// for times, so higher is always better.
pub(crate) fn fraction_of_baseline_speed(engine: f64, baseline: f64, is_time: bool) -> f64 {
    if is_time { baseline / engine } else { engine / baseline }
}

/// Returns the harmonic mean of `rates`: the overall rate if the same amount of work was done at
/// each rate. Returns None if `rates` is empty.
pub fn overall_rate(rates: &[f64]) -> Option<f64> {
    let times: f64 = rates.iter().map(|rate| rate.recip()).sum();
    (!rates.is_empty()).then(|| rates.len() as f64 / times)
}

fn sorted(values: &[f64]) -> Vec<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted
}

/// Returns the throughput in MB/s, where 1 MB is 10^6 bytes.
pub fn mb_per_s(bytes: u64, elapsed: std::time::Duration) -> f64 {
    bytes as f64 / 1e6 / elapsed.as_secs_f64()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_overall_rate_is_total_work_divided_by_total_time() {
        assert_eq!(overall_rate(&[]), None);
        // 300 units at 100 per second and 300 units at 300 per second are 600 units in 4 s.
        assert!((overall_rate(&[100.0, 300.0]).unwrap() - 150.0).abs() < 1e-9);
    }

    #[test]
    fn median_handles_empty_odd_and_even_length_inputs() {
        assert_eq!(median(&[]), None);
        assert_eq!(median(&[3.0]), Some(3.0));
        assert_eq!(median(&[4.0, 1.0, 3.0]), Some(3.0));
        assert_eq!(median(&[4.0, 1.0, 3.0, 2.0]), Some(2.5));
    }

    #[test]
    fn confidence_intervals_of_the_median_match_the_binomial_tables() {
        let upto = |n: i32| (1..=n).map(f64::from).collect::<Vec<_>>();
        assert_eq!(median_interval(&upto(5)), None);
        assert_eq!(median_interval(&upto(6)), Some((1.0, 6.0)));
        assert_eq!(median_interval(&upto(9)), Some((2.0, 8.0)));
        assert_eq!(median_interval(&upto(15)), Some((4.0, 12.0)));
        assert_eq!(median_interval(&upto(20)), Some((6.0, 15.0)));
    }

    #[test]
    fn throughput_is_bytes_divided_by_the_exact_elapsed_time() {
        // The elapsed 1.5 s must not be rounded to whole seconds.
        assert_eq!(mb_per_s(3_000_000, Duration::from_millis(1500)), 2.0);
    }
}
