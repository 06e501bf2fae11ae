//! Estimates the ratio between two sets of measurements, using the Hodges-Lehmann estimator and the
//! confidence interval of the Mann-Whitney test.
//!
//! The method assumes neither a particular distribution nor paired samples, since two runs have no
//! rounds in common. The interval is exact for up to 120 measurements in total. It is therefore
//! valid for the few rounds of a typical run, for which a bootstrap interval would be too narrow.

/// The largest combined sample size for which the exact distribution is computed. Larger samples
/// use the normal approximation.
const EXACT_DISTRIBUTION_SAMPLES_MAX: usize = 120;

/// The estimated ratio of sample `b` to sample `a`, with its confidence interval.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct RatioEstimate {
    /// The median of all pairwise quotients of a value in `b` and a value in `a`.
    pub(crate) median_pairwise_ratio: f64,
    /// The interval at the requested confidence; None if there are too few measurements.
    pub(crate) confidence_interval: Option<(f64, f64)>,
}

/// Estimates the ratio of `b` to `a`. Returns None if either is empty, or if a measurement is not
/// positive and finite.
///
/// `confidence` is a fraction such as 0.99.
pub(crate) fn estimate_ratio(a: &[f64], b: &[f64], confidence: f64) -> Option<RatioEstimate> {
    let is_valid = |value: &f64| value.is_finite() && *value > 0.0;
    if a.is_empty() || b.is_empty() || !a.iter().chain(b).all(is_valid) {
        return None;
    }
    let mut quotients: Vec<f64> = b.iter().flat_map(|b| a.iter().map(move |a| b / a)).collect();
    quotients.sort_by(f64::total_cmp);
    let ratio = crate::stats::median(&quotients)?;
    let outside = mann_whitney_critical_u(a.len(), b.len(), 1.0 - confidence);
    let interval = outside.map(|k| (quotients[k], quotients[quotients.len() - 1 - k]));
    Some(RatioEstimate { median_pairwise_ratio: ratio, confidence_interval: interval })
}

/// Returns the critical value of the U statistic for sample sizes `a` and `b`. This many sorted
/// quotients can be dropped from each end, while the remaining range misses the true ratio with a
/// probability of at most `alpha`. Returns None if even the full range misses it more often.
fn mann_whitney_critical_u(a: usize, b: usize, alpha: f64) -> Option<usize> {
    if a + b > EXACT_DISTRIBUTION_SAMPLES_MAX {
        return Some(approximate_mann_whitney_critical_u(a, b, alpha));
    }
    let counts = mann_whitney_u_distribution(a, b);
    let all: f64 = counts.iter().map(|count| *count as f64).sum();
    // The interval from the (k+1)-th smallest to the (k+1)-th largest quotient misses the true
    // ratio when U is at most k in either direction.
    let mut below = 0.0;
    let mut found = None;
    for (k, count) in counts.iter().enumerate().take(a * b / 2) {
        below += *count as f64;
        if 2.0 * below / all > alpha {
            break;
        }
        found = Some(k);
    }
    found
}

/// Like `mann_whitney_critical_u`, but uses the normal approximation, for samples that are too
/// large for the exact distribution.
fn approximate_mann_whitney_critical_u(a: usize, b: usize, alpha: f64) -> usize {
    let a = a as f64;
    let b = b as f64;
    let deviation = (a * b * (a + b + 1.0) / 12.0).sqrt();
    let k = a * b / 2.0 - normal_quantile(1.0 - alpha / 2.0) * deviation - 1.0;
    k.max(0.0).floor() as usize
}

/// Returns the `p` quantile of the standard normal distribution, for `p` of at least 0.5. Uses
/// bisection, since speed does not matter here.
fn normal_quantile(p: f64) -> f64 {
    let mut low = 0.0;
    let mut high = 10.0;
    for _ in 0..60 {
        let middle = f64::midpoint(low, high);
        if normal_cdf(middle) < p { low = middle } else { high = middle }
    }
    low
}

/// Returns the standard normal CDF at `x`, integrating from 0 with Simpson's rule.
fn normal_cdf(x: f64) -> f64 {
    const INTEGRATION_STEPS: u32 = 400;
    let density = |x: f64| (-x * x / 2.0).exp() / std::f64::consts::TAU.sqrt();
    let h = x / f64::from(INTEGRATION_STEPS);
    let inner = (1..INTEGRATION_STEPS).map(|n| {
        let weight = if n % 2 == 1 { 4.0 } else { 2.0 };
        weight * density(h * f64::from(n))
    });
    0.5 + h / 3.0 * (density(0.0) + inner.sum::<f64>() + density(x))
}

/// Returns, for each value of the Mann-Whitney U statistic, the number of orderings of two samples
/// of sizes `a` and `b` that produce it. These are the coefficients of the Gaussian binomial: the
/// product of `(1 - q^(b+i)) / (1 - q^i)` for i from 1 to a.
fn mann_whitney_u_distribution(a: usize, b: usize) -> Vec<i128> {
    let len = a * b + 1;
    let mut counts = vec![0_i128; len];
    counts[0] = 1;
    for i in 1..=a {
        for at in (b + i..len).rev() {
            counts[at] -= counts[at - b - i];
        }
        for at in i..len {
            counts[at] += counts[at - i];
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;
    use corelog_io::sim::Rng;

    #[test]
    fn mann_whitney_u_distribution_and_critical_values_match_published_tables() {
        assert_eq!(mann_whitney_u_distribution(2, 2), [1, 1, 2, 1, 1]);
        assert_eq!(mann_whitney_u_distribution(1, 3), [1, 1, 1, 1]);
        assert_eq!(mann_whitney_u_distribution(3, 3).iter().sum::<i128>(), 20);
        assert_eq!(mann_whitney_u_distribution(60, 60).iter().sum::<i128>(), binomial(120, 60));
        // Published two-sided critical values of U. At alpha 0.05: 2 for sample sizes 5 and 5, and
        // 17 for 9 and 9. At alpha 0.01: 11 for 9 and 9, and none for 4 and 4.
        assert_eq!(mann_whitney_critical_u(5, 5, 0.05), Some(2));
        assert_eq!(mann_whitney_critical_u(9, 9, 0.05), Some(17));
        assert_eq!(mann_whitney_critical_u(9, 9, 0.01), Some(11));
        assert_eq!(mann_whitney_critical_u(4, 4, 0.01), None);
        assert_eq!(mann_whitney_critical_u(4, 4, 0.05), Some(0));
        assert_eq!(mann_whitney_critical_u(3, 3, 0.05), None);
    }

    fn binomial(n: i128, k: i128) -> i128 {
        (1..=k).fold(1, |product, i| product * (n - k + i) / i)
    }

    #[test]
    fn approximate_mann_whitney_critical_value_is_near_the_exact_one_for_120_samples() {
        assert!((normal_quantile(0.975) - 1.959_964).abs() < 1e-5);
        assert!((normal_quantile(0.995) - 2.575_829).abs() < 1e-5);
        for alpha in [0.05, 0.01] {
            let exact = mann_whitney_critical_u(60, 60, alpha).unwrap();
            let normal = approximate_mann_whitney_critical_u(60, 60, alpha);
            assert!(exact.abs_diff(normal) <= 4, "{exact} and {normal}");
        }
    }

    #[test]
    fn a_known_ratio_is_estimated_within_its_interval() {
        let a = [98.0, 99.0, 100.0, 101.0, 102.0, 100.5, 99.5];
        let estimate = estimate_ratio(&a, &a.map(|value| value * 0.9), 0.99).unwrap();
        assert!((estimate.median_pairwise_ratio - 0.9).abs() < 1e-9);
        let (low, high) = estimate.confidence_interval.unwrap();
        assert!(low < 0.9 && 0.9 < high && high < 1.0, "{estimate:?}");
    }

    #[test]
    fn invalid_samples_are_rejected_and_too_few_values_give_no_confidence_interval() {
        for (a, b) in [
            (vec![], vec![1.0]),
            (vec![1.0], vec![]),
            (vec![0.0], vec![1.0]),
            (vec![1.0], vec![-1.0]),
            (vec![f64::NAN], vec![1.0]),
            (vec![1.0], vec![f64::INFINITY]),
        ] {
            assert_eq!(estimate_ratio(&a, &b, 0.95), None);
        }
        assert_eq!(
            estimate_ratio(&[1.0], &[2.0], 0.95),
            Some(RatioEstimate { median_pairwise_ratio: 2.0, confidence_interval: None })
        );
    }

    /// Two samples from the same distribution must not appear to differ more often than the
    /// confidence level allows.
    #[test]
    fn the_false_positive_rate_matches_the_confidence_level() {
        let mut rng = Rng::new(7);
        // A non-normal distribution that is typical of disks: most rounds are similar, and some are
        // much slower.
        let mut round = || {
            let uniform = |rng: &mut Rng| rng.next_u64() as f64 / u64::MAX as f64;
            let slow = if rng.next_u64().is_multiple_of(5) { 0.6 } else { 1.0 };
            1000.0 * slow * (1.0 + 0.1 * (uniform(&mut rng) - 0.5))
        };
        for (count, confidence, most) in [(9, 0.95, 0.06), (9, 0.99, 0.015), (5, 0.95, 0.06)] {
            let trials = 4000;
            let missed = (0..trials).filter(|_| {
                let mut side = || (0..count).map(|_| round()).collect::<Vec<_>>();
                let a = side();
                let b = side();
                let (low, high) =
                    estimate_ratio(&a, &b, confidence).unwrap().confidence_interval.unwrap();
                low > 1.0 || high < 1.0
            });
            let share = missed.count() as f64 / f64::from(trials);
            assert!(share <= most, "{count} rounds at {confidence}: {share}");
        }
    }
}
